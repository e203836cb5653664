"""`dds doctor` joins the network as any command does, and reports how much of it this home sees."""

from __future__ import annotations

import os
import time
from typing import Final

from dds.apps.cli.checks import Check
from dds.apps.cli.witness_health import read_witness_health
from dds.client.find.network import Network, open_network
from dds.ledger.records import CHAIN, PARAMS
from dds.placement.sizing import NODES_MIN
from dds.primitives.errors import DDSError
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.protocol.connectivity import knows_too_few
from dds.runtime.registered_nodes import registered_nodes
from dds.storage.home import ClientConfig, Home
from dds.storage.known_nodes import load_known_nodes
from dds.transport.dht import KEY_BYTES, ValueType
from dds.wire.api import PEERS_MAX

DHT_TIMEOUT_S: Final = 8.0


async def examine_network(home: Home, config: ClientConfig) -> tuple[bool, list[Check]]:
    """Whether any node answers, and the checks."""
    key, remembered = SigningKey(os.urandom(SEED_BYTES)), load_known_nodes(home.known_nodes_file)
    try:
        async with open_network(key, config, remembered=remembered) as network:
            if network.known_nodes():
                checks = [await check_nodes(network, config), await check_dht(network)]
                return bool(network.answered), checks + await check_quorum(network, config)
            reason = "no node is known"
    except DDSError as error:
        reason = error.message
    return False, [Check("dht", "fail", f"it cannot be joined: {reason}", "name a running node in `bootstrap` of config.toml")]


async def check_nodes(network: Network, config: ClientConfig) -> Check:
    """The nodes that this home hears of, against those on the ledger."""
    known = set(network.known_nodes())
    if not config.ledger or len(known) >= PEERS_MAX:  # one exchange names no more
        return Check("nodes", "ok", f"{len(known)} are known")
    try:
        registered = await registered_nodes(network.ledger(config.ledger_access))
    except DDSError as error:
        found = f"{len(known)} are known, but cannot be compared with the registry: {error.message}"
        return Check("nodes", "warn", found, "reading works; storing needs a running ledger host")
    count = len(known.intersection(registered))
    found = f"{count} of {len(registered)} registered nodes are known"
    if knows_too_few(count, len(registered)):
        return Check("nodes", "fail", found, "the others are down, or the bootstrap nodes are cut off: run dds doctor there")
    if len(registered) < NODES_MIN:
        todo = f"a put needs {NODES_MIN} nodes; invite more: dds network invite --gift 200"
        return Check("nodes", "warn", found, todo)
    return Check("nodes", "ok", found)


async def check_quorum(network: Network, config: ClientConfig) -> list[Check]:
    """An alarm if the witnesses judge no epochs. That the ledger cannot be asked is reported by other checks."""
    if not config.ledger:
        return []
    try:
        ledger = network.ledger(config.ledger_access)
        chain, params = await ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
        alarm = (await read_witness_health(ledger, params, chain.epoch)).alarm(params)
    except DDSError:
        return []
    return [] if alarm is None else [alarm]


async def check_dht(network: Network) -> Check:
    """A value is put on the DHT, and another node must take it."""
    started_s = time.monotonic()
    dht = await network.dht()
    if dht is not None and await dht.put(os.urandom(KEY_BYTES), b"dds doctor", ValueType.NODE, timeout_s=DHT_TIMEOUT_S):
        return Check("dht", "ok", f"a value was taken after {time.monotonic() - started_s:.2f} s")
    todo = "allow UDP in the firewall; until then put and get work, but lookups are slower and puts deduplicate less"
    if not network.answered:
        todo = "no node answers over TCP either: check this machine's connection"
    return Check("dht", "fail", "no node took a value over UDP", todo)
