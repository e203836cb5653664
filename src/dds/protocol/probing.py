"""Which nodes a witness probes as a reader, and which it reports. No I/O; node/audit/probing.py does the reads.

Every node is probed occasionally, at unpredictable times. A node that any witness has reported is probed in every epoch for a
while, so that a majority can confirm the report in one epoch, and serving briefly does not clear the node. A node that the
witness has failed to connect to is probed once.
Source: docs/spec/retrieval.md, "Probes".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from dds.primitives.hashing import xof_integers
from dds.wire.ledger import REFUSING_MAX

READS_MAX: Final = 3  # all must fail before a node is reported
SUSPECT_EPOCHS: Final = 24


class Outcome(Enum):
    """The result of one read. The values are metric labels."""

    SERVED = "served"
    FAILED = "failed"
    DENIED = "denied"  # the segment is on the node's denylist
    UNKNOWN = "unknown"  # it says nothing about the node


@dataclass(frozen=True, slots=True)
class Read:
    outcome: Outcome
    segment_id: bytes = b""


def is_refusing(reads: Sequence[Read]) -> bool:
    """A denylist excuses a node for a segment or two, not for all that it holds."""
    denied = [each.segment_id for each in reads if each.outcome is Outcome.DENIED]
    failed = sum(each.outcome is Outcome.FAILED for each in reads)
    return failed + len(set(denied)) >= READS_MAX


class Suspects:
    """The nodes that one witness suspects, by node number."""

    def __init__(self) -> None:
        self._named: dict[int, int] = {}  # the last epoch in which a witness reported the node
        self._refusing: set[int] = set()  # failed this witness's last probe

    def hear(self, numbers: Iterable[int], epoch: int) -> None:
        """Record that witnesses reported these nodes."""
        self._named |= dict.fromkeys(numbers, epoch)

    def found(self, number: int, *, is_refusing: bool) -> None:
        if is_refusing:
            self._refusing.add(number)
        else:
            self._refusing.discard(number)

    def numbers(self) -> set[int]:
        return self._refusing | self._named.keys()

    def due(
        self, audited: Sequence[int], epoch: int, period_epochs: int | None, secret: bytes, doubted: Iterable[int] = ()
    ) -> list[int]:
        """The audited nodes to probe in `epoch`. A finding is forgotten unless its node is probed again.

        `secret` must be new in each epoch. If `period_epochs` is None, only suspects and the `doubted` are probed.
        """
        self._refusing.intersection_update(audited)
        self._named = {number: at for number, at in self._named.items() if epoch < at + SUSPECT_EPOCHS}
        named = sorted(self._named.keys() & audited, key=lambda number: (-self._named[number], number))
        routine = [] if period_epochs is None else zip(audited, xof_integers(secret, period_epochs), strict=False)
        suspects = [*self.report(), *named[:REFUSING_MAX], *sorted(set(doubted).intersection(audited))]
        return list(dict.fromkeys([*suspects, *(number for number, lot in routine if not lot)]))

    def report(self) -> list[int]:
        """The refusing nodes, in ascending order."""
        return sorted(self._refusing)[:REFUSING_MAX]
