"""A holder's side of forwarding: encodes a publisher's stripe and passes it on, and stages what other holders pass to it.

Decides what a publisher can make this node send, and to whom. A forwarded fragment is staged as the publisher's own, so quotas,
commits and receipts know nothing of forwarding. Source: docs/spec/forwarding.md, "Limits".
"""

from __future__ import annotations

import asyncio
import hmac
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from cachetools import FIFOCache

from dds.erasure.stripes import EncodedStripe, encode_stripe
from dds.node.keep.admission import TICKET_BYTES_MAX, Admission
from dds.node.keep.receiving import receive_fragment
from dds.node.keep.routes import NodeRoutes, parse_hex
from dds.node.keep.staging import StagingQuota
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import DDSError, FormatError, InputError, LimitError, NotFoundError, UnavailableError
from dds.primitives.hashing import Buffer
from dds.primitives.ids import ID_BYTES, UPLOAD_ID_BYTES, FragmentRoot, NodeID, UploadID, id_text
from dds.primitives.units import SLOT_BYTES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.protocol.forwarding import NODE_BYTES_MAX, encoded_bytes, is_forwardable
from dds.runtime.tasks import gather_all, within
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.image import ImageBuffer
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route, rpc_route
from dds.wire import forwarding as wire
from dds.wire.segment import StripeShape

UPLOADS_MAX: Final = 1024  # the one that joined first is forgotten
DELIVERIES_AT_ONCE: Final = 8
DELIVERY_TIMEOUT_S: Final = 10.0  # without progress

_log: Final = logging.getLogger("dds.forwarding")


@dataclass(slots=True)
class _Upload:
    """An upload under one reservation."""

    publisher: NodeID
    width: int
    left_bytes: dict[bytes, int]  # that may still be sent to each of the reservation's nodes
    identifier: UploadID
    secret: bytes = b""
    until_s: float = 0.0
    received: set[FragmentRoot] = field(default_factory=set)
    has_turn: bool = False


