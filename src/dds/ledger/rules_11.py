"""All that rules 11 do differently. A ledger follows them until its operators have voted for rules 12.

A release that no longer replays rules 11 deletes this module, and the branches that call it.
Source: docs/spec/ledger.md, "Rules 11".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.records import ENDOWMENTS, UPGRADE, Contract, SponsorEntry, Upgrade
from dds.ledger.state import State
from dds.wire.ledger import AnyBody, EndowContent, Pay, Prepay, SponsorReads

VERSION: Final = 11


def govern(upgrade: Upgrade | None) -> bool:
    """Whether a ledger with this entry follows rules 11, or will once it is converted."""
    return upgrade is None or upgrade.version <= VERSION


def hold(state: State) -> bool:
    return govern(state.find(UPGRADE))


def cannot_parse(state: State, body: AnyBody) -> bool:
    """A payment that names an encoding is malformed."""
    inner = body.purchase if isinstance(body, Pay) else body
    parts = inner.parts if isinstance(inner, Prepay | SponsorReads | EndowContent) else ()
    return any(part.segment_root is not None for part in parts) and hold(state)


def cancelled(entry: SponsorEntry, clock: int) -> SponsorEntry:
    """A cancelled contract's sponsorship ends at once. The rest of a notice goes on unpaid."""
    end = min(entry.end_epoch, clock)
    kept = entry.kept_epochs + entry.end_epoch - end if entry.is_final else 0
    return entry if end == entry.end_epoch else replace(entry, end_epoch=end, kept_epochs=kept)


def require_reopenable(state: State, identifier: bytes, old: Contract) -> None:
    """A cancelled contract can be reopened only once its sponsorships have ended, unless an endowment continues them."""
    endowment = state.find(ENDOWMENTS, identifier)
    require(
        (old.segments == 0 or (endowment is not None and endowment.pool > 0)) and old.reserved == 0,
        "contract-in-use",
        f"the cancelled contract still has {old.segments} segments and {old.reserved} base units reserved; settle them",
    )
