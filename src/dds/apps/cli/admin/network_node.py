"""The paid node that `dds network create` and `dds network join --node` set up: configuration, start, reachability, stake.

Every step may be repeated, so a command that failed is simply run again. A node registers only after it has started, and is
reachable or has been offered a relay: the default geometry counts on every registered node.
"""

from __future__ import annotations

import asyncio
import json
import socket
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

import typer

from dds.apps.cli.admin.doctor_node import check_port
from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_text
from dds.apps.cli.common.ledger_session import with_ledger
from dds.apps.cli.common.linux_only import require_linux
from dds.apps.cli.common.node_home import check_place, service_hint, warn_of_hazard
from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.apps.cli.nodes.capacity import note_proposal, propose_capacity, prospects_json
from dds.apps.cli.nodes.node_init import dialled_host, local_address
from dds.apps.cli.nodes.node_join import Terms, join_ledger
from dds.apps.cli.nodes.node_standing import tell_missing
from dds.apps.cli.nodes.node_status import way_text
from dds.client.own_node import HEALTH_BYTES_MAX
from dds.ledger.records import NUMBERS
from dds.ledger_host.endpoint import choose_endpoint
from dds.node.peers.dialback import ask_self_test
from dds.placement.roles import STORAGE_ROLES, only_archives
from dds.placement.subnet import subnet_of
from dds.primitives.errors import ConfigError, DDSError, InputError, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.node_names import checked_name
from dds.primitives.units import human_bytes
from dds.protocol.dialback import NOT_TRIED
from dds.protocol.reach import RELAY_OFFERED
from dds.runtime.services import node_service
from dds.storage.disk.config_file import checked
from dds.storage.disk.fileops import FileOps
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import (
    ClientConfig,
    Home,
    Label,
    NodeConfig,
    Role,
    load_node_config,
    private_directory,
    write_client_config,
    write_node_config,
)
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.homes.node_roles import require_ledger, with_roles
from dds.storage.homes.working_key import working_key_of
from dds.transport.client import PeerClient
from dds.transport.interfaces import interface_addresses
from dds.wire.dialback import OBSERVERS_MAX, AddressSeen, SelfTestRequest
from dds.wire.discovery import READY_PATH

NODE_PORT: Final = 4001  # TCP and UDP
ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - others have to reach a storage node
DUAL_STACK: Final = "::"
NO_SUBNET: Final = "local"  # all private addresses count as one subnet
MEETING_POLL_S: Final = 0.2
MEETING_POLLS_MAX: Final = 100
HEALTH_TIMEOUT_S: Final = 10.0
OPERATOR_CHARS: Final = 12  # characters of the account that form the default operator name
ROLES: Final[tuple[Role, ...]] = ("origin", "ssn", "witness")  # "origin" makes it the home's daemon too
ARCHIVE_ROLES: Final[tuple[Role, ...]] = ("asn", "origin", "witness")


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """None keeps what the node has, or takes the default."""

    advertise: str | None = None
    port: int | None = None
    capacity: str | None = None
    region: str | None = None
    operator: str | None = None
    archive: bool = False
    name: str | None = None
    is_guided: bool = False  # somebody answers questions


@dataclass(frozen=True, slots=True)
class _Reach:
    """The result of a self-test."""

    seen: list[AddressSeen]
    health: dict[str, Any]  # the node's own report

    @property
    def is_confirmed(self) -> bool:
        return any(not each.problem for each in self.seen)

    @property
    def way(self) -> str:
        return str(self.health.get("way", ""))


def existing_node(home: Home) -> NodeConfig | None:
    return load_node_config(home.node.config_file) if home.node.config_file.exists() else None


def node_key(home: Home) -> SigningKey:
    private_directory(home.node.root)
    return load_or_create_key(home.node.key_file, home.node.store_dir)


