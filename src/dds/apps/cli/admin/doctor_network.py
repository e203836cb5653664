"""The network checks of `dds doctor`: joins the network like any command, and reports how much of it this home sees."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from dds.apps.cli.admin.doctor_upgrade import check_rules, check_software
from dds.apps.cli.common.checks import Check
from dds.apps.cli.common.peer import HEALTH_TIMEOUT_S
from dds.client.discovery.network import Network, open_network
from dds.ledger_client._poll import read_poll
from dds.ledger_client._space import read_spaces
from dds.ledger_client._witness_health import read_witness_health
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.registered_nodes import SAMPLE_MAX, departed_nodes, registered_nodes
from dds.placement.sizing import NODES_MIN
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, short_id
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.connectivity import knows_too_few
from dds.protocol.reach import sole_relays
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.known_nodes import load_known_nodes
from dds.transport.dht import KEY_BYTES, ValueType, is_installed
from dds.wire.api import PEERS_MAX
from dds.wire.discovery import NODE_PATH, SIGNED_RECORD_BYTES_MAX, NodeRecord

DHT_TIMEOUT_S: Final = 8.0


async def examine_network(home: Home, config: ClientConfig) -> tuple[bool, list[Check]]:
    """Return whether any node answers, and the checks."""
    key, remembered = SigningKey(os.urandom(SEED_BYTES)), load_known_nodes(home.known_nodes_file)
    try:
        async with open_network(key, config, remembered=remembered) as network:
            if network.known_nodes():
                checks = [await check_nodes(network, config), await check_dht(network), *check_software(network.software())]
                checks += check_relays(network.records())
                if network.answered and (
                    network.is_small or home.catalog_file.exists()
                ):  # a large network always has some nodes down
                    checks += await check_responding(network, config)
                if config.ledger:
                    with suppress(DDSError):  # other checks report an unreachable ledger
                        checks += await check_rules(network.ledger(config.ledger_access))
                        checks += await check_space(network.ledger(config.ledger_access))
                return bool(network.answered), checks + await check_quorum(network, config)
            reason = "no node is known"
    except DDSError as error:
        reason = error.message
    return False, [
        Check("dht", "fail", f"cannot join the network: {reason}", "add a running node to `bootstrap` in config.toml")
    ]


async def _expected_nodes(network: Network, config: ClientConfig) -> list[NodeID]:
    """Raises like `registered_nodes`."""
    ledger = network.ledger(config.ledger_access)
    registered = await registered_nodes(ledger)
    departed = await departed_nodes(ledger, registered)
    return [node for node in registered if node not in departed]


async def check_nodes(network: Network, config: ClientConfig) -> Check:
    """Compare the nodes that this home discovers with those on the ledger."""
    known = set(network.known_nodes())
    if not config.ledger or len(known) >= PEERS_MAX:  # one peer exchange lists no more than this
        return Check("nodes", "ok", f"{len(known)} known" + (", too many to compare with the ledger" if config.ledger else ""))
    try:
        registered = await _expected_nodes(network, config)
    except DDSError as error:
        found = f"{len(known)} known, but cannot be compared with the ledger: {error.message}"
        return Check("nodes", "warn", found, "reading works; storing needs a running ledger host")
    count = len(known.intersection(registered))
    found = f"{count} of {len(registered)} registered nodes are known"
    if knows_too_few(count, len(registered)):
        return Check(
            "nodes",
            "fail",
            found,
            "the others are down, or the bootstrap nodes are isolated; run 'dds doctor' on those machines",
        )
    if len(registered) < NODES_MIN:
        todo = f"a put needs {NODES_MIN} nodes; invite more: dds network invite --gift 200"
        return Check("nodes", "warn", found, todo)
    return Check("nodes", "ok", found)


async def check_space(ledger: LedgerClient) -> list[Check]:
    """A full network is no fault of this machine, so it is only a warning. Raises DDSError."""
    checks = []
    for space in await read_spaces(ledger):
        name = "archive" if space.role == "asn" else "space"
        usual = f"{human_bytes(space.used_bytes)} of {human_bytes(space.usable_bytes)} is stored; {space.repair_text()}"
        checks += [Check(name, "warn", each.found, each.todo) for each in space.findings()] or [Check(name, "ok", usual)]
    return checks


def check_relays(records: Sequence[NodeRecord]) -> list[Check]:
    """A class counts nodes as failing one by one, which those behind a single relay do not."""
    todo = "open port 4001 for TCP and UDP on another member's machine"
    found = "{} can be reached only through node {}; while that one is down, their data cannot be read or repaired"
    sole = sole_relays(records)
    return [
        Check("relays", "warn", found.format(counted(sole[relay], "node"), short_id(relay)), todo) for relay in sorted(sole)
    ]


async def check_responding(network: Network, config: ClientConfig) -> list[Check]:
    """Warn if nodes are down. Peers and the ledger keep listing a dead node for hours, so each is contacted."""
    nodes = network.storing_nodes()[:SAMPLE_MAX]
    if config.ledger and len(network.known_nodes()) < PEERS_MAX:
        with suppress(DDSError):  # check_nodes reports that
            nodes = await _expected_nodes(network, config)

    async def responds(node: NodeID) -> bool:
        try:
            await network.client.get(node, NODE_PATH, max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=HEALTH_TIMEOUT_S)
        except DDSError:
            return False
        return True

    silent = (await asyncio.gather(*map(responds, nodes))).count(False)
    found = f"no response from {silent} of {len(nodes)} nodes, so content may be at risk"
    return [Check("nodes", "warn", found, "check your objects with 'dds list', and the nodes with 'dds top'")] if silent else []


async def check_quorum(network: Network, config: ClientConfig) -> list[Check]:
    """Raise an alarm if the witnesses judge no epochs, and warn about votes. Other checks report an unreachable ledger."""
    if not config.ledger:
        return []
    try:
        ledger = network.ledger(config.ledger_access)
        poll = await read_poll(ledger)
        alarm = (await read_witness_health(ledger, poll.params, poll.epoch)).alarm(poll.params)
    except DDSError:
        return []
    return [*filter(None, [alarm]), *poll.checks()]


async def check_dht(network: Network) -> Check:
    """Put a value on the DHT, and check that another node accepts it."""
    if not is_installed():
        return Check("dht", "ok", "not used, because OpenDHT is not installed; content is found through the provider index")
    started_s = time.monotonic()
    dht = await network.dht(DHT_TIMEOUT_S if network.answered else 0.0)
    if dht is not None and await dht.put(os.urandom(KEY_BYTES), b"dds doctor", ValueType.NODE, timeout_s=DHT_TIMEOUT_S):
        return Check("dht", "ok", f"stored a test value in {time.monotonic() - started_s:.2f} s")
    todo = "allow UDP in the firewall; until then put and get work, but lookups are slower and puts deduplicate less"
    if not network.answered:
        todo = "no node responds over TCP either; check this machine's connection"
    return Check("dht", "fail", "no node accepted a test value over UDP", todo)
