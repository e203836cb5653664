"""Protects an identity, and revokes its working keys. Each can be repeated after a kill, on any machine.

Source: docs/spec/keys.md.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.alerts.claims import claim_findings
from dds.client.discovery.network import Network
from dds.client.discovery.pinging import Pings
from dds.client.discovery.upkeep import upkeep
from dds.client.keys.dates import shortened
from dds.client.keys.journal import Journal, is_unfinished
from dds.client.keys.plan import Plan
from dds.client.keys.registration import RESERVE_PART, current_ring, list_keys, unfinished
from dds.client.keys.renewal_settings import Settings, changed_settings, keep_renewing
from dds.client.keys.ring import Ring, as_root, balance_of, key_name, paid_by, read_ring, secret_of
from dds.client.keys.steps import Options as Options
from dds.client.keys.steps import Steps
from dds.client.keys.succession import SCRATCH, Succession, scratch_client
from dds.client.keys.switching import switch_home
from dds.client.objects.home_terms import all_contents
from dds.client.payment.executor import Executor
from dds.client.payment.headroom import Purpose, storing_for
from dds.client.payment.holds import locked
from dds.client.payment.registry import SAMPLE_NODES
from dds.client.session import ClientSession, open_client
from dds.ledger.notice import NOTICE_MS
from dds.ledger.records import ACCOUNTS, PARAMS, WORKING_KEYS
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import read_offered
from dds.placement.roles import SSN
from dds.placement.sizing import NODES_MIN
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, UnavailableError
from dds.primitives.ids import account_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.protocol.inheriting import backups_in
from dds.runtime.dates import date_text, iso_text
from dds.storage.disk.read_only import has_rows
from dds.storage.homes.backup_note import keeps_passphrase
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import set_aside
from dds.storage.homes.working_key import KeyInfo, derive_working_key
from dds.wire.codec import decode, encode

HEIR_BALANCE_MIN: Final = TOKEN  # base units; a thief leaves nothing
DEFAULTS: Final = Options()
REPEAT_MS: Final = 3_600_000  # later, a revocation replaces even a key that has stored nothing
EARLIER_CHANGES: Final = "to undo earlier changes within their notice period, run: dds restore --at TIME --erased"


@dataclass(frozen=True, slots=True)
class Outcome:
    secret: BuildSecret  # the heir's
    objects: int
    cost: int  # base units, as are the next two
    balance: int
    root_balance: int
    notes: list[str]
    is_installed: bool = False  # the home now works with the heir
    plan: Plan = field(default_factory=Plan)
    is_repeated: bool = False  # an earlier command had finished it


async def protect(home: Home, root: SigningKey, name: str, options: Options = DEFAULTS) -> Outcome:
    """Move a home from its root to a working key. Further homes of that root follow the first one, whatever `name` is."""
    name = key_name(name)
    if home.identity().public != root.public:
        raise InputError("the backup does not hold this home's identity", hint="make one that does: dds key backup FILE")
    _require_no_passphrase(home)
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        if ring.heir:
            name = ring.keys[ring.heir].name
        else:
            await _require_means(network, ledger)
            if ring.live(name) is not None and await Journal(network, root.public).balance() is None:
                raise InputError(f"there is a working key called {name} already", hint="choose another with --name")
        heir = secret_of(root, name, ring.next_salt(name), home.client_config())
        outcome = await _succeed(home, network, ledger, ring, None, heir, None, options)
    return await _install(home, outcome)


async def require_protectable(home: Home) -> None:
    """Raises the DDSError with which `protect` would refuse to begin in this home, which has its root."""
    _require_no_passphrase(home)
    async with as_root(home, home.identity()) as (network, ledger):
        if not (await read_ring(ledger, network.key.public)).heir:
            await _require_means(network, ledger)


def _require_no_passphrase(home: Home) -> None:
    """With it, a thief of the machine would get the root from the backup, and no revocation would help."""
    if keeps_passphrase(home):
        raise InputError(
            "this home still keeps the passphrase of your key backup", hint="write it down and type it back: dds setup"
        )


async def _require_means(network: Network, ledger: LedgerClient) -> None:
    """The move stops the root from storing before it stores anything itself, so it must not begin unless it can."""
    if not await balance_of(ledger, network.key.public):
        raise InputError("this account has no tokens, and the move needs a few", hint="see: dds wallet show")
    offered = await read_offered(ledger, SSN, enough=SAMPLE_NODES)
    nodes = [offered.ids[each.number] for each in offered.disks if each.is_online]
    if (answering := await Pings().count_among(network, nodes, NODES_MIN)) < NODES_MIN:
        count = len(offered.disks)
        found = f"only {answering} of {count} answer" + " and take new data at today's price" * (len(nodes) < count)
        found = f"the network has {count}" if count < NODES_MIN else found
        raise UnavailableError(
            f"a working key needs {NODES_MIN} storage nodes, and {found}",
            hint="nothing has changed; try again when more nodes are running",
        )


async def revoke(
    home: Home,
    root: SigningKey,
    name: str,
    since_ms: int | None,
    options: Options = DEFAULTS,
) -> Outcome:
    """Replace a working key by its next generation. `since_ms`: from when somebody else may have used it.
    The home gets the new key if it has none, an unused one, or an earlier generation.
    """
    name = key_name(name)
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        account = await _to_revoke(network, ring, name)
        key = ring.keys[account]
        config = home.client_config()
        secret = secret_of(root, name, key.salt, config)
        *_, former, _ = None, *ring.line_of(root.public, account)
        began_ms = await _made_ms(network, ring, account)
        notes = []
        if former and key.revoked_epoch < 0 and await _is_repeated(home, network, ledger, ring, former, since_ms):
            notes += [_already_revoked(name, began_ms), *[EARLIER_CHANGES] * (since_ms is not None)]
            async with scratch_client(home, "new", secret) as client:
                await client.catalog_sync.pull(is_patient=True)
                outcome = replace(await _outcome(ledger, root, secret, client, 0, [], Plan()), is_repeated=True)
        else:
            if since_ms is not None and since_ms < began_ms:  # nobody had the key before its own succession ended
                notes.append(f"the revoked key was made on {date_text(began_ms)}, so the list begins then; {EARLIER_CHANGES}")
                since_ms = began_ms
            heir = secret_of(root, name, ring.next_salt(name, is_heir=key.revoked_epoch < 0), config)
            outcome = await _succeed(home, network, ledger, ring, secret, heir, since_ms, options)
        if await _has_unused_key(home, ledger):
            notes.append(f"this home's unused key is now in {await asyncio.to_thread(set_aside, home.identity_file)}")
    outcome = replace(outcome, notes=outcome.notes + notes)
    is_its_home = not home.identity_file.exists() or home.identity().public in ring.named(name)
    return await _install(home, outcome) if is_its_home else outcome


async def _made_ms(network: Network, ring: Ring, account: bytes) -> int:
    """When the succession that led to a key ended, or 0 if there was none. `network`: the root's."""
    *_, former, _ = None, *ring.line_of(network.key.public, account)
    return (former and await Journal(network, former).finished_ms()) or 0