def plan_node(session: Session, home: Home, network: str, options: NodeOptions) -> NodeConfig:
    """Build the node's configuration, without writing it.

    Raises:
        InputError, ConfigError: an option is malformed, or a port is taken.
    """
    require_linux("a node")
    before = existing_node(home)
    config = before or NodeConfig("node", network, roles=("origin",))
    if config.network != network:
        raise ConfigError(f"the node in {home.root} belongs to network {config.network!r}", hint="choose another --home")
    is_new = before is None or STORAGE_ROLES.isdisjoint(before.roles)
    if options.archive and not (is_new or only_archives(config.roles)):
        change = command_hint("node set --role asn --role origin --role witness", session)
        raise InputError("this home already has a storage node", hint=f"choose another --home, or change its roles: {change}")
    if is_new:
        config = with_roles(config, tuple(sorted({*config.roles, *(ARCHIVE_ROLES if options.archive else ROLES)})))
        operator = id_text(home.identity().public)[:OPERATOR_CHARS]
        config = replace(config, operator=operator, port=NODE_PORT)
        config = replace(config, nat="fallback") if config.nat == "off" else config
    elif not config.ledger:  # its network is getting a ledger, which pays nobody without witnesses
        config = with_roles(config, tuple(sorted({*config.roles, "witness"})))
    if is_new or options.advertise or options.port:
        config = _with_address(config, options)
    if options.capacity is not None:
        config = replace(config, capacity_bytes=session.size(options.capacity))
    elif takes_proposal(home, options):
        proposed_bytes, proposal = propose_capacity(home.root, home.node)
        config = replace(config, capacity_bytes=proposed_bytes)
        session.say(proposal)
    config = replace(
        config,
        region=label("--region", options.region or config.region),
        operator=label("--operator", options.operator or config.operator),
    )
    if before is None or before.port != config.port:
        require_free_port(config.host, config.port, "--port", ("TCP", "UDP"))
    if is_new:
        check_place(session, home.root)
        warn_of_hazard(session, home.root)
    if is_new and (free := FileOps().free_bytes(home.root)) < config.capacity_bytes:
        session.say(
            f"warning: the node offers {human_bytes(config.capacity_bytes)}, but its disk has only {human_bytes(free)} free"
        )
    if options.name is not None:
        return replace(config, public_name=checked_name(options.name))
    if options.is_guided and is_new and not config.public_name:
        return replace(config, public_name=_ask_for_name(session))
    return config


def _ask_for_name(session: Session) -> str:
    """The default is none: the name is public, and a host name or a user name may say more than its owner wants."""
    while True:
        try:
            typed = ask_text("A public name for this node, so that members can tell whose it is", "none")
            if typed.casefold() not in ("y", "yes"):  # the other questions take yes and no
                return "" if typed.casefold() in ("n", "no", "none") else checked_name(typed)
        except InputError as error:
            session.say("; ".join(filter(None, (error.message, error.hint))))


def takes_proposal(home: Home, options: NodeOptions) -> bool:
    """Whether a storage node is being set up whose capacity nobody has chosen."""
    if options.capacity is not None or (before := existing_node(home)) is None:
        return options.capacity is None
    return STORAGE_ROLES.isdisjoint(before.roles) and before.capacity_bytes == NodeConfig("node", "").capacity_bytes


def public_host(config: NodeConfig) -> str:
    """The name or address at which others reach this machine."""
    if config.advertised:
        return parse_host_port(config.advertised[0])[0]
    return dialled_host(config.host)


def _with_address(config: NodeConfig, options: NodeOptions) -> NodeConfig:
    """Without an advertised address, the node publishes and follows those of its interfaces."""
    port, host = options.port or config.port, ALL_INTERFACES
    if advertise := (options.advertise or (public_host(config) if config.advertised else "")).lower():
        names_port = "]:" in advertise or advertise.count(":") == 1
        endpoint = choose_endpoint(None, (options.port or 0) if names_port else port, advertise)
        config, host, port = replace(config, advertised=(endpoint.advertised,)), endpoint.host, endpoint.port
    own = interface_addresses(DUAL_STACK)
    addresses = _resolve(public_host(config)) if advertise else own
    if not addresses:
        raise InputError("this machine has no network address", hint="to try it on this machine alone: --advertise 127.0.0.1")
    if host == ALL_INTERFACES and any(":" in address for address in own):
        host = DUAL_STACK
    return replace(config, host=host, port=port, dht_port=port, subnet=next(filter(None, map(subnet_of, addresses)), NO_SUBNET))


