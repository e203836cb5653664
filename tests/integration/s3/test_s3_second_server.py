"""A server that cannot reach the ledger gives no outdated answers while another one writes."""

import asyncio
import socket
from asyncio import to_thread
from contextlib import contextmanager

from dds.client.buckets import journal
from dds.primitives.errors import RemoteError
from dds.protocol.buckets.errors import Fenced
from dds.runtime.tasks import cancel_all
from dds.s3 import hosting
from tests.support.network.paid_network import paid_network
from tests.support.network.s3_kit import Site, code, connect, machine, read
from tests.support.patience import HANG_S


@contextmanager
def closed_port():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


async def until(is_done):
    async with asyncio.timeout(HANG_S):
        while not await to_thread(is_done):
            await asyncio.sleep(0.02)


async def test_a_server_that_cannot_take_over_answers_503_until_it_has_caught_up(tmp_path, monkeypatch):
    monkeypatch.setattr(hosting, "FOLLOW_EVERY_S", 0.05)
    monkeypatch.setattr(hosting, "TAKE_OVER_EVERY_S", 0.05)
    async with paid_network(tmp_path, 4) as paid, machine(paid, "writer") as writer:
        s3 = connect(writer.port, writer.default_key)
        await to_thread(s3.create_bucket, Bucket="media")
        await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"old")
        host = paid.desk.home.client_config().ledger.rpartition(":")[0]
        with closed_port() as port:
            async with machine(paid, "second", ledger=f"{host}:{port}") as second:
                front, fetch = connect(second.port, writer.default_key), Site(second, None, None, paid).fetch
                assert await to_thread(read, front, "media", "a") == b"old"
                may_try, try_writer = asyncio.Event(), second.stores.writer

                async def hanging():
                    await may_try.wait()
                    return await try_writer()

                monkeypatch.setattr(second.stores, "writer", hanging)
                supervising = asyncio.create_task(second.supervise(lambda warning: None))
                try:
                    await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"new")
                    await until(lambda: fetch("/_health")[0].status == 503)
                    assert await to_thread(code, front.get_object, Bucket="media", Key="a") == "ServiceUnavailable"
                    may_try.set()
                    await until(lambda: fetch("/_health")[0].status == 200)
                    assert await to_thread(read, front, "media", "a") == b"new" and not second.store.is_writer
                finally:
                    await cancel_all([supervising])


async def test_a_writer_that_has_lost_the_ledger_notices_its_successor(tmp_path, monkeypatch):
    async def unreachable(*_, **__):
        raise RemoteError("the ledger does not answer", peer="ledger")

    monkeypatch.setattr(journal, "CHECK_S", 0.05)
    async with paid_network(tmp_path, 4) as paid, machine(paid, "first") as first:
        s3 = connect(first.port, first.default_key)
        await to_thread(s3.create_bucket, Bucket="media")
        await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"old")
        ledger = first.store._client.ledger()
        for name in "find", "find_many":
            monkeypatch.setattr(ledger, name, unreachable)
        async with machine(paid, "second") as second:
            await to_thread(connect(second.port, first.default_key).put_object, Bucket="media", Key="a", Body=b"new")
            async with asyncio.timeout(HANG_S):
                await first.store.wait_fenced()
            assert isinstance(first.store.failure, Fenced)
            assert await to_thread(code, s3.get_object, Bucket="media", Key="a") == "ServiceUnavailable"