async def _is_repeated(
    home: Home, network: Network, ledger: LedgerClient, ring: Ring, former: bytes, since_ms: int | None
) -> bool:
    """Whether the command means the revocation that has replaced `former`, and not that of its heir. A new machine is what
    a second loss looks like, so there it takes two signs of a repetition.
    """
    key, params = await ledger.find_many([(WORKING_KEYS, former), (PARAMS, b"")])
    if key is None:  # the root
        return False
    journal = Journal(network, former)
    ended_ms = await journal.finished_ms() or 0
    age_ms = network.now_ms() - ended_ms
    is_unused = await journal.spent() == await paid_by(ledger, key.heir)
    if since_ms is None:
        return key.stolen_epoch < 0 and is_unused and age_ms < REPEAT_MS
    if key.stolen_epoch < 0 or since_ms >= ended_ms:
        return False
    since_ms = max(since_ms, await _made_ms(network, ring, former))  # the time that the ledger was told
    is_same_time = key.stolen_epoch == max(0, params.epoch_of(since_ms))
    if home.identity_file.exists() and home.identity().public == key.heir:
        return is_same_time or age_ms < NOTICE_MS
    return [is_unused, is_same_time, age_ms < REPEAT_MS].count(True) >= 2


def _already_revoked(name: str, ended_ms: int) -> str:
    command = f"dds key revoke {name} --since {iso_text(ended_ms + 1000)} --backup FILE"
    return f"{name} was already replaced on {date_text(ended_ms)}. If somebody else may have the new key too, run: {command}"


