"""Which faults happen in a soak, when, to whom and for how long: all of it follows from a seed.

Never more nodes are at fault at a time than a segment of class standard may lose. Victims are chosen whatever their roles, so
the witnesses may lose their quorum. Does not decide whether a fault is left out at its time because some segment has lost too
much already (health.py), nor how a fault is done (devnet/faults.py).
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
CABLED_MAX: Final = 4  # nodes whose links are ever cut: all that they are asked passes through the soak's own process
DEATHS: Final = 2  # nodes that never return: with production parameters a segment is repaired after its second loss
DEATHS_AT: Final = 0.25  # of the soak's length
GAP_S: Final = (2.0, 12.0)  # between the beginnings of two faults
RECOVERY_S: Final = 20.0  # after its fault a node counts as at fault for so much longer: it starts, and others hear of it


class Length(NamedTuple):
    """How long a fault lasts, in seconds, drawn evenly between the two."""

    least: float
    most: float
    is_replaced: bool = False  # it lasts so much longer than the ledger waits before others may take the node's place


SHORT, LONG = Length(1, 12), Length(25, 70, is_replaced=True)
FAULTS: Final[tuple[tuple[int, Kind, Length], ...]] = (  # how often, among all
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
    """`lasts_s` 0: it is not undone, the network has to notice; infinite: the node never returns."""

    at_s: float
    kind: Kind
    node: str
    lasts_s: float

    @property
    def end_s(self) -> float:
        return self.at_s + self.lasts_s + RECOVERY_S


def plan(seed: int, seconds: float, members: Sequence[Member], down_s: float = DEVNET_AWAY_MS / 1000) -> list[Fault]:
    """In the order of their beginnings; all but the deaths end within `seconds`. `down_s`: the ledger's `down_epochs`."""
    chance, made, at_s = Random(seed), list[Fault](), 0.0  # noqa: S311 - no secret
    doomed = chance.sample([member.name for member in members if member.name != leaver(seed, members)], DEATHS)
    deck: list[tuple[Kind, Length]] = []  # drawn without replacement, so that every kind has its turn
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
    """Who leaves half-way, and has its faults all the same."""
    return Random(f"{seed}/leaver").choice([each.name for each in members])  # noqa: S311 - a seed


def under_way(faults: Iterable[Fault], at_s: float) -> list[Fault]:
    return [fault for fault in faults if fault.at_s <= at_s < fault.end_s]
