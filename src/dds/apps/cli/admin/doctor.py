"""`dds doctor`: find problems with this machine, home, network and node, and say how to fix them."""

from __future__ import annotations

import platform
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds import __version__
from dds.apps.cli.admin.version import LIBRARIES, is_required
from dds.apps.cli.common import exits
from dds.apps.cli.common.checks import exit_code_of
from dds.apps.cli.common.session import Session, command, run_async
from dds.apps.cli.ledgers.ledger_hosts import check_ledger_hosts
from dds.client.checks.machine import (
    check_clock,
    check_disk,
    check_keys,
)
from dds.primitives.errors import DDSError
from dds.protocol.verdict import VERDICT, Check, Grade

if TYPE_CHECKING:
    from dds.client.objects.home_terms import HomeTerms
    from dds.primitives.ids import NodeID
    from dds.protocol.terms import LedgerSnapshot
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.homes.home import ClientConfig, Home

LEDGER_TIMEOUT_S: Final = 15.0
LAN_TIMEOUT_S: Final = 5.0
LAN_GRACE_S: Final = 1.0  # extra wait for other nodes after the first has answered
LAN_SHOWN_MAX: Final = 8


def register(app: typer.Typer) -> None:
    command(app)(doctor)


def doctor(
    session: Session,
    node: Annotated[
        str | None,
        typer.Option("--node", metavar="DIR", help="Check only the node in DIR, or a devnet node such as node-03."),
    ] = None,
    site: Annotated[
        list[str] | None,
        typer.Option("--site", metavar="DOMAIN", help="Also check this site, or /ipns/ address, through the home's gateway."),
    ] = None,
) -> None:
    """Diagnose problems with this machine, home, node and network.

    A public server is checked from its DNS record to its page.
    Also runs the daily check, which resumes paying for data that is still needed. For a short summary, run 'dds status'.
    Exits with status 1 if a check fails, or with status 4 if the only failure is that the node is unreachable.
    """
    checks: list[Check] = []
    for check in examine(session, site or ()) if node is None else examine_one(session, node):
        if check.name in ("witnesses", "key") and any(check.found == each.found for each in checks):
            continue  # the node's checks repeat these
        checks.append(check)
        if not session.json:
            name = "health" if check.name == VERDICT else check.name
            session.line(f"{check.grade:<5} {name:<10} {check.found}")
            if check.todo and (check.grade != "ok" or check.is_advice):
                session.line(f"      {'':<10} -> {check.todo}")
    code = exit_code_of(checks)
    if session.json:
        session.result({"ok": code == exits.OK, "checks": checks}, "")
    if code != exits.OK:
        raise typer.Exit(code)


def examine(session: Session, sites: Sequence[str] = ()) -> Iterator[Check]:
    """Run all checks, cheap ones first, skipping those that depend on a failed one."""
    from dds.apps.cli.admin.doctor_node import examine_node
    from dds.apps.cli.admin.doctor_releases import examine_releases
    from dds.client.checks.identity import examine_identity, has_tokens
    from dds.client.checks.safeguards import check_safeguards
    from dds.storage.homes.home import NodeHome
    from dds.storage.homes.server_config import server_file

    yield check_python()
    yield check_libraries()
    yield check_clock(time.time())
    try:
        home = session.open_home()
    except DDSError as error:
        yield Check("home", "fail", error.message, error.hint or "")
        return
    yield Check("home", "ok", str(home.root))
    if NodeHome(home.root).config_file.exists() and not home.config_file.exists():  # a node's own directory, as in a devnet
        yield from examine_node(session, NodeHome(home.root), must_run=False)
        return
    yield from check_keys(home)
    identity = run_async(examine_identity(home))
    yield from identity
    yield check_disk(home)
    if not any(each.grade == "fail" for each in identity):  # its heir pays now, so everything would seem to expire
        yield from examine_releases(home)  # first, because it may change the terms
        yield from check_contents(home)
        yield from check_safeguards(home, identity, has_tokens=run_async(has_tokens(home)))
    yield from check_node(session, home)
    yield from check_network(home)
    if sites or any(server_file(home, each).exists() for each in ("gateway", "s3")):
        from dds.apps.cli.admin.doctor_servers import examine_servers

        yield from examine_servers(home, sites)


