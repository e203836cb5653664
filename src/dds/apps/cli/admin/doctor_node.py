"""The node checks of `dds doctor`: requirements, standing on the ledger, and reachability from outside.

A running node is queried with its own key and asks other nodes to connect back (docs/spec/wire.md, "Dial-back"). The ledger is
read with proofs. Nothing is changed.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, Final

from dds.apps.cli.admin.doctor_sizes import check_sizes
from dds.apps.cli.common.node_home import start_hint
from dds.apps.cli.common.session import Session, fields, run_async
from dds.apps.cli.ledgers.ledger_hosts import check_ledger_hosts
from dds.apps.cli.nodes.node_lost import check_store_of
from dds.apps.cli.nodes.node_rollback import check_rollback
from dds.apps.cli.nodes.node_status import SHOWN_APART
from dds.apps.cli.nodes.requirements import Requirements, requirements_of, upload_text
from dds.client.checks.machine import check_key_file
from dds.client.checks.own_node import OF_PEERS, finding_check, health_check
from dds.ledger_client.node_standing import NodeStanding, read_standing
from dds.placement.roles import STORAGE_ROLES
from dds.platforms.mounts import file_system
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import roles_text
from dds.protocol.verdict import CLOCK_FAIL_MS, OUTSIDE, PEERS, SERVES, Check, Grade
from dds.storage.homes.node_roles import require_ledger

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig, NodeHome
    from dds.wire.dialback import Observation, SelfTestReply

CLOCK_WARN_MS: Final = 2_000
TRANSFER_BYTES: Final = 1 << 20  # fetched by each observer to measure speed
OVERLAP_S: Final = 1  # transfers that take longer ran at the same time
SHORT_CHARS: Final = 12


@dataclass(frozen=True, slots=True)
class ExaminedNode:
    """The node being diagnosed."""

    files: NodeHome
    config: NodeConfig
    key: SigningKey
    names: dict[str, str]  # NodeID -> its name in a devnet


def find_node(session: Session, text: str) -> NodeHome:
    """Resolve a node's directory, a home that contains a node, or the name of a node in this home's devnet.

    Raises:
        ConfigError: no node there.
    """
    from dds.storage.homes.home import Home, NodeHome, home_path

    path = Path(text).absolute()
    named = home_path(session.home) / "devnet" / "nodes" / text
    for node in (NodeHome(path), Home(path).node, NodeHome(named)):
        if node.config_file.exists():
            return node
    raise ConfigError(
        f"there is no node in {path}", hint="give the directory that contains node.toml, or a devnet node such as node-03"
    )


def examine_node(session: Session, files: NodeHome, *, must_run: bool) -> Iterator[Check]:
    """Run all checks of one node, cheap ones first. `must_run` is set if the user named this node."""
    from dds.runtime import processes
    from dds.storage.homes.home import load_node_config
    from dds.storage.homes.keyfile import load_key

    try:
        config = load_node_config(files.config_file)
        yield Check("node", "ok", f"{config.name} in region {config.region}; roles: {roles_text(config.roles)}")
        yield check_key_file(files.key_file)
        patient = ExaminedNode(files, config, load_key(files.key_file), _devnet_names(session, files))
    except DDSError as error:
        yield Check("node", "fail", error.message, error.hint or f"edit {files.config_file}")
        return
    params, ledger = _ledger_checks(patient)
    least = requirements_of(params)
    yield from check_capacity(config, least)
    yield from check_sizes(config, "node.toml")
    runs = bool(processes.find([files.root]))
    health = _health(patient) if runs else None
    yield from check_store_of(files, config, health)
    yield from check_disk_of(files, config, health)
    yield from check_ports(config, runs=runs)
    yield from (each for each in ledger if each.name != "offer" or not files.shrinking_file.exists())
    if alarm := check_rollback(files.root, health or {}):
        yield alarm
    yield from check_peers(health or {})
    if runs:
        yield from check_outside(patient, least, health)
        yield from _verdict_checks(_health(patient), ledger)  # which the self-test has just updated
    else:
        yield Check(SERVES, "fail" if must_run else "warn", "the node is not running", start_hint(session, files))


def _verdict_checks(health: dict[str, object] | None, ledger: list[Check]) -> Iterator[Check]:
    """The findings that no other check shows, and the node's health."""
    from dds.client.own_node import verdict_of

    verdict, shown = verdict_of(health), {each.found for each in ledger}
    for each in verdict.findings:
        if each.code not in (*OF_PEERS, *SHOWN_APART, "unreachable", "no-ledger") and each.found not in shown:
            yield finding_check(each)
    yield health_check(verdict)