def _resolve(host: str) -> list[str]:
    """IPv4 addresses first."""
    try:
        return [str(found[4][0]) for found in sorted(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))]
    except OSError, UnicodeError:
        raise InputError(f"cannot resolve {host}", hint="pass this machine's DNS name or IP address to --advertise") from None


def label(what: str, text: str) -> str:
    try:
        return str(checked(text, Label))
    except InputError as error:
        raise InputError(f"{what}: {error.message}") from None


def require_free_port(host: str, port: int, option: str, kinds: tuple[str, ...] = ("TCP",)) -> None:
    for kind in kinds:
        if (check := check_port(host, port, kind)).grade == "fail":
            raise ConfigError(f"cannot listen on {check.found}", hint=f"choose another port with {option}")


def run_node(
    session: Session, home: Home, planned: NodeConfig, *, yes: bool, is_proposed: bool = False, is_guided: bool = False
) -> dict[str, object]:
    """Configure, start and register the node on the network that the home is connected to; returns its JSON description.
    `is_guided`: Enter accepts the stake, and the caller offers what comes next.
    """
    known, key, before = home.client_config(), node_key(home), existing_node(home)
    others = tuple(each for each in known.bootstrap if not each.startswith(id_text(key.public)))
    config = replace(planned, ledger=known.ledger, ledger_hosts=known.ledger_hosts, ledger_genesis=known.ledger_genesis)
    config = replace(config, bootstrap=others or config.bootstrap)
    require_ledger(config)
    is_moved = before is not None and (before.capacity_bytes, before.region.lower()) != (
        config.capacity_bytes,
        config.region.lower(),
    )
    if is_moved and with_ledger(session, lambda desk: desk.client.find(NUMBERS, key.public)):
        raise InputError(
            "the node is already registered with a different capacity or region",
            hint="omit those options; to change the capacity, run: dds node set --capacity SIZE",
        )
    own = f"{id_text(key.public)}@{local_address(config.host, config.port)}"
    if is_proposed:
        note_proposal(home.node, config.capacity_bytes)
    elif "capacity" in session.given:
        home.node.proposal_file.unlink(missing_ok=True)
    was_running = node_service(home).process() is not None
    update_node(session, home, config)
    write_client_config(home.config_file, replace(known, bootstrap=(own, *others)))
    pid = node_service(home).start()
    session.say(f"the node is running on TCP and UDP port {config.port}; log: {home.node.log_file}")
    if not others and config.subnet == NO_SUBNET:
        session.say(f"note: {public_host(config)} is not a public address; for members elsewhere, repeat with --advertise")
    reach = run_async(_dial_back(config, key)) if others else None
    if reach is not None:
        _require_way_in(session, config, reach)
    data: dict[str, object] = {"id": key.public, "pid": pid, "port": config.port}
    try:
        standing = join_ledger(session, Terms(yes=yes, is_expected=is_guided))
    except typer.Abort, exits.Interrupted:  # only the question raises these, so nothing has been paid
        _take_back(session, home, known, before, was_running=was_running)
        raise
    tell_missing(session, standing)
    data |= standing.to_dict()
    joined = load_node_config(home.node.config_file)  # joining may have lowered a proposed capacity
    number = None if standing.node is None else standing.node.number
    data |= {"capacity_bytes": joined.capacity_bytes, "prospects": prospects_json(session, joined, number)}
    if reach is not None:
        if reach.way == RELAY_OFFERED:  # members relay for it only now that it is registered
            reach = run_async(_dial_back(config, key))
        _tell_way_in(session, reach)
        data["reach"] = reach.health
    if not is_guided:
        session.say(f"next: start it at boot: {command_hint('service install', session)}")
        if working_key_of(home) is None:  # the root's backup covers a working key's home
            session.say(f"next: back up its keys and your tokens: {command_hint('key backup FILE', session)}")
    return data


