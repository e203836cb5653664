"""Over a real ledger host: a node's heartbeats, and what operators are told while the witnesses have no quorum."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from dds.apps.cli.common import exits
from dds.client.checks.network import check_quorum
from dds.ledger.genesis import GenesisOperator
from dds.ledger.records import SEATS, STANDINGS, number_key
from dds.ledger_client.client import open_ledger
from dds.ledger_client.registered_nodes import registered_nodes
from dds.ledger_client.witness_health import WitnessHealth
from dds.node.audit.heartbeat import HeartbeatSender
from dds.primitives.money import TOKEN
from dds.storage.homes.keyfile import create_key
from dds.wire.ledger import OpenContract, Transfer, WitnessReport
from tests.support.ledger.ledger_desk import CREATOR, NETWORK, NODES, STRANGER, LedgerDesk, genesis, ledger_desk
from tests.support.network.node_sites import reader, sites

Capture = pytest.CaptureFixture[str]


def two_witnesses(**params: int):
    """Nodes 0 and 1 are witnesses of two operators, so each is needed for a quorum."""
    made = genesis()
    second = replace(made.nodes[1], operator=STRANGER.public, roles=("ssn", "witness"))
    return replace(
        made,
        params=replace(made.params, **params),
        operators=(*made.operators, GenesisOperator(STRANGER.public, 200 * TOKEN, ())),
        nodes=(made.nodes[0], second, made.nodes[2]),
    )


def judge(desk: LedgerDesk, epochs: int) -> None:
    for _ in range(epochs):
        desk.send(NODES[1], WitnessReport(desk.replica.params.epoch_of(desk.now_ms[0]), b"\x07", [], b"", b""))
        desk.report(0, 1, 2)


def as_node(desk: LedgerDesk, number: int) -> None:
    assert desk.run("node", "init", "--role", "ssn") == exits.OK
    desk.home.node.key_file.unlink()
    create_key(desk.home.node.key_file, NODES[number].seed)


def told(desk: LedgerDesk, capsys: Capture, *argv: str) -> str:
    capsys.readouterr()
    desk.run(*argv)
    return capsys.readouterr().out


async def client_checks(desk: LedgerDesk, directory: Path) -> list[str]:
    async with sites(directory, 1) as nodes, reader(nodes) as network:
        return [check.grade for check in await check_quorum(network, desk.home.client_config())]


def test_status_and_doctor_raise_an_alarm_while_the_witnesses_have_no_quorum(tmp_path: Path, capsys: Capture) -> None:
    with ledger_desk(tmp_path, began=two_witnesses()) as desk:
        as_node(desk, 1)
        desk.pass_epochs(1)
        desk.send(CREATOR, OpenContract("standard", 2, 1, 720, 4_000, TOKEN))
        desk.store("standard", b"one")
        judge(desk, 3)
        for _ in range(3):
            desk.report(0, 1, 2)
        desk.send(NODES[0], WitnessReport(7, b"\x07", [], b"", b""))
        assert "yes: the node holds 1 share" in told(desk, capsys, "node", "status"), "two epochs are no alarm yet"
        status = told(desk, capsys, "ledger", "status")
        assert "ALARM" not in status and "2 in this epoch, 2 needed; 1 reported in the last closed epoch" in status

        desk.pass_epochs(1)
        desk.report(0, 1, 2)
        alarm = "1 of 2 witnesses report, but 2 are needed"
        assert f"no: {alarm}" in told(desk, capsys, "node", "status")
        status = told(desk, capsys, "ledger", "status")
        assert f"ALARM: {alarm}" in status
        assert "lose their seats after 20 h" in status
        assert json.loads(told(desk, capsys, "ledger", "status", "--json"))["witnesses"]["is_stalled"]
        advice = WitnessHealth(2, 2, 1, is_stalled=True).alarm(desk.replica.params, ("ssn", "origin"))
        assert advice is not None and advice.todo.endswith("dds node set --role origin --role ssn --role witness")
        assert asyncio.run(client_checks(desk, tmp_path / "sites")) == ["fail", "warn"]  # the second is about the votes

        earnings = json.loads(told(desk, capsys, "node", "earnings", "--json"))["storing"]
        assert earnings["witnessing"] > 0

        judge(desk, 1)
        assert "yes: the node holds 1 share" in told(desk, capsys, "node", "status")

        for _ in range(5):
            desk.send(NODES[1], WitnessReport(desk.replica.params.epoch_of(desk.now_ms[0]), b"\x07", [], b"", b""))
            desk.report()
        assert "no: the witnesses disagreed" in told(desk, capsys, "node", "status")


def test_the_first_witness_of_a_network_has_three_epochs_to_report_before_an_alarm(tmp_path: Path, capsys: Capture) -> None:
    with ledger_desk(tmp_path, began=replace(genesis(), nodes=(), operators=())) as desk:
        desk.pass_epochs(10)
        assert desk.run("node", "init", "--capacity", "10GiB") == desk.run("node", "join", "--yes") == exits.OK
        for _ in range(4):  # the last two are still open for reports
            desk.pass_epochs(1)
            desk.send(CREATOR, Transfer(STRANGER.public, 1))  # so that the epoch has a block
            assert "not yet: the node holds no paid shares" in told(desk, capsys, "node", "status")
        desk.pass_epochs(1)
        desk.send(CREATOR, Transfer(STRANGER.public, 1))
        assert "no: 0 of 1 witnesses report" in told(desk, capsys, "node", "status")


def test_a_node_that_returns_sends_one_heartbeat_and_has_its_place_and_its_seat_again(tmp_path: Path, capsys: Capture) -> None:
    async def checks() -> list[bool]:
        async with open_ledger(desk.home.client_config().ledger, network=NETWORK) as ledger:
            assert len(await registered_nodes(ledger)) == 1
            return [await HeartbeatSender(key, ledger).check(desk.replica.epoch) for key in (NODES[1], NODES[1], CREATOR)]

    with ledger_desk(tmp_path, began=two_witnesses(offline_epochs=2, unseat_epochs=2)) as desk:
        as_node(desk, 1)
        desk.pass_epochs(1)
        for _ in range(8):
            desk.report()
        found = json.loads(told(desk, capsys, "node", "status", "--json"))["paid"]
        assert "marked the node offline" in found["standing"]
        asking = [ask["number"] for ask in json.loads(told(desk, capsys, "market", "asks", "--json"))["asks"]]
        assert asking == [0]
        assert asyncio.run(checks()) == [True, False, False]
        assert desk.replica.find(STANDINGS, number_key(1)).silent == desk.replica.find(SEATS, number_key(1)).unheard == 0
