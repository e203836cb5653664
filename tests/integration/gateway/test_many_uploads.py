"""A gateway reads the owners of uploads on demand."""

from functools import partial

import pytest

from dds.client.buckets import layers, upkeep
from dds.client.buckets.loader import Loader
from dds.client.uploads.access import Decision, Decisions
from dds.primitives.cid import cid_of, cid_text
from dds.protocol.buckets import frames
from dds.protocol.buckets.errors import Damaged
from dds.protocol.uploads import Access, Blob, Policy
from tests.integration.gateway.test_uploads import FIRST, SECOND, digest, gateway
from tests.support.network.paid_network import paid_network

OPEN = Policy(is_open=True)
N = 200


@pytest.fixture(autouse=True)
def no_copy(monkeypatch):
    monkeypatch.setattr(upkeep, "COPY_PAUSE_S", 3600)


def add_rows(start, rows):
    for data in (b"%d" % number for number in range(start, start + N)):
        rows.add(OPEN, SECOND.key, digest(data), Blob(cid_of(data), len(data), "text/plain"))


async def test_a_start_and_a_read_load_no_more_frames_with_ten_times_the_uploads(tmp_path, monkeypatch):
    async def counted(self, run):
        loaded[-1] += len(run)
        await fill(self, run)

    async def merged(store):
        for _ in range(2):  # the second one empties the log
            await store.maintain()
        loaded.append(0)

    fill = Loader._fill
    loaded = [0]
    monkeypatch.setattr(Loader, "_fill", counted)
    monkeypatch.setattr(frames, "FRAME_BYTES", 4096)
    monkeypatch.setattr(layers, "WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(layers, "packs_kept", lambda *_: 0)
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "first", OPEN) as one:
            for data in b"by hash", b"by CID", b"again", b"deleted":
                assert (await one.upload(FIRST, data)).status == 201
            await one.uploads.commit(partial(add_rows, 0))
            await merged(one.uploads.store)
        async with gateway(paid, "second", OPEN, reads_on_demand=True) as one:
            assert (await one.get(f"/{digest(b'by hash')}")).body == b"by hash"
            few = loaded[-1]
            await one.uploads.store.loader.load_ranges(frames.ALL_KEYS)
            for start in range(N, 10 * N, N):
                await one.uploads.commit(partial(add_rows, start))
            await merged(one.uploads.store)
        async with gateway(paid, "third", OPEN, reads_on_demand=True) as one:
            assert (await one.get(f"/{digest(b'by hash')}")).body == b"by hash"
            assert 0 < loaded[-1] <= few + 2
            assert "Content-Security-Policy" in (got := await one.get(f"/ipfs/{cid_text(cid_of(b'by CID'))}")).headers
            assert got.body == b"by CID"
            assert [(await one.upload(FIRST, data)).status for data in (b"again", b"new")] == [200, 201]
            assert await one.delete(FIRST, b"deleted") in (200, 204)
            assert len(await one.listed(SECOND, "?limit=20")) == 20
            assert await one.uploads.sweep() == 1
            assert len(await one.listed(FIRST)) == 4
        async with gateway(paid, "embedded", OPEN) as one:  # as released, lookups need no loader
            assert len(one.uploads.owners.listing(SECOND.key, N)) == N


async def test_unreadable_rows_stop_neither_reads_nor_a_takedown(tmp_path, monkeypatch):
    async def unreadable(*_):
        raise Damaged(["a part of the index"])

    monkeypatch.setattr(frames, "FRAME_BYTES", 1)
    monkeypatch.setattr(layers, "FRAME_ROWS_MAX", 2)
    monkeypatch.setattr(layers, "WHOLE_BYTES_MAX", 0)
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "first", OPEN) as one:
            for data in b"good", b"bad", b"mistaken":
                assert (await one.upload(FIRST, data)).status == 201
            assert (await one.upload(SECOND, b"spam")).status == 201
            await one.uploads.store.maintain()
        async with gateway(paid, "next", OPEN, reads_on_demand=True) as one:
            with monkeypatch.context() as patch:
                patch.setattr(Loader, "_read", unreadable)
                for path in f"/{digest(b'good')}", f"/ipfs/{cid_text(cid_of(b'good'))}":
                    got = await one.get(path)
                    assert got.body == b"good" and "sandbox" in got.headers["Content-Security-Policy"]
                decisions = Decisions(one.client.home)
                decisions.add(Decision([SECOND.key], Access.BLOCKED, deletes=True))
                decisions.add(Decision([], Access.BLOCKED, contents=[cid_of(b"bad"), cid_of(b"mistaken")]))
                decisions.add(Decision([], Access.USUAL, contents=[cid_of(b"mistaken")]))
                with pytest.raises(Damaged):
                    await one.hosted.keeper.writer()
                assert one.uploads.owners.refused() == [cid_of(b"bad")] and len(decisions.waiting()) == 1
                assert [(await one.get(path)).status for path in ("/healthz", "/healthz/writes")] == [200, 503]
            await (await one.hosted.keeper.writer()).sweep()
            assert set(await one.listed(FIRST)) == {digest(b"good"), digest(b"mistaken")} and not await one.listed(SECOND)
            assert one.uploads.owners.blob(digest(b"bad")).is_erased
