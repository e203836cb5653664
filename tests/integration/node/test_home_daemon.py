"""What a home's daemon does for its owner, on a clock that the test moves: real ledger, real nodes, the home's own files."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.client.discovery.network import open_network
from dds.client.objects.health import troubles
from dds.client.results import PutOptions
from dds.ledger.records import ACCOUNTS, contract_id
from dds.node.home.renewing import RenewalJob
from dds.node.home.session import HomeSession
from dds.node.home.watching import HealthCheckJob
from dds.node.repair.home import HomeRepair
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.money import TOKEN
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import ends_soon
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, private_directory, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.homes.known_nodes import load_known_nodes, save_known_nodes
from dds.transport.bandwidth import Bandwidth
from dds.transport.dht import DHTNode
from dds.wire.ledger import ExtendSegments, Transfer
from tests.integration.client.test_home_terms import TERM, Capture, answer, content, desk, segment, sponsor, store
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR, EPOCH_MS, NETWORK, OPERATOR, LedgerDesk
from tests.support.network.node_sites import PUBLISHER, put, reader, sites

__all__ = ["desk"]  # the fixture

Messages = pytest.LogCaptureFixture
OWN = NodeID(b"\x07" * 32)


@asynccontextmanager
async def started(desk: LedgerDesk) -> AsyncIterator[RenewalJob]:
    """The parts that look after a home, as each start of the daemon makes them."""
    config = NodeConfig("home", NETWORK, roles=("origin",))
    session = HomeSession(desk.home, config, Bandwidth(), DHTNode(NETWORK), clock_ms=lambda: desk.now_ms[0])
    try:
        yield RenewalJob(session, HealthCheckJob(session, OWN))
    finally:
        await session.stop()


def hours(desk: LedgerDesk, count: int, *, live: int = 3) -> None:
    """So many pass while a daemon runs that has just been started. Of 3 holders of each content `live` answer; 2 are needed."""

    async def run() -> None:
        async with started(desk) as renewing:
            async for _ in desk.judged_epochs(count):
                catalog = await renewing.session.catalog()
                catalog.care.note_health(dict.fromkeys(catalog.terms.segments(), live), desk.now_ms[0])
                await renewing.rounds.look(desk.now_ms[0])

    asyncio.run(run())


def keep(desk: LedgerDesk, capsys: Capture, *names: str) -> None:
    """The ledger does not renew the contract, so the daemon must."""
    answer(desk, capsys, "renew", "--keep", *names, "--term", "50")
    answer(desk, capsys, "contract", "set", "custom", "--no-renew")
    desk.pass_epochs(1)


def said(caplog: Messages) -> Sequence[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def test_what_is_to_be_kept_is_renewed_in_the_last_third_of_its_term_and_paid_once(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a", "b")
    content(desk, "kept", a=3)
    content(desk, "other", b=3)
    keep(desk, capsys, "kept")
    hours(desk, 64)
    assert sponsor(desk, "a").end_epoch == 1 + TERM
    hours(desk, 8)
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 50
    for _ in range(3):
        hours(desk, 3)
    assert (sponsor(desk, "a").end_epoch, sponsor(desk, "b").end_epoch) == (1 + TERM + 50, 1 + TERM)


def test_a_short_term_is_looked_at_several_times_before_it_ends(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "set", "custom", "--term", "2")
    store(desk, "a")
    content(desk, "kept", a=3)
    answer(desk, capsys, "renew", "--keep", "kept", "--term", "2")
    looked = []

    async def run() -> None:
        async with started(desk) as renewing:
            for _ in range(24):
                desk.now_ms[0] += EPOCH_MS // 12
                (await renewing.session.catalog()).care.note_health({segment("a"): 3}, desk.now_ms[0])
                looked.append(await renewing.rounds.look(desk.now_ms[0]))

    asyncio.run(run())
    assert sum(looked) >= 6


def test_a_payment_that_a_kill_cut_off_is_not_made_again_before_the_ledger_has_settled_it(
    desk: LedgerDesk, capsys: Capture
) -> None:
    """The transaction was sent, and is in a block only when the daemon has been started again."""
    store(desk, "a")
    cid = content(desk, "kept", a=3)
    keep(desk, capsys, "kept")
    hours(desk, 64)
    desk.judge(7)  # now it is due
    with Catalog(desk.home.catalog_file) as catalog:
        catalog.care.note_paying([cid], desk.now_ms[0] + EPOCH_MS)
    hours(desk, 1)
    assert sponsor(desk, "a").end_epoch == 1 + TERM
    desk.send(CREATOR, ExtendSegments(contract_id(CREATOR.public, "custom-2-1"), [segment("a")], 50))
    hours(desk, 3)
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 50


def test_unreachable_content_is_renewed_and_a_month_of_sleep_costs_nothing(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a", "b")
    content(desk, "asleep", a=3)
    content(desk, "lost", b=3)
    keep(desk, capsys, "asleep", "lost")
    hours(desk, 70, live=1)
    assert {sponsor(desk, name).end_epoch for name in ("a", "b")} == {1 + TERM + 50}
    rows = answer(desk, capsys, "list", "--no-health")["contents"]
    assert {(row["health"], row["kept_term"]) for row in rows} == {("lost", "50")}
    assert not any(row["problem"] for row in rows)
    before = desk.replica.find(ACCOUNTS, CREATOR.public)
    desk.pass_epochs(30 * 24)
    hours(desk, 3)
    assert desk.replica.find(ACCOUNTS, CREATOR.public) == before


def test_money_that_is_short_is_told_once_and_well_before_the_end(
    desk: LedgerDesk, capsys: Capture, caplog: pytest.LogCaptureFixture
) -> None:
    store(desk, "a")
    content(desk, "site", a=3)
    keep(desk, capsys, "site")
    desk.run("contract", "withdraw", "custom", "all")
    account = desk.replica.find(ACCOUNTS, CREATOR.public)
    assert account is not None
    desk.send(CREATOR, Transfer(OPERATOR.public, account.balance))
    hours(desk, 72)
    assert sponsor(desk, "a").end_epoch == 1 + TERM
    assert [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING] == ["not renewed"]
    capsys.readouterr()
    assert desk.run("daemon", "status") == exits.UNAVAILABLE  # it does not run
    told = capsys.readouterr().out
    assert "site: it could not be renewed: insufficient balance: the account has 0 ECHO" in told and "dds wallet show" in told
    assert ends_soon(desk.home.catalog_file, desk.now_ms[0]).not_renewed == 1  # and every command says so in a line
    desk.send(OPERATOR, Transfer(CREATOR.public, TOKEN))
    hours(desk, 3)
    assert sponsor(desk, "a").end_epoch == 1 + TERM + 50
    assert answer(desk, capsys, "list", "--no-health")["contents"][0]["problem"] is None


def test_who_keeps_content_no_more_pays_no_more(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "a")
    content(desk, "one", a=3)
    keep(desk, capsys, "one")
    answer(desk, capsys, "renew", "--no-keep", "one")
    hours(desk, 80)
    assert sponsor(desk, "a").end_epoch == 1 + TERM


async def test_what_its_holders_say_is_remembered_and_told_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A put; one of its nodes goes, then another; then the machine is offline."""
    home, source, now = Home(private_directory(tmp_path / "home")), tmp_path / "site", [BEGAN_MS]
    create_key(home.identity_file, PUBLISHER.seed)
    write_client_config(home.config_file, ClientConfig(NETWORK))
    source.write_bytes(random.Random(1).randbytes(100_000))
    looked: list[int] = []
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        await put(network, home.root, source, PutOptions(class_name="custom", k=2, m=3))
        bootstrap = tuple(f"{id_text(node.node_id)}@{node.address}" for node in nodes)
        config = NodeConfig("home", NETWORK, roles=("origin",), bootstrap=bootstrap)

        async def pass_hours(count: int) -> list[str]:
            """In a daemon that has just been started; what it says of the home afterwards."""
            session = HomeSession(home, config, Bandwidth(), DHTNode(NETWORK))
            rounds = HealthCheckJob(session, OWN).rounds
            for _ in range(count):
                now[0] += EPOCH_MS
                looked.extend([now[0]] * await rounds.look(now[0]))
            catalog = await session.catalog()
            found = [trouble.says for trouble in troubles(catalog, now[0], is_paid=False)]
            await session.stop()
            return found

        assert await pass_hours(2) == []
        assert await pass_hours(2) == [] and len(looked) == 1  # a restart does not begin anew
        for node in nodes[:1]:
            await node.stop()
        assert await pass_hours(8) == ["1 of 5 holders is unreachable, stored safely"]
        await nodes[1].stop()
        assert (await pass_hours(16))[0].startswith("3 of 5 holders answer")
        assert [record.getMessage() for record in caplog.records if record.name == "dds.home"] == ["content at risk"]
        for node in nodes[2:]:
            await node.stop()
        offline = await pass_hours(8)
        assert offline[0].startswith("3 of 5 holders answer")  # as it was when somebody could say


