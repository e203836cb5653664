"""An edge's interface for readers: POST /v1/edge/read. Source: docs/spec/retrieval.md, "Edges".

Admits any reader with a key, which identifies its account, and counts the bytes served. Single blocks are served at GET
/v1/blocks/{cid} (node/keep/routes.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from dds.node.edge.cache import Edge
from dds.node.part import Part
from dds.node.reads.port import Blocks, ReadingMeter
from dds.primitives.units import CID_BYTES, KIB
from dds.protocol.resumed_reads import Sent
from dds.runtime.workers import Worker
from dds.transport.routes import Request, Response, Route
from dds.wire.api import encode_frames
from dds.wire.codec import decode
from dds.wire.retrieval import EDGE_BLOCKS_MAX, EDGE_REPLY_BYTES_MAX, EdgeReadRequest

EDGE_REQUEST_BYTES_MAX = EDGE_BLOCKS_MAX * (CID_BYTES + 4) + KIB


class EdgePart(Part):
    """The edge as a part of a node. `meter` is set if the node is paid for reads."""

    def __init__(self, edge: Edge, meter: ReadingMeter | None = None) -> None:
        self.edge, self._meter = edge, meter

    def routes(self) -> list[Route]:
        size = EDGE_REPLY_BYTES_MAX + 4 * (EDGE_BLOCKS_MAX + 1)
        return [Route("POST", "/v1/edge/read", self._read, EDGE_REQUEST_BYTES_MAX, size, peer_required=True)]

    async def start(self) -> None:
        await self.edge.start()

    async def stop(self) -> None:
        await self.edge.stop()

    def jobs(self) -> Mapping[str, Worker]:
        return self.edge.jobs()

    def health(self) -> Mapping[str, object]:
        return {"edge": self.edge.summary()}

    async def _read(self, request: Request) -> Response:
        message = decode(request.body, EdgeReadRequest, max_bytes=EDGE_REQUEST_BYTES_MAX)
        wanted = partial(Blocks, message.content)
        charge = None if self._meter is None else await self._meter.payer_of(request, wanted)
        blocks = await self.edge.read(message, request.address)
        if self._meter is not None and charge is not None:
            sent = [Sent(cid, 0, len(block)) for cid, block in zip(message.blocks, blocks, strict=True) if block is not None]
            charge(sum(each.hi for each in sent) - self._meter.record_reply(request, sent))
        return Response(200, encode_frames(list(blocks)))
