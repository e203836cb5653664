"""Choosing the packs whose live pieces are copied into new ones. No I/O. Source: docs/spec/buckets.md, "Upkeep"."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.primitives.units import MIB
from dds.wire.buckets import ID_BYTES, Pack

DEAD_PERCENT_MAX: Final = 40  # a replaced pack stays paid; at 1 % of change a day and 14 days, this costs least
SMALL_PACK_BYTES: Final = MIB
SMALL_PACKS_MAX: Final = 8
COPIED_BYTES_MAX: Final = 1024 * MIB  # per round


def packs_to_compact(packs: Mapping[bytes, Pack], pieces_max: int, *, widen: bool = False) -> set[bytes]:
    """Choose packs, emptiest first. A pack without live pieces needs no copying; one with a single large piece wastes nothing.

    `pieces_max` is a pack's capacity: merging half-full packs would give packs just as small. `widen` adds narrow packs.
    """
    used = {content: pack for content, pack in packs.items() if pack.live}
    due = {content for content, pack in used.items() if 100 * (pack.size - pack.live) > DEAD_PERCENT_MAX * pack.size}
    due = {content for content in due if used[content].size - used[content].live > ID_BYTES}  # a copy has that random start too
    small = {content for content, pack in used.items() if pack.size < SMALL_PACK_BYTES and 2 * pack.pieces < pieces_max}
    if len(small) > SMALL_PACKS_MAX:
        due |= small
    if widen:
        due |= {content for content, pack in used.items() if pack.is_narrow}
    chosen, copied = set(), 0
    for content in sorted(due, key=lambda each: used[each].live / used[each].size):
        copied += used[content].live
        if copied > COPIED_BYTES_MAX:
            break
        chosen.add(content)
    return chosen
