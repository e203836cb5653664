"""A paid node's part in outliving the ledger's hosts: it follows their changes and passes them on, keeps the newest proof of
the voters, and on about KEEPERS nodes keeps a copy of the ledger that a new host can be built from.

Source: docs/spec/hosts.md, "Following" and "Copies".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dds.ledger.genesis import genesis_bytes
from dds.ledger.host_records import digest_of
from dds.ledger.records import HOSTING
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.failover import is_missing
from dds.node.part import Part
from dds.primitives.errors import NotFoundError, PeerRefused
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.host_chain import PROVEN, open_voters, rank
from dds.protocol.rollback import Lineage, compare
from dds.runtime.checkpoint_routes import checkpoint_routes, parse_height
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.ledger_state.node_copy import LedgerCopies, LedgerCopy
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.ledger_api import Head, open_head
from dds.wire.ledger_hosts import (
    COPY_PATH,
    HOSTS_PATH,
    LOG_BYTES_MAX,
    LOG_PATH,
    OFFER_BYTES_MAX,
    CopyReply,
    HostsOffer,
    LogReply,
)

KEEPERS: Final = 16  # nodes with a copy, on average; in a smaller network, all
KEEPERS_POLL_S: Final = 2.0  # between two requests that the hosts get from any of them
POLL_S_MIN: Final = 5.0
POLL_S_MAX: Final = 300.0  # for the other nodes, and after a failure
HEAR_PAUSE_S: Final = 0.5
FALSE_NEWS_PAUSE_S: Final = 20.0  # anyone may claim a change, and each claim costs a lookup
RETRY_S: Final = 30.0
VOTERS_AGE_MS_MAX: Final = 30 * 60_000  # well below the time after which an appointment lapses
LOG_BYTES_MIN: Final = 4 * MIB  # of blocks, before a copy starts from a newer checkpoint
YOUNG_BLOCKS: Final = 2000  # a ledger with fewer is copied from its genesis


def is_keeper(node: NodeID, nodes: int) -> bool:
    """A keeper stays one as the network shrinks."""
    return int.from_bytes(node[:4], "big") * nodes < KEEPERS << 32


class LedgerKeeper(Part):
    """`records` gives the signed records of this node's peers."""

    def __init__(self, node: NodeID, root: Path, ledger: LedgerClient, records: Callable[[], Sequence[bytes]]) -> None:
        assert ledger.follower is not None
        self._node, self._root, self._ledger, self._follower = node, root, ledger, ledger.follower
        self._follower.records = records
        self._copies: LedgerCopies | None = None
        self._told: dict[bytes, HostsOffer] = {}  # the last offer of a later chain
        self._news = asyncio.Event()

    async def start(self) -> None:
        self._copies = await asyncio.to_thread(LedgerCopies, self._root)

    def jobs(self) -> Mapping[str, Worker]:
        async def hear() -> Wait:
            told, self._told = self._told, {}
            is_false = not await self._follower.look(told)
            return Wait(None, self._news, FALSE_NEWS_PAUSE_S if is_false else HEAR_PAUSE_S)

        return {
            "ledger-copy": Worker(self._poll, Wait(RETRY_S), first=NOW, tolerate=logging.DEBUG),
            "ledger-hosts": Worker(hear, Wait(None, self._news, debounce_s=HEAR_PAUSE_S), tolerate=logging.INFO),
        }

    def health(self) -> Mapping[str, object]:
        copy = self._copies and self._copies.whole
        return {"ledger_copy_height": copy.height} if copy else {}

    async def _poll(self) -> Wait:
        follower, hosting = self._follower, await self._ledger.find(HOSTING)
        if hosting is None:  # earlier rules, or no operator yet
            return Wait(POLL_S_MAX if self._ledger.numbers.count else POLL_S_MIN)
        if hosting.digest != (digest_of(follower.changes[-1]) if follower.changes else b""):
            await follower.look_if_due(is_urgent=True)
        head, known = await self._ledger.newest_head(), follower.trust.voters
        if known is None or known.hosting != hosting or abs(head.time_ms - known.head.time_ms) > VOTERS_AGE_MS_MAX:
            _, proof = await self._ledger.proven(PROVEN)
            await asyncio.to_thread(follower.remember, open_voters(proof, self._ledger.network))
        if not is_keeper(self._node, hosting.nodes):
            return Wait(POLL_S_MAX)
        await self._copy(head)
        return Wait(max(POLL_S_MIN, KEEPERS_POLL_S * min(hosting.nodes, KEEPERS)))

    # -- copying ----------------------------------------------------------------------------------------------------------

    async def _copy(self, head: Head) -> None:
        assert self._copies is not None
        copy = self._copies.newest
        if copy is not None and copy.head and copy.height == self._head_of(copy).height:
            lineage = compare(self._head_of(copy), head)
            if lineage in (Lineage.SAME, Lineage.BEHIND):
                return
            copy = copy if lineage == Lineage.AHEAD else None
        if copy is not None and await self._extend(copy) and not await self._has_newer_base(copy):
            return
        await self._extend(await self._begin(head))

    def _head_of(self, copy: LedgerCopy) -> Head:
        return open_head(copy.head, self._ledger.network)[0]

    async def _extend(self, copy: LedgerCopy) -> bool:
        """Return False if the ledger's blocks do not continue the copy."""
        assert self._copies is not None
        reply: LogReply | None = None
        while reply is None or not reply.head:
            try:
                reply = await self._ledger.log_after(copy.height)
            except PeerRefused as error:
                if is_missing(error):
                    return False
                raise
            if copy.root and reply.parent not in (b"", copy.root):
                return False
            if reply.blocks or not copy.head:
                await asyncio.to_thread(copy.append, reply)
        await asyncio.to_thread(self._copies.tidy)
        return True

    async def _has_newer_base(self, copy: LedgerCopy) -> bool:
        if copy.log_bytes <= max(LOG_BYTES_MIN, copy.base_bytes):
            return False
        offers = (await self._ledger.kept()).checkpoints
        return bool(offers) and offers[-1].height > (copy.base + copy.height) // 2

    async def _begin(self, head: Head) -> LedgerCopy:
        assert self._copies is not None
        copies, kept = self._copies, await self._ledger.kept()
        is_young = kept.first_height == 1 and (head.height < YOUNG_BLOCKS or not kept.checkpoints)
        is_young = is_young and (copies.newest is None or copies.newest.log_bytes <= LOG_BYTES_MIN)
        path, genesis = await asyncio.to_thread(copies.download_path), genesis_bytes(await self._ledger.genesis())
        base = 0 if is_young else (await fetch(self._ledger, path)).height
        await asyncio.to_thread(write_atomic, copies.genesis_file, genesis)
        return await asyncio.to_thread(copies.begin, base)

    # -- serving ----------------------------------------------------------------------------------------------------------

    def routes(self) -> Sequence[Route]:
        async def offer(_request: Request) -> Response:
            return message_response(self._follower.offer())

        async def told(_request: Request, message: HostsOffer) -> HostsOffer:
            if rank(message.changes) > rank(self._follower.changes):
                self._told = {b"": message}
                self._news.set()
            return self._follower.offer()

        async def summary(_request: Request) -> Response:
            return message_response(CopyReply(self._whole().base, self._whole().head))

        async def genesis(_request: Request) -> Response:
            path = self._whole().directory.with_name("genesis.bin")
            with disk_errors(f"reading {path}"):
                return Response(200, await asyncio.to_thread(path.read_bytes))

        async def log(request: Request) -> Response:
            raw = await asyncio.to_thread(self._whole().log_after, parse_height(request.params["after"]))
            if raw is None:
                raise NotFoundError("this node's copy has no blocks that begin there")
            return Response(200, raw)

        return [
            Route("GET", HOSTS_PATH, offer),
            rpc_route(HOSTS_PATH, HostsOffer, told, max_body_bytes=OFFER_BYTES_MAX),
            Route("GET", COPY_PATH, summary),
            Route("GET", "/v1/ledger/genesis", genesis),
            Route("GET", f"{LOG_PATH}/{{after}}", log, max_reply_bytes=LOG_BYTES_MAX),
            *checkpoint_routes(lambda: self._whole().shelf, self._ledger.network),
        ]

    def _whole(self) -> LedgerCopy:
        if self._copies is None or self._copies.whole is None:
            raise NotFoundError("this node keeps no copy of the ledger")
        return self._copies.whole
