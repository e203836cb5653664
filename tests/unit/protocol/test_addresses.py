"""Which addresses a node publishes and dials, and when it calls itself cut off."""

from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.primitives.ids import id_text
from dds.protocol.addresses import dht_addresses
from dds.protocol.connectivity import Connectivity
from dds.storage.homes.home import Home, load_node_config
from dds.transport.interfaces import best_addresses
from tests.support.network.discovery_samples import node_id, node_record, signing_key


@pytest.mark.parametrize("bound", ["0.0.0.0:4002", "[::]:4002"])
def test_an_older_nodes_wildcard_dht_address_means_the_host_it_is_dialled_at(bound: str) -> None:
    assert dht_addresses(node_record(signing_key(1), dht=bound)) == [("203.0.113.10", 4002)]


def test_public_interface_addresses_come_first_and_local_ones_never() -> None:
    hosts = ["127.0.0.1", "169.254.0.9", "192.168.1.2", "::1", "fe80::1%eth0", "fd00::2", "2a05:5::2"]
    assert best_addresses(hosts, ipv6=True) == ["2a05:5::2", "192.168.1.2"]
    assert best_addresses([*hosts, "5.5.1.2"], ipv6=False) == ["5.5.1.2"]


@pytest.mark.parametrize(
    ("state", "codes"),
    [
        (Connectivity(), []),  # a founder
        (Connectivity(has_bootstrap=True, peers=1), []),  # the first request is under way
        (Connectivity(has_bootstrap=True, peers=1, failing=1, is_dht_isolated=True), ["no-peers"]),
        (Connectivity(registered=17), ["few-peers"]),
        (Connectivity(peers=18, answering=9, registered=18, registered_known=9), []),
        (
            Connectivity(peers=1, answering=1, registered=17, registered_known=1, is_dht_isolated=True),
            ["few-peers", "dht-isolated"],
        ),
    ],
)
def test_problems(state: Connectivity, codes: list[str]) -> None:
    assert [problem.code for problem in state.problems()] == codes


def test_node_set_advertise_checks_addresses_and_needs_no_ledger(tmp_path: Path) -> None:
    node, file = ["--home", str(tmp_path / "h"), "node"], Home(tmp_path / "h").node.config_file
    assert run([*node, "init", "--network", "n", "--ledger", f"{id_text(node_id(1))}@127.0.0.1:1"]) == exits.OK
    assert run([*node, "set", "--advertise", "Node.Example:4001", "--advertise", "[2001:db8::1]:4001"]) == exits.OK
    for bad in (["0.0.0.0:1"], ["[::]:1"], ["a b:1"], ["a:0"], [""], ["auto", "a:1"], ["a:1", "b:1", "c:1", "d:1", "e:1"]):
        assert run([*node, "set", *(f"--advertise={each}" for each in bad)]) == exits.BAD_INPUT
    assert load_node_config(file).advertised == ("node.example:4001", "[2001:db8::1]:4001")
    assert run([*node, "set", "--advertise", "auto"]) == exits.OK
    assert load_node_config(file).advertised == ()
