"""The entries of restore points, and the pauses of the rent clock by which they age. records.py has the tables."""

from __future__ import annotations

from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.wire.codec import Message

PAUSES_MAX: Final = 512  # more than a default notice period can have


class PointSeries(Message, frozen=True):
    """The numbers of the restore points that the ledger keeps for one account and scope."""

    first: int = 0
    end: int = 0  # the number of the next one


class RestorePoint(Message, frozen=True):
    epoch: int
    note: bytes
    clock: int  # the rent clock, which stands during an outage, as the notice of what the point leads to does
    time_ms: int = 0  # of its block, which the writer cannot choose


class Pauses(Message, frozen=True):
    """When the rent clock stood. Every notice stood with it."""

    epochs: int = 0  # ever
    spans: tuple[tuple[int, int], ...] = ()  # the latest, oldest first: the first epoch of each, and the one after its last

    def until(self, epoch: int, clock: int) -> Pauses:
        """Add the pause that ends at `epoch`, if any. `clock`: how many of the epochs before it were judged."""
        if (count := epoch - clock - self.epochs) <= 0:
            return self
        return Pauses(self.epochs + count, (*self.spans, (epoch - count, epoch))[-PAUSES_MAX:])


def series_id(account: bytes, scope: bytes) -> bytes:
    return tagged_hash(b"dds/restore-series/v1", account, scope)


def point_id(series: bytes, number: int) -> bytes:
    return tagged_hash(b"dds/restore-point/v1", series, number.to_bytes(8, "big"))
