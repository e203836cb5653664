"""Decides which requests a node with a monthly traffic cap serves. Source: docs/manual/node.md, "Traffic"."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from dds.node.context import NodeContext
from dds.node.monitor.traffic import Traffic
from dds.node.reads.interests import LEAVES_PATH, Interests, Share, encoders_of
from dds.node.reads.port import OwedRead
from dds.node.reads.repairs import LedgerHolders, Owed
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID
from dds.primitives.units import KIB
from dds.protocol.node_history import Cap
from dds.protocol.traffic_reserve import Purpose, Reserves
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, FOR_REPAIR, ContentReply, TicketReply, TicketRequest, is_metadata, is_upkeep
from dds.wire.codec import decode
from dds.wire.forwarding import DELIVERY_PATH, JOIN_PATH
from dds.wire.holding import WITH_CAP, HoldingAnswer

UPLOADS: Final = ("/v1/uploads/{upload}", "/v1/uploads/{upload}/{root}", "/v1/commit", "/v1/commit/paid")
READS: Final = ("/v1/fragments/{root}", "/v1/read", "/v1/blocks/{cid}", "/v1/edge/read", LEAVES_PATH)
COMMIT_BYTES: Final = 256 * KIB  # that a repair may send besides the share


@dataclass(slots=True)
class Capping:
    node: NodeContext
    traffic: Traffic
    interests: Interests
    is_paying: Callable[[Request], bool]
    now_ms: Callable[[], int]
    _reserves: Reserves = field(default_factory=Reserves)
    _repairs: Owed = field(default_factory=Owed)
    _upload_bytes: Counter[NodeID | None] = field(default_factory=Counter)  # that each repairer may still send

    def routes(self, routes: Sequence[Route]) -> list[Route]:
        """Wrap these before the routes that recognize witnesses and repairers do."""
        guards = {
            **dict.fromkeys(UPLOADS, self._upload),
            **dict.fromkeys((JOIN_PATH, DELIVERY_PATH), self._upload),
            **dict.fromkeys(READS, self._read),
            "/v1/tickets": self._ticket,
            "/v1/content/{cid}": self._manifests,
            "/v1/segments": self._holding,
        }

        async def handle(route: Route, request: Request) -> Response:
            if not self.traffic.cap_bytes or request.peer == self.node.key.public:
                return await route.handler(request)
            return await guards[route.path](route, request)

        return [replace(route, handler=partial(handle, route)) if route.path in guards else route for route in routes]

    async def _serves_repair(self, segment: SegmentID) -> bool:
        if self.traffic.reached() < Cap.REPAIRS:
            return True
        holders = self.node.repairs.holders
        lacks_verdicts = isinstance(holders, LedgerHolders) and holders.last_state() is not None
        return lacks_verdicts or (await self.interests.registered(segment)).is_urgent

    async def _manifests(self, route: Route, request: Request) -> Response:
        """Never refused. The small fragments that come with them are free reads."""
        response = await route.handler(request)
        reply = decode(bytes(response.body), ContentReply, max_bytes=CONTENT_REPLY_BYTES_MAX)
        if self.traffic.reached() >= Cap.READS or self.traffic.refuses_strangers():
            return message_response(ContentReply(reply.manifests, reply.encodings, []))
        if request.peer not in encoders_of(reply.encodings):
            self.traffic.count_free(sum(len(each.data) for each in reply.inline))
        return response

    async def _holding(self, route: Route, request: Request) -> Response:
        """Never refused. A health check learns that it could not read these fragments."""
        response = await route.handler(request)
        if request.query_string != WITH_CAP or self.traffic.reached() < Cap.READS:
            return response
        return message_response(HoldingAnswer(decode(bytes(response.body), HoldingAnswer).indices, is_capped=True))

    async def _read(self, route: Route, request: Request) -> Response:
        share = await asyncio.get_running_loop().run_in_executor(self.node.pool, self.interests.share_read, route, request)
        if isinstance(request, OwedRead):
            if route.path == LEAVES_PATH or share is None or await self._serves_repair(share.segment):
                return await route.handler(request)
            return await self._from_reserve(Purpose.UPKEEP, route, request)
        if self.traffic.reached() < Cap.READS:
            if not self.node.stores or self.is_paying(request) or (share is not None and request.peer in share.encoders):
                return await route.handler(request)
            if not self.traffic.refuses_strangers():
                response = await route.handler(request)
                self.traffic.count_free(len(response.body))
                return response
        return await self._restricted_read(route, request, share)

    async def _restricted_read(self, route: Route, request: Request, share: Share | None) -> Response:
        is_open = self.traffic.reached() < Cap.READS
        is_repair = "?" + request.query_string == FOR_REPAIR
        for_upkeep = is_repair or is_upkeep(request.query_string) or route.path == LEAVES_PATH
        if not (is_open or for_upkeep):
            raise _refusal()
        if share is None or request.peer is None or not await self._is_owner(request.peer, share):
            return await self._from_reserve(Purpose.UPKEEP if for_upkeep else Purpose.PROBE, route, request)
        if is_open or is_metadata(request.query_string):  # without it, an owner can neither renew nor restore
            return await route.handler(request)
        if is_repair and await self._serves_repair(share.segment):
            response = await route.handler(request)
            if not self._repairs.take(request.peer, share.segment, len(response.body), share.size_bytes, self.now_ms()):
                raise _refusal()
            return response
        return await self._from_reserve(Purpose.OWN_UPKEEP, route, request)

    async def _is_owner(self, peer: NodeID, share: Share) -> bool:
        return peer in share.encoders or peer in await self.interests.payers(share.segment)

    async def _from_reserve(self, purpose: Purpose, route: Route, request: Request) -> Response:
        reader = request.peer or b""
        if not self._reserves.admits(purpose, reader, self.traffic.cap_bytes, self.now_ms()):
            raise _refusal()
        response = await route.handler(request)
        self._reserves.spend(purpose, reader, len(response.body))
        now_ms = self.now_ms()
        if purpose is not Purpose.OWN_UPKEEP and not self._reserves.admits(purpose, None, self.traffic.cap_bytes, now_ms):
            self.traffic.note_spent_reserve(now_ms)
        return response

    async def _ticket(self, route: Route, request: Request) -> Response:
        """A ticket for an urgent repair lets a holder or payer of that segment upload one share."""
        if not self.traffic.reached():
            return await route.handler(request)
        asked = decode(request.body, TicketRequest, max_bytes=route.max_body_bytes)
        if request.peer is None or len(asked.reservation) != ID_BYTES:
            raise _refusal()
        response = await route.handler(request)  # first, so that a forged ticket costs no lookup
        segment = SegmentID(asked.reservation)
        found = await self.interests.registered(segment)
        size_bytes = decode(bytes(response.body), TicketReply).fragment_bytes_max + COMMIT_BYTES
        is_entitled = found.is_urgent and (
            request.peer in found.holders or request.peer in await self.interests.payers(segment)
        )
        if not is_entitled or not self._repairs.take(request.peer, segment, size_bytes, size_bytes, self.now_ms()):
            raise _refusal()
        self._upload_bytes[request.peer] += size_bytes
        return response

    async def _upload(self, route: Route, request: Request) -> Response:
        if self.traffic.reached():
            if self._upload_bytes[request.peer] <= 0:
                raise _refusal()
            self._upload_bytes[request.peer] -= len(request.body) if request.stream is None else request.stream.left_bytes
        return await route.handler(request)


def _refusal() -> UnavailableError:
    return UnavailableError("this node has reached its monthly traffic cap", hint="use another node")
