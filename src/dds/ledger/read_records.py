"""The ledger's records of sponsored reads, and the arithmetic that rules, nodes and clients share.

A *fund* is one sponsor's money for one object. The money is in *offers*, which are keyed by the *subject* that a node knows
when it serves a read: a segment's id for holders, a hash of the ContentID for edges. An offer has one *slot* per node.
Source: docs/spec/ledger.md, "Sponsored reading".
"""

from __future__ import annotations

from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.wire.codec import Message

RUNNING: Final = -1  # in place of a stop epoch


class ReadOffer(Message, frozen=True):
    offer_id: bytes  # the id of the transaction that made it
    fund: bytes
    price_max: int  # per KiB; a node that asks more does not use the offer
    start_epoch: int
    release_epochs: int  # over which each slot's budget becomes available
    budget: int  # of each slot
    claimed: tuple[int, ...]  # by slot
    stripes: int = 0  # for a segment, bit s: stripe s; the slots are the segment's indices
    edges: tuple[int, ...] = ()  # for edges: node numbers, by slot
    stopped_epoch: int = RUNNING

    @property
    def left(self) -> int:
        return self.budget * len(self.claimed) - sum(self.claimed)

    def released(self, epoch: int) -> int:
        """The most that one slot may have claimed in total by `epoch`."""
        last = epoch if self.stopped_epoch == RUNNING else min(epoch, self.stopped_epoch)
        return self.budget * min(max(0, last - self.start_epoch + 1), self.release_epochs) // self.release_epochs


class ReadOffers(Message, frozen=True):
    """The offers for one subject, oldest first."""

    offers: tuple[ReadOffer, ...] = ()


class ReadFund(Message, frozen=True):
    """given = spent + returned + what its offers have left."""

    sponsor: bytes
    content: bytes
    subjects: tuple[bytes, ...] = ()
    given: int = 0
    spent: int = 0
    returned: int = 0  # from offers that larger ones displaced
    refund_epoch: int = RUNNING  # once stopped: the first epoch in which the rest can be refunded


def read_fund_id(sponsor: bytes, content: bytes) -> bytes:
    return tagged_hash(b"dds/read-fund/v1", sponsor, content)


def edge_subject(content: bytes) -> bytes:
    return tagged_hash(b"dds/edge-reads/v1", content)
