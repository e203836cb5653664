"""Small puts and reads over a distant link, in sequential exchanges.

Nothing is delayed or timed. Clients are told of a round trip so long that none of their short waits expires.
"""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from dds.api.client import Client
from dds.client.discovery import connections
from dds.client.discovery.manifest_search import ManifestSearch
from dds.client.read import read_ahead
from dds.client.read.handles import ContentHandles
from dds.client.read.opened import open_content
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.ledger.records import CONTRACTS
from dds.ledger_host import host
from dds.node.home.lending import ConnectionLender
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.protocol.scheduling import Scheduler
from dds.runtime.tasks import cancel_all
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.transport import borrowing
from dds.transport.client import PeerClient
from dds.transport.dialling import Dialler
from dds.transport.link import Link
from dds.wire.discovery import NODE, sign_record
from dds.wire.ledger_api import keys_to_prove
from tests.integration.client.test_mend import read
from tests.integration.client.test_post_costs import OPTIONS, post
from tests.support.network.discovery_samples import node_record
from tests.support.network.node_sites import put, reader, sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S


class Exchanges:
    """A logical clock: an exchange lies one deeper than all that had ended when it began."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.depth, self.paths, self.dialled = 0, [], 0


@pytest.fixture
def seen(monkeypatch):
    seen, attempt, dial = Exchanges(), PeerClient._attempt, Dialler.dial

    async def counted_attempt(self, peer, method, path, *rest):
        before, paths = seen.depth, seen.paths
        is_counted = self._key is not None and path != "/v1/peers"  # the nodes' own ledger client has no key
        paths += [path] * is_counted
        try:
            return await attempt(self, peer, method, path, *rest)
        finally:
            if is_counted and paths is seen.paths:
                seen.depth = max(seen.depth, before + 1)

    async def counted_dial(self, *arguments):
        seen.dialled += 1
        return await dial(self, *arguments)

    monkeypatch.setattr(PeerClient, "_attempt", counted_attempt)
    monkeypatch.setattr(Dialler, "dial", counted_dial)
    monkeypatch.setattr(Link, "base_round_trip_s", property(lambda _: float(HANG_S), lambda *_: None), raising=False)
    monkeypatch.setattr(Scheduler, "tick", lambda *_: None)  # or a busy machine's requests lag, and cause probes
    monkeypatch.setattr(connections, "PING_EVERY_S", HANG_S)
    monkeypatch.setattr(borrowing, "GREETING_TIMEOUT_S", HANG_S)
    return seen


def connect(paid, home):
    known, first = paid.desk.home.client_config(), paid.nodes[0]
    bootstrap = (f"{id_text(first.node_id)}@{first.address}",)
    write_client_config(home.config_file, ClientConfig(known.network, bootstrap, ledger=known.ledger, accept_quotes=True))
    return home


async def test_a_session_puts_a_post_in_four_exchanges_and_a_stranger_reads_it_in_one(tmp_path, seen, monkeypatch):
    async with paid_network(tmp_path, 9) as paid, open_client(connect(paid, paid.desk.home)) as client:
        await client.network.connections.open()

        async def depth_of_put(number):
            seen.reset()
            result = await client.put(post(tmp_path, number), OPTIONS)
            assert result.payment.segments == 1
            return seen.depth

        assert [await depth_of_put(0), await depth_of_put(1)] == [5, 4]  # node count (once), quote, reserve, commit, register
        with monkeypatch.context() as patch:
            patch.setattr(host, "SubmitAnswer", forging(host.SubmitAnswer))
            assert await depth_of_put(2) == 5
            patch.setattr(host, "PROVE_QUERY", "ignored by the host")
            assert await depth_of_put(3) == 5
        together = await asyncio.gather(*(client.put(post(tmp_path, number), OPTIONS) for number in (4, 5, 6)))
        twin = await client.put(post(tmp_path, 4), PutOptions(class_name="custom", k=2, m=2, dedup="off"))
        assert twin.sent_bytes == 0
        async with Client(connect(paid, Home.open(tmp_path / "stranger")).root) as stranger:
            seen.reset()
            assert await stranger.read(cid_text(together[0].content)) == post(tmp_path, 4).read_bytes()
            assert (seen.depth, seen.dialled) == (1, 0)


async def test_the_first_put_on_19_nodes_takes_four_exchanges_too(tmp_path, seen, monkeypatch):
    monkeypatch.setattr(
        "tests.support.network.paid_network.WITNESS", SigningKey(b"w" * 32)
    )  # the usual key is also the 15th node's
    async with paid_network(tmp_path, 19) as paid, Client(connect(paid, paid.desk.home).root) as client:
        seen.reset()
        await client.put(post(tmp_path, 0))
        assert seen.depth == 4


@pytest.mark.parametrize(("share_bytes", "is_staged"), [(120 * KIB, False), (130 * KIB, True)])
async def test_a_photos_share_goes_with_its_commit(tmp_path, seen, share_bytes, is_staged):
    photo = tmp_path / "photo.jpg"
    photo.write_bytes(random.Random(1).randbytes(2 * share_bytes))
    async with paid_network(tmp_path, 4) as paid, open_client(connect(paid, paid.desk.home)) as client:
        stored = await client.put(photo, PutOptions(class_name="custom", k=2, m=2))
        assert sum(path.startswith(("/v1/tickets", "/v1/uploads/")) for path in seen.paths) == (8 if is_staged else 0)
        await client.get(stored.content, tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == photo.read_bytes()


async def test_unregistered_nodes_do_not_make_the_default_put_fail(tmp_path, seen):
    async with paid_network(tmp_path, 3) as paid, open_client(connect(paid, paid.desk.home)) as client:
        for key in (SigningKey(bytes([number]) * 32) for number in range(200, 216)):
            record = replace(node_record(key, seq=client.network.now_ms()), addresses=[paid.nodes[0].address], roles=["ssn"])
            client.network.learn([sign_record(key, NODE, record)])
        assert len(client.network.storing_nodes()) == 19
        assert (await client.put(post(tmp_path, 0))).class_name == "small"


def forging(answer):
    return lambda outcomes, proven: answer(outcomes, replace(proven, entries=proven.entries[::-1]))


@pytest.mark.parametrize("text", ["0", "zz", "00,", "00" * 129, ",".join(["00"] * 65)])
def test_malformed_keys_to_prove_are_refused(text):
    with pytest.raises(InputError, match="hexadecimal keys"):
        keys_to_prove(text)


async def test_a_large_reply_is_fetched_once(tmp_path, seen):
    data = random.Random(1).randbytes(30 * KIB)
    (tmp_path / "file").write_bytes(data)
    async with sites(tmp_path, 4) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path / "home", tmp_path / "file", PutOptions(class_name="custom", k=1, m=2))).content
        async with reader(nodes) as stranger:
            seen.reset()
            assert await read(stranger, content, tmp_path / "out") == data
            assert seen.depth == 2 and stranger.received_bytes() < 1.1 * len(data)


@pytest.mark.parametrize("is_slow", [False, True])
async def test_a_page_takes_four_exchanges_or_is_read_file_by_file_on_a_slow_link(tmp_path, seen, monkeypatch, is_slow):
    (site := tmp_path / "site").mkdir()
    files = [post(site, number) for number in range(30)]
    async with sites(tmp_path, 4) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path / "home", site, OPTIONS)).content
        if is_slow:
            monkeypatch.setattr(read_ahead, "TIMEOUT_S", -network.connections.wait_s(0))
        held, browser = ContentHandles(network, lambda _: ()), asyncio.Semaphore(6)

        async def fetch(file):
            async with browser:
                assert await (await open_content(held.of(content), file.name)).read() == file.read_bytes()

        seen.reset()
        await fetch(files[0])
        assert network.received_bytes() < 20 * KIB
        await asyncio.gather(*map(fetch, files[1:]))
        await held.close()
        assert len(seen.paths) > 30 if is_slow else seen.depth == 4  # manifest, index with directory, first file, the rest


@pytest.mark.parametrize(("arriving_bytes", "requests"), [(4 * KIB, 1), (1, 3)])
async def test_a_further_holder_is_asked_only_while_no_reply_arrives(tmp_path, seen, arriving_bytes, requests):
    async with sites(tmp_path, 4) as nodes, reader(nodes) as network:
        search = ManifestSearch(network, cid_of(b"post"), [node.node_id for node in nodes], None)
        search._look_up_at = 0  # each wait expires at once

        def arrive():
            for node in search.asked:
                network.client._peer(node).traffic.received_bytes += arriving_bytes

        network.fetch = lambda *_, **__: asyncio.Event().wait()
        for _ in range(3):
            search._ask_more()
            asyncio.get_running_loop().call_soon(arrive)
            await search._wait()
        await cancel_all(search._requests)
        assert len(search.asked) == requests


async def test_an_idle_session_pings_for_a_while_and_again_when_it_is_used(tmp_path, seen, monkeypatch):
    monkeypatch.setattr(connections, "PING_EVERY_S", 0)
    monkeypatch.setattr(connections, "PINGS_MAX", 2)
    monkeypatch.setattr(connections, "IN_USE_S", -1)
    async with sites(tmp_path, 1) as nodes, reader(nodes) as network:
        for use in (network.connections.open, network.keep_current):
            seen.reset()
            await use()
            await network.connections._pinging
            assert seen.paths == ["/v1/node"] * 3


@asynccontextmanager
async def daemon(home, nodes, monkeypatch):
    """The daemon's part that lends connections, once they are open."""
    started, keep_open = asyncio.Future(), connections.Connections.keep_open
    with monkeypatch.context() as patch:
        patch.setattr(connections.Connections, "keep_open", lambda self: (keep_open(self), started.set_result(self)))
        running = asyncio.create_task(ConnectionLender(home, lambda: [node.record() for node in nodes]).run())
        await started
    try:
        await started.result().open()
        yield running
    finally:
        await cancel_all([running])


