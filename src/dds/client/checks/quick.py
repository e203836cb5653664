"""Runs the checks that take seconds, side by side, for `dds status` and the gateway's page. summary.py words the result.

It creates no key and pays nothing. Unlike `dds doctor`, it asks the holders of the home's content now. It leaves out the daily
check, the DHT, the node's self-test and the public servers.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Coroutine
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import Any, Final

from dds.client.checks.catalog import CATALOG_OFF, check_catalog
from dds.client.checks.contents import OF_HEALTH, Records, check_alerts, content_checks, money_checks, read_records
from dds.client.checks.hosts import check_hosts
from dds.client.checks.identity import examine_identity, has_tokens, public_key_in
from dds.client.checks.machine import check_clock, check_disk, check_keys
from dds.client.checks.network import check_nodes, check_quorum, check_relays, check_space, roll_call
from dds.client.checks.own_node import finding_check, health_check
from dds.client.checks.safeguards import NO_KEY_BACKUP, check_safeguards, has_objects
from dds.client.checks.summary import LEDGER_LOST, LEDGER_STOPPED, Findings, Status, summarize
from dds.client.checks.upgrade import check_rules
from dds.client.discovery.network import Network, open_network
from dds.client.objects.health import Seen, look
from dds.client.objects.home_terms import noted_terms, terms_of
from dds.client.objects.listing import scope
from dds.client.own_node import fresh_health, verdict_of
from dds.client.replicated.heads.keys import derive_key
from dds.client.stores.catalog.finding import look_for_catalog
from dds.client.stores.catalog.reading import LABEL as CATALOG_LABEL
from dds.client.write.local_puts import held_here
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.protocol.verdict import Check
from dds.runtime.service_control import service_command
from dds.runtime.services import ledger_service, node_service, servers_of
from dds.runtime.tasks import cancel_all, gather_all, within
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode
from dds.storage.homes.home import EXPECTED_NAME, ClientConfig, Home, NodeHome, load_node_config
from dds.storage.homes.keyfile import load_key
from dds.storage.homes.known_nodes import load_known_nodes
from dds.storage.ledger_state.ledger_home import LedgerHome

ANSWER_S: Final = 5.0  # for the ledger's first answer, and for the home's node
STEP_S: Final = 10.0  # for joining the network, and for each check
CONTENTS_S: Final = 30.0  # for asking the holders, which takes longer in a large home
MANIFESTS_S: Final = 2.0  # for those that the home has not read yet
ASK_OR_APPOINT: Final = "if you are online, tell its operator; if its machine is gone for good, see: dds ledger appoint --help"


async def read_status(home: Home) -> Status:
    """Whatever cannot be checked is part of the result."""
    found = Findings(Records(wall_clock_ms()))
    found.checks += [check_clock(found.records.now_ms / 1000), *check_keys(home), check_disk(home)]
    if NodeHome(home.root).config_file.exists() and not home.config_file.exists():  # a node's own directory, as in a devnet
        await _own_node(found, NodeHome(home.root), "dds node run")
    else:
        await gather_all([_own_node(found, home.node, service_command("start", node_service(home))), _home(found, home)])
    return summarize(found)


async def _own_node(found: Findings, files: NodeHome, start: str) -> None:
    """`start`: the command that starts it."""
    if not files.config_file.exists():
        return
    try:
        config = load_node_config(files.config_file)
    except DDSError as error:
        found.checks.append(Check("node", "fail", error.message, error.hint or f"edit {files.config_file}"))
        return
    report = None
    with suppress(DDSError):
        report = await fresh_health(files, config.network, ANSWER_S)
    found.health = verdict_of(report, start)
    found.checks += [*map(finding_check, found.health.findings), health_check(found.health)]


async def _home(found: Findings, home: Home) -> None:
    is_storing = await asyncio.to_thread(has_objects, home)
    found.is_reader = not (is_storing or home.node.config_file.exists() or ledger_service(home).exists or servers_of(home))
    try:
        config = home.client_config()
        # For these homes a missing identity is an error. For others, asking for it would create it.
        needs_identity = (is_storing and home.catalog_file.exists()) or (home.root / EXPECTED_NAME).exists()
        key = home.identity() if needs_identity else _any_key(home)
    except DDSError as error:
        found.checks.append(Check("config", "fail", error.message, error.hint or f"edit {home.config_file}"))
        return
    found.network = config.network
    found.is_paid = bool(config.ledger)
    tasks: list[asyncio.Task[Any]] = []
    async with AsyncExitStack() as stack:
        try:
            joining = asyncio.create_task(_join(stack, home, config, key))
            tasks.append(joining)
            identity: list[Check] = []
            is_funded = False
            if (ledger := await _ledger(found, stack, home, config)) is not None:
                tasks += map(asyncio.create_task, _ledger_steps(found, config, ledger))
                identity, is_funded = await asyncio.gather(examine_identity(home), has_tokens(home))
                found.is_reader &= not is_funded
            found.checks += identity
            if (network := await joining) is None:
                found.checks.append(_no_node(found))
            else:
                tasks.append(calling := asyncio.create_task(_nodes(found, home, config, network)))
                network = network if await _is_online(found, home, network, calling) else None
            if all(each.grade != "fail" for each in identity):  # otherwise its heir pays, so everything would seem to expire
                found.checks.extend(await asyncio.to_thread(check_safeguards, home, identity, has_tokens=is_funded))
                await _contents(found, home, key, network, ledger)
            await asyncio.gather(*tasks)
        finally:
            await cancel_all(tasks)  # before the connections close
    found.checks.extend(await asyncio.to_thread(list, check_alerts(home, found.records.now_ms)))


async def _is_online(found: Findings, home: Home, network: Network, calling: asyncio.Task[None]) -> bool:
    """Whether another machine's node answers. The fragments of the home's own node alone would make everything look lost."""
    others = set(network.storing_nodes()) - {_own_id(home)}
    if not others or others & network.answered:
        return True
    await calling
    return found.roll is not None and bool(set(found.roll.asked) - set(found.roll.silent) - {_own_id(home)})


def _own_id(home: Home) -> NodeID | None:
    state = home.node.read_state()
    return None if state is None else NodeID(parse_id(state.id))


def _any_key(home: Home) -> SigningKey:
    return load_key(home.identity_file) if home.identity_file.exists() else SigningKey(os.urandom(SEED_BYTES))


async def _ledger(found: Findings, stack: AsyncExitStack, home: Home, config: ClientConfig) -> LedgerClient | None:
    """None if there is none, or it does not answer."""
    if not config.ledger:
        return None
    try:
        ledger = await stack.enter_async_context(open_ledger(config.ledger_access, network=config.network))
        await within(ledger.head(), ANSWER_S)
    except (DDSError, TimeoutError) as error:
        why = error.message if isinstance(error, DDSError) else f"no answer within {ANSWER_S:g} s"
        found.checks.append(_no_ledger(home, config, why))
        return None
    found.has_ledger = True
    return ledger


def _no_ledger(home: Home, config: ClientConfig, why: str) -> Check:
    service = ledger_service(home)
    if service.process() is None and _has_only_host_key(LedgerHome(service.root), config):
        found = "the ledger does not answer; this home has the key of its host, but not its data"
        todo = "if that machine is gone for good, rebuild the ledger here: dds ledger appoint --self --advertise HOST"
        return Check("hosts", "fail", found, todo, {"code": LEDGER_LOST})
    if service.exists and service.process() is None:
        todo = f"start it: {service_command('start', service)}"
        return Check("hosts", "fail", "the ledger's host on this machine is not running", todo, {"code": LEDGER_STOPPED})
    todo = f"see {service.root / 'ledger.log'}" if service.exists else ASK_OR_APPOINT
    return Check("hosts", "fail", why if "the ledger" in why else f"the ledger cannot be read: {why}", todo)


def _has_only_host_key(files: LedgerHome, config: ClientConfig) -> bool:
    """As after `dds key restore` on a new machine. Starting the service cannot help then, with or without ledger.toml."""
    if files.genesis_file.exists() or files.store_file.exists() or files.nomination_file.exists():
        return False
    return public_key_in(files.key_file) in config.ledger_access.signers


async def _join(stack: AsyncExitStack, home: Home, config: ClientConfig, key: SigningKey) -> Network | None:
    """None if no node answers."""
    with suppress(DDSError, TimeoutError):
        async with asyncio.timeout(STEP_S):
            known = await asyncio.to_thread(load_known_nodes, home.known_nodes_file)
            network = await stack.enter_async_context(open_network(key, config, remembered=known))
        if network.known_nodes():
            return network
    return None


def _no_node(found: Findings) -> Check:
    first = "ask the owners of nodes to start them" if found.has_ledger else "check that this machine is online"
    return Check("bootstrap", "fail", f"no node of network {found.network} answers", f"{first}; for details, run: dds doctor")


async def _step(found: Findings, name: str, what: str, work: Awaitable[Check | list[Check]]) -> None:
    try:
        result = await within(work, STEP_S)
    except (DDSError, TimeoutError) as error:
        why = error.message if isinstance(error, DDSError) else f"no answer within {STEP_S:g} s"
        result = Check(name, "warn", f"{what} could not be checked: {why}", "for details, run: dds doctor")
    found.checks += [result] if isinstance(result, Check) else result


def _ledger_steps(found: Findings, config: ClientConfig, ledger: LedgerClient) -> list[Coroutine[Any, Any, None]]:
    return [
        _step(found, "hosts", "the ledger's hosts", check_hosts(ledger, config)),
        _step(found, "space", "the network's space", check_space(ledger)),
        _step(found, "upgrade", "the ledger's rules", check_rules(ledger)),
    ]


async def _nodes(found: Findings, home: Home, config: ClientConfig, network: Network) -> None:
    async def call() -> list[Check]:
        found.roll = await roll_call(network, config, asks_ledger=found.has_ledger)
        if found.roll.asked and len(found.roll.silent) == len(found.roll.asked) and not network.answered:
            return [_no_node(found)]
        return [*found.roll.checks(home), *check_relays(network.records(), network.label)]

    steps = [_step(found, "nodes", "the nodes", call())]
    if found.has_ledger:
        steps.append(_step(found, "nodes", "the list of nodes", check_nodes(network, config)))
        steps.append(_step(found, "witnesses", "the witnesses", check_quorum(network, config)))
    await gather_all(steps)


async def _contents(found: Findings, home: Home, key: SigningKey, network: Network | None, ledger: LedgerClient | None) -> None:
    now_ms = found.records.now_ms
    try:
        if network is not None and catalog_mode(home) == CatalogMode.UNSET:
            await look_for_catalog(home, derive_key(key, network.name, CATALOG_LABEL), ledger)
        if not (home.catalog_file.exists() or catalog_mode(home).is_on or held_here(home)):
            found.is_listed = True
            return
        with await asyncio.to_thread(Catalog, home.catalog_file) as catalog:
            listing = await check_catalog(home, catalog, network, has_ledger=ledger is not None)
            try:
                seen = await within(_refresh(home, catalog, key, network, ledger, now_ms), CONTENTS_S)
            except DDSError, TimeoutError:  # the objects then count as not checked
                seen = Seen(await asyncio.to_thread(scope, catalog, summed=True), None, ())
            own = seen.terms
            records = await asyncio.to_thread(read_records, home, catalog, own, now_ms, seen.safety)
    except DDSError as error:
        found.checks.append(Check("contents", "fail", error.message, error.hint or ""))
        return
    # Only this check gives a verdict. The date of a record proves nothing: the clock may have been set back since.
    stale = {row.content for row in records.rows if row.verdict is None and row.looked_ms != now_ms}
    current = [each for each in records.troubles if each.code not in (*OF_HEALTH, "silent") or each.content not in stale]
    found.records = replace(records, troubles=current)
    found.is_listed = True
    found.has_terms = own.books is not None
    is_off_fine = not records.rows or found.named(NO_KEY_BACKUP)  # a key backup turns it on
    found.checks += [each for each in listing if not (is_off_fine and each.fact("code") == CATALOG_OFF)]
    found.checks += content_checks(home, found.records, own.books)
    if ledger is not None and own.books is not None and records.rows:
        with suppress(DDSError, TimeoutError):  # the check of the renewal says the same, without a date
            found.checks.extend(await within(money_checks(ledger, home, own.books), STEP_S))


async def _refresh(
    home: Home, catalog: Catalog, key: SigningKey, network: Network | None, ledger: LedgerClient | None, now_ms: int
) -> Seen:
    """Record the terms and, if this machine is online, how many fragments are reachable."""
    if network is not None:
        return await look(network, catalog, ledger, now_ms, MANIFESTS_S, summed=True)
    own = await asyncio.to_thread(lambda: noted_terms(catalog, scope(catalog, summed=True)))
    return Seen(await terms_of(catalog, ledger, key.public, own, wall_clock_ms), None, ())
