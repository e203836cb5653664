"""`dds node init`: make a node's key and configuration."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, Literal, cast

import typer

from dds.apps.cli.session import Session, command_hint
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text

if TYPE_CHECKING:
    from dds.storage.home import Home, NodeConfig, Role

_KEYS: Final = {  # of node.toml, where an option is called otherwise
    "capacity": "capacity_bytes",
    "upload": "upload_bytes_per_s",
    "download": "download_bytes_per_s",
    "memory": "memory_bytes_max",
    "role": "roles",
}


def init(
    session: Session,
    name: Annotated[str, typer.Option(help="A name for people and logs.")] = "node",
    network: Annotated[str | None, typer.Option(help="[default: that of config.toml]")] = None,
    role: Annotated[
        list[str] | None,
        typer.Option(help="What it does; may be given again. [default: ssn; where a ledger pays it, witness too]"),
    ] = None,
    host: Annotated[str, typer.Option(help="The address to bind.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="TCP; 0 takes a free one now and keeps it.")] = 0,
    dht_port: Annotated[int, typer.Option(help="UDP; 0 as above.")] = 0,
    advertise: Annotated[
        list[str] | None, typer.Option(metavar="HOST:PORT", help="What others dial; may be given again.")
    ] = None,
    region: Annotated[str, typer.Option(help="Where it stands.")] = "local",
    operator: Annotated[str, typer.Option(help="Who runs it.")] = "local",
    subnet: Annotated[
        str | None,
        typer.Option(help="Which network it shares its fate with. [default: the /24 or /48 of its global address, else local]"),
    ] = None,
    capacity: Annotated[str, typer.Option(metavar="SIZE", help="Disk space it may use.")] = "20GiB",
    upload: Annotated[str, typer.Option(metavar="SIZE", help="Bytes a second it may send; 0: no limit.")] = "0",
    download: Annotated[str, typer.Option(metavar="SIZE", help="Bytes a second it may receive; 0: no limit.")] = "0",
    memory: Annotated[str, typer.Option(metavar="SIZE", help="Memory for bodies in flight.")] = "64MiB",
    lan: Annotated[bool, typer.Option("--lan/--no-lan", help="Be found, and find others, on the local network.")] = False,
    bootstrap: Annotated[
        list[str] | None,
        typer.Option(metavar="NODEID@HOST:PORT", help="Whom to ask first; may be given again. [default: as config.toml]"),
    ] = None,
    dht_bootstrap: Annotated[
        list[str] | None, typer.Option(metavar="HOST:PORT", help="May be given again. [default: as config.toml]")
    ] = None,
    nat: Annotated[
        Literal["off", "auto"], typer.Option(help="auto: ask the router, by NAT-PMP or UPnP, to pass the ports on.")
    ] = "off",
    iroh: Annotated[bool, typer.Option("--iroh", help="Be reached over iroh too, where nobody can dial this machine.")] = False,
    relay: Annotated[list[str] | None, typer.Option(metavar="URL", help="An iroh relay to meet at; at most two.")] = None,
    ledger: Annotated[
        str | None,
        typer.Option(metavar="NODEID@HOST:PORT", help="The ledger that pays it; '' for none. [default: as config.toml]"),
    ] = None,
) -> None:
    """Make this home's node: its key and node.toml. Prints its NodeID.

    A home that is connected to no network yet is connected to the node's, through the node.
    """
    from dds.runtime.ports import free_ports
    from dds.storage.home import ClientConfig, NodeConfig, private_directory, write_node_config
    from dds.storage.keyfile import load_or_create_key
    from dds.wire.discovery import format_address

    home = session.open_home(create=True)
    node = home.node
    if node.config_file.exists():
        raise InputError(f"{node.config_file} exists already", hint="edit it, or choose another home")
    known = home.client_config() if home.config_file.exists() else ClientConfig(network or "")
    if not (network or known.network):
        raise InputError("which network is the node for?", hint="name it with --network, or connect this home first")
    named = known.ledger if ledger is None else ledger
    usual = ("ssn", "witness") if named else ("ssn",)  # without witnesses nobody's proofs are judged, and nobody is paid
    roles = cast("tuple[Role, ...]", tuple(role or usual))  # checked when it is written
    paid_by = named if ledger is not None or set(roles) != {"origin"} else ""  # an origin serves its owner: nobody pays it
    is_homes = paid_by in known.ledger_access.hosts
    free = iter(free_ports((not port) + (not dht_port)))
    config = NodeConfig(
        name=name,
        network=network or known.network,
        host=host,
        port=port or next(free),
        dht_port=dht_port or next(free),
        advertised=tuple(advertise or ()),
        roles=roles,
        region=region,
        operator=operator,
        subnet=subnet or _subnet(host, advertise or ()),
        capacity_bytes=session.size(capacity),
        upload_bytes_per_s=session.size(upload),
        download_bytes_per_s=session.size(download),
        memory_bytes_max=session.size(memory),
        lan=lan,
        bootstrap=tuple(bootstrap or known.bootstrap),
        dht_bootstrap=tuple(dht_bootstrap or known.dht_bootstrap),
        ledger=paid_by,
        ledger_hosts=tuple(each for each in known.ledger_access.hosts if each != paid_by) if is_homes else (),
        ledger_genesis=known.ledger_genesis if is_homes else "",
        nat=nat,
        iroh=iroh,
        iroh_relays=tuple(relay or ()),
    )
    private_directory(node.root)
    write_node_config(node.config_file, config, chosen={_KEYS.get(name, name) for name in session.given})
    key = load_or_create_key(node.key_file, node.store_dir)
    is_connected = connect_home(home, config, key.public)
    dialled = config.advertised[0] if config.advertised else format_address(dialled_host(host), config.port)
    address = f"{id_text(key.public)}@{dialled}"
    data = {"id": key.public, "home": str(node.root), "config": str(node.config_file), "address": address}
    session.result(data, id_text(key.public))
    if is_connected:
        session.say(f"{home.root} is connected to the network {config.network} now, through this node")
    session.say(f"other nodes join through it with: --bootstrap {address}")
    if not config.ledger:
        session.say(f"start it with: {command_hint('node run', session)}")
        return
    session.say(f"its stake is taken from the account {id_text(home.identity().public)}, or from a --wallet")
    session.say(f"start it, and put it on the ledger, with: {command_hint('node run --join', session)}")


def connect_home(home: Home, config: NodeConfig, node_id: bytes) -> bool:
    """Connect a home that knows nobody of its node's network yet: the node is asked first, then whom it asks.

    Returns:
        whether it was; a home that is connected already stays as it is.
    """
    from dds.protocol.addresses import is_wildcard
    from dds.storage.home import BOOTSTRAP_COUNT_MAX, ClientConfig, write_client_config

    if not (config.port and config.dht_port):  # laid out by an earlier release, and never started
        return False
    known = home.client_config() if home.config_file.exists() else None
    if known is not None and (known.network != config.network or known.bootstrap or known.lan):
        return False
    host, is_any = config.host, is_wildcard(config.host)
    paying = known if known and known.ledger else config
    made = replace(
        known or ClientConfig(config.network, region=config.region, iroh=config.iroh, iroh_relays=config.iroh_relays),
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
    """Where others dial a server that is bound to `host`."""
    from dds.protocol.addresses import is_wildcard
    from dds.transport.interfaces import interface_addresses

    return next(iter(interface_addresses(host)), "127.0.0.1") if is_wildcard(host) else host


def local_address(host: str, port: int) -> str:
    """Where this machine dials a server that is bound to `host`."""
    from dds.protocol.addresses import is_wildcard
    from dds.wire.discovery import format_address

    return format_address(("::1" if ":" in host else "127.0.0.1") if is_wildcard(host) else host, port)


def _subnet(host: str, advertised: Sequence[str]) -> str:
    """By the first address that says something of where the node stands."""
    from dds.placement.subnet import subnet_of
    from dds.storage.home import parse_host_port

    hosts = [*(parse_host_port(text)[0] for text in advertised), dialled_host(host)]
    return next(filter(None, map(subnet_of, hosts)), "local")