async def _has_unused_key(home: Home, ledger: LedgerClient) -> bool:
    """Joining gives a new home an identity. It is unused until it has an account, an object or a backup."""
    if not home.identity_file.exists() or home.is_backed_up():
        return False
    if await ledger.find(ACCOUNTS, home.identity().public) is not None:
        return False
    return not (home.catalog_file.exists() and await asyncio.to_thread(has_rows, home.catalog_file, "contents"))


async def _to_revoke(network: Network, ring: Ring, name: str) -> bytes:
    generations = ring.named(name)
    live = ring.require_live(name)
    if not await is_unfinished(network, ring, live):
        return live
    if live == ring.heir:
        raise unfinished(ring, live)
    return generations[generations.index(live) - 1]


@upkeep
@storing_for(Purpose.UPKEEP)
async def _succeed(
    home: Home,
    network: Network,
    ledger: LedgerClient,
    ring: Ring,
    former: BuildSecret | None,
    heir: BuildSecret,
    since_ms: int | None,
    options: Options,
) -> Outcome:
    """`former`: None for the root, which is the key of `home`."""
    assert heir.info is not None
    root = network.key
    new_key = SigningKey(heir.seed)
    account = root.public if former is None else SigningKey(former.seed).public
    journal = Journal(network, account)
    is_finished = await journal.finished_ms() is not None
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(locked(home.root / f"{SCRATCH}.lock", 0, "this home is changing a key", shared=False))
        old = await stack.enter_async_context(open_client(home) if former is None else scratch_client(home, "old", former))
        if former is None and not is_finished and await old.catalog_sync.is_on():
            await old.catalog_sync.pull(is_patient=True)
        if former is None and (jobs := await asyncio.to_thread(old.catalog.jobs.resumable, network.now_ms())):
            hint = "finish it, or run: dds job abandon PATH"
            raise InputError(f"the put of {jobs[0].path} is unfinished, and another key could not resume it", hint=hint)
        money = sum([await balance_of(ledger, each) for each in {root.public, account, new_key.public}])
        unlimited = replace(heir.config, unattended_limit=max(money, heir.config.unattended_limit))
        new = await stack.enter_async_context(scratch_client(home, "new", BuildSecret("", heir.seed, unlimited, heir.info)))
        formers = [_key_of(root, ring, each) for each in ring.line_of(root.public, account)[:-1]]
        succession = Succession(root, old, new, since_ms, options.give_up_unreachable, former_keys=formers)
        steps = Steps(home, succession, stack, options, is_late=is_finished)
        dates = None
        if former is None and not is_finished:  # nothing is urgent, so the owner sees the quote before anything changes
            await steps.quote_protection()
            dates = await old.dates()
        had = await journal.balance()
        if not is_finished:
            options.on_step("passing the account to the new key")
            had = await _pass_account(succession, ledger, journal, ring, heir.info, had, options)
        succession.had = had or 0
        spent_before = await paid_by(ledger, new_key.public)
        try:
            await steps.run()
        except DDSError as error:
            remedy = f"send tokens to {account_text(new_key.public)}" if isinstance(error, InsufficientBalance) else error.hint
            error.hint = f"{remedy + '; ' if remedy else ''}the old key no longer works, so repeat this command soon"
            raise
        list_cost = await list_keys(home, network, ledger, new_key, new_key)
        left = await balance_of(ledger, new_key.public)
        spent = await paid_by(ledger, new_key.public)
        cost = spent - spent_before + list_cost + succession.gifts
        if not is_finished:
            total = left + await balance_of(ledger, root.public)
            kept = kept_by_heir(total, had or 0, cost) if options.budget is None else options.budget
            if dates is None and options.budget is not None:
                dates = await new.dates()
            if left > kept:
                await Executor(ledger, new_key).transfer(root.public, left - kept)
            await journal.finish(spent)
            if dates:  # the balance pays for automatic renewals
                succession.plan.differences += shortened(dates, await new.dates(), network.now_ms())
        notes = [*dict.fromkeys(succession.problems + succession.notes)]
        notes += [
            f"{each.found}; {each.todo}" for history in backups_in(succession.entries) for each in claim_findings(history)
        ]
        return await _outcome(ledger, root, heir, new, cost, notes, succession.plan)