class Forwarder(Part):
    """`can_spare`: whether the monthly traffic cap leaves this many bytes for unpaid work."""

    def __init__(
        self,
        node_id: NodeID,
        store: FragmentStore,
        pool: Executor,
        client: PeerClient,
        *,
        admission: Admission,
        staging: NodeRoutes,
        quota: StagingQuota,
        learn: Learn,
        can_spare: Callable[[int], bool],
    ) -> None:
        self._node_id = node_id
        self._store = store
        self._pool = pool
        self._client = client
        self._admission = admission
        self._staging = staging
        self._quota = quota
        self._learn = learn
        self._can_spare = can_spare
        self._uploads = FIFOCache[bytes, _Upload](UPLOADS_MAX)  # by reservation
        self._memory_bytes = 0

    def routes(self) -> Sequence[Route]:
        size_max = wire.MESSAGE_BYTES_MAX
        return [
            rpc_route(
                wire.JOIN_PATH, wire.JoinRequest, self._join, max_body_bytes=size_max + TICKET_BYTES_MAX, peer_required=True
            ),
            rpc_route(wire.TURN_PATH, wire.TurnRequest, self._turn, max_body_bytes=size_max, peer_required=True),
            Route("PUT", wire.DELIVERY_PATH, self._receive, SLOT_BYTES_MAX, peer_required=True, streams=True),
        ]

    async def _join(self, request: Request, message: wire.JoinRequest) -> wire.JoinReply:
        assert request.peer is not None  # the route requires it
        if (len(message.upload), len(message.secret)) != (UPLOAD_ID_BYTES, wire.SECRET_BYTES):
            raise FormatError("the upload identifier or the secret has the wrong length")
        reservation, nodes = await self._admission.selection(request.peer, message.reservation, message.ticket)
        self._quota.paid(request.peer)
        upload = self._uploads.pop(message.reservation, None)  # joining again does not renew what may be sent
        if upload is None or upload.publisher != request.peer:
            upload = _Upload(request.peer, len(reservation.chosen), {}, UploadID(message.upload))
        upload.left_bytes = {node: upload.left_bytes.get(node, reservation.fragment_bytes_max) for node in nodes}
        if upload.secret != message.secret:
            upload.received.clear()
        upload.identifier = UploadID(message.upload)
        upload.secret = message.secret
        upload.until_s = asyncio.get_running_loop().time() + wire.JOINED_MS / 1000
        self._uploads[message.reservation] = upload
        return wire.JoinReply(self._can_spare(0))

    def _joined(self, reservation: bytes) -> _Upload:
        upload = self._uploads.get(reservation)
        if upload is None or asyncio.get_running_loop().time() > upload.until_s:
            raise NotFoundError("the publisher has not asked this node to forward under that reservation")
        return upload

    # ---- taking a turn

    async def _turn(self, request: Request, turn: wire.TurnRequest) -> wire.TurnReply:
        upload = self._joined(turn.reservation)
        if request.peer != upload.publisher:
            raise InputError("the reservation belongs to another publisher")
        if upload.has_turn:  # two turns could otherwise send the same data
            raise UnavailableError("this node is already forwarding a stripe of the reservation")
        upload.has_turn = True
        taken_bytes = 0
        try:
            try:
                shape = self._admit(upload, turn)
                taken_bytes = encoded_bytes(shape)
                self._memory_bytes += taken_bytes
                stripe = await asyncio.get_running_loop().run_in_executor(self._pool, self._encode, upload, turn, shape)
            finally:  # before anything is sent: each turn costs the publisher its data again
                await self._staging.discard(upload.publisher, wire.turn_upload(turn.reservation))
            return wire.TurnReply(await self._deliver_all(upload, turn, stripe))
        finally:
            self._memory_bytes -= taken_bytes
            upload.has_turn = False

    def _admit(self, upload: _Upload, turn: wire.TurnRequest) -> StripeShape:
        """Check a turn against every limit, and count it against the reservation."""
        shape = StripeShape(len(turn.slots), turn.m, turn.slot_bytes, len(turn.slots) * turn.slot_bytes)
        nodes = {each.node for each in turn.targets}
        if not (turn.slots and is_forwardable(shape) and shape.k + shape.m <= upload.width):
            raise InputError("the stripe does not fit the reservation, or is too small or too large to forward")
        if any(not 0 <= each.index < shape.k + shape.m or len(each.permit) != wire.SECRET_BYTES for each in turn.targets):
            raise FormatError("a target is malformed")
        if len(nodes) < len(turn.targets) or not nodes <= upload.left_bytes.keys():
            raise InputError("a node forwards only to the reservation's holders, one fragment to each")
        if len(nodes - {self._node_id}) > wire.AMPLIFICATION_MAX * len(set(turn.slots)):
            raise LimitError(f"a node forwards at most {wire.AMPLIFICATION_MAX} times what it was sent")
        if any(upload.left_bytes[node] < shape.slot_bytes for node in nodes):
            raise LimitError("this node has forwarded as much as was reserved")
        if not self._can_spare(self._memory_bytes + encoded_bytes(shape)):
            raise UnavailableError("this node keeps the rest of its monthly traffic for other work")
        if self._memory_bytes + encoded_bytes(shape) > NODE_BYTES_MAX:
            raise UnavailableError("this node is forwarding too many stripes")
        for node in nodes:
            upload.left_bytes[node] -= shape.slot_bytes
        return shape

    def _encode(self, upload: _Upload, turn: wire.TurnRequest, shape: StripeShape) -> EncodedStripe:
        store = self._store
        if not set(turn.slots) <= set(store.staged(wire.turn_upload(turn.reservation), upload.publisher)):
            raise NotFoundError("the stripe's data was not sent for this turn")
        return encode_stripe(shape, [store.read(FragmentRoot(root), 0, shape.slot_bytes) for root in turn.slots])

    async def _deliver_all(self, upload: _Upload, turn: wire.TurnRequest, stripe: EncodedStripe) -> list[bytes]:
        acknowledgements: dict[bytes, bytes] = {}
        slots = asyncio.Semaphore(DELIVERIES_AT_ONCE)

        async def deliver(target: wire.Target) -> None:
            try:
                async with slots:
                    acknowledgements[target.node] = await self._deliver(upload, turn.reservation, target, stripe)
            except DDSError as error:
                _log.info("a fragment was not forwarded to %s: %s", id_text(target.node), error.message)

        with suppress(TimeoutError):
            await within(gather_all([deliver(each) for each in turn.targets]), min(turn.within_ms, wire.TURN_MS_MAX) / 1000)
        return [acknowledgements.get(each.node, b"") for each in turn.targets]

    async def _deliver(self, upload: _Upload, reservation: bytes, target: wire.Target, stripe: EncodedStripe) -> bytes:
        node = NodeID(target.node)
        root = stripe.records[target.index].root
        fragment = stripe.fragments[target.index]
        if node == self._node_id:
            return await self._stage(upload, root, fragment)
        await locate(self._learn, node)
        path = wire.DELIVERY_PATH.format(reservation=reservation.hex(), root=root.hex(), permit=target.permit.hex())
        # The node's main client: it obeys the operator's rate limits, and it alone reaches nodes behind relays.
        return await self._client.put(node, path, fragment, max_bytes=wire.SECRET_BYTES, timeout_s=DELIVERY_TIMEOUT_S)

    # ---- receiving

    async def _receive(self, request: Request) -> Response:
        assert request.peer is not None  # the route requires it
        upload = self._joined(parse_hex(request.params["reservation"], ID_BYTES, "reservation"))
        root = FragmentRoot(parse_hex(request.params["root"], ID_BYTES, "fragment root"))
        permit = parse_hex(request.params["permit"], wire.SECRET_BYTES, "permit")
        if not hmac.compare_digest(permit, wire.permit(upload.secret, request.peer, root)):
            raise InputError("the publisher has not permitted this fragment")
        (fragment,) = await receive_fragment(request)
        return Response(201, await self._stage(upload, root, fragment))

    async def _stage(self, upload: _Upload, root: FragmentRoot, fragment: Buffer | ImageBuffer) -> bytes:
        # A permit serves once, or a forwarder could use up the publisher's staging quota.
        if root in upload.received or len(upload.received) >= STRIPES_PER_SEGMENT_MAX:
            raise LimitError("this fragment, or a whole share, was already forwarded to this node")
        upload.received.add(root)
        await self._staging.stage(upload.publisher, upload.identifier, root, fragment)
        return wire.acknowledgement(upload.secret, root)
