"""`dds ledger prepare`, `join` and `invite`: the hosts of a replicated ledger.

Source: docs/manual/engines.md, "Replicated ledgers".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.common.node_home import service_hint
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.errors import ConfigError
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import format_tokens

if TYPE_CHECKING:
    from dds.ledger.genesis import Genesis
    from dds.ledger_host.cluster.membership import Ticket
    from dds.storage.homes.home import Home
    from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome


def prepare(
    session: Session,
    advertise: Annotated[str, typer.Option(metavar="HOST[:PORT]", help="Address that other machines connect to.")],
    host: Annotated[str | None, typer.Option(help="Address to listen on. [default: all addresses]")] = None,
    port: Annotated[
        int, typer.Option(min=0, max=65_534, help="TCP port; the next port is also used. 0 takes the port of --advertise.")
    ] = 0,
    engine: Annotated[
        Literal["nats", "abci"] | None, typer.Option(help="Find the engine's program now, and remember its path for a service.")
    ] = None,
) -> None:
    """Prepare this machine to host a ledger.

    Creates its host key, and prints the address for 'dds ledger propose --add' or 'dds ledger init --peer'.
    """
    from dds.ledger_host.endpoint import choose_endpoint
    from dds.ledger_host.engines import program_of
    from dds.ledger_host.roster import home_config
    from dds.runtime.services import ledger_service
    from dds.storage.ledger_state.ledger_home import LedgerConfig

    endpoint, files = choose_endpoint(host, port, advertise), _files(session.open_home(create=True))
    address = _new_address(files, endpoint.advertised)
    config = files.config() if files.config_file.exists() else LedgerConfig()
    if engine is not None:
        config = replace(config, engine=engine, program=str(program_of(replace(config, engine=engine, program=""))))
    files.write_config(replace(config, host=endpoint.host, port=endpoint.port))
    session.result({"ledger": address, "home": str(files.root)}, address)
    if home_config(files) is not None:
        start = service_hint("start", session, ledger_service(session.open_home()))
        session.say(f"open TCP ports {endpoint.port} and {endpoint.port + 1}, and run: {start}")
        session.say(f"then an operator proposes this host with: dds ledger propose --add {address}")
        return
    session.say(
        "pass this as --peer to 'dds ledger init' or 'dds ledger invite'; then run on this machine: dds ledger join TICKET"
    )


def join(
    session: Session,
    ticket: Annotated[
        str, typer.Argument(metavar="TICKET", help="The ticket printed by 'dds ledger init' or 'dds ledger invite'.")
    ],
) -> None:
    """Join a replicated ledger as a host, or update its host list."""
    from dds.ledger_host.cluster.membership import parse_ticket

    parsed, home = parse_ticket(ticket), session.open_home()
    files = _founders_files(home)
    if not (files.config_file.exists() and files.key_file.exists()):
        raise ConfigError(f"{home.root} has no ledger host", hint="first run: dds ledger prepare --advertise HOST:PORT")
    _join(session, home, files.config(), parsed, shown="ledger")


def invite(
    session: Session,
    peer: Annotated[
        list[str] | None,
        typer.Option(metavar="NODEID@host:port", help="A host to add, or the new address of an existing host. Repeatable."),
    ] = None,
) -> None:
    """Print the ticket that other hosts join this ledger with."""
    from dds.ledger_host.cluster.setup import make_ticket

    home = session.open_home()
    files = _founders_files(home)
    if not (files.genesis_file.exists() and files.config().members):
        raise ConfigError(f"{home.root} hosts no replicated ledger", hint="to invite users and nodes: dds network invite")
    config = files.config()
    _join(session, home, config, make_ticket(files, config, files.genesis(), peer or []), shown="ticket")


def found_cluster(
    session: Session, home: Home, config: LedgerConfig, genesis: Genesis, advertised: str, peers: Sequence[str]
) -> None:
    """The part of `ledger init` for several hosts."""
    from dds.ledger_host.cluster.setup import make_ticket

    files = _files(home)
    ticket = make_ticket(files, config, genesis, [_new_address(files, advertised), *peers])
    _join(session, home, config, ticket, shown="ticket")


def _files(home: Home) -> LedgerHome:
    from dds.storage.ledger_state.ledger_home import LedgerHome

    return LedgerHome(home.root / "ledger")


def _founders_files(home: Home) -> LedgerHome:
    """
    Raises:
        ConfigError: the hosts have changed by a vote, so that tickets no longer apply.
    """
    from dds.storage.homes.known_hosts import load_known_hosts

    files = _files(home)
    if (
        home.config_file.exists()
        and load_known_hosts(replace(home.client_config().ledger_access, directory=files.root)).changes
    ):
        raise ConfigError(
            "the operators choose this ledger's hosts, and tickets no longer apply", hint="see: dds ledger propose --help"
        )
    return files


def _new_address(files: LedgerHome, advertised: str) -> str:
    """Keep an existing key: it may come from a backup."""
    from dds.ledger_host.members import Member
    from dds.storage.homes.home import private_directory
    from dds.storage.homes.keyfile import load_or_create_key

    if files.genesis_file.exists():
        raise ConfigError(f"{files.root} already contains a ledger", hint="'dds ledger status' shows its address")
    private_directory(files.root)
    return str(Member.parse(f"{id_text(load_or_create_key(files.key_file).public)}@{advertised}"))


def _join(session: Session, home: Home, config: LedgerConfig, ticket: Ticket, *, shown: str) -> None:
    """`shown` is the field of the result that is printed without --json."""
    from dds.ledger.genesis import hash_of
    from dds.ledger_host.cluster import setup
    from dds.ledger_host.cluster.membership import ticket_text

    files = _files(home)
    own = setup.join(home, files, config, ticket)
    genesis = files.genesis()
    document = {
        "ledger": str(own),
        "ticket": ticket_text(ticket),
        "network": genesis.network,
        "genesis": hash_of(genesis).hex(),
        "hosts": ticket.members,
        "home": str(files.root),
        "supply": sum(account.balance for account in genesis.accounts),
    }
    session.result(document, str(document[shown]))
    session.say(f"the ledger of {genesis.network} on {ticket.engine}, genesis {document['genesis']}")
    for member in ticket.members:
        session.say(f"  host {member}")
    if not config.members:
        for account in genesis.accounts:
            session.say(f"  account {account_text(account.account)} starts with {format_tokens(account.balance)}")
        session.say(f"back up {files.key_file}, and open TCP ports {own.port} and {own.port + 1}")
        session.say(f"start this host with: {command_hint('ledger run', session)}")
    elif config.members != ticket.members:
        session.say("restart this host; restart the hosts one at a time, and start a new one last")
    if shown == "ticket":
        session.say("on every other host: dds ledger join TICKET")