async def test_what_lost_fragments_is_repaired_once_that_is_no_mere_silence(tmp_path: Path) -> None:
    """Of 3+3 the loss of one is due, and may pass; the loss of two is urgent."""
    home, now = Home(private_directory(tmp_path / "home")), [BEGAN_MS]
    create_key(home.identity_file, PUBLISHER.seed)
    write_client_config(home.config_file, ClientConfig(NETWORK))
    (tmp_path / "site").write_bytes(random.Random(1).randbytes(100_000))
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        await put(network, home.root, tmp_path / "site", PutOptions(class_name="custom", k=3, m=3))
        holders = [node for node in nodes if node.store.segments_after(b"", 1)]
        bootstrap = tuple(f"{id_text(node.node_id)}@{node.address}" for node in nodes)
        config = NodeConfig("home", NETWORK, roles=("origin",), bootstrap=bootstrap)

        def there() -> int:
            """Fragments at nodes that run."""
            return sum(bool(node.store.segments_after(b"", 1)) for node in nodes if node not in gone)

        async def look(session: HomeSession, mending: HomeRepair) -> int:
            """The next look, 6 hours later, and what the daemon does then."""
            now[0] += 8 * EPOCH_MS
            assert await HealthCheckJob(session, OWN, mending).rounds.look(now[0])
            await mending.work(now[0])
            return there()

        gone = holders[:1]
        await gone[0].stop()
        session = HomeSession(home, config, Bandwidth(), DHTNode(NETWORK))
        mending = HomeRepair(session)
        assert [await look(session, mending), await look(session, mending)] == [5, 6]
        gone = holders[:3]
        for node in gone[1:]:
            await node.stop()
        assert await look(session, mending) == 6
        assert await look(session, mending) == 6 and not mending.queue.entries
        catalog = await session.catalog()
        assert not catalog.care.has_lacking() and not troubles(catalog, now[0], is_paid=False)
        await session.stop()


