"""Decides whether a ledger has lost blocks, and which shares a node then protects from garbage collection. No I/O.

A restored ledger jumps to the present epoch with its first block, so only heads reveal a rollback: heights, times and roots.
Source: docs/spec/tiering.md, "After a ledger rollback".
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from dds.ledger.params import Params
from dds.ledger.records import Segment
from dds.protocol.terms import paid_until_ms
from dds.wire.codec import Message
from dds.wire.ledger_api import Head


class Lineage(Enum):
    """How a host's head relates to one that was seen earlier."""

    SAME = auto()
    BEHIND = auto()  # the host lags, or was restored and has made no block since
    AHEAD = auto()  # the host's block of the earlier height decides
    FORKED = auto()
    REPLACED = auto()  # another genesis


def compare(earlier: Head, seen: Head) -> Lineage:
    if seen.genesis_hash != earlier.genesis_hash:
        return Lineage.REPLACED
    if seen.height == earlier.height:
        return Lineage.SAME if seen.root == earlier.root else Lineage.FORKED
    if seen.height > earlier.height:
        return Lineage.AHEAD
    return Lineage.FORKED if seen.time_ms > earlier.time_ms else Lineage.BEHIND  # block times never decrease


class Rollback(Message, frozen=True):
    """The last rollback that a node noticed."""

    noticed_ms: int  # increases with each rollback, and identifies it
    kind: Literal["restored", "replaced"]
    lost: Head | None  # the last head seen before; None: an earlier release saw it
    epoch: int  # the ledger's epoch when it was noticed
    epochs_seen: int  # all epochs that the node had seen until then


@dataclass(frozen=True, slots=True)
class Paid:
    """A node's latest knowledge of the payment for a share."""

    history: int = 0  # `noticed_ms` of the last rollback before this was recorded; 0: none
    until_ms: int | None = None  # None: it has not seen the segment's entry


@dataclass(frozen=True, slots=True)
class Protection:
    """The node's situation in one epoch. `accepted_ms`: the last rollback that its operator has accepted."""

    rollback: Rollback | None
    accepted_ms: int
    epoch: int
    epochs_seen: int
    params: Params

    def covers(self, paid: Paid) -> bool:
        """Whether a share is kept regardless of the ledger."""
        if self.rollback is None or paid.history == self.rollback.noticed_ms or paid.history < self.accepted_ms:
            return False
        if self.epochs_seen < self.rollback.epochs_seen + self.params.recovery_epochs:
            return True
        return paid.until_ms is None or paid_until_ms(self.params, self.epoch) < paid.until_ms

    def updated(self, paid: Paid | None, entry: Segment | None, *, is_assigned: bool) -> Paid:
        """The share's payment record after seeing the ledger's `entry`. `paid` is the previous record; None for a new share."""
        ends = [] if entry is None else [paid_until_ms(self.params, each.end_epoch) for each in entry.sponsors]
        until_ms = max(ends, default=None if is_assigned else 0)  # assigned without a sponsor: its reservation is open
        current = Paid(0 if self.rollback is None else self.rollback.noticed_ms, until_ms)
        if paid is None or self.rollback is None or not self.covers(paid):
            return current
        if entry is None or not is_assigned or paid.until_ms is None or until_ms is None or until_ms < paid.until_ms:
            return paid
        # Anyone may register a lost segment and end it again, so only one that survived the rollback loses its protection.
        return current if entry.registered_epoch < self.rollback.epoch else Paid(paid.history, until_ms)
