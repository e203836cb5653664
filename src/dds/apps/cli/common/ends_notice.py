"""The one-line warning that commands print when a term is about to end."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from dds.primitives.text import counted
from dds.storage.disk.clock import wall_clock_ms

if TYPE_CHECKING:
    from dds.storage.client_state.term_records import ExpirySummary
    from dds.storage.homes.home import Home


def tell_ends(home: Home, renew: str) -> None:
    """Warn on standard error if an object of this home ends soon or has just ended. Reads only the catalog, and never fails."""
    from dds.storage.client_state.term_records import ends_soon

    line = ends_text(ends_soon(home.catalog_file, wall_clock_ms()), renew)
    if line:
        print(line, file=sys.stderr, flush=True)


def ends_text(soon: ExpirySummary, renew: str) -> str:
    """Return the warning, or "" if there is none. `renew` is the command to suggest."""
    from dds.runtime.dates import date_text

    parts = []
    if soon.ending:
        verb, first = ("expires", "on") if soon.ending == 1 else ("expire", "the first on")
        parts.append(f"{contents_text(soon.ending)} {verb} soon, {first} {date_text(soon.first_ms)}")
    if soon.grace:
        parts.append(
            f"{contents_text(soon.grace)} in the grace period, paid from the repair reserve until {date_text(soon.grace_ms)}"
        )
    if soon.unsure:
        verb = "was" if soon.unsure == 1 else "were"
        parts.append(f"{contents_text(soon.unsure)} {verb} stored until about {date_text(soon.unsure_ms)} at the last check")
    if soon.ended:
        last = "on" if soon.ended == 1 else "the last on"
        parts.append(f"{contents_text(soon.ended)} expired, {last} {date_text(soon.ended_ms)}")
    if soon.not_renewed:
        parts.append(f"{contents_text(soon.not_renewed)} could not be renewed (see 'dds daemon status')")
    if soon.ending or soon.grace or not (soon.ended or soon.unsure):
        todo = renew
    else:
        from dds.client.objects.expiry import RESCUE

        todo = "check the current state with 'dds list'" if soon.unsure else RESCUE
    return f"warning: {'; '.join(parts)}: {todo}" if parts else ""


def contents_text(count: int) -> str:
    return counted(count, "object")
