"""`dds ledger init` and `dds ledger run`: host a ledger in the home's `ledger/` directory.

The genesis sets the initial balances and the epoch length. All other parameters are the defaults of ledger/params.py.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from dds.apps.cli.common.ledger_session import account_named
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.ledgers.ledger_members import found_cluster
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens, parse_tokens
from dds.runtime.processes import python_command
from dds.storage.disk.clock import wall_clock_ms

if TYPE_CHECKING:
    from dds.ledger.genesis import Genesis, GenesisAccount
    from dds.ledger.params import Params
    from dds.storage.homes.home import Home
    from dds.storage.ledger_state.ledger_home import LedgerHome

DAEMON: Final = "dds.ledger_host.daemon"
EPOCH_S: Final = 5.0  # with --devnet


def init(
    session: Session,
    fund: Annotated[
        list[str],
        typer.Option("--fund", metavar="ACCOUNT=AMOUNT", help="Initial balance of an account or wallet, in ECHO. Repeatable."),
    ],
    network: Annotated[str | None, typer.Option(help="Name of the network. [default: network in config.toml]")] = None,
    host: Annotated[
        str | None, typer.Option(help="Address to listen on. [default: 127.0.0.1, or all addresses with --advertise]")
    ] = None,
    port: Annotated[int, typer.Option(help="TCP port; 0 picks a free port and saves it.")] = 0,
    devnet: Annotated[
        bool, typer.Option("--devnet", help="Use 5-second epochs and short waiting periods, for testing.")
    ] = False,
    epoch: Annotated[
        float | None, typer.Option(min=0.1, max=60, metavar="SECONDS", help="Length of an epoch. Requires --devnet.")
    ] = None,
    advertise: Annotated[
        str | None,
        typer.Option(metavar="HOST[:PORT]", help="Address that other machines connect to. [default: --host and --port]"),
    ] = None,
    engine: Annotated[
        Literal["embedded", "nats", "abci"],
        typer.Option(help="embedded: one host. nats: three or more hosts on NATS. abci: four or more hosts on CometBFT."),
    ] = "embedded",
    peer: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NODEID@host:port", help="Another host's address, as printed by 'dds ledger prepare'. Repeatable."
        ),
    ] = None,
    keep: Annotated[str, typer.Option(metavar="TIME", help="How long to keep blocks and events, or 'for ever'.")] = "90 days",
) -> None:
    """Create a ledger in this home and connect the home to it.

    Prints the ledger's address or, with --peer, the ticket for 'dds ledger join' on the other hosts. Start it with 'dds ledger
    run'.
    """
    from dds.ledger.genesis import genesis_bytes, new_genesis
    from dds.ledger_host.endpoint import choose_endpoint
    from dds.storage.disk.config_file import checked
    from dds.storage.ledger_state.ledger_home import Keep, LedgerConfig, create_ledger_home
    from dds.wire.ledger_api import genesis_hash

    if epoch is not None and not devnet:
        raise InputError("--epoch requires --devnet", hint="add --devnet, or omit --epoch for one-hour epochs")
    home = session.open_home(create=True)
    known = home.client_config() if home.config_file.exists() else None
    name = network or (known.network if known else "")
    if not name:
        raise InputError(
            "no network was given for the ledger", hint="pass --network NAME, or connect this home to a network first"
        )
    if known is not None and (known.network != name or known.ledger):
        other = known.ledger or f"the network {known.network!r}"
        raise ConfigError(
            f"{home.root} is already connected to {other}", hint="use a separate home for the ledger, with --home"
        )
    genesis = new_genesis(name, _params(epoch if epoch is not None else EPOCH_S, devnet=devnet), _accounts(home, fund))
    _check(genesis)
    endpoint = choose_endpoint(host, port, advertise)
    config = LedgerConfig(engine, endpoint.host, endpoint.port, keep=checked(keep, Keep))
    if peer or engine != "embedded":
        found_cluster(session, home, config, genesis, endpoint.advertised, peer or [])
        return
    made = create_ledger_home(home.root / "ledger", genesis, config)
    address = f"{_host_id(made)}@{endpoint.advertised}"
    _connect(home, name, address)
    supply = sum(account.balance for account in genesis.accounts)
    pin = genesis_hash(genesis_bytes(genesis)).hex()
    session.result({"ledger": address, "network": name, "home": str(made.root), "supply": supply, "genesis": pin}, address)
    session.say(
        f"{format_tokens(supply)} in {len(genesis.accounts)} accounts; start it with: {command_hint('ledger run', session)}"
    )


def run(
    session: Session,
    today: Annotated[
        str | None,
        typer.Option(
            metavar="YYYY-MM-DD", help="Confirm today's date. Required if the ledger was stopped for more than a week."
        ),
    ] = None,
) -> None:
    """Run the ledger host in the foreground.

    It logs to ledger.log and stops on Ctrl-C or SIGTERM. The daemon replaces this process and keeps its PID.
    """
    day = [] if today is None else ["--today", _day(today)]
    made = ledger_host_home(session)
    made.config()  # fail with a hint before the daemon replaces this process
    from dds.ledger_host.roster import home_config, no_genesis

    home = None if made.genesis_file.exists() or made.store_file.exists() else home_config(made)
    if not (home or made.genesis_file.exists() or made.store_file.exists()):
        raise no_genesis(made)
    session.say(f"starting the ledger of {(home or made.genesis()).network}; log: {made.log_file}")
    sys.stdout.flush()
    command = python_command(DAEMON, "--home", str(made.root), *day)
    os.execv(command[0], command)  # noqa: S606 - our own program


def _day(text: str) -> str:
    """
    Raises:
        InputError: not a date.
    """
    from datetime import date

    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise InputError(f"invalid date: {text[:32]!r}", hint="use YYYY-MM-DD, for example 2031-12-24") from None


def ledger_host_home(session: Session) -> LedgerHome:
    """Return the home itself if it is a ledger host's directory, or else the one inside it.

    Raises:
        ConfigError: there is none.
    """
    from dds.storage.ledger_state.ledger_home import LedgerHome

    home = session.open_home()
    for made in (LedgerHome(home.root), LedgerHome(home.root / "ledger")):
        if made.config_file.exists():
            return made
    raise ConfigError(
        f"there is no ledger in {home.root}", hint="create one with: dds ledger init --network NAME --fund ACCOUNT=AMOUNT"
    )


def _accounts(home: Home, fund: list[str]) -> tuple[GenesisAccount, ...]:
    """
    Raises:
        InputError: not ACCOUNT=AMOUNT.
    """
    from dds.ledger.genesis import GenesisAccount

    made = []
    for text in fund:
        account, equals, amount = text.partition("=")
        if not equals:
            raise InputError(
                f"expected ACCOUNT=AMOUNT, got {text[:80]!r}",
                hint="give an account or wallet name and an amount, for example identity=1000",
            )
        made.append(GenesisAccount(account_named(home, account), parse_tokens(amount)))
    return tuple(made)


def _params(epoch_s: float, *, devnet: bool) -> Params:

    from dds.ledger.params import Params, devnet_params

    now_ms = wall_clock_ms()
    return devnet_params(now_ms, int(epoch_s * 1000)) if devnet else Params(genesis_ms=now_ms)


def _check(genesis: Genesis) -> None:
    """Apply the genesis once, so that an invalid one is refused before any file is written.

    Raises:
        ConfigError: an account is repeated, or the balances exceed the maximum supply.
    """
    from dds.ledger.genesis import apply_genesis
    from dds.ledger.state import State

    apply_genesis(State({}), genesis)


def _host_id(made: LedgerHome) -> str:
    from dds.storage.homes.keyfile import load_key

    return id_text(load_key(made.key_file).public)


def _connect(home: Home, network: str, address: str) -> None:
    """Set the ledger in config.toml, keeping the other settings."""
    from dataclasses import replace

    from dds.storage.homes.home import ClientConfig, write_client_config

    known = home.client_config() if home.config_file.exists() else ClientConfig(network)
    write_client_config(home.config_file, replace(known, ledger=address))
