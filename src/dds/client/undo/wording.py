"""Describes a restore, for the command line and the page alike."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from dds.primitives.cid import cid_text
from dds.primitives.money import short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.references import Role
from dds.runtime.dates import date_text, exact_text

if TYPE_CHECKING:
    from dds.client.buckets.restoring import BucketRestore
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
    lines += bucket_lines(plan.buckets)
    rollback = "the site {} goes back to its version of {}: its visitors no longer see what was published since"
    return lines + [rollback.format(each.site, each.published) for each in plan.sites]


def earlier_lines(restore: Restore, hint: Callable[[str], str] = str) -> list[str]:
    """Say what a restore does not bring back, and how to get it. `hint` adapts a command."""
    lines = []
    for each in restore.earlier[:OBJECTS_SHOWN_MAX]:
        lines += [
            f"{each.name} is not rolled back: it has {counted(each.newer, 'newer version')}. "
            f"Its version of {each.time} is {cid_text(each.content)}",
            f"to get {each.path or 'it'} as it was then, run: {hint(each.command)}",
        ]
    if more := len(restore.earlier[OBJECTS_SHOWN_MAX:]):
        lines.append(f"and {counted(more, 'more name')} with newer versions; for each: dds get NAME --at TIME -o DIR")
    return lines


def whole_home_warning(plan: Restore) -> list[str]:
    """For a plan that was given no name, if it replaces anything."""
    parts = [f"the site {each.site}" for each in plan.sites]
    parts += [f"{counted(plan.buckets.replaced, 'key')} in buckets"] * bool(plan.buckets.replaced)
    how = "For an overwritten file you need no restore: dds get NAME/PATH --at TIME -o FILE"
    return [f"warning: this goes back in the whole home, and rolls back {', '.join(parts)}. {how}"] * bool(parts)


def quote_line(plan: Restore) -> str:
    price = f"at most {short_tokens(plan.total, up=True)}" if plan.total else "free"
    return f"quote: {price}{_prepaid(plan)}; no content is uploaded, and nothing newer is removed"


def plan_lines(plan: Restore) -> list[str]:
    return [*effect_lines(plan), quote_line(plan)] if plan.has_changes else [NOTHING]


def result_lines(done: Restore, hint: Callable[[str], str] = str) -> list[str]:
    lines = [f"restored {cid_text(row.content)}  {title(row)}" for row in done.objects]
    for each in done.sites:
        lines.append(f"the site {each.site} shows its version of {each.published} again")
        lines += [f"to undo that: {hint(each.undo)}"] * bool(each.undo)
    lines += bucket_lines(done.buckets, hint=hint)
    return [*lines, f"it cost {short_tokens(done.total) if done.total else 'nothing'}{_prepaid(done)}"] if lines else [NOTHING]


def bucket_lines(restore: BucketRestore, path: str = "", hint: Callable[[str], str] = str) -> list[str]:
    """Describe a plan or a result. `path`: what --bucket has selected."""
    verb = "to restore" if restore.started_ms is None else "restored"
    lines = [
        f"bucket {name}{' (was deleted)' * (name in restore.created)}: {counted(count, 'object')} {verb}"
        for name, count in restore.buckets.items()
    ]
    if restore.objects:
        replaced = f", in place of {counted(restore.replaced, 'later version')}" if restore.replaced else ""
        lines.append(f"that is {human_bytes(restore.size_bytes)}{replaced}")
    if restore.started_ms is not None and restore.replaced:
        moment = exact_text(restore.started_ms)
        for each in [path] if path else restore.buckets:
            lines.append("to get the later versions back: " + hint(f"dds restore --bucket {shlex.quote(each)} --at {moment}"))
    return lines


def _prepaid(plan: Restore) -> str:
    return f"; stored until {date_text(min(plan.ends_ms.values()))} or later" if plan.ends_ms else ""
