"""Real nodes and clients that are told of one node only, as the manual sets them up."""

from __future__ import annotations

import json
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dds.apps.cli.admin.doctor_node import check_peers
from dds.client.checks.network import check_nodes, check_responding
from dds.client.discovery.invitations import contact_of, genesis_of, survey, write_invitation
from dds.client.discovery.network import RECHECK_MS, Network, open_network
from dds.node.node import Node, open_node
from dds.primitives.errors import PeerRefused, PeerUnreachable, UnavailableError
from dds.primitives.ids import id_text
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig, NodeConfig, NodeHome, private_directory, write_node_config
from dds.storage.homes.known_nodes import load_known_nodes
from dds.transport.client import PeerClient
from dds.transport.routes import Response, message_response
from dds.wire.api import PeersReply
from dds.wire.discovery import NODE, NODE_LIFETIME_MS, NODE_PATH, READY_PATH, open_record, relay_route, sign_record
from dds.wire.invitation import VERSION, Contact, Invitation
from tests.integration.node.test_peer_host import until
from tests.support.network.discovery_samples import CONTENT, NETWORK, signed_node, signing_key
from tests.support.network.node_sites import sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S


def node_at(root: Path, *through: Node, **settings: Any) -> AbstractAsyncContextManager[Node]:
    config = NodeConfig(root.name, NETWORK, **{"bootstrap": tuple(map(address_of, through)), **settings})
    return open_node(config, NodeHome(private_directory(root)))


def address_of(node: Node) -> str:
    return f"{id_text(node.node_id)}@{node.addresses[0]}"


def answering(*nodes: Node) -> set[object]:
    return {node.health()["peers_answering"] for node in nodes}


async def test_one_address_is_enough_to_join_and_is_not_needed_again(tmp_path: Path) -> None:
    cache = tmp_path / "known-nodes"
    async with node_at(tmp_path / "a") as a, node_at(tmp_path / "b", a) as b, node_at(tmp_path / "c", a) as c:
        await until(lambda: all(len(node.peers.shared()) == 3 and node.health()["dht_connected"] for node in (a, b, c)))
        config = ClientConfig(NETWORK, (address_of(a),))
        async with open_network(signing_key(9), config, cache=cache) as network:
            assert len(network.known_nodes()) == 3
            await network.dht()
            await until(network._guest.contact.connected.is_set)
    async with node_at(tmp_path / "b", a, port=b.config.port) as b, PeerClient(None, network=NETWORK) as client:
        await until(lambda: bool(b.health()["problems"]))
        b.say_ready()
        client.learn(b.node_id, [("127.0.0.1", b.config.port)])
        with pytest.raises(PeerRefused, match="503"):
            await client.get(b.node_id, "/healthz", max_bytes=9999, timeout_s=HANG_S)
        health = json.loads(await client.get(b.node_id, READY_PATH, max_bytes=9999, timeout_s=HANG_S))
        assert [(check.grade, check.detail) for check in check_peers(health)] == [("fail", {"code": "no-peers"})]

        async with node_at(tmp_path / "c", a) as c:
            await until(lambda: answering(c) == {1})
        much_later = wall_clock_ms() + 10 * NODE_LIFETIME_MS
        async with PeerClient(None, network=NETWORK) as fresh:
            network = Network(signing_key(9), config, fresh, remembered=load_known_nodes(cache), clock_ms=lambda: much_later)
            await network.start()
            assert network.answered == {b.node_id}


async def test_a_running_node_pushes_its_new_address_without_the_dht(tmp_path: Path) -> None:
    """One DHT node has IPv4 only and the other IPv6 only."""
    async with node_at(tmp_path / "a", host="::1") as a, node_at(tmp_path / "b", a) as b:
        await until(lambda: answering(b) == {1} and b.dht.is_isolated)
        assert [check.detail for check in check_peers(b.health())] == [{"code": "dht-isolated"}]
        assert b.health()["reachable"] is False
        write_node_config(b.files.config_file, replace(b.config, advertised=(f"localhost:{b.config.port}",)))
        b._reach.check_addresses()
        await until(lambda: a.peers.addresses_of(b.node_id) == [("localhost", b.config.port)])
        assert open_record(b.peers.own_record(), NODE, NETWORK).dht == f"localhost:{b.dht.port}"


