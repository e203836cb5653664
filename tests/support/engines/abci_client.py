"""CometBFT's side of the application socket, by hand: for tests and benchmarks.

`AbciClient` is one connection. `HandComet` is a whole CometBFT in a test's hands: what waits in its mempool, when it forgets
that, and what the next block holds.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from aiohttp import web

from dds.engines.abci_app import Application, app_state, chain_id
from dds.engines.abci_pb2 import (
    Empty,
    Request,
    RequestCheckTx,
    RequestFinalizeBlock,
    RequestInitChain,
    Response,
    ResponseFinalizeBlock,
    Timestamp,
)
from dds.engines.abci_server import AbciServer
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.ledger.machine import BlockResult, TxResult
from dds.primitives.varint import encode_varint


class Recorder:
    """A watcher that remembers."""

    def __init__(self) -> None:
        self.refusals: list[tuple[bytes, str]] = []
        self.heights: list[int] = []

    def refused(self, raw: bytes, refusal: TxResult) -> None:
        self.refusals.append((raw, refusal.code))

    def committed(self, height: int, txs: Sequence[bytes], result: BlockResult) -> None:
        self.heights.append(height)


class AbciClient:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def ask(self, *requests: Request) -> list[Response]:
        """The answers, one a request, in order."""
        self.writer.write(b"".join(request_frame(request) for request in requests))
        await self.writer.drain()
        return [await self.read() for _ in requests]

    async def read(self) -> Response:
        length = shift = 0
        while True:
            (byte,) = await self.reader.readexactly(1)
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return Response.FromString(await self.reader.readexactly(length))

    async def begin(self, genesis: Genesis) -> bytes:
        """InitChain; the app hash."""
        init = RequestInitChain(
            chain_id=chain_id(genesis), app_state_bytes=f'"{app_state(genesis)}"'.encode(), initial_height=1
        )
        (answer,) = await self.ask(Request(init_chain=init))
        return answer.init_chain.app_hash

    async def finalize(self, height: int, txs: Sequence[bytes], time_ms: int = 0) -> ResponseFinalizeBlock:
        time = Timestamp(seconds=time_ms // 1000, nanos=time_ms % 1000 * 1_000_000)
        (answer,) = await self.ask(Request(finalize_block=RequestFinalizeBlock(txs=txs, height=height, time=time)))
        assert answer.WhichOneof("value") == "finalize_block", answer
        return answer.finalize_block

    async def commit(self) -> None:
        (answer,) = await self.ask(Request(commit=Empty()))
        assert answer.WhichOneof("value") == "commit", answer


def request_frame(request: Request) -> bytes:
    body = request.SerializeToString()
    return encode_varint(len(body)) + body


@asynccontextmanager
async def serving(path: Path, genesis: Genesis, watcher: Recorder | None = None) -> AsyncIterator[tuple[Replica, str]]:
    """A replica at `path` behind a server on a free loopback port; (replica, tcp://address)."""
    replica = Replica.open(path, genesis, engine="abci")
    server = AbciServer(Application(replica, watcher or Recorder()), "tcp://127.0.0.1:0")
    try:
        yield replica, await server.start()
    finally:
        await server.stop()
        replica.close()


@asynccontextmanager
async def connected(address: str) -> AsyncIterator[AbciClient]:
    host, port = address.removeprefix("tcp://").rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        yield AbciClient(reader, writer)
    finally:
        writer.close()


class HandComet:
    """As CometBFT v0.38 treats transactions: what waits is not asked about twice, what is refused is forgotten."""

    def __init__(self, app_address: str) -> None:
        self._app_address = app_address
        self.mempool: list[bytes] = []
        self.checked = 0  # transactions that the application was asked about
        self._height = 0
        self._connections = AsyncExitStack()

    async def connect(self) -> None:
        self._mempool_side = await self._connections.enter_async_context(connected(self._app_address))
        self._consensus_side = await self._connections.enter_async_context(connected(self._app_address))

    async def restart(self) -> None:
        """What waits is gone, from the cache too."""
        await self.disconnect()
        self.mempool.clear()
        await self.connect()

    async def disconnect(self) -> None:
        await self._connections.aclose()

    async def block(self, *txs: bytes, time_ms: int = 0) -> None:
        """`txs` come from other validators' mempools; what waits here follows."""
        self._height += 1
        await self._consensus_side.finalize(self._height, [*txs, *(raw for raw in self.mempool if raw not in txs)], time_ms)
        await self._consensus_side.commit()
        self.mempool.clear()

    async def answer(self, request: web.Request) -> web.Response:
        """JSON-RPC: broadcast_tx_async, in batches."""
        return web.json_response([await self._take(call) for call in await request.json()])

    async def _take(self, call: dict[str, object]) -> dict[str, object]:
        params = call["params"]
        assert call["method"] == "broadcast_tx_async" and isinstance(params, dict)
        raw = base64.b64decode(params["tx"])
        answer = {"jsonrpc": "2.0", "id": call["id"]}
        if raw in self.mempool:
            return {**answer, "error": {"message": "Internal error", "data": "tx already exists in cache"}}
        self.checked += 1
        (checked,) = await self._mempool_side.ask(Request(check_tx=RequestCheckTx(tx=raw)))
        if not checked.check_tx.code:
            self.mempool.append(raw)
        return {**answer, "result": {"code": 0}}


@asynccontextmanager
async def comet_by_hand(app_address: str) -> AsyncIterator[tuple[HandComet, str]]:
    """It and the address of its RPC; `connect` it when the application listens."""
    comet = HandComet(app_address)
    app = web.Application()
    app.router.add_post("/", comet.answer)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield comet, "http://{}:{}".format(*runner.addresses[0][:2])
    finally:
        await comet.disconnect()
        await runner.cleanup()