# -- requirements -----------------------------------------------------------------------------------------------------------


def check_capacity(config: NodeConfig, least: Requirements) -> Iterator[Check]:
    """Check the declared space and bandwidth."""
    if not STORAGE_ROLES.isdisjoint(config.roles):
        text = f"offers {human_bytes(config.capacity_bytes)}; minimum {human_bytes(least.capacity_bytes_min)}"
        small = config.capacity_bytes < least.capacity_bytes_min
        yield Check("capacity", "fail" if small else "ok", text, "raise capacity_bytes in node.toml" if small else "")
    for name, cap in (("upload", config.upload_bytes_per_s), ("download", config.download_bytes_per_s)):
        if 0 < cap < least.bandwidth_bytes_per_s_min:
            text = f"{name} is capped at {human_bytes(cap)}/s; minimum {human_bytes(least.bandwidth_bytes_per_s_min)}/s"
            yield Check("bandwidth", "fail", text, f"raise {name}_bytes_per_s in node.toml: dds node set --{name} 10Mbit")


def check_disk_of(files: NodeHome, config: NodeConfig, health: dict[str, object] | None) -> Iterator[Check]:
    """Check that the disk has space for the node's unused capacity, which a running node reports."""
    from dds.storage.fragments.disks import added_disks

    used = reported if isinstance(reported := (health or {}).get("used_bytes"), int) else 0
    systems = {each.resolve(): file_system(each) for each in (files.store_dir, *added_disks(files.store_dir)) if each.exists()}
    for path, system in systems.items():
        if system.hazard:
            which = "" if path == files.store_dir.resolve() else f" --disk {path}"
            remedy = f"move it to a local disk: dds node move DIR{which}"
            yield Check("file system", "warn", f"the store {path} is {system.hazard}", remedy)
    disks = {system.disk: path for path, system in systems.items()}
    promised, free = config.capacity_bytes - used, sum(shutil.disk_usage(each).free for each in disks.values() or [files.root])
    text = (
        f"{human_bytes(free)} free on the disk; the node uses {human_bytes(used)} of its {human_bytes(config.capacity_bytes)}"
    )
    if health is None:
        text = f"{human_bytes(free)} free on the disk; the node offers {human_bytes(config.capacity_bytes)}"
    if free >= promised:
        yield Check("disk", "ok", text)
    elif health is None and files.store_dir.exists():
        yield Check(
            "disk",
            "warn",
            f"{text} (data already stored is not subtracted while the node is stopped)",
            "start the node for an exact figure",
        )
    else:
        grade: Grade = "warn" if health is not None and "verdict" in health else "fail"  # the verdict fails once it is full
        yield Check("disk", grade, text, "free disk space, or offer less: dds node set --capacity SIZE")


def check_ports(config: NodeConfig, *, runs: bool) -> Iterator[Check]:
    if runs:
        yield Check("ports", "ok", f"listening on TCP {config.host}:{config.port} and UDP {config.host}:{config.dht_port}")
        return
    for kind, port in (("TCP", config.port), ("UDP", config.dht_port)):
        if port:
            yield check_port(config.host, port, kind)


def check_port(host: str, port: int, kind: str) -> Check:
    """Check whether a local port can be bound now."""
    import socket

    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM if kind == "TCP" else socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == "TCP")
        try:
            probe.bind((host, port))
        except OSError as error:
            return Check("ports", "fail", f"{kind} {host}:{port}: {error.strerror}", "free the port, or change node.toml")
    return Check("ports", "ok", f"{kind} {host}:{port} is free")


# -- the ledger -------------------------------------------------------------------------------------------------------------


