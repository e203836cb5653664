"""Carries out a move that the ledger has leased to this node: encode, send, check, hand over the manifests, switch.

Until the last step nothing has changed for readers or for the publisher. Another attempt under the same lease finds what the
new holders have staged. node/tiering.py decides when to move.
Source: docs/spec/tiering.md, "Automatic tiering".
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.maintenance.repair.rebuilder import AtHand
from dds.client.maintenance.repair.segment import open_stored
from dds.client.maintenance.tiering.holding_proof import prove_holding
from dds.client.transfer.restripe import restripe
from dds.client.write.segment_sender import SegmentSender
from dds.erasure.geometry import Geometry
from dds.ledger.records import PREDECESSORS, SEGMENTS, Lease
from dds.ledger.rules.room_widening import blank_record
from dds.ledger_client.client import LedgerClient
from dds.placement.selection import Draw
from dds.primitives.errors import IntegrityError
from dds.primitives.hashing import sha256
from dds.primitives.ids import UPLOAD_ID_BYTES, NodeID, SegmentID, UploadID
from dds.primitives.keys import verify_tagged
from dds.runtime.tasks import gather_all
from dds.wire.codec import encode
from dds.wire.ledger import Encoding, FinishMove
from dds.wire.rooms import Room
from dds.wire.segment import ENCODING_TAG
from dds.wire.signed import Signed, sign


async def move_leased(
    network: Network,
    ledger: LedgerClient,
    lease: Lease,
    target: Encoding,
    publisher: bytes,
    *,
    spool_dir: Path,
    at_hand: AtHand,
    give_manifests: Callable[[Sequence[NodeID]], Awaitable[object]],
    room: Room | None = None,
) -> int:
    """Move the segment and return the bytes sent. A `room` moves without data: its new holders copy the head or log.

    Raises:
        IntegrityError: re-encoding does not produce the encoding that the publisher named.
        DDSError: the segment cannot be read, too few nodes accept or prove it, or the ledger refuses.
    """
    segment_id, upload = SegmentID(lease.segment_id), UploadID(lease.identifier[:UPLOAD_ID_BYTES])

    async def ticket() -> bytes:
        return (await ledger.proven([(SEGMENTS, segment_id)]))[1]

    stored = await open_stored(network, ledger, segment_id, at_hand)
    nodes, width = await ledger.node_ids([*lease.chosen, *lease.spares]), len(lease.chosen)
    await find_addresses(network, nodes[:width])
    draw = Draw(tuple(nodes[:width]), tuple(nodes[width:]), ())
    sender = SegmentSender(network, draw, upload, spool_dir / upload.hex(), resume=True, contract=lease.identifier)
    try:
        sender.ticket, sender.renew_ticket = await ticket(), ticket
        name, geometry = target.class_name, Geometry(target.stripes[0].k, target.stripes[0].m)
        sender.room = room
        record = (
            await restripe(stored, name, geometry, sender.add)
            if room is None
            else blank_record(segment_id, room, name, geometry)
        )
        payload = record.encode()
        if sha256(payload) != target.encoding_hash:
            raise IntegrityError("the segment does not give the encoding that its publisher named")
        if room is None:
            signer = await _signer(network, ledger, publisher, payload, target.signature)
            signed = encode(Signed(payload, signer, target.signature))
        else:
            signed = sign(network.key, ENCODING_TAG, network.name, payload)
        outcome = await sender.finish(record, signed, None)
    finally:
        await sender.cancel()
    source, provers = random.SystemRandom(), outcome.holders if room is None else ()
    await gather_all([prove_holding(network, record, index, node, source) for index, node in enumerate(provers)])
    await give_manifests(outcome.holders)
    await ledger.submit(network.key, FinishMove(segment_id, outcome.receipts))
    return outcome.sent_bytes


async def _signer(network: Network, ledger: LedgerClient, publisher: bytes, payload: bytes, signature: bytes) -> bytes:
    """The publisher may have inherited the consent."""

    def has_signed(account: bytes) -> bool:
        return verify_tagged(account, signature, ENCODING_TAG, network.name, payload)

    before = None if has_signed(publisher) else await ledger.find(PREDECESSORS, publisher)
    return next(filter(has_signed, before.accounts if before else ()), publisher)
