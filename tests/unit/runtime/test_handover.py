"""Requests that meet a restart, between two small HTTP servers."""

import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from dds.primitives.errors import ConfigError
from dds.runtime import http_server
from dds.runtime.handover import Gate, Restarting
from dds.runtime.http_server import SharedPort, listening
from dds.runtime.relay import Relay, receiving
from dds.runtime.tasks import cancel_all
from tests.support.patience import HANG_S


class Old:
    """A request for /slow lasts until `go` is set."""

    def __init__(self, write_s):
        self.gate = Gate(write_s)
        self.gate.close_store = self.close
        self.is_open = True
        self.go = asyncio.Event()
        self.arrived = asyncio.Queue()

    async def close(self):
        self.is_open = False
        return self.reopen

    async def reopen(self):
        self.is_open = True

    async def handle(self, request):
        async def respond():
            if request.path == "/slow":
                await self.go.wait()
            return web.Response(text="old" if self.is_open else "from a closed store")

        self.arrived.put_nowait(None)
        try:
            found = await self.gate.answer(request, respond)
        except Restarting:
            return web.Response(text="try again")
        return await found.forward(request) if isinstance(found, Relay) else found


@asynccontextmanager
async def servers(write_s=HANG_S):
    async def new(request):
        return web.Response(text=f"new {await request.text()}".strip())

    async def ask(method, path, body):
        async with session.request(method, f"http://127.0.0.1:{port}{path}", data=body) as response:
            return await response.text()

    async def begin(method, path="/", body=None):
        task = asyncio.create_task(ask(method, path, body))
        await old.arrived.get()
        return task

    old = Old(write_s)
    async with listening(old.handle, "127.0.0.1", [0]) as port, receiving(new) as path, aiohttp.ClientSession() as session:
        yield old, begin, path


async def test_a_slow_write_ends_before_the_store_closes_and_holds_up_nobody():
    async with servers() as (old, begin, path):
        slow = await begin("PUT", "/slow")
        releasing = asyncio.create_task(old.gate.release())
        assert [await (await begin(method)) for method in ("GET", "PUT")] == ["old", "old"]
        old.go.set()
        await releasing
        held = await begin("PUT", body="body")
        await old.gate.relieve(path)
        assert [await slow, await held] == ["old", "new body"]


async def test_a_read_starts_over_at_the_successor_and_an_overdue_write_is_refused():
    async with servers(write_s=0) as (old, begin, path):
        read, write = await begin("GET", "/slow"), await begin("PUT", "/slow")
        await old.gate.release()
        old.go.set()
        await old.gate.relieve(path)
        assert [await read, await write] == ["new", "try again"]


async def test_a_server_writes_again_when_its_successor_fails_to_take_over(caplog):
    async def fail():
        await old.gate.release()
        held.set_result(await begin("PUT"))
        raise ConfigError("no store")

    async with servers() as (old, begin, _):
        held, asked = asyncio.Future(), asyncio.Event()
        asked.set()
        serving = asyncio.create_task(old.gate.serve(asyncio.Event().wait, SharedPort(), asked, fail))
        assert await (await held) == "old"
        assert "old settings stay in force: no store" in caplog.text and not serving.done()
        await cancel_all([serving])


@pytest.mark.parametrize("successor_stays", [True, False])
async def test_a_download_outlasts_the_drain_only_while_the_successor_serves(monkeypatch, successor_stays):
    async def slow(request):
        await (response := web.StreamResponse()).prepare(request)
        await asyncio.sleep(3 if successor_stays else HANG_S)  # aiohttp's own shutdown waits 2 s
        finished.set()
        return response

    monkeypatch.setattr(http_server, "DRAIN_S", 0)
    shared, finished = SharedPort(is_handed_over=True), asyncio.Event()
    async with aiohttp.ClientSession() as session:
        async with listening(slow, "127.0.0.1", [0], 0, shared) as port:
            download = await session.get(f"http://127.0.0.1:{port}/")
            if not successor_stays:
                shared.successor_left.set()
        download.close()
    assert finished.is_set() == successor_stays
