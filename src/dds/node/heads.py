"""A storing node keeps the head of every anchor that it holds a share of, and nothing for anybody else.

It answers readers and writers, catches up when it replaces another holder, compares each head with other holders daily, and
deletes a head with the last share of its anchor. Source: docs/spec/heads.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from dds.client.heads.holders import Poll, ledger_group
from dds.node.anchored import FIRST_SYNC_MS, AnchorKeeper
from dds.node.keep.service import NodeService, own_encoding
from dds.node.part import Job
from dds.node.repair.own_client import OwnClient
from dds.primitives.errors import InputError
from dds.primitives.ids import SegmentID
from dds.protocol.heads import FIRST, Group, Replica, may_join, may_vote, merged
from dds.runtime.tasks import finished
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.head_store import HeadStore, Stored
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.heads import (
    ANCHOR_BYTES,
    HEADS_PATH,
    MESSAGE_BYTES_MAX,
    NOTHING,
    HeadReply,
    HeadRequest,
    anchor_of,
    verify_promise,
    verify_record,
)
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES, EncodingRecord

if TYPE_CHECKING:
    from dds.runtime.ledger_client import LedgerClient

GOSSIP_PEERS: Final = 2  # that a holder which is up to date compares with
DISK_THREADS: Final = 2


class HeadKeeper(AnchorKeeper):
    """`client`: this node as a client. `ledger`: None where nobody is paid."""

    def __init__(
        self,
        heads: HeadStore,
        store: FragmentStore,
        service: NodeService,
        network_name: str,
        client: OwnClient,
        ledger: LedgerClient | None,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        super().__init__(heads, store, clock_ms)
        self._heads, self._service = heads, service
        self._network_name, self.client, self._ledger = network_name, client, ledger
        self._disk = asyncio.Semaphore(DISK_THREADS)  # a flood of requests leaves the other threads to other work

    def routes(self) -> Sequence[Route]:
        async def exchange(_request: Request, asked: HeadRequest) -> HeadReply:
            async with self._disk:
                reply = await finished(asyncio.to_thread(self._exchange, asked))
            if reply.width and asked.key and (asked.promise or asked.record):
                self._news.set()
            return reply

        return [rpc_route(HEADS_PATH, HeadRequest, exchange, max_body_bytes=MESSAGE_BYTES_MAX)]

    def jobs(self) -> Mapping[str, Job]:
        return {"heads": self._run}

    async def stop(self) -> None:
        await self.client.stop()
        await asyncio.to_thread(self._heads.close)

    def _may_be_anchor(self, encoding: EncodingRecord) -> bool:
        return (encoding.index_offset, encoding.index_bytes) == (ANCHOR_BYTES, INDEX_HEAD_BYTES + INDEX_ROW_BYTES)

    # -- answering --------------------------------------------------------------------------------------------------------

    def _exchange(self, asked: HeadRequest) -> HeadReply:
        anchor = SegmentID(asked.anchor)
        if not self._store.known([anchor]):
            return HeadReply()
        self._service.check_refused(segment=anchor)
        stored = self._heads.get(anchor)
        if asked.promise not in (b"", stored.replica.promise.raw) or asked.record not in (b"", stored.replica.record.raw):
            stored = self._merge(anchor, asked)
        encodings = self._store.segment(anchor)
        width = max((own_encoding(raw).width for raw, _ in encodings), default=1)
        promise, record, joined = stored.replica
        return HeadReply(width, bytes(self._store.holding([anchor])[0]), joined, stored.key, promise.raw, record.raw)

    def _merge(self, anchor: SegmentID, asked: HeadRequest) -> Stored:
        if anchor_of(asked.key).segment != anchor:
            raise InputError("the key does not belong to this anchor")
        promise = verify_promise(asked.key, self._network_name, asked.promise)
        offered = Replica(promise, verify_record(asked.key, asked.record))
        return self._heads.merge(anchor, asked.key, offered, self._clock_ms() + FIRST_SYNC_MS)

    # -- comparing --------------------------------------------------------------------------------------------------------

    async def _sync(self, anchor: SegmentID) -> bool:
        key, replica = await asyncio.to_thread(self._heads.get, anchor)
        poll = Poll(await self.client.network(), anchor, key, replica)
        poll.asked.add(self._service.node_id)
        poll.answers[self._service.node_id] = replica
        joined: bytes | None = None
        if self._ledger is None:
            await poll.search(poll.has_record)
            joined = FIRST if poll.has_quorum() else None
        elif (group := await ledger_group(self._ledger, anchor)) is not None:
            joined = await self._sync_with(group, poll, replica)
        seen = merged(dict(poll.answers).values())._replace(joined=joined or FIRST)
        await asyncio.to_thread(self._heads.merge, anchor, poll.key, seen, self._clock_ms())
        return joined is not None

    async def _sync_with(self, group: Group, poll: Poll, replica: Replica) -> bytes | None:
        """The assignment that this node has caught up for; None if it has none yet, or too few holders answer."""
        own = next((each for each in group.holders if each.node == self._service.node_id), None)
        if own is None:
            return None
        if may_vote(own, replica) and replica.record != NOTHING:
            others = [each for each in group.holders if each != own]
            some = random.SystemRandom().sample(others, min(len(others), GOSSIP_PEERS))
            await poll.ask_group(group._replace(holders=tuple(some)), lambda: False)
            return own.assignment
        if group.former_width:
            await poll.search(lambda: may_join(group, poll.answers))
        await poll.ask_group(group, lambda: may_join(group, poll.answers))
        return own.assignment if may_join(group, poll.answers) else None