def examine_one(session: Session, node: str) -> Iterator[Check]:
    """Check the machine and one node on it."""
    from dds.apps.cli.admin.doctor_node import examine_node, find_node

    yield check_python()
    yield check_libraries()
    yield check_clock(time.time())
    yield from examine_node(session, find_node(session, node), must_run=True)


def check_python() -> Check:
    return Check("python", "ok", f"Python {platform.python_version()} on {platform.system()} {platform.machine()}")


def check_libraries() -> Check:
    from importlib import metadata

    missing, wanted = [], [name for name in LIBRARIES if is_required(name)]
    for name in wanted:
        try:
            metadata.version(name)
        except metadata.PackageNotFoundError:
            missing.append(name)
    if missing:
        return Check("versions", "fail", "missing: " + ", ".join(missing), "reinstall dds with its dependencies")
    return Check("versions", "ok", f"dds {__version__} with " + ", ".join(f"{n} {metadata.version(n)}" for n in wanted))


def check_contents(home: Home) -> Iterator[Check]:
    """Check the home's records of its stored content. Only the ledger is queried, for the terms."""
    from dds.client.checks.contents import content_checks, read_records
    from dds.client.objects.listing import scope
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.disk.clock import wall_clock_ms

    if not home.catalog_file.exists():
        return
    try:
        with Catalog(home.catalog_file) as catalog:
            own = scope(catalog, summed=True)
            books = run_async(note_lost_contents(home, catalog, own))
            records = read_records(home, catalog, own, wall_clock_ms())
    except DDSError as error:
        yield Check("contents", "fail", error.message, error.hint or "")
        return
    if books is not None:
        yield from run_async(check_money(home, books))
    yield from content_checks(home, records, books)


async def note_lost_contents(home: Home, catalog: Catalog, of: HomeTerms | None = None) -> LedgerSnapshot | None:
    """Record the current terms, and which objects the ledger has lost. None if it does not answer: another check says so."""
    import asyncio
    from contextlib import suppress

    from dds.client.objects.home_terms import noted_terms, terms_of
    from dds.ledger_client.client import open_ledger
    from dds.storage.disk.clock import wall_clock_ms

    config, found = home.client_config(), noted_terms(catalog, of)
    if config.ledger and found.needs:
        with suppress(DDSError, TimeoutError):
            async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
                return (await terms_of(catalog, ledger, home.identity().public, found, wall_clock_ms)).books
    return None


async def check_money(home: Home, books: LedgerSnapshot) -> list[Check]:
    """Another check reports a ledger that does not answer."""
    import asyncio
    from contextlib import suppress

    from dds.client.checks.contents import money_checks
    from dds.ledger_client.client import open_ledger

    config = home.client_config()
    with suppress(DDSError, TimeoutError):
        async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
            return await money_checks(ledger, home, books)
    return []


def check_node(session: Session, home: Home) -> Iterator[Check]:
    """Check the home's own node, if there is one."""
    from dds.apps.cli.admin.doctor_node import examine_node

    if home.node.config_file.exists():
        yield from examine_node(session, home.node, must_run=False)


def check_network(home: Home) -> Iterator[Check]:
    """Check config.toml, then the peers that it names."""
    from dds.client.checks.network import examine_network

    try:
        config = home.client_config()
    except DDSError as error:
        yield Check("config", "fail", error.message, error.hint or f"edit {home.config_file}")
        return
    yield Check("config", "ok", f"network {config.network}, {len(config.bootstrap)} bootstrap nodes")
    if config.lan:
        yield _guarded("lan", lambda: check_lan(config))
    is_joined, checks = run_async(examine_network(home, config))
    if config.bootstrap or not config.lan:
        yield _guarded("bootstrap", lambda: check_bootstrap(config, is_joined=is_joined))
    yield from checks
    if config.ledger:
        yield _guarded("hosts", lambda: check_ledger_hosts(config))


