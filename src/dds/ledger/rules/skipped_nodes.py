"""The nodes that later selections for a segment skip because they are probably offline.

Selection favours the regions with the fewest fragments of a segment, which is where nodes have just failed. Audits do not
detect an offline node that holds nothing, so the segment records the selected nodes that never sent a receipt. Being skipped
carries no penalty, because the repairer may have been at fault, and it never makes a selection fail.
Source: docs/spec/ledger.md, "Handover and repair".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger.records import Segment
from dds.ledger.rules.standing import standing_of
from dds.ledger.state import State
from dds.placement.explain import Drawing

REMEMBERED_MAX: Final = 32  # nodes per segment


def skip_offline(state: State, segment: Segment, first: Drawing, draw_without: Callable[[Collection[int]], Drawing]) -> Drawing:
    """Return `first`, or select again if it includes a node that once sent no receipt or missed its last audit.

    A node that only missed an audit may be back, so no spread rule is relaxed to avoid it. For a node that sent no receipt, one
    is: a fragment in a crowded region is better than none.
    """
    numbers = {each.node_id: number for each in first.pool if (number := state.node_number(each.node_id)) is not None}
    pool, chosen = set(numbers.values()), {numbers[each] for each in first.found.chosen}
    spare = len(pool) - len(chosen)
    late = [number for number in reversed(segment.drawn) if number in pool][:spare]
    silent = [number for number in sorted(pool.difference(late)) if standing_of(state, number).missed_in_row]
    silent = silent[: spare - len(late)]
    drawing = first if chosen.isdisjoint(late) else draw_without(late)
    if not any(numbers.get(each) in silent for each in drawing.found.chosen):
        return drawing
    other = draw_without([*late, *silent])
    bent = {bend.rule: bend.worst for bend in drawing.found.bends}
    return other if all(bend.worst <= bent.get(bend.rule, 0) for bend in other.found.bends) else drawing


def has_tried_all(state: State, segment: Segment, drawing: Drawing) -> bool:
    """Whether the selection had to reuse a node that once sent no receipt; failed holders then get another chance."""
    return any(state.node_number(each) in segment.drawn for each in drawing.found.chosen)


def with_drawn(segment: Segment, numbers: Sequence[int]) -> Segment:
    """Record newly selected nodes; holding.py removes each when its receipt arrives."""
    earlier = (number for number in segment.drawn if number not in numbers)
    return replace(segment, drawn=(*earlier, *numbers)[-REMEMBERED_MAX:])