def _ledger_checks(patient: ExaminedNode) -> tuple[Params | None, list[Check]]:
    try:
        require_ledger(patient.config)
    except DDSError as error:
        return None, [Check("ledger", "fail", error.message, error.hint or "")]
    if not patient.config.ledger:
        return None, []
    try:
        found = run_async(_read_ledger(patient))
        return found.params, found.checks + ([check_ledger_hosts(patient.config)] if patient.config.ledger_hosts else [])
    except DDSError as error:
        return None, [
            Check(
                "ledger",
                "fail",
                f"cannot query the ledger: {error.message}",
                error.hint or "check that the ledger host is running",
            )
        ]


async def _read_ledger(patient: ExaminedNode) -> NodeStanding:
    from dds.ledger_client.client import open_ledger

    async with open_ledger(patient.config.ledger_access, network=patient.config.network) as ledger:
        return await read_standing(ledger, patient.config, patient.key.public)


# -- from outside -----------------------------------------------------------------------------------------------------------


def _health(patient: ExaminedNode) -> dict[str, object] | None:
    """Return the running node's health report, or None if it does not answer."""
    from dds.client.own_node import fresh_health

    try:
        return run_async(fresh_health(patient.files, patient.config.network))
    except DDSError:
        return None


def check_peers(health: dict[str, Any]) -> Iterator[Check]:
    """What a running node reports of its connection to the network."""
    problems = [each for each in health.get("problems", ()) if each["code"] in OF_PEERS]
    for problem in problems:
        yield Check(PEERS, "fail", problem["found"], problem["todo"], {"code": problem["code"]})
    if "problems" in health and not problems:
        found = f"{health['peers_answering']} of {health['peers']} known nodes have responded"
        yield Check(PEERS, "ok", found if health["peers"] else "this is the only node so far")


def check_outside(patient: ExaminedNode, least: Requirements, health: dict[str, Any] | None = None) -> Iterator[Check]:
    """Check how other nodes see this one: reachability, clock, speed and rating."""
    from dds.protocol.addresses import is_loopback

    state = patient.files.read_state()
    if state is None:
        yield Check(SERVES, "fail", "the node is still starting", "try again in a moment")
        return
    try:
        reply = run_async(_self_test(patient, state.address))
    except DDSError as error:
        yield Check(SERVES, "fail", f"the node's self-test failed: {error.message}", error.hint or "see node.log")
        return
    yield Check(SERVES, "ok", f"at {state.address}, knows {reply.peers} nodes")
    rows = observed_rows(reply, _observer_names(patient, reply) | patient.names)
    if is_loopback(patient.config.host) and set(patient.config.roles) == {"origin"} and all(r.grade != "ok" for r in rows):
        todo = "no action needed, unless others should read `--ack local` content from it: then set `host` in node.toml"
        yield Check(OUTSIDE, "warn", "this home's daemon listens on this machine only", todo)
    else:
        yield from rows
        yield from _outside_verdict(reply, rows)
    yield from check_clock_skew([each.clock_skew_ms for each in reply.observations if each.reply is not None])
    yield from check_speed(reply, least, (health or {}).get("measured_upload_bytes_per_s", 0))


def _observer_names(patient: ExaminedNode, reply: SelfTestReply) -> dict[str, str]:
    from dds.ledger_client.client import open_ledger
    from dds.ledger_client.names import read_names
    from dds.primitives.node_names import node_label

    async def read() -> dict[bytes, str]:
        async with open_ledger(patient.config.ledger_access, network=patient.config.network) as ledger:
            return await read_names(ledger, [each.node_id for each in reply.observations])

    names = run_async(read()) if patient.config.ledger else {}
    return {id_text(node): node_label(node, name) for node, name in names.items()}


async def _self_test(patient: ExaminedNode, address: str) -> SelfTestReply:
    from dds.node.peers.dialback import ask_self_test
    from dds.storage.homes.addresses import parse_host_port
    from dds.transport.client import PeerClient
    from dds.wire.dialback import OBSERVERS_MAX, SelfTestRequest

    node = NodeID(patient.key.public)
    async with PeerClient(patient.key, network=patient.config.network) as client:
        client.learn(node, [parse_host_port(address)])
        return await ask_self_test(client, node, SelfTestRequest(OBSERVERS_MAX, TRANSFER_BYTES))


