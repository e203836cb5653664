"""Puts and gets over real connections that are slow, break, or stay down. The lab has the same on shaped links."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.devnet.cable import Cable
from dds.primitives.amounts import parse_rate
from dds.primitives.errors import InputError, LinkDown
from dds.primitives.units import KIB, MIB
from dds.storage.homes.addresses import parse_host_port
from dds.transport.bandwidth import Bandwidth
from dds.transport.routes import refusal
from tests.integration.transport.kit import DATA as SERVED
from tests.integration.transport.kit import SERVER, client_of, serving
from tests.integration.transport.test_peer_client import settled
from tests.support.network.node_sites import put, reader, sites
from tests.support.network.paid_network import paid_network

OPTIONS = PutOptions(class_name="custom", k=2, m=2, dedup="off")
DATA = random.Random(1).randbytes(3 * MIB)


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setattr("dds.transport.presence.PROBE_TIMEOUT_S", 0.5)
    (tmp_path / "source").write_bytes(DATA)
    return tmp_path / "source"


def short_timeouts(patch):
    for name in ("fragment.FETCH_TIMEOUT_S", "share.WRITE_TIMEOUT_S"):
        patch.setattr(f"dds.client.transfer.{name}", 0.5)


@asynccontextmanager
async def over_cable(nodes):
    """A client with a slow link that can be cut."""
    async with Cable() as cable, reader(nodes) as network:
        for node in nodes:
            network.client.learn(node.node_id, [("127.0.0.1", await cable.lay(0, parse_host_port(node.address)))])
        network.client.limit_rate(MIB)
        yield network, cable


async def test_a_request_that_makes_progress_outlasts_its_timeout():
    async with serving(bandwidth=Bandwidth.capped(up_bytes_per_s=300 * KIB)) as served, client_of(served.port) as client:
        await client.get(SERVER, "/data", range=(0, 1), max_bytes=1, timeout_s=60)
        client.limit_rate(600 * KIB)
        down, up = client.get(SERVER, "/data", max_bytes=MIB, timeout_s=2), client.put(SERVER, "/data", SERVED, timeout_s=1)
        assert await asyncio.gather(down, up) == [SERVED, str(MIB).encode()]


async def test_a_get_waits_out_an_outage_and_continues_inside_its_fragments(tmp_path, source, monkeypatch):
    async with sites(tmp_path, 4) as nodes, reader(nodes) as creator, over_cable(nodes) as (network, cable):
        content, told = (await put(creator, tmp_path, source, OPTIONS)).content, []
        reading = Reading(network, content, progress=lambda progress: told.append(progress.detail))
        getting = asyncio.create_task(reading.to_path(tmp_path / "out", "", None, overwrite=False))
        await settled(lambda: network.received_bytes() > MIB // 2)
        with cable.cut(), monkeypatch.context() as patch:
            short_timeouts(patch)
            await settled(lambda: any("waiting for the network connection" in text for text in told))
        network.client.limit_rate(0)
        result = await getting
    assert (tmp_path / "out").read_bytes() == DATA
    assert result.moved_bytes < 1.05 * len(DATA) and not result.decoded_stripes


async def test_a_put_whose_link_stays_down_says_so_and_resumes(tmp_path, source, monkeypatch):
    async with sites(tmp_path, 4) as nodes, over_cable(nodes) as (network, cable), reader(nodes) as later:
        network.client.limit_rate(2 * MIB)
        putting = asyncio.create_task(put(network, tmp_path, source, OPTIONS))
        await settled(lambda: any(node.store.uploads() for node in nodes))
        with cable.cut(), monkeypatch.context() as patch:
            short_timeouts(patch)
            patch.setattr("dds.transport.presence.OUTAGE_S_MAX", 0.1)
            with pytest.raises(LinkDown, match="of 4 known hosts"):
                await putting
        result = await put(later, tmp_path, source, OPTIONS)
    assert result.sent_bytes < result.encoded_bytes


async def test_a_put_stopped_during_its_last_commit_keeps_its_reservation_and_sends_nothing_again(
    tmp_path, source, monkeypatch
):
    monkeypatch.setattr("dds.client.write.put_segments.KEPT_BYTES_MIN", MIB)
    async with paid_network(tmp_path, 4) as paid:
        nodes = paid.nodes
        nodes[0].lies["POST", "/v1/commit/paid"] = lambda request: asyncio.Event().wait()
        putting = asyncio.create_task(paid.put(source, OPTIONS))
        await settled(lambda: all(node._server.counters.requests.get(("POST /v1/commit/paid", 200)) for node in nodes[1:]))
        await settled(lambda: nodes[0]._server.counters.requests.get(("PUT /v1/uploads/{upload}/{root}", 201)) == 2)
        putting.cancel()
        await asyncio.wait([putting])
        nodes[0].lies.clear()
        assert (await paid.put(source, OPTIONS)).sent_bytes == 0


async def test_a_paid_put_shows_its_ticket_before_it_stages(tmp_path, source):
    staged_before = []

    async def ticket(request):
        staged_before.append(list(paid.nodes[0].store.uploads()))
        return refusal(404, "not-found", "a refusal is ignored")

    async with paid_network(tmp_path, 4) as paid:
        paid.nodes[0].lies["POST", "/v1/tickets"] = ticket
        await paid.put(source, OPTIONS)
    assert staged_before == [[]]


async def test_an_interrupted_get_resumes_and_leaves_nothing_behind(tmp_path, source):
    def get(network):
        return Reading(network, content).to_path(tmp_path / "out", "", None, overwrite=False)

    async with sites(tmp_path, 4) as nodes, reader(nodes) as later, over_cable(nodes) as (network, _):
        content = (await put(later, tmp_path, source, OPTIONS)).content
        getting = asyncio.create_task(get(network))
        await settled(lambda: any(each.stat().st_size > MIB for each in tmp_path.glob(".dds-*.part/data")))
        getting.cancel()
        await asyncio.wait([getting])
        assert not (tmp_path / "out").exists()
        assert sum(node._server.counters.sent_bytes for node in nodes) < network.received_bytes() + MIB / 2, (
            "the limit holds on the wire"
        )
        result = await get(later)
    assert (tmp_path / "out").read_bytes() == DATA
    assert result.resumed_bytes > MIB and not list(tmp_path.glob(".dds-*"))


def test_rates_are_read_as_people_type_them():
    for text in ("2Mbit", "2 mbit/s", "2Mbps", "2 Mb/s", "250kB/s", "250 KBps", "0.25MB", "250000", 250_000, 2.5e5):
        assert parse_rate(text) == 250_000, text
    assert (parse_rate("500k"), parse_rate("0")) == (500 * KIB, 0)
    for text in ("fast", "", "-1", "1,5M", "4bit", "100"):
        with pytest.raises(InputError, match="rate"):
            parse_rate(text)