def _guarded(name: str, check: Callable[[], Check]) -> Check:
    try:
        return check()
    except DDSError as error:
        return Check(name, "fail", error.message, error.hint or "")


def check_bootstrap(config: ClientConfig, *, is_joined: bool = False) -> Check:
    """Dial every bootstrap node, which must prove its NodeID. `is_joined` means that the home has joined through others."""
    from dds.apps.cli.common.peer import health_of
    from dds.storage.homes.addresses import parse_node_address

    if not config.bootstrap:
        return Check("bootstrap", "fail", "no bootstrap nodes", "add bootstrap = [...] to config.toml")
    targets = [parse_node_address(text) for text in config.bootstrap]
    said = run_async(health_of(config.network, targets))
    bad = [text for text, answer in zip(config.bootstrap, said, strict=True) if isinstance(answer, DDSError)]
    found = f"{len(said) - len(bad)} of {len(said)} nodes respond"
    if not bad:
        return Check("bootstrap", "ok", found)
    down = [node for (node, *_), answer in zip(targets, said, strict=True) if isinstance(answer, DDSError)]
    if len(bad) < len(said) and set(down) <= run_async(_departed(config, down)):
        return Check("bootstrap", "ok", f"{found}; the others have left the network")
    first = next(answer.message for answer in said if isinstance(answer, DDSError))
    grade: Grade = "warn" if is_joined or len(bad) < len(said) else "fail"
    return Check("bootstrap", grade, f"{found}; {bad[0]}: {first}", "start them, or remove them from config.toml")


async def _departed(config: ClientConfig, nodes: list[NodeID]) -> set[NodeID]:
    """Find the nodes that have left the network; none if the ledger cannot be queried."""
    import asyncio
    from contextlib import suppress

    from dds.ledger_client.client import open_ledger
    from dds.ledger_client.registered_nodes import departed_nodes

    if config.ledger:
        with suppress(DDSError, TimeoutError):
            async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
                return await departed_nodes(ledger, nodes)
    return set()


def check_lan(config: ClientConfig) -> Check:
    """Check which nodes announce themselves on the LAN, and which of them prove their NodeID."""
    found, answered = run_async(_search_lan(config))
    shown = f"{len(answered)} of {len(found)} discovered nodes respond" + "".join(
        f"; {each}" for each in answered[:LAN_SHOWN_MAX]
    )
    if answered:
        return Check("lan", "ok", shown)
    todo = "check that a node on the local network has lan = true in node.toml, and that no firewall blocks UDP port 5353"
    return Check("lan", "warn" if config.bootstrap else "fail", shown, todo)


async def _search_lan(config: ClientConfig) -> tuple[list[str], list[str]]:
    """Return the nodes found and those that answered, as NODEID@host:port."""
    import asyncio

    from dds.client.discovery.lan import LanPeers
    from dds.primitives.ids import id_text
    from dds.transport.client import PeerClient
    from dds.wire.discovery import format_address

    async with PeerClient(None, network=config.network) as client:
        lan = LanPeers(client, config.network, config.lan_host, lambda _record, _sender: None)
        lan.start()
        try:
            if await lan.wait_for_first(LAN_TIMEOUT_S):
                await asyncio.sleep(LAN_GRACE_S)
            shown = {find.node_id: f"{id_text(find.node_id)}@{format_address(*find.addresses[0])}" for find in lan.found}
            return list(shown.values()), [shown[node] for node in lan.answered if node in shown]
        finally:
            await lan.stop()
