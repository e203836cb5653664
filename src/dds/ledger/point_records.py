"""The entries of restore points (rules 10). records.py has the tables."""

from __future__ import annotations

from dds.primitives.hashing import tagged_hash
from dds.wire.codec import Message


class PointSeries(Message, frozen=True):
    """The numbers of the restore points that the ledger keeps for one account and scope."""

    first: int = 0
    end: int = 0  # the number of the next one


class RestorePoint(Message, frozen=True):
    epoch: int
    note: bytes
    clock: int  # the rent clock, which stands during an outage, as the notice of what the point leads to does


def series_id(account: bytes, scope: bytes) -> bytes:
    return tagged_hash(b"dds/restore-series/v1", account, scope)


def point_id(series: bytes, number: int) -> bytes:
    return tagged_hash(b"dds/restore-point/v1", series, number.to_bytes(8, "big"))
