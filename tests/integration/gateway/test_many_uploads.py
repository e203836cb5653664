"""A gateway reads the owners of uploads on demand."""

from functools import partial

from dds.client.buckets import layers
from dds.client.buckets.loader import Loader
from dds.primitives.cid import cid_of, cid_text
from dds.protocol.buckets import frames
from dds.protocol.uploads import Blob, Policy
from tests.integration.gateway.test_uploads import FIRST, SECOND, digest, gateway
from tests.support.network.paid_network import paid_network

OPEN = Policy(is_open=True)
N = 200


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
