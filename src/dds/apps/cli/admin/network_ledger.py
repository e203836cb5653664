"""The ledger that `dds network create` founds a network on: a new one with production parameters, or the home's own."""

from __future__ import annotations

from dataclasses import replace

from dds.apps.cli.admin.network_node import public_host, require_free_port
from dds.apps.cli.common.session import Session
from dds.ledger.genesis import GenesisAccount, hash_of, new_genesis
from dds.ledger.host_records import FUND
from dds.ledger.params import Params
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes
from dds.protocol.offer import bond_needed, pool_needed
from dds.runtime.services import ledger_service
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import parse_node_address
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, write_client_config
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, create_ledger_home
from dds.wire.discovery import format_address


def run_ledger(session: Session, home: Home, node: NodeConfig, port: int, supply: int, fund: int = 0) -> None:
    """Create the ledger unless the home has one, connect the home to it, and start it.

    Raises:
        ConfigError: the home belongs to another network. InputError: the first node could not be staked for.
    """
    service = ledger_service(home)
    files = LedgerHome(service.root)
    known = home.client_config() if home.config_file.exists() else ClientConfig(node.network, region=node.region)
    is_new = not files.genesis_file.exists()
    name = known.network if is_new else files.genesis().network
    if name != node.network or (is_new and (known.ledger or known.bootstrap)):
        raise ConfigError(
            f"{home.root} already belongs to network {name!r}", hint="choose another home with --home or DDS_HOME"
        )
    if is_new:
        _create(files, node, port, GenesisAccount(home.identity().public, supply - fund), fund)
        session.say(
            f"created network {name} with {format_tokens(supply - fund)} in account {account_text(home.identity().public)}"
        )
        if fund:
            session.say(f"its fund has {format_tokens(fund)}, which the operators spend by a vote; see: dds fund --help")
    elif session.given & {"supply", "fund", "ledger_port"}:
        session.say("note: the ledger already exists, so --fund, --supply and --ledger-port are ignored")
    config, own = files.config(), id_text(load_key(files.key_file).public)
    if not known.ledger or ("advertise" in session.given and config.engine == "embedded"):
        public_port = parse_node_address(known.ledger)[2] if known.ledger else config.port
        known = replace(known, ledger=f"{own}@{format_address(public_host(node), public_port)}")
        if config.host != node.host:
            files.write_config(replace(config, host=node.host))
            service.stop()
    write_client_config(home.config_file, replace(known, ledger_genesis=hash_of(files.genesis()).hex()))
    service.start()
    session.say(f"the ledger is running on TCP port {config.port}; log: {files.log_file}")


def _create(files: LedgerHome, node: NodeConfig, port: int, founder: GenesisAccount, fund: int) -> None:
    """A genesis cannot be changed, so everything that depends on it is checked first."""
    params = Params(genesis_ms=wall_clock_ms())
    stake = bond_needed(params, node.capacity_bytes) + pool_needed(params, node.capacity_bytes, params.price_start)
    if node.capacity_bytes < params.capacity_bytes_min:
        raise InputError(f"a node must offer at least {human_bytes(params.capacity_bytes_min)}", hint="raise --capacity")
    if not stake <= founder.balance + fund <= params.supply_cap:
        least, most = format_tokens(stake), format_tokens(params.supply_cap)
        raise InputError(f"--supply must be between {least}, the first node's stake, and {most}")
    if founder.balance < stake:
        raise InputError(f"--fund must leave you {format_tokens(stake)} of the supply, the first node's stake")
    if port == node.port:
        raise InputError(f"the node and the ledger cannot share port {port}", hint="change --port or --ledger-port")
    require_free_port(node.host, port, "--ledger-port")
    accounts = (founder, GenesisAccount(FUND, fund)) if fund else (founder,)
    create_ledger_home(files.root, new_genesis(node.network, params, accounts), LedgerConfig(host=node.host, port=port))
