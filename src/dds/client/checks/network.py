"""Checks the network: joins the network like any command, and reports how much of it this home sees."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.checks.identity import public_key_in
from dds.client.checks.upgrade import check_rules
from dds.client.discovery.network import Network, open_network
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.poll import read_poll
from dds.ledger_client.registered_nodes import SAMPLE_MAX, departed_nodes, registered_nodes
from dds.ledger_client.space import read_spaces
from dds.ledger_client.witness_health import read_witness_health
from dds.placement.sizing import NODES_MIN
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text, short_id
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.node_names import node_label
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.connectivity import knows_too_few
from dds.protocol.reach import sole_relays
from dds.protocol.safety import OPEN_A_PORT
from dds.protocol.verdict import Check
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.known_nodes import load_known_nodes
from dds.transport.dht import KEY_BYTES, ValueType, is_installed
from dds.wire.api import PEERS_MAX
from dds.wire.discovery import NODE_PATH, SIGNED_RECORD_BYTES_MAX, NodeRecord

DHT_TIMEOUT_S: Final = 8.0
HEALTH_TIMEOUT_S: Final = 5.0
NAMED_MAX: Final = 3  # nodes in one sentence


async def examine_network(home: Home, config: ClientConfig) -> tuple[bool, list[Check]]:
    """Return whether any node answers, and the checks."""
    key, remembered = SigningKey(os.urandom(SEED_BYTES)), load_known_nodes(home.known_nodes_file)
    try:
        async with open_network(key, config, remembered=remembered) as network:
            if network.known_nodes():
                checks = [await check_nodes(network, config), await check_dht(network)]
                checks += check_relays(network.records(), network.label)
                if network.answered and (
                    network.is_small or home.catalog_file.exists()
                ):  # a large network always has some nodes down
                    checks += await check_responding(network, config, home)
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


async def _expected_nodes(network: Network, config: ClientConfig, *, with_offline: bool = False) -> list[NodeID]:
    """Raises like `registered_nodes`."""
    ledger = network.ledger(config.ledger_access)
    registered = await registered_nodes(ledger, with_offline=with_offline)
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
        return Check("nodes", "warn", f"the network has only {counted(len(registered), 'node')} online", todo)
    return Check("nodes", "ok", found)


async def check_space(ledger: LedgerClient) -> list[Check]:
    """A full network is no fault of this machine, so it is only a warning. Raises DDSError."""
    checks = []
    for space in await read_spaces(ledger):
        name = "archive" if space.role == "asn" else "space"
        usual = f"{human_bytes(space.used_bytes)} of {human_bytes(space.usable_bytes)} is stored; {space.repair_text()}"
        detail = {"used_bytes": space.used_bytes, "usable_bytes": space.usable_bytes, "safe_bytes": space.safe_bytes}
        warnings = [Check(name, "warn", each.found, each.todo, detail) for each in space.findings()]
        checks += warnings or [Check(name, "ok", usual, detail=detail)]
    return checks


def check_relays(records: Sequence[NodeRecord], label: Callable[[NodeID], str] = short_id) -> list[Check]:
    """A class counts nodes as failing one by one, which those behind a single relay do not."""
    found = "{} can be reached only through node {}; while that one is down, their data cannot be read or repaired"
    sole = sole_relays(records)
    return [
        Check("relays", "warn", found.format(counted(sole[relay], "node"), label(relay)), OPEN_A_PORT) for relay in sorted(sole)
    ]


@dataclass(frozen=True, slots=True)
class RollCall:
    """Which nodes answer now. In a large network, of a sample."""

    asked: Sequence[NodeID]
    silent: Sequence[NodeID]
    names: Mapping[bytes, str]

    def silent_text(self) -> str:
        """Named nodes come first: their owners can be told."""
        nodes = sorted(self.silent, key=lambda node: (node not in self.names, self.names.get(node, ""), node))
        labels = [node_label(node, self.names.get(node)) for node in nodes[:NAMED_MAX]]
        return ", ".join(labels) + (f" and {len(nodes) - NAMED_MAX:,} more" if len(nodes) > NAMED_MAX else "")

    def shortage(self) -> str:
        """Why nothing can be stored now. Empty if enough nodes answer."""
        if (count := len(self.asked) - len(self.silent)) >= NODES_MIN:
            return ""
        return f"storing needs {NODES_MIN} nodes, and {f'only {count}' if count else 'none'} answer{'s' * (count < 2)}"

    def checks(self, home: Home | None = None) -> list[Check]:
        if not self.silent:
            return []
        found = f"no response from {len(self.silent)} of {counted(len(self.asked), 'node')}: {self.silent_text()}"
        todo = "ask the owners to run 'dds status' there; to see which of your objects are affected: dds list"
        if home is not None and public_key_in(home.node.key_file) in self.silent:
            others = "ask the others' owners to run 'dds status'; " * (len(self.silent) > 1)
            own = "this home has the key of one; if its machine is gone, run it here: dds network join INVITATION --node"
            if home.node.config_file.exists():
                own = "your own node is down; to see why: dds node status"
            todo = others + own
        return [Check("nodes", "warn", found, todo, self.to_dict())]

    def to_dict(self) -> dict[str, object]:
        down = [{"node": id_text(node), "node_name": self.names.get(node)} for node in sorted(self.silent)]
        return {"asked": len(self.asked), "down": down}


async def roll_call(network: Network, config: ClientConfig, *, asks_ledger: bool = True) -> RollCall:
    """Peers and the ledger keep listing a dead node for hours, so each is contacted."""
    nodes = network.storing_nodes()[:SAMPLE_MAX]
    if asks_ledger and config.ledger and len(network.known_nodes()) < PEERS_MAX:
        with suppress(DDSError):  # check_nodes reports that
            nodes = await _expected_nodes(network, config, with_offline=True)

    async def responds(node: NodeID) -> bool:
        try:
            await network.client.get(node, NODE_PATH, max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=HEALTH_TIMEOUT_S)
        except DDSError:
            return False
        return True

    answering = asyncio.gather(*map(responds, nodes))
    if asks_ledger:  # for all, so that the home has saved them when the ledger is down too
        names, answers = await asyncio.gather(network.names(nodes), answering)
    else:
        answers = await answering
        names = {node: name for node in nodes if (name := network.saved_name(node))}
    silent = [node for node, has_answered in zip(nodes, answers, strict=True) if not has_answered]
    return RollCall(nodes, silent, names)


async def check_responding(network: Network, config: ClientConfig, home: Home | None = None) -> list[Check]:
    """Warn if nodes are down."""
    return (await roll_call(network, config)).checks(home)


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