async def test_a_command_borrows_the_daemons_connections_and_outlives_it(tmp_path, seen, monkeypatch):
    async with paid_network(tmp_path, 4) as paid:
        home = connect(paid, paid.desk.home)
        content = (await paid.put(post(tmp_path, 0), PutOptions(class_name="custom", k=1, m=3))).content
        async with daemon(home, paid.nodes, monkeypatch) as running, open_client(home, via_daemon=True) as command:
            assert command.network.client.total().requests == 0
            seen.reset()
            await command.put(post(tmp_path, 1), OPTIONS)
            assert await read(command.network, content, tmp_path / "out") == post(tmp_path, 0).read_bytes()
            assert seen.dialled == 0
            with pytest.raises(NotFoundError):
                await read(command.network, content[:-1] + bytes([content[-1] ^ 1]), tmp_path / "out")
            perform = borrowing._perform

            async def die_after_a_transaction(client, request):
                reply = await perform(client, request)
                if request.path.startswith(borrowing.TRANSACTIONS):
                    running.cancel()
                    await asyncio.Event().wait()
                return reply

            monkeypatch.setattr(borrowing, "_perform", die_after_a_transaction)
            payment = (await command.put(post(tmp_path, 2), OPTIONS)).payment
            contract = paid.desk.replica.find(CONTRACTS, payment.contract)
            assert running.done() and (contract.reservations, contract.reserved) == (2, 0)