def observed_rows(reply: SelfTestReply, names: dict[str, str]) -> list[Check]:
    """One check per observer. Once any has reached the node, those that did not respond are left out: peers remember a node
    for a while after it was removed, and its absence says nothing about this one."""
    rows = [(each, observed(each, names)) for each in reply.observations]
    is_reached = any(row.grade == "ok" for _, row in rows)
    return [row for each, row in rows if each.reply is not None or not is_reached]


def observed(seen: Observation, names: dict[str, str]) -> Check:
    """`seen from region-2 by node-07: reachable, 81 ms, 40.0 MiB/s, healthy`."""
    who = id_text(seen.node_id)
    head = f"seen from {seen.region} by {names.get(who, who[:SHORT_CHARS])}: "
    if seen.reply is None:
        return Check(OUTSIDE, "warn", f"{head}no response: {seen.problem}", "try again later", fields(seen))
    reached = [address for address in seen.reply.seen if not address.problem]
    if not reached:
        problems = "; ".join(f"{each.address} {each.problem}" for each in seen.reply.seen) or "the node advertises no address"
        todo = "open the port, or correct `advertised`: dds node set --advertise"
        return Check(OUTSIDE, "warn", f"{head}not reachable: {problems}", todo, fields(seen))
    best = min(reached, key=lambda address: address.round_trip_us)
    speed = max(address.bytes_per_s for address in reached)
    parts = ["reachable", f"{best.round_trip_us / 1000:.3g} ms"]
    parts += [f"{human_bytes(speed)}/s"] if speed else []
    parts.append(seen.reply.health or "not rated yet")
    return Check(OUTSIDE, "ok", head + ", ".join(parts), "", fields(seen))


def _outside_verdict(reply: SelfTestReply, rows: list[Check]) -> Iterator[Check]:
    """Fail only if no observer reached the node: one observer's failure may be its own fault."""
    if not rows:
        yield Check(
            OUTSIDE,
            "warn",
            "the node knows no peer that could test it",
            "on a new network, invite members; otherwise check bootstrap in node.toml, then wait and try again",
        )
    looked = [each.reply for each in reply.observations if each.reply is not None]
    if rows and not looked:
        yield Check(OUTSIDE, "fail", f"none of {len(rows)} nodes responded", "check this machine's connection")
    if looked and all(address.problem for said in looked for address in said.seen):
        todo = "open the port in the firewall or router, or correct `advertised`: dds node set --advertise"
        yield Check(OUTSIDE, "fail", f"none of the {len(looked)} nodes that tried could reach this node", todo)


def check_clock_skew(skews_ms: list[int]) -> Iterator[Check]:
    """Compare the node's clock with the median of the observers' clocks."""
    if not skews_ms:
        return
    skew_ms = round(median(skews_ms))
    text = f"{abs(skew_ms) / 1000:.1f} s {'behind' if skew_ms > 0 else 'ahead of'} the clocks of {len(skews_ms)} nodes"
    grade: Grade = "ok" if abs(skew_ms) <= CLOCK_WARN_MS else "warn" if abs(skew_ms) <= CLOCK_FAIL_MS else "fail"
    yield Check("clock", grade, text, "" if grade == "ok" else "set the system clock, for example with NTP")


def check_speed(reply: SelfTestReply, least: Requirements, probed_bytes_per_s: int = 0) -> Iterator[Check]:
    """Check the speed that the observers measured just now or, if they could not, what other nodes' probes have found."""
    rates = [address.bytes_per_s for each in reply.observations if each.reply is not None for address in each.reply.seen]
    best = max(rates, default=0)
    if best * OVERLAP_S < TRANSFER_BYTES:  # the observers shared the node's uplink
        best = sum(rates) or probed_bytes_per_s
    if not best:
        return
    text = upload_text(best, least)
    slow = best < least.bandwidth_bytes_per_s_min
    yield Check("bandwidth", "fail" if slow else "ok", text, "use a faster connection, or reduce other traffic" if slow else "")


def _devnet_names(session: Session, files: NodeHome) -> dict[str, str]:
    """Return the node names of the devnet that this node, or the session's home, belongs to."""
    from dds.devnet.devnet import Devnet
    from dds.storage.homes.home import Home, home_path

    for root in (files.root.parent.parent.parent, home_path(session.home)):
        devnet = Devnet(Home(root))
        if devnet.exists:
            return {member.id: member.name for member in devnet.members()}
    return {}