async def _pass_account(
    succession: Succession, ledger: LedgerClient, journal: Journal, ring: Ring, heir: KeyInfo, had: int | None, options: Options
) -> int:
    """Freeze the old key. Returns what it had when the succession began, which `had` is after an earlier attempt."""
    account = succession.old.network.key.public
    executor = Executor(ledger, succession.root)
    key = ring.keys.get(account)
    if had is None and key is None:
        await journal.begin(had := await balance_of(ledger, account))
    settings = decode(await journal.settings() or encode(Settings()), Settings)
    if key is not None and key.revoked_epoch < 0 and succession.since_ms is not None:
        settings = await changed_settings(ledger, account, key, succession.since_ms)
        if settings != Settings():
            with suppress(DDSError):  # it only serves a repetition, and must not prevent the freeze
                await journal.note_settings(encode(settings))
    await executor.add_key(succession.new.network.key, heir.name, heir.salt)
    await executor.revoke_key(account, heir.account, succession.since_ms)
    if had is None:  # only now, because a fee must not delay the freeze
        await journal.begin(had := await balance_of(ledger, heir.account))
    if lent := await balance_of(ledger, succession.root.public):  # a thief leaves nothing for the new heads and logs
        await executor.transfer(heir.account, lent)
    await keep_renewing(succession, settings, options.renews_again)
    return had


def _key_of(root: SigningKey, ring: Ring, account: bytes) -> SigningKey:
    return root if account == root.public else derive_working_key(root, ring.keys[account].name, ring.keys[account].salt)


async def _outcome(
    ledger: LedgerClient, root: SigningKey, heir: BuildSecret, new: ClientSession, cost: int, notes: list[str], plan: Plan
) -> Outcome:
    count = await asyncio.to_thread(lambda: sum(not each.role.is_exclusive for each in all_contents(new.catalog)))
    balance, root_balance = [await balance_of(ledger, each.public) for each in (new.network.key, root)]
    return Outcome(heir, count, cost, balance, root_balance, notes, plan=plan)


def kept_by_heir(total: int, had: int, cost: int) -> int:
    """What the old key had, or something to go on with; but the root keeps enough for two more successions."""
    reserve = min(total // 2, max(total // RESERVE_PART, 2 * cost))
    return min(max(had, HEIR_BALANCE_MIN), total - reserve)


async def _install(home: Home, outcome: Outcome) -> Outcome:
    await switch_home(home, outcome.secret)
    with suppress(DDSError):  # otherwise the next command reads it
        async with open_client(home) as client:
            await client.catalog_sync.pull()
    return replace(outcome, is_installed=True)
