"""`dds node init`: create a node's key and configuration."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, Literal, cast

import typer

from dds.apps.cli.common.further_keys import sync_further_keys
from dds.apps.cli.common.node_home import check_place, service_hint, warn_of_hazard
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.nodes.capacity import note_proposal, propose_capacity
from dds.apps.cli.nodes.node_name import initial_names
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.amounts import parse_rate
from dds.primitives.errors import InputError
from dds.primitives.ids import account_text, id_text

if TYPE_CHECKING:
    from dds.storage.homes.home import Home, NodeConfig, Role

_KEYS: Final = {  # node.toml keys whose option has another name
    "capacity": "capacity_bytes",
    "upload": "upload_bytes_per_s",
    "download": "download_bytes_per_s",
    "memory": "memory_bytes_max",
    "role": "roles",
}


def init(
    session: Session,
    name: Annotated[
        str, typer.Option(help="The node's name. If you give one, it becomes public once the node registers.")
    ] = "node",
    network: Annotated[str | None, typer.Option(help="Name of the network. [default: network in config.toml]")] = None,
    role: Annotated[
        list[str] | None,
        typer.Option(
            help="Role: ssn (storage), asn (archive), ecn (edge cache), witness or origin. Repeatable. [default: ssn "
            "and witness]"
        ),
    ] = None,
    host: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="TCP port; 0 picks a free port and saves it.")] = 0,
    dht_port: Annotated[int, typer.Option(help="UDP port for the DHT; 0 picks a free port and saves it.")] = 0,
    advertise: Annotated[
        list[str] | None, typer.Option(metavar="HOST:PORT", help="Address that other machines connect to. Repeatable.")
    ] = None,
    region: Annotated[str, typer.Option(help="Region that the node is in.")] = "local",
    operator: Annotated[str, typer.Option(help="Name of the node's operator.")] = "local",
    subnet: Annotated[
        str | None,
        typer.Option(help="Failure domain shared with nearby nodes. [default: the /24 or /48 of the public address, or local]"),
    ] = None,
    capacity: Annotated[
        str | None,
        typer.Option(metavar="SIZE", help="Disk space that the node may use. [default: 80 % of the free space, if it stores]"),
    ] = None,
    upload: Annotated[str, typer.Option(metavar="RATE", help="Upload limit, such as 10Mbit or 2MB/s; 0 means no limit.")] = "0",
    download: Annotated[str, typer.Option(metavar="RATE", help="Download limit; 0 means no limit.")] = "0",
    memory: Annotated[str, typer.Option(metavar="SIZE", help="Memory limit for transfers in progress.")] = "64MiB",
    lan: Annotated[
        bool, typer.Option("--lan/--no-lan", help="Discover other nodes on the local network, and be discoverable.")
    ] = False,
    bootstrap: Annotated[
        list[str] | None,
        typer.Option(metavar="NODEID@HOST:PORT", help="Node to contact first. Repeatable. [default: from config.toml]"),
    ] = None,
    dht_bootstrap: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST:PORT", help="DHT node to contact first. Repeatable. [default: from config.toml]"),
    ] = None,
    nat: Annotated[
        Literal["off", "auto", "fallback"],
        typer.Option(help="Ask the router to forward the ports by NAT-PMP or UPnP: always (auto), or if they are closed."),
    ] = "off",
    ledger: Annotated[
        str | None,
        typer.Option(metavar="NODEID@HOST:PORT", help="Ledger that pays the node; '' for none. [default: from config.toml]"),
    ] = None,
) -> None:
    """Create a node's key and node.toml, and print its NodeID.

    A home that is not connected to a network yet is connected through the new node. To set up, start and stake a node in one
    step, use 'dds network join INVITATION --node' instead.
    """
    from dds.runtime.ports import free_ports
    from dds.storage.homes.home import ClientConfig, NodeConfig, private_directory, write_node_config
    from dds.storage.homes.keyfile import load_or_create_key
    from dds.storage.homes.node_roles import require_ledger, with_roles
    from dds.wire.discovery import format_address

    local_name, public_name = initial_names(session, name) if "name" in session.given else (name, "")
    home = session.open_home(create=True)
    node = home.node
    if node.config_file.exists():
        raise InputError(f"{node.config_file} already exists", hint="edit it, or choose another home")
    known = home.client_config() if home.config_file.exists() else ClientConfig(network or "")
    if not (network or known.network):
        raise InputError(
            "no network was given for the node", hint="pass --network NAME, or connect this home to a network first"
        )
    named = known.ledger if ledger is None else ledger
    usual = ("ssn", "witness")  # without witnesses nobody's proofs are judged, and nobody is paid
    roles = cast("tuple[Role, ...]", tuple(role or usual))  # checked when it is written
    paid_by = named if ledger is not None or set(roles) != {"origin"} else ""  # an origin serves its owner and is not paid
    is_homes = paid_by in known.ledger_access.hosts
    free = iter(free_ports((not port) + (not dht_port)))
    config = NodeConfig(
        name=local_name,
        public_name=public_name,
        network=network or known.network,
        host=host,
        port=port or next(free),
        dht_port=dht_port or next(free),
        advertised=tuple(advertise or ()),
        region=region,
        operator=operator,
        subnet=subnet or _subnet(host, advertise or ()),
        upload_bytes_per_s=parse_rate(upload),
        download_bytes_per_s=parse_rate(download),
        memory_bytes_max=session.size(memory),
        lan=lan,
        bootstrap=tuple(bootstrap or known.bootstrap),
        dht_bootstrap=tuple(dht_bootstrap or known.dht_bootstrap),
        ledger=paid_by,
        ledger_hosts=tuple(each for each in known.ledger_access.hosts if each != paid_by) if is_homes else (),
        ledger_genesis=known.ledger_genesis if is_homes else "",
        nat=nat,
    )
    config = with_roles(config, roles)
    require_ledger(config)
    proposal = ""
    if capacity is not None:
        config = replace(config, capacity_bytes=session.size(capacity))
    elif not STORAGE_ROLES.isdisjoint(roles):
        proposed_bytes, proposal = propose_capacity(home.root, node)
        config = replace(config, capacity_bytes=proposed_bytes)
    check_place(session, home.root)
    private_directory(node.root)
    write_node_config(node.config_file, config, chosen={_KEYS.get(name, name) for name in session.given})
    if proposal:
        note_proposal(node, config.capacity_bytes)
        session.say(proposal)
    key = load_or_create_key(node.key_file, node.store_dir)
    is_connected = connect_home(home, config, key.public)
    dialled = config.advertised[0] if config.advertised else format_address(dialled_host(host), config.port)
    address = f"{id_text(key.public)}@{dialled}"
    data = {"id": key.public, "home": str(node.root), "config": str(node.config_file), "address": address}
    session.result(data, id_text(key.public))
    warn_of_hazard(session, node.root)
    sync_further_keys(session)
    if is_connected:
        session.say(f"{home.root} is now connected to network {config.network} through this node")
    session.say(f"other nodes can join through it with: --bootstrap {address}")
    if not config.ledger:
        session.say(f"start it with: {service_hint('start', session)}")
        return
    if public_name:
        session.say(f'the name "{public_name}" becomes public when the node registers')
    session.say(f"the stake is paid from account {account_text(home.identity().public)}, unless you pass --wallet")
    session.say(f"start and register it with: {command_hint('node run --join', session)}")
    if not STORAGE_ROLES.isdisjoint(roles):
        session.say("before it stakes, that shows how much of the capacity the network can use, and what it earns")


def connect_home(home: Home, config: NodeConfig, node_id: bytes) -> bool:
    """Connect a home that has no peers on its node's network yet, to the node and then to the node's bootstrap nodes.

    Returns:
        whether it was connected now. A home that is already connected is left unchanged.
    """
    from dds.protocol.addresses import is_wildcard
    from dds.storage.homes.home import BOOTSTRAP_COUNT_MAX, ClientConfig, write_client_config

    if not (config.port and config.dht_port):  # created by an earlier release, and never started
        return False
    known = home.client_config() if home.config_file.exists() else None
    if known is not None and (known.network != config.network or known.bootstrap or known.lan):
        return False
    host, is_any = config.host, is_wildcard(config.host)
    paying = known if known and known.ledger else config
    made = replace(
        known or ClientConfig(config.network, region=config.region),
        bootstrap=(f"{id_text(node_id)}@{local_address(host, config.port)}", *config.bootstrap)[:BOOTSTRAP_COUNT_MAX],
        dht_bootstrap=(local_address(host, config.dht_port), *config.dht_bootstrap)[:BOOTSTRAP_COUNT_MAX],
        ledger=paying.ledger,
        ledger_hosts=paying.ledger_hosts,
        ledger_genesis=paying.ledger_genesis,
        lan=config.lan,
        lan_host=host if config.lan and not is_any and ":" not in host else "",
    )
    write_client_config(home.config_file, made)
    return True


def dialled_host(host: str) -> str:
    """Return the address at which others dial a server bound to `host`."""
    from dds.protocol.addresses import is_wildcard
    from dds.transport.interfaces import interface_addresses

    return next(iter(interface_addresses(host)), "127.0.0.1") if is_wildcard(host) else host


def local_address(host: str, port: int) -> str:
    """Return the address at which this machine dials a server bound to `host`."""
    from dds.protocol.addresses import is_wildcard
    from dds.wire.discovery import format_address

    return format_address(("::1" if ":" in host else "127.0.0.1") if is_wildcard(host) else host, port)


def _subnet(host: str, advertised: Sequence[str]) -> str:
    """Derive the subnet from the first address that identifies the node's location."""
    from dds.placement.subnet import subnet_of
    from dds.storage.homes.addresses import parse_host_port

    hosts = [*(parse_host_port(text)[0] for text in advertised), dialled_host(host)]
    return next(filter(None, map(subnet_of, hosts)), "local")
