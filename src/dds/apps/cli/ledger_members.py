"""`dds ledger prepare`, `join` and `invite`: the hosts of a replicated ledger.

Source: docs/manual/engines.md, "Replicated ledgers".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.session import Session, command_hint
from dds.primitives.errors import ConfigError
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens

if TYPE_CHECKING:
    from dds.ledger.genesis import Genesis
    from dds.ledger_host.cluster.membership import Ticket
    from dds.storage.home import Home
    from dds.storage.ledger_home import LedgerConfig, LedgerHome


def prepare(
    session: Session,
    advertise: Annotated[str, typer.Option(metavar="HOST[:PORT]", help="The address that others dial.")],
    host: Annotated[str | None, typer.Option(help="The address to bind. [default: all]")] = None,
    port: Annotated[int, typer.Option(min=0, max=65_534, help="TCP, and the next port too; 0: that of --advertise.")] = 0,
) -> None:
    """Create this machine's key as a host of a replicated ledger, and print its address for --peer."""
    from dds.ledger_host.endpoint import choose_endpoint
    from dds.storage.ledger_home import LedgerConfig

    endpoint, files = choose_endpoint(host, port, advertise), _files(session.open_home(create=True))
    address = _new_address(files, endpoint.advertised)
    config = files.config() if files.config_file.exists() else LedgerConfig()
    files.write_config(replace(config, host=endpoint.host, port=endpoint.port))
    session.result({"ledger": address, "home": str(files.root)}, address)
    session.say("pass this with --peer to 'dds ledger init' or 'dds ledger invite'; then, here: dds ledger join TICKET")


def join(
    session: Session,
    ticket: Annotated[str, typer.Argument(metavar="TICKET", help="What 'ledger init' or 'ledger invite' printed.")],
) -> None:
    """Become a host of a replicated ledger, or learn of its new hosts."""
    from dds.ledger_host.cluster.membership import parse_ticket

    parsed, home = parse_ticket(ticket), session.open_home()
    files = _files(home)
    if not (files.config_file.exists() and files.key_file.exists()):
        raise ConfigError(f"{home.root} has no ledger host", hint="first run: dds ledger prepare --advertise HOST:PORT")
    _join(session, home, files.config(), parsed, shown="ledger")


def invite(
    session: Session,
    peer: Annotated[
        list[str] | None, typer.Option(metavar="NODEID@host:port", help="A host to add, or a new address of one; repeatable.")
    ] = None,
) -> None:
    """Print the ticket of this replicated ledger, for 'dds ledger join' on its other hosts."""
    from dds.ledger_host.cluster.setup import make_ticket

    home = session.open_home()
    files = _files(home)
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
    from dds.storage.ledger_home import LedgerHome

    return LedgerHome(home.root / "ledger")


def _new_address(files: LedgerHome, advertised: str) -> str:
    """Keeps a key that is there: it may come from a backup."""
    from dds.ledger_host.cluster.membership import Member
    from dds.storage.home import private_directory
    from dds.storage.keyfile import load_or_create_key

    if files.genesis_file.exists():
        raise ConfigError(f"{files.root} is the home of a ledger already", hint="'dds ledger status' shows its address")
    private_directory(files.root)
    return str(Member.parse(f"{id_text(load_or_create_key(files.key_file).public)}@{advertised}"))


def _join(session: Session, home: Home, config: LedgerConfig, ticket: Ticket, *, shown: str) -> None:
    """`shown`: the field of the result that is printed without --json."""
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
            session.say(f"  account {id_text(account.account)} begins with {format_tokens(account.balance)}")
        session.say(f"back up {files.key_file}, and open TCP ports {own.port} and {own.port + 1}")
        session.say(f"start this host with: {command_hint('ledger run', session)}")
    elif config.members != ticket.members:
        session.say("restart this host; restart the hosts one at a time, and start a new one last")
    if shown == "ticket":
        session.say("on every other host: dds ledger join TICKET")
