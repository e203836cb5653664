"""Describes a restore, for the command line and the page alike."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dds.primitives.cid import cid_text
from dds.primitives.money import short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol._references import Role
from dds.runtime.dates import date_text

if TYPE_CHECKING:
    from dds.client.undo.removed import RemovedRow
    from dds.client.undo.restoring import Restore

OBJECTS_SHOWN_MAX: Final = 20  # in a plan
NOTHING: Final = "there is no object to restore"


def title(row: RemovedRow) -> str:
    name = row.name + ("/" if row.kind == "directory" else "")
    name = {Role.VERSION: f"{row.site} (version)", Role.ADDRESS: f"{row.site} (address)"}.get(row.role, name)
    return name + " (private)" * row.private + " (erased)" * row.erased


def effect_lines(plan: Restore) -> list[str]:
    """What changes, without the amounts and dates that drift."""
    lines = [f"{title(row)}, {human_bytes(row.size_bytes)}, comes back" for row in plan.objects[:OBJECTS_SHOWN_MAX]]
    if more := plan.objects[OBJECTS_SHOWN_MAX:]:
        lines.append(f"and {counted(len(more), 'more object')}, {human_bytes(sum(row.size_bytes for row in more))}")
    return lines + [f"the site {each.site} goes back to its version of {date_text(each.published_ms)}" for each in plan.sites]


def quote_line(plan: Restore) -> str:
    price = f"at most {short_tokens(plan.total, up=True)}" if plan.total else "free"
    return f"quote: {price}{_prepaid(plan)}; no content is uploaded, and nothing newer is removed"


def plan_lines(plan: Restore) -> list[str]:
    return [*effect_lines(plan), quote_line(plan)] if plan.objects or plan.sites else [NOTHING]


def result_lines(done: Restore) -> list[str]:
    lines = [f"restored {cid_text(row.content)}  {title(row)}" for row in done.objects]
    lines += [f"the site {each.site} shows its version of {date_text(each.published_ms)} again" for each in done.sites]
    return [*lines, f"it cost {short_tokens(done.total) if done.total else 'nothing'}{_prepaid(done)}"] if lines else [NOTHING]


def _prepaid(plan: Restore) -> str:
    return f"; stored until {date_text(min(plan.ends_ms.values()))} or later" if plan.ends_ms else ""
