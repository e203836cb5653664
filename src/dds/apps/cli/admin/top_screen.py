"""Lays out a `dds top` snapshot as plain lines, dropping the least important columns and rows on a small terminal."""

from __future__ import annotations

import textwrap
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.health_words import HEALTH_WORDS
from dds.apps.cli.common.ledger_text import Tokens, table
from dds.primitives.text import printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.overview import NodeRow, Picture
    from dds.protocol.space_report import Space

HEAD: Final = (
    "node",
    "state",
    "health",
    "used",
    "usable",
    "capacity",
    "in /s",
    "out /s",
    "to repair",
    "repaired",
    "shares",
    "30 days",
    "missed",
    "region",
    "operator",
)
RIGHT: Final = frozenset(
    {"used", "usable", "capacity", "in /s", "out /s", "to repair", "repaired", "shares", "30 days", "missed"}
)
DISPENSABLE: Final = (
    "operator",
    "capacity",
    "missed",
    "region",
    "30 days",
    "repaired",
    "shares",
    "in /s",
    "out /s",
    "usable",
    "used",
    "to repair",
    "health",
)  # in the order in which they are dropped
ENDANGERED_MAX: Final = 5
WIDTH_MIN, HEIGHT_MIN = 20, 8


def lines_of(picture: Picture, width: int | None = None, height: int | None = None) -> list[str]:
    """Lay out the screen. None means no limit on that dimension."""
    width = None if width is None else max(WIDTH_MIN, width)
    head = [part for line in _summary(picture) for part in _wrapped(line, width)]
    nodes = _nodes(picture.nodes, width, picture.spaces)
    if picture.not_asked:
        nodes.append(f"and {picture.not_asked:,} nodes that were not queried")
    if height is not None:
        head = head[: max(HEIGHT_MIN, height) - 3]
        nodes = _cut_rows(nodes, max(HEIGHT_MIN, height) - len(head) - 1)
    lines = [*head, "", *nodes]
    return lines if width is None else [_cut(line, width) for line in lines]


def _summary(picture: Picture) -> list[str]:
    rows = picture.nodes
    states = {state: sum(row.state == state for row in rows) for state in dict.fromkeys(row.state for row in rows)}
    used, capacity = sum(row.used_bytes or 0 for row in rows), sum(row.capacity_bytes or 0 for row in rows)
    received, sent = sum(row.received_per_s or 0 for row in rows), sum(row.sent_per_s or 0 for row in rows)
    lines = [
        f"network   {printable(picture.network)}",
        f"nodes     {len(rows)}: {_counts(states)}",
        f"space     {human_bytes(used)} of {human_bytes(capacity)} used",
        f"traffic   in {human_bytes(received)}/s, out {human_bytes(sent)}/s",
        f"objects   {_told(picture.contents)}",
        f"segments  {_told(picture.segments)}",
    ]
    hurt = picture.endangered
    for each in hurt[:ENDANGERED_MAX]:
        lines.append(f"  {_health(each.health)} {each.live}/{each.fragments}  {printable(each.name)}")
    if len(hurt) > ENDANGERED_MAX:
        lines.append(f"  and {len(hurt) - ENDANGERED_MAX:,} more: dds list")
    lines += [f"note: {printable(note)}" for note in picture.notes]
    return [*lines, *(line for space in picture.spaces for line in _space(space, rows))]  # a low terminal cuts these first


def _space(space: Space, rows: Sequence[NodeRow]) -> list[str]:
    title = "archive " if space.role == "asn" else "content "
    low = "; NEARLY FULL" if space.findings() else ""
    return [
        f"{title}  {human_bytes(space.used_bytes)} of {human_bytes(space.usable_bytes)} usable{low}",
        *(f"  beyond  {each}" for each in [space.beyond_text()] if each),
        f"  repair  {space.repair_text()}",
        f"  default {space.geometry}, {space.nines:.1f} nines",
        f"  limit   {printable(space.limit_text({row.id: row.label for row in rows}))}",
        f"  growth  one more disk of {space.additions_text()}",
    ]


def _health(health: str) -> str:
    return {"lost": "NOT READABLE", "no-manifest": "NO MANIFEST"}.get(health, "at risk")


def _told(counts: Mapping[str, int] | None) -> str:
    """Summarize this home's content; that of other homes cannot be known."""
    if counts is None:
        return "not checked yet"
    return f"{sum(counts.values()):,} from this home" + (f": {_counts(counts)}" if any(counts.values()) else "")


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {HEALTH_WORDS.get(name, name)}" for name, count in counts.items() if count)


def _nodes(rows: Sequence[NodeRow], width: int | None, spaces: Sequence[Space]) -> list[str]:
    """Lay out the node table, dropping columns that are empty or do not fit."""
    from rich.cells import cell_len

    usable = {disk.node: disk.usable_bytes for space in reversed(spaces) for disk in space.disks}
    cells = [_cells(row) | {"usable": _size(usable.get(row.id))} for row in rows]
    head = [name for name in HEAD if name in ("node", "state") or any(each[name] for each in cells)]
    gone = [name for name in DISPENSABLE if name in head]
    while True:
        right = [at for at, name in enumerate(head) if name in RIGHT]
        lines = table(head, [[each[name] or "-" for name in head] for each in cells], right=right).splitlines()
        if width is None or not gone or max(map(cell_len, lines)) <= width:
            return lines
        head.remove(gone.pop(0))


def _cells(row: NodeRow) -> dict[str, str | Tokens]:
    pay = row.pay
    return {
        "node": row.label,
        "state": row.state,
        "health": row.verdict + f": {', '.join(row.findings)}" * bool(row.findings),
        "used": _size(row.used_bytes),
        "capacity": _size(row.capacity_bytes),
        "in /s": _size(row.received_per_s),
        "out /s": _size(row.sent_per_s),
        "to repair": _number(row.repairs),
        "repaired": _number(row.repaired),
        "shares": "" if pay is None else f"{pay.shares:,}",
        "30 days": "" if pay is None else Tokens(pay.month),
        "missed": "" if pay is None else f"{pay.missed:,}",
        "region": row.region,
        "operator": row.operator,
    }


def _number(count: int | None) -> str:
    return "" if count is None else f"{count:,}"


def _size(count: int | None) -> str:
    return "" if count is None else human_bytes(count)


def _wrapped(line: str, width: int | None) -> list[str]:
    return [line] if width is None else textwrap.wrap(line, width, subsequent_indent="    ", break_on_hyphens=False)


def _cut_rows(lines: list[str], most: int) -> list[str]:
    if len(lines) <= most:
        return lines
    return [*lines[: most - 1], f"and {len(lines) - most + 1:,} more"]


def _cut(line: str, width: int) -> str:
    from rich.cells import cell_len, set_cell_size

    return line if cell_len(line) <= width else set_cell_size(line, width - 1) + "…"
