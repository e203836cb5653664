"""Planted mistakes: each must be found by simulated lives, within so many seeds, or the simulator watches too little.

A mistake is a function of the product that does something else than it should. Which promise it breaks is known, and that one
must be named: a mistake that is found by another promise is found by luck.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple

import pytest
from msgspec.structs import replace

from dds.harness.sim.life.life import play
from dds.ledger.records import Course, NodeStatus
from dds.ledger.rules.standing import standing_of
from dds.placement.draw import Rules
from dds.protocol.letting_go import Fate
from dds.protocol.repair.policy import Levels, Urgency

SEEDS_MAX: Final = 10
RULES: Final = "dds.ledger.rules"
REPAIR: Final = "dds.protocol.repair"
LIFE: Final = "dds.harness.sim.life"

Wrong = Callable[[Any], Any]  # from the right function to the wrong one


class Mistake(NamedTuple):
    name: str
    found: str  # a pattern for what the broken promise says
    patches: Mapping[str, Wrong]  # by where it is looked up


def always(wrong: Any) -> Wrong:
    return lambda right: wrong


def but(code: str) -> Wrong:
    """A rule that does not refuse this."""
    return lambda right: lambda holds, why, text: right(holds or why == code, why, text)


def is_away_at_once(state: Any, number: int) -> bool:
    return standing_of(state, number).missed_in_row >= 1


def tries_at_once(queue: Any, segment_id: Any, problem: str, now_ms: int) -> None:
    queue._taken.discard(segment_id)
    if segment_id in queue.entries:
        queue._file(queue.entries[segment_id])


def all_end_with_one(right: Any) -> Any:
    def wrong(state: Any, segment_id: Any, segment: Any) -> Any:
        left = right(state, segment_id, segment)
        if len(left.sponsors) in (0, len(segment.sponsors)):
            return left
        ended = tuple(replace(each, end_epoch=left.charged, course=int(Course.LEAVING)) for each in left.sponsors)
        return right(state, segment_id, replace(left, sponsors=ended))

    return wrong


def as_staying(node: Any) -> Any:
    return replace(node, status=int(NodeStatus.ACTIVE), term_epochs_max=10_000)


MISTAKES: Final = (
    Mistake(
        "a repair brings the bytes of another index",
        "fragments are missing still",
        {f"{LIFE}.mending.rebuild_fragment": always(lambda shape, record, have: have[min(have)])},
    ),
    Mistake(
        "two repairs of one index: whoever is awaited is drawn again",
        "the ledger's sums",
        {
            f"{RULES}.reservations.require": but("index-held"),
            f"{REPAIR}.assigned.Assigned.to_draw": lambda right: lambda self, answers: {*right(self, answers), *self.pending},
        },
    ),
    Mistake(
        "content is encoded anew before every new node has it",
        "its old holders are free before every new one has it",
        {f"{RULES}.reencoding._check_complete": always(lambda entry, reservation: None)},
    ),
    Mistake(
        "a node that was away comes back and throws away what nobody has taken over",
        "which nobody else has proven",
        {f"{LIFE}.keeping.may_go": always(lambda fate, noted, epoch, params, is_short: fate == Fate.ALONE)},
    ),
    Mistake(
        "who has put the same file and removes it ends it for the others",
        "though the escrow of",
        {f"{RULES}.holding._end_sponsors": all_end_with_one},
    ),
    Mistake(
        "nodes that leave are drawn",
        "which leaves, is to take more",
        {
            f"{RULES}.weights.refusal": lambda right: lambda member, *more: right((as_staying(member[0]), *member[1:]), *more),
            f"{RULES}.weights._weight": always(lambda *_: 1),  # they offer little room, so few draws would come to them
        },
    ),
    Mistake(
        "who has yet to prove a share counts as if it had",
        "which nobody else has proven",
        {"dds.protocol.letting_go._has_proven": always(lambda assignment, holders, epoch, params: True)},
    ),
    Mistake(
        "content has no grace after its end",
        "epochs after its end",
        {"dds.protocol.letting_go.grace_epochs": always(lambda _: 1)},
    ),
    Mistake(
        "a repair that failed is tried again at once",
        "times within a day",
        {"dds.protocol.repair.queue.RepairQueue.failed": always(tries_at_once)},
    ),
    Mistake(
        "nodes that are silent for some hours are written off",
        "as if it were away for long",
        {
            f"{RULES}.holding.is_away": always(is_away_at_once),
            "dds.harness.sim.repair.assigned_of": lambda right: (
                lambda name, entry, epoch, params, *more: right(name, entry, epoch, replace(params, down_epochs=1), *more)
            ),
        },
    ),
    Mistake(
        "a term ends, and nothing renews it",
        "though the escrow of",
        {f"{RULES}.renewal._renewed": always(lambda *arguments: None)},
    ),
    Mistake(
        "a sponsor that leaves pays what nobody is owed",
        "the ledger's sums",
        {f"{RULES}.holding.pay_part": always(lambda state, entry: replace(entry, prepaid=entry.prepaid - 1, part=0))},
    ),
    Mistake(
        "nodes are drawn wherever they are",
        "are drawn, where at most",
        {
            f"{RULES}.draws.draw": lambda right: (
                lambda pool, n, rules, *more, **named: right(pool, n, Rules(n, n, n), *more, **named)
            )
        },
    ),
    Mistake(
        "a repair waits until nothing more may be lost",
        "",
        {"dds.protocol.repair.policy.levels": always(lambda k, m: Levels(k, k, k))},
    ),
    Mistake(
        "all that lacks something is moved while a region is silent",
        "that is in no danger",
        {
            f"{REPAIR}.policy.is_worth_it": always(
                lambda found, silent, eager=False: eager or Urgency.DUE <= found < Urgency.HOPELESS
            )
        },
    ),
    Mistake(
        "data is moved for a single missing fragment",
        "moves data for 1 missing",
        {"dds.protocol.repair.policy.levels": always(lambda k, m: Levels(k + m - 1, k + 2, k + 1))},
    ),
    Mistake(
        "readers take bytes as they come",
        "a reader was given other bytes",
        {f"{LIFE}.sites.matches_record": always(lambda record, fragment: record.size == len(fragment))},
    ),
    Mistake(
        "who hands its shares over pays as if it had been away",
        "nothing was ever wrong with it",
        {f"{RULES}.holding.is_absent": always(lambda *_: True)},
    ),
    Mistake(
        "whoever is awaited stays so when the last holder is back",
        "the ledger's sums",
        {f"{RULES}.succession.end_pending": always(lambda state, segment_id, segment, index, reason: segment)},
    ),
    Mistake(
        "who comes back has its money again for its word",
        "before it has shown",
        {f"{RULES}.losses.ANSWERED_AFTER": always(0), f"{RULES}.losses.passes_in": always(lambda *_: (1, 0))},
    ),
    Mistake(
        "a repair is paid twice",
        "is more than was forfeited",
        {f"{RULES}.losses.end_loss": lambda right: lambda *given: right(*given) and right(*given)},
    ),
    Mistake(
        "the checker never finds that it is a node's turn",
        "fragments are missing still",
        {
            f"{REPAIR}.checker.Checker._own_task": always(lambda *_: None),
            f"{LIFE}.mending.publisher_repairs": always(lambda *_: False),
        },
    ),
    Mistake(
        "who is away for good is never replaced",
        "fragments are missing still|not readable",
        {f"{RULES}.holding.is_away": always(lambda *_: False)},
    ),
)


@pytest.mark.parametrize("mistake", MISTAKES, ids=attrgetter("name"))
def test_a_planted_mistake_is_found_by_the_promise_that_it_breaks(mistake: Mistake, monkeypatch: pytest.MonkeyPatch) -> None:
    for place, wrong in mistake.patches.items():
        monkeypatch.setattr(place, wrong(_looked_up(place)))
    said = next((report.broken for report in map(play, range(SEEDS_MAX)) if report.broken), "")
    assert said and re.search(mistake.found, said)


def _looked_up(place: str) -> Any:
    """What stands there now."""
    module, _, name = place.rpartition(".")
    try:
        return getattr(__import__(module, fromlist=[name]), name)
    except ModuleNotFoundError:
        return getattr(_looked_up(module), name)