def _take_back(session: Session, home: Home, known: ClientConfig, before: NodeConfig | None, *, was_running: bool) -> None:
    """After a declined stake, the home is as it was before the node was set up. The node's key stays, for another try."""
    if before is None or not was_running:
        node_service(home).stop()
    if before is None:
        home.node.config_file.unlink(missing_ok=True)
    else:
        update_node(session, home, before)
    write_client_config(home.config_file, known)
    session.say("nothing was staked, and " + ("the node is as it was before" if was_running else "the node has been stopped"))
    session.say("this home has joined the network; to run a node after all, repeat the command")
    session.say(f"to back up its keys and keep its content renewed, run: {command_hint('setup', session)}")


def update_node(session: Session, home: Home, config: NodeConfig) -> None:
    """Write node.toml, and restart a running node if it changed."""
    before, service = existing_node(home), node_service(home)
    write_node_config(home.node.config_file, config)
    if before is None or _unordered(before) == _unordered(config):
        return
    if service.unit():
        session.say(f"next: apply the new settings: {service_hint('restart', session)}")
    elif service.stop():
        service.start()
        session.say("the node was restarted with the new settings")


def _unordered(config: NodeConfig) -> NodeConfig:
    hosts = tuple(sorted(config.ledger_access.hosts))
    return replace(config, ledger="", ledger_hosts=hosts, bootstrap=tuple(sorted(config.bootstrap)))


def _require_way_in(session: Session, config: NodeConfig, reach: _Reach) -> None:
    """Observers dial only the address that a request came from. A public address that they did not try may still work.

    Raises:
        UnavailableError: the node is unreachable, and no member would relay for it.
    """
    if reach.is_confirmed or reach.way == RELAY_OFFERED:
        return
    if failed := [each for each in reach.seen if config.subnet == NO_SUBNET or not each.problem.startswith(NOT_TRIED)]:
        relays = (
            "have a member with an open port offer its relay" if config.use_relays else "remove `use_relays` from node.toml"
        )
        raise UnavailableError(
            f"other nodes cannot reach this one at {failed[0].address} ({failed[0].problem}), and no member relays for it;"
            " this command staked nothing",
            hint=f"open or forward TCP and UDP port {config.port}, or {relays}, then repeat the command;"
            " 'dds node join' stakes without this check",
        )


def _tell_way_in(session: Session, reach: _Reach) -> None:
    if reach.is_confirmed:
        session.say(f"others reach the node {way_text(reach.health)}")
    else:
        session.say(
            f"warning: no other node has confirmed that this one is reachable; check: {command_hint('doctor', session)}"
        )


async def _dial_back(config: NodeConfig, key: SigningKey) -> _Reach:
    """Have the node look for a way in, and other nodes dial it. A node that has just started must first discover them."""
    node, seen, health = NodeID(key.public), [], {}
    async with PeerClient(key, network=config.network) as client:
        client.learn(node, [parse_host_port(local_address(config.host, config.port))])
        with suppress(DDSError):
            for _ in range(MEETING_POLLS_MAX):
                if observed := (await ask_self_test(client, node, SelfTestRequest(OBSERVERS_MAX, 0))).observations:
                    seen = [address for each in observed if each.reply is not None for address in each.reply.seen]
                    break
                await asyncio.sleep(MEETING_POLL_S)
            health = json.loads(await client.get(node, READY_PATH, max_bytes=HEALTH_BYTES_MAX, timeout_s=HEALTH_TIMEOUT_S))
    return _Reach(seen, health.get("reach", {}))
