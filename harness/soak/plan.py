"""Derives a soak's faults from a seed: their kinds, times, victims and durations.

No more nodes are faulty at a time than a segment of class standard may lose. Victims are chosen whatever their roles, so the
witnesses may lose their quorum. health.py may still skip a fault because a segment has lost too much, and devnet/faults.py
injects it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, NamedTuple

from dds.devnet.faults import Kind
from dds.devnet.shape import Member
from dds.ledger.params import DEVNET_AWAY_MS

AT_FAULT_MAX: Final = 6  # nodes: what a segment of 10+6 may lose
CABLED_MAX: Final = 4  # nodes whose links may be cut: all requests to them pass through the soak's process
DEATHS: Final = 2  # nodes that never return
DEATHS_AT: Final = 0.25  # as a fraction of the soak's length
GAP_S: Final = (2.0, 12.0)  # between the beginnings of two faults
RECOVERY_S: Final = 20.0  # how long a node still counts as faulty after its fault: it restarts, and others notice


class Length(NamedTuple):
    """A fault's duration in seconds, chosen uniformly between the two bounds."""

    least: float
    most: float
    is_replaced: bool = False  # add the time that the ledger waits before replacing a node


SHORT, LONG = Length(1, 12), Length(25, 70, is_replaced=True)
FAULTS: Final[tuple[tuple[int, Kind, Length], ...]] = (  # with relative weights
    (3, Kind.KILL, SHORT),
    (4, Kind.KILL, LONG),
    (3, Kind.STOP, SHORT),
    (3, Kind.PAUSE, SHORT),
    (2, Kind.PAUSE, LONG),
    (2, Kind.FULL, LONG),
    (2, Kind.CUT, SHORT),
    (2, Kind.CUT, LONG),
    (3, Kind.FLIP, Length(0, 0)),
)


@dataclass(frozen=True, slots=True)
class Fault:
    """A `lasts_s` of 0 means that the network must repair the fault; infinity means that the node never returns."""

    at_s: float
    kind: Kind
    node: str
    lasts_s: float

    @property
    def end_s(self) -> float:
        return self.at_s + self.lasts_s + RECOVERY_S


def plan(seed: int, seconds: float, members: Sequence[Member], down_s: float = DEVNET_AWAY_MS / 1000) -> list[Fault]:
    """List the faults by start time. All but the deaths end within `seconds`. `down_s` is the ledger's `down_epochs`."""
    chance, made, at_s = Random(seed), list[Fault](), 0.0  # noqa: S311 - no secret
    doomed = chance.sample([member.name for member in members if member.name != leaver(seed, members)], DEATHS)
    deck: list[tuple[Kind, Length]] = []  # sampled without replacement, so that every kind occurs
    while (at_s := at_s + chance.uniform(*GAP_S)) < seconds:
        if not deck:
            deck = [(kind, length) for count, kind, length in FAULTS for _ in range(count)]
            chance.shuffle(deck)
        kind, length = deck[-1]
        lasts_s = min(chance.uniform(length.least, length.most) + down_s * length.is_replaced, seconds - at_s)
        busy = {*doomed, *(fault.node for fault in under_way(made, at_s))}
        free = [member.name for member in members if member.name not in busy]
        if kind == Kind.CUT and len(cabled := ever_cut(made)) == CABLED_MAX:
            free = [name for name in free if name in cabled]
        if free and len(busy) < AT_FAULT_MAX:
            made.append(Fault(at_s, kind, chance.choice(free), lasts_s))
            deck.pop()
    made += [Fault(DEATHS_AT * seconds, Kind.KILL, name, inf) for name in doomed]
    return sorted(made, key=lambda fault: fault.at_s)


def ever_cut(faults: Iterable[Fault]) -> list[str]:
    return sorted({fault.node for fault in faults if fault.kind == Kind.CUT})


def leaver(seed: int, members: Sequence[Member]) -> str:
    """Choose the node that exits halfway through. It still gets its faults."""
    return Random(f"{seed}/leaver").choice([each.name for each in members])  # noqa: S311 - a seed


def under_way(faults: Iterable[Fault], at_s: float) -> list[Fault]:
    return [fault for fault in faults if fault.at_s <= at_s < fault.end_s]
