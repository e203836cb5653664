"""Whether a segment that is on the network already may be relied on by a put.

A put that says "done" promises that every fragment lies with a live holder, whatever was there before. So a stored segment
counts only when n nodes say now that they hold its n fragments; where the network is paid, these are the nodes that the ledger
has receipts of, and this put can join in paying for them. What falls short is repaired, or else stored anew.

Decides that from the ledger's entry and the nodes' answers. Does not decide which segments a put looks at (dedup.py, put.py),
nor pays (contract_desk.py). Source: docs/spec/deduplication.md, "What is relied on".
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.find.holders import indices_held
from dds.client.find.network import Network
from dds.client.pay.contract_desk import ContractDesk
from dds.client.write.packer import Twin
from dds.ledger.params import Params
from dds.ledger.records import (
    CHAIN,
    CONTRACTS,
    NODES,
    PARAMS,
    SEGMENTS,
    Chain,
    Contract,
    Holding,
    NodeStatus,
    number_key,
)
from dds.ledger.records import Segment as LedgerSegment
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import MIB
from dds.runtime.ledger_client import LedgerClient
from dds.runtime.tasks import gather_all
from dds.wire.segment import EncodingRecord

ASKED_TIMES_MAX: Final = 2  # a node that does not answer at once may be busy: sending anew costs more than asking again
MENDED_BYTES_FREE: Final = 16 * MIB  # that any put reads to repair a segment,
MENDED_TIMES_MAX: Final = 2  # and so many times its own size: a small put does not wait for a large segment

Mend = Callable[[Network, LedgerClient, SegmentID], Awaitable[int]]  # how many fragments it rebuilt (client/repair)

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Stored:
    """What was found out about one segment."""

    holders: tuple[NodeID, ...]  # by fragment index, as far as known
    width: int  # how many there should be
    live: int  # how many distinct ones say that they hold their fragment
    unpaid: str = ""  # why this put cannot pay for it, if it cannot
    entry: LedgerSegment | None = None
    is_ended: bool = False  # the ledger has it no more

    @property
    def is_whole(self) -> bool:
        return not self.unpaid and self.live == self.width

    @property
    def problem(self) -> str:
        """For people: what it lacks."""
        return self.unpaid or f"is held by only {self.live} of {self.width} nodes"


@dataclass(slots=True)
class StoredSegments:
    """For one put. `desk` is None where nobody pays. `fresh`: segments that were whole a moment ago. A node that has gone since
    is a matter of repair, and must not have a hundred small contents stored anew one by one."""

    network: Network
    desk: ContractDesk | None = None
    fresh: Collection[SegmentID] = ()
    mend: Mend | None = None
    put_bytes: int = 0  # as far as that is known
    _node_ids: dict[int, NodeID] = field(default_factory=dict)

    async def look(self, segment_id: SegmentID, holders: Sequence[NodeID]) -> Stored:
        """`holders`: who was said to hold it, by fragment index. On a paid network the ledger knows better.

        Raises:
            RemoteError: the ledger does not answer.
        """
        if segment_id in self.fresh:
            return Stored(tuple(holders), len(holders), len(holders))
        if self.desk is None:
            return Stored(tuple(holders), len(holders), await self._live(segment_id, holders))
        gone = Stored((), len(holders), 0, "is not on the ledger: nobody is paid for it", is_ended=True)
        return await self.on_ledger(segment_id) or gone

    async def on_ledger(self, segment_id: SegmentID) -> Stored | None:
        """The same by the ledger alone; None where it has no such segment, or nobody pays here.

        Raises:
            RemoteError: the ledger does not answer.
        """
        if self.desk is None:
            return None
        entry, chain, params = await self.desk.ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b""), (PARAMS, b"")])
        if entry is None:
            return None
        width = len(entry.assignments)
        unpaid = await self._why_unpaid(entry, chain, params)
        assigned = {index: each.node for index, each in enumerate(entry.assignments) if each.state == Holding.ACTIVE}
        nodes = await self._nodes(list(assigned.values()))
        if unpaid or len(nodes) < width:
            return Stored(nodes, width, len(nodes), unpaid, entry)
        return Stored(nodes, width, await self._live(segment_id, nodes), "", entry)

    async def repair(self, record: EncodingRecord) -> int:
        """Of a paid segment that lacks holders; how many fragments were rebuilt. Only a new look says whether it is whole."""
        read_bytes = sum(shape.k * shape.slot_bytes for shape in record.stripes)
        if self.desk is None or self.mend is None or read_bytes > MENDED_BYTES_FREE + MENDED_TIMES_MAX * self.put_bytes:
            return 0
        try:
            return await self.mend(self.network, self.desk.ledger, record.segment_id)
        except DDSError as error:
            log.info("an earlier segment is not repaired: %s", error.message)
            return 0

    async def twin(self, record: EncodingRecord) -> tuple[Twin, tuple[NodeID, ...]]:
        """What the ledger has under the id of a new segment, and who holds it by index, where that is as good as storing it."""
        if self.desk is not None and self.desk.was_absent(record.segment_id):
            return Twin.NONE, ()
        stored = await self.on_ledger(record.segment_id)
        if stored is None or stored.entry is None:
            return Twin.NONE, ()
        if stored.is_whole and stored.entry.segment_root == record.root():
            return Twin.WHOLE, stored.holders
        return Twin.UNFIT, ()

    async def _why_unpaid(self, entry: LedgerSegment, chain: Chain, params: Params) -> str:
        assert self.desk is not None
        contracts = await self.desk.ledger.find_many([(CONTRACTS, each.contract) for each in entry.sponsors])
        if not any(
            _pays(contract) and each.end_epoch > chain.epoch for contract, each in zip(contracts, entry.sponsors, strict=True)
        ):
            return "is not paid for any more"
        if entry.released:
            return "was released in part, because nobody paid for that"
        if len(entry.sponsors) >= params.sponsors_max and all(
            each.contract != self.desk.terms.contract for each in entry.sponsors
        ):
            return f"has {len(entry.sponsors)} sponsors already, the most there can be"
        if max(entry.price, chain.lane(entry.role).price) > self.desk.terms.limit:
            return "costs more than your limit"
        return ""

    async def _nodes(self, numbers: Sequence[int]) -> tuple[NodeID, ...]:
        """Their ids; those that were caught are left out."""
        assert self.desk is not None
        new = [number for number in dict.fromkeys(numbers) if number not in self._node_ids]
        for number, node in zip(
            new, await self.desk.ledger.find_many([(NODES, number_key(each)) for each in new]), strict=True
        ):
            if node is not None and node.status != NodeStatus.FAULTED:
                self._node_ids[number] = NodeID(node.node_id)
        return tuple(self._node_ids[number] for number in numbers if number in self._node_ids)

    async def _live(self, segment_id: SegmentID, holders: Sequence[NodeID]) -> int:
        """How many distinct nodes say that they hold their fragment."""
        held = await gather_all([self._holds(segment_id, index, node) for index, node in enumerate(holders)])
        return len({node for node, is_there in zip(holders, held, strict=True) if is_there})

    async def _holds(self, segment_id: SegmentID, index: int, node: NodeID) -> bool:
        for _ in range(ASKED_TIMES_MAX):
            if index in await indices_held(self.network, node, segment_id):
                return True
        return False


def _pays(contract: Contract | None) -> bool:
    return contract is not None and contract.cancelled_epoch < 0