async def test_a_client_begins_with_nodes_that_answered_lately(tmp_path: Path) -> None:
    """Its first bootstrap node is silent, and so is the first of those that are remembered."""
    async with sites(tmp_path, 4) as nodes:
        records = [node.record() for node in nodes]
        save_known_nodes(tmp_path / "known-nodes", records)
        assert load_known_nodes(tmp_path / "known-nodes") == records
        (tmp_path / "known-nodes").write_bytes(b"something else")
        assert load_known_nodes(tmp_path / "known-nodes") == load_known_nodes(tmp_path / "none") == []
        gone = nodes[0]
        await gone.stop()
        config = ClientConfig(NETWORK, bootstrap=(f"{id_text(gone.node_id)}@{gone.address}",))
        async with open_network(PUBLISHER, config, remembered=records) as network:
            assert network.answered and set(network.known_nodes()) == {node.node_id for node in nodes}
        with pytest.raises(UnavailableError, match="cannot reach any node of network"):
            async with open_network(PUBLISHER, config):
                pass


async def test_all_jobs_share_one_session_until_the_configuration_changes(tmp_path: Path) -> None:
    home = Home(private_directory(tmp_path / "home"))
    write_client_config(home.config_file, ClientConfig(NETWORK))
    session = HomeSession(home, NodeConfig("home", NETWORK), Bandwidth(), DHTNode(NETWORK))
    try:
        async with session.client() as first, session.client() as second:
            assert first.network is second.network is await session.network()
            assert first.catalog is second.catalog is await session.catalog()
        assert session.ledger(first.network) is None
        ledger = f"{id_text(OWN)}@127.0.0.1:1"
        write_client_config(home.config_file, ClientConfig(NETWORK, ledger=ledger))
        assert session.ledger(await session.network()) is not None
    finally:
        await session.stop()