async def test_a_session_follows_a_moved_node_and_forgives_its_own_outage(tmp_path: Path) -> None:
    ahead_ms = 0
    async with sites(tmp_path, 2) as nodes, PeerClient(None, network=NETWORK) as client:
        first, mover = nodes
        config = ClientConfig(NETWORK, (f"{id_text(first.node_id)}@{first.address}",))
        network = Network(signing_key(9), config, client, clock_ms=lambda: wall_clock_ms() + ahead_ms)
        await network.start()
        assert set((await network.content_providers(CONTENT)).holders) == {first.node_id, mover.node_id}  # there is no DHT

        async def fail(_request: object) -> Any:
            raise UnavailableError("cut off")

        first.lies["GET", "/v1/peers"] = fail
        await mover.stop()
        network.ranking.struck(first.node_id, 0.0)
        with pytest.raises(UnavailableError):
            await network.refresh()
        assert not network.answered and network.ranking.avoided(first.node_id, 1.0)

        first.lies.clear()
        mover.address, ahead_ms = first.address, RECHECK_MS
        with pytest.raises(PeerUnreachable):
            await client.get(mover.node_id, NODE_PATH, max_bytes=9999, timeout_s=HANG_S)
        await until(lambda: bool(network.answered))
        assert client.known(mover.node_id) == client.known(first.node_id)
        assert not network.ranking.avoided(first.node_id, 1.0)
        await network.stop()


async def test_the_ledger_leads_to_registered_nodes_and_takes_no_other_records(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        ledger, (dead, live, _) = paid.desk.home.client_config().ledger, paid.nodes
        config = ClientConfig(NETWORK, (f"{id_text(dead.node_id)}@{dead.address}",), ledger=ledger)
        await dead.stop()

        async def push(key: Any, record: bytes) -> None:
            async with PeerClient(key, network=NETWORK) as client:
                await client.put(Network(key, config, client).ledger(ledger).host, NODE_PATH, record, timeout_s=HANG_S)

        stranger = signing_key(777)
        for record, why in ((signed_node(stranger), "not registered on the ledger"), (live.record(), "only its own")):
            with pytest.raises(PeerRefused, match=why):
                await push(stranger, record)
        async with open_network(stranger, replace(config, bootstrap=())) as network:
            assert (await check_nodes(network, config)).grade == "fail"
        await push(live.key, live.record())
        async with open_network(stranger, config) as network:
            assert network.answered == {live.node_id}
            assert (await check_nodes(network, config)).grade == "ok"
            (down,) = await check_responding(network, config)
            assert down.grade == "warn" and "from 2 of 4 nodes" in down.found and "dds list" in down.todo  # and the witness
        invitation = Invitation(
            VERSION, NETWORK, await genesis_of(config), (contact_of(ledger),), (contact_of(*config.bootstrap),)
        )
        assert [each.node_id for each in (await survey(invitation)).nodes] == [live.node_id]


async def test_an_invitation_names_relayed_nodes_only_if_no_other_answers(tmp_path: Path) -> None:
    async with sites(tmp_path, 2) as (direct, relayed):
        behind = msgspec.structs.replace(open_record(relayed.record(), NODE, NETWORK), iroh=[relay_route(direct.node_id)])
        records = [direct.record(), sign_record(relayed.key, NODE, behind)]

        async def peers(_request: object) -> Response:
            return message_response(PeersReply(records))

        direct.lies["GET", "/v1/peers"] = relayed.lies["GET", "/v1/peers"] = peers
        contacts = [Contact(each.node_id, each.address) for each in (relayed, direct)]
        config = ClientConfig(NETWORK, tuple(map(str, contacts)))
        assert (await write_invitation(config)).nodes == (contacts[1],)
        await direct.stop()
        assert (await write_invitation(config)).nodes == (contacts[0],)
