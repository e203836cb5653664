"""A storage node keeps the head of each anchor of which it holds a share, and no others.

It answers readers and writers, and merges the other holders' records when anchored.py schedules it.

Source: docs/spec/heads.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from dds.client.replicated.heads.holders import Poll
from dds.node.anchored import FIRST_SYNC_MS, AnchorKeeper, Comparison
from dds.node.keep.service import NodeService, own_encoding
from dds.node.repair.own_client import OwnClient
from dds.primitives.errors import ContentRefused, DDSError, InputError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.group import Group, is_handed_over
from dds.protocol.heads import Replica, may_join, merged, read_quorum
from dds.runtime.tasks import finished, wait_for_event
from dds.runtime.workers import Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.head_store import HeadStore, Stored
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.heads import (
    ANCHOR_BYTES,
    HEADS_PATH,
    MESSAGE_BYTES_MAX,
    NEWS_RECORDS_MAX,
    NOTHING,
    WATCH_BYTES_MAX,
    WATCH_PATH,
    WATCH_S,
    FullHeadReply,
    HeadNews,
    HeadReply,
    HeadRequest,
    HeadWatch,
    anchor_of,
    verify_promise,
    verify_record,
)
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES, EncodingRecord
from dds.wire.standing import Query, Standing, parse_query

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

GOSSIP_PEERS: Final = 2  # peers that an up-to-date holder synchronizes with
DISK_THREADS: Final = 2
READERS_MAX: Final = 128  # that wait at once: each keeps a connection. Others get an answer at once


class HeadKeeper(AnchorKeeper):
    """`client` is the node's own client. `ledger` is None on an unpaid network."""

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
        super().__init__(heads, store, service, ledger, clock_ms)
        self._heads, self._network_name, self.client = heads, network_name, client
        self._disk = asyncio.Semaphore(DISK_THREADS)  # a flood of requests leaves the other threads to other work
        self._readers: dict[asyncio.Event, Mapping[SegmentID, int]] = {}  # those that wait, with the sequences that they have

    def routes(self) -> Sequence[Route]:
        async def exchange(request: Request, asked: HeadRequest) -> HeadReply:
            anchor, query = SegmentID(asked.anchor), parse_query(request.query())
            if query.seal and await asyncio.to_thread(self._holds, anchor):
                with suppress(DDSError):  # writers check the ledger themselves
                    await self._meet_successor(anchor, request.peer)
            await self._prepare(anchor, query, request.peer)
            async with self._disk:
                reply = await finished(asyncio.to_thread(self._exchange, asked, query))
            if reply.width and asked.key and (asked.promise or asked.record):
                self._news.set()
                await self._wake_readers(anchor)
            return reply

        watch = rpc_route(WATCH_PATH, HeadWatch, self._watch, max_body_bytes=WATCH_BYTES_MAX, max_reply_bytes=MESSAGE_BYTES_MAX)
        return [rpc_route(HEADS_PATH, HeadRequest, exchange, max_body_bytes=MESSAGE_BYTES_MAX), replace(watch, parks=True)]

    def jobs(self) -> Mapping[str, Worker]:
        return {"heads": self._sync_worker()}

    async def stop(self) -> None:
        await super().stop()
        await self.client.stop()
        await asyncio.to_thread(self._heads.close)

    def _may_be_anchor(self, encoding: EncodingRecord) -> bool:
        return (encoding.index_offset, encoding.index_bytes) == (ANCHOR_BYTES, INDEX_HEAD_BYTES + INDEX_ROW_BYTES)

    def _quorum(self, width: int, copies: int) -> int:
        return read_quorum(width)

    # -- answering --------------------------------------------------------------------------------------------------------

    def _exchange(self, asked: HeadRequest, query: Query) -> HeadReply:
        """A former holder claims no share, and is read-only once its share is gone."""
        anchor = SegmentID(asked.anchor)
        is_known = bool(self._store.known([anchor]))
        if not is_known and not (query.seal and self._heads.standing(anchor).seat):
            return HeadReply()
        self._service.check_refused(segment=anchor)
        standing, stored = self._standing(anchor), self._heads.get(anchor)  # in this order: it may be catching up
        promise, record = stored.replica.promise.raw, stored.replica.record.raw
        if is_known and (asked.promise not in (b"", promise) or asked.record not in (b"", record)):
            stored = self._merge(anchor, asked, query)
        encodings = self._store.segment(anchor)
        if encodings and not any(self._may_be_anchor(own_encoding(raw)) for raw, _ in encodings):  # such as a log's anchor
            standing = Standing(is_sure=True)
        return FullHeadReply(
            max((own_encoding(raw).width for raw, _ in encodings), default=1),
            b"" if standing.is_retired else bytes(self._store.holding([anchor])[0]),
            stored.replica.joined,
            stored.key,
            stored.replica.promise.raw,
            stored.replica.record.raw,
            standing,
        )

    def _merge(self, anchor: SegmentID, asked: HeadRequest, query: Query) -> Stored:
        if anchor_of(asked.key).segment != anchor:
            raise InputError("the key does not belong to this anchor")
        promise = verify_promise(asked.key, self._network_name, asked.promise)
        offered = Replica(promise, verify_record(asked.key, asked.record))
        return self._heads.merge(anchor, asked.key, offered, self._clock_ms() + FIRST_SYNC_MS, is_proposal=query.propose)

    async def _watch(self, request: Request, asked: HeadWatch) -> HeadNews:
        known, woken = {SegmentID(anchor): sequence for anchor, sequence in asked.heads}, asyncio.Event()

        async def look() -> HeadNews:
            async with self._disk:
                return await finished(asyncio.to_thread(self._newer_than, known))

        if len(self._readers) >= READERS_MAX:
            return await look()
        self._readers[woken] = known  # first, so that no record arrives unnoticed
        try:
            if (news := await look()).records or news.not_held:
                return news
            await wait_for_event(woken, WATCH_S)
            return await look() if woken.is_set() else news
        finally:
            del self._readers[woken]

    def _newer_than(self, known: Mapping[SegmentID, int]) -> HeadNews:
        shares = zip(known, self._store.holding([*known]), strict=True)
        not_held: list[bytes] = [anchor for anchor, held in shares if not held or self._heads.is_retired(anchor)]
        records: list[tuple[bytes, bytes]] = []
        for anchor, sequence in self._heads.sequences([*known]).items():
            if sequence > known[anchor] and len(records) < NEWS_RECORDS_MAX:
                try:
                    self._service.check_refused(segment=anchor)
                    records.append((anchor, self._heads.get(anchor).replica.record.raw))
                except ContentRefused:
                    not_held += [anchor] * (anchor not in not_held)
        return HeadNews(records, not_held)

    async def _wake_readers(self, anchor: SegmentID) -> None:
        if readers := [(woken, known[anchor]) for woken, known in self._readers.items() if anchor in known]:
            newest = (await asyncio.to_thread(self._heads.get, anchor)).replica.record.sequence
            for woken, sequence in readers:
                if newest > sequence:
                    woken.set()

    # -- comparing --------------------------------------------------------------------------------------------------------

    async def _catch_up(self, asked: Comparison) -> Collection[NodeID] | None:
        anchor, group, own = asked.anchor, asked.group, self._service.node_id
        standing = await asyncio.to_thread(self._standing, anchor)
        key, replica = await asyncio.to_thread(self._heads.get, anchor)
        poll = Poll(await self.client.network(), anchor, key, replica, Query(seal=bool(asked.joining)), is_holder=True)
        poll.add_own(own, replica._replace(standing=standing), await asyncio.to_thread(self._claim, anchor))

        def is_enough() -> bool:
            holders = group or poll.claimed
            return holders is not None and may_join(holders, poll.answers, is_overdue=asked.is_overdue)

        if group is None:
            await poll.search(lambda: is_enough() and poll.has_record())
        elif standing.is_sure and replica.record != NOTHING and not asked.is_wide:
            others = [each for each in group.holders if each.node != own]
            some = random.SystemRandom().sample(others, min(len(others), GOSSIP_PEERS))
            await poll.ask_group(group._replace(holders=tuple(some)), lambda: False)
        else:
            await poll.ask_group(group, lambda: True)
            await poll.hear()
            if asked.is_wide:
                await poll.search(lambda: False)
            elif asked.joining and (group.former_width or not is_enough()):
                await poll.search(lambda: is_enough() and len(poll.answers) >= max(group.width, group.former_width) + 1)
        if not standing.is_sure:
            await poll.hear()
        is_done, heard, seen = standing.is_sure or is_enough(), list(poll.answers), merged(poll.answers.values())
        seen = seen._replace(joined=asked.joining) if is_done else seen
        await asyncio.to_thread(self._heads.merge, anchor, poll.key, seen, self._clock_ms() + FIRST_SYNC_MS)
        await self._wake_readers(anchor)
        return heard if is_done else None

    def _claim(self, anchor: SegmentID) -> tuple[int, bytes]:
        reply = self._exchange(HeadRequest(anchor), Query())
        return reply.width, reply.indices

    async def _is_handed_over(self, anchor: SegmentID, group: Group) -> bool:
        key, replica = await asyncio.to_thread(self._heads.get, anchor)
        poll = Poll(await self.client.network(), anchor, key, replica)
        await poll.ask_group(group, lambda: False)
        return is_handed_over(group, read_quorum(group.width), poll.answers)
