"""Which faults happen in a soak, when, to whom and for how long: all of it follows from a seed.

Never more nodes are at fault at a time than a segment of class standard may lose, and of those never so many witnesses that the
others could not judge. Decides that from names and roles. Does not decide whether a fault is left out at its time because some
segment has lost too much already (health.py), nor how a fault is done (devnet/faults.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from dds.devnet.faults import Kind
from dds.devnet.losses import WITNESS, witnesses_to_spare
from dds.devnet.shape import Member

AT_FAULT_MAX: Final = 6  # nodes: what a segment of 10+6 may lose
CABLED_MAX: Final = 4  # nodes whose links are ever cut: all that they are asked passes through the soak's own process
GAP_S: Final = (2.0, 12.0)  # between the beginnings of two faults
RECOVERY_S: Final = 20.0  # after its fault a node counts as at fault for so much longer: it starts, and others hear of it


class Length(NamedTuple):
    """How long a fault lasts, in seconds, drawn evenly between the two."""

    least: float
    most: float


SHORT, LONG = Length(1, 12), Length(45, 90)  # the ledger lets others take the place of who is away for 20 s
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
    """`lasts_s` 0: it is not undone, the network has to notice."""

    at_s: float
    kind: Kind
    node: str
    lasts_s: float

    @property
    def end_s(self) -> float:
        return self.at_s + self.lasts_s + RECOVERY_S


def plan(seed: int, seconds: float, members: Sequence[Member]) -> list[Fault]:
    """In the order of their beginnings; all of them end within `seconds`."""
    chance, made, at_s = Random(seed), list[Fault](), 0.0  # noqa: S311 - no secret
    judging, spare = {member.name for member in members if WITNESS in member.roles}, witnesses_to_spare(members)
    while (at_s := at_s + chance.uniform(*GAP_S)) < seconds:
        kind, length = chance.choices([each[1:] for each in FAULTS], [each[0] for each in FAULTS])[0]
        lasts_s = min(chance.uniform(*length), seconds - at_s)
        busy = {fault.node for fault in under_way(made, at_s)}
        full = len(judging & busy) >= spare
        free = [member.name for member in members if member.name not in busy and not (full and member.name in judging)]
        if kind == Kind.CUT and len(cabled := ever_cut(made)) == CABLED_MAX:
            free = [name for name in free if name in cabled]
        if free and len(busy) < AT_FAULT_MAX:
            made.append(Fault(at_s, kind, chance.choice(free), lasts_s))
    return made


def ever_cut(faults: Iterable[Fault]) -> list[str]:
    return sorted({fault.node for fault in faults if fault.kind == Kind.CUT})


def leaver(seed: int, members: Sequence[Member]) -> str:
    """Who leaves half-way, and has its faults all the same. No witness: the plan counts on those."""
    return Random(f"{seed}/leaver").choice([each.name for each in members if WITNESS not in each.roles])  # noqa: S311 - a seed


def under_way(faults: Iterable[Fault], at_s: float) -> list[Fault]:
    return [fault for fault in faults if fault.at_s <= at_s < fault.end_s]
