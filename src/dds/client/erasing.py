"""Finishes users' removals: withdraws the objects, and repacks the segments that they shared with others.

The catalog records what is left to do, so any program of the home can go on. Source: docs/spec/erasure.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.compaction.compaction import AFTER_REMOVAL_BYTES_MAX, DAEMON_BYTES_MAX, Compaction
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.objects.erased_segments import limit_erased
from dds.client.objects.settling import shares_catalog
from dds.client.objects.unfinished_removals import (
    LOG_PURGE,
    PURGE_RETRY,
    WITHDRAWAL_RETRY,
    is_log_due,
    is_purge_due,
    is_withdrawal_due,
    postpone,
)
from dds.client.objects.withdrawing import NeededElsewhereError, Withdrawal
from dds.client.payment.headroom import Purpose, storing_for
from dds.client.reader import silent
from dds.client.results import Progress
from dds.client.session import ClientSession
from dds.ledger.notice import EXPIRED_MS, NOTICE_MS_MAX
from dds.ledger_client.spending import counting, quoted
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.errors import TOLD, DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes
from dds.protocol.compaction import CompactionResult
from dds.protocol.erasure import BATCH_MS, ERASE_AFTER_MS, PURGE_AFTER_MS, REPACKS_MS_MAX
from dds.protocol.restoring import as_erased
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.term_records import unpack_needs
from dds.wire.catalog import Entry

DEFERRED_PREFIX: Final = "deferred-withdrawal/"  # names the date of a withdrawal that another home has held up


@dataclass(slots=True)
class Withdrawn:
    done: list[CID] = field(default_factory=list)
    staying: dict[CID, str] = field(default_factory=dict)  # those of `done` whose bytes others keep, and why
    readable: set[CID] = field(default_factory=set)  # those of `staying` that nodes still serve
    problems: dict[CID, str] = field(default_factory=dict)  # still queued
    seen: set[CID] = field(default_factory=set)  # those of which this key was found to have stored anything
    missed: set[NodeID] = field(default_factory=set)
    indexed: dict[CID, list[SegmentID]] = field(default_factory=dict)  # until these are repacked, its files can be read


@asynccontextmanager
async def recording(
    client: ClientSession, contents: Collection[CID], *, erase: bool, wait_ms: int = BATCH_MS, online: Collection[CID] = ()
) -> AsyncIterator[None]:
    """Wrap a removal, and queue what it leaves to do. `wait_ms`: before an erased object's segments are repacked.
    `online`: those that are withdrawn even without `erase`.
    """
    catalog = client.catalog
    needs, notes = await asyncio.to_thread(
        lambda: (catalog.terms.needs(list(contents)), {cid: catalog.content(cid) or catalog.posts.get(cid) for cid in contents})
    )
    privates, queued = await asyncio.to_thread(lambda: (catalog.care.privates(contents), catalog.removed.to_withdraw()))
    # What an earlier removal has left to do must survive the failure of this one.
    new = [cid for cid in online if cid not in queued or notes[cid] is not None]

    def through_ms(cid: CID) -> int:
        return max(client.network.now_ms(), note.put_ms + REPACKS_MS_MAX if (note := notes[cid]) else 0)

    def queue_withdrawals(objects: Collection[CID]) -> None:
        for cid in objects:
            catalog.removed.begin_withdrawal(cid, through_ms(cid))

    def record(now_ms: int, is_finished: bool) -> None:
        affected = online if is_finished else new
        queue_withdrawals(affected)  # again, since another process drops those that are still listed
        catalog.removed.cancel_withdrawals(
            cid for cid in affected if catalog.references(cid) or (notes[cid] is None and not is_finished)
        )
        for cid, note in notes.items():
            if (note is not None or is_finished) and not catalog.references(cid):
                segments = [*needs.get(cid, ()), *catalog.removed.segments(cid)]
                segments += [at for each in catalog.deleted.of(cid) for at in _segments_of(each.entry)] if erase else []
                segments += catalog.segments_with(cid) if erase and not segments else []
                catalog.removed.add(cid, segments, now_ms + (wait_ms if erase else PURGE_AFTER_MS), is_erased=erase)
                if cid in privates:
                    catalog.jobs.retire(privates[cid].salt, cid, is_revoked=erase)
                if erase:
                    catalog.deleted.add(as_erased(each, catalog.removed.segments(cid)) for each in catalog.deleted.of(cid))
                    catalog.removed.begin_erasure(cid, through_ms(cid))

    if online and not catalog.refusal:  # first, so that no kill leaves an object removed and online for good
        await asyncio.to_thread(catalog.database.batch, "recording a removal", lambda: queue_withdrawals(new))
    is_finished = False
    try:
        yield
        is_finished = True
    finally:
        if not catalog.refusal:
            now_ms = client.network.now_ms()
            await asyncio.to_thread(catalog.database.batch, "recording a removal", lambda: record(now_ms, is_finished))
            if erase and await asyncio.to_thread(lambda: any(map(catalog.deleted.of, contents))):
                client.batching.changed()


def _segments_of(entry: Entry) -> list[SegmentID]:
    return [*unpack_needs(entry.needs or b""), *(SegmentID(at) for at, _ in entry.former)]


async def finish_removals(client: ClientSession, warn: Callable[[str], None]) -> None:
    """For a home without a daemon: withdraw and repack what is due."""
    catalog, now_ms = client.catalog, client.network.now_ms()
    problems = list[str]()

    def announce(plan: CompactionResult) -> bool:
        if plan.copied_bytes > AFTER_REMOVAL_BYTES_MAX:
            warn(f"repacking {human_bytes(plan.copied_bytes)} to finish an earlier removal; it is safe to interrupt that")
        return True

    with try_lock(client.home.root / "removals.lock", shared=False) as is_held:
        if not is_held:
            return
        if await asyncio.to_thread(is_withdrawal_due, catalog, now_ms):
            with unattended(catalog.path, "purging removed data"):
                problems += (await withdraw_queued(client)).problems.values()
        if await asyncio.to_thread(is_purge_due, client.home, catalog, client.network.now_ms()):
            problems += (await purge_unasked(client, announce)).problems
    for problem in dict.fromkeys(problems):
        warn(f"removed data is still on the network: {problem}")


async def purge_unasked(client: ClientSession, confirm: Callable[[CompactionResult], bool]) -> CompactionResult:
    """As `purge_due`, beside a command whose quote does not cover it: within the unattended limit, and it reports the cost."""
    with unattended(client.catalog.path, "purging removed data"), counting() as spent:
        purged = await purge_due(client, confirm=confirm)
    if spent.total():
        logging.getLogger(TOLD).warning("repacking segments without removed data cost %s", format_tokens(spent.total()))
    return purged


async def withdraw_queued(client: ClientSession, *, is_awaited: bool = False) -> Withdrawn:
    """Withdraw the removed and the erased objects. One that has been put again is left alone. `is_awaited`: by a user, so the
    log is packed later.
    """
    catalog = client.catalog
    if not (queued := await asyncio.to_thread(catalog.removed.to_withdraw)):
        return Withdrawn()
    result = await _withdraw_all(client, queued, is_awaited)
    left = await asyncio.to_thread(catalog.removed.to_withdraw)
    if left and not catalog.refusal:
        await asyncio.to_thread(postpone, catalog, WITHDRAWAL_RETRY, client.network.now_ms())
    return result


@upkeep
@storing_for(Purpose.UPKEEP)
async def _withdraw_all(client: ClientSession, queued: Mapping[CID, int], is_awaited: bool) -> Withdrawn:
    catalog, result, logged = client.catalog, Withdrawn(), list[CID]()
    if doubts := await client.refresh_catalog():
        return Withdrawn(problems=dict.fromkeys(queued, doubts[0]))
    erased = await asyncio.to_thread(catalog.removed.erasures)
    await asyncio.to_thread(catalog.removed.forget_withdrawn, client.network.now_ms() - NOTICE_MS_MAX - EXPIRED_MS)

    async def withdraw(cid: CID) -> None:
        work = Withdrawal(client.network, catalog, cid, queued[cid])
        is_deferred, deferral = False, DEFERRED_PREFIX + cid.hex()
        if not await asyncio.to_thread(catalog.references, cid):
            if cid not in erased and not shares_catalog(catalog):
                work.is_disputed = await asyncio.to_thread(catalog.care.due_ms, deferral) == queued[cid]
            try:
                await work.run()
                if work.logged and is_awaited:
                    await _withdraw_post(client, work)
                if indexed := await work.indexed_and_shared():
                    await asyncio.to_thread(catalog.removed.add, cid, indexed, client.network.now_ms())
                    result.indexed[cid] = indexed
            except DDSError as error:
                if cid in erased or not isinstance(error, NeededElsewhereError):
                    result.problems[cid] = error.message
                    return
                work.stays = f"it stays readable, because {error.message}"
                work.is_readable = True
                is_deferred = True  # until a shared catalog shows whether that is so
                await asyncio.to_thread(catalog.care.set_due, deferral, queued[cid])
            if work.withdrawn_ms:  # a holder that has missed the withdrawal must not bring it back here
                through_ms = min(max(work.withdrawn_ms), queued[cid])  # a thief may have dated a former key's
                await asyncio.to_thread(catalog.removed.note_withdrawn, cid, through_ms, client.network.now_ms())
            if cid in erased:
                due_ms = client.network.now_ms() + (ERASE_AFTER_MS if is_awaited else BATCH_MS)
                await asyncio.to_thread(catalog.removed.add, cid, work.segments, due_ms, is_erased=True)
        result.seen |= {cid} if work.segments or work.logged or work.withdrawn_ms else set()
        result.missed |= work.missed
        if work.logged:
            logged.append(cid)
            return
        if not is_deferred:
            await asyncio.to_thread(catalog.removed.end_withdrawal, cid, queued[cid])
        result.done.append(cid)
        result.staying |= {cid: work.stays} if work.stays else {}
        result.readable |= {cid} if work.is_readable else set()

    await for_each(queued, withdraw)
    problem = "the log of small objects still has it"
    if again := logged[:]:
        try:
            await client.posts.pack()  # which truncates the log
            logged.clear()
            await for_each(again, withdraw)
        except DDSError as error:
            problem += f": {error.message}"
    result.problems |= dict.fromkeys(logged, problem)
    return result


async def _withdraw_post(client: ClientSession, work: Withdrawal) -> None:
    """The log is asked after the search, so a post that any home has put again is spared. If this fails, packing does it."""
    care, now_ms = client.catalog.care, client.network.now_ms()

    def queue() -> None:
        """It always changes the time, so that a purge that is running does not clear it."""
        due_ms = now_ms + ERASE_AFTER_MS * bool(client.catalog.deleted.of(work.content))  # else storing has just failed
        care.set_due(LOG_PURGE, min(care.due_ms(LOG_PURGE) or due_ms, due_ms) - 1)

    with suppress(DDSError):
        if await client.posts.is_removed(work.content):
            await asyncio.to_thread(client.catalog.database.batch, "recording a removal", queue)
            await work.withdraw_logged(client.posts.log.key.anchor.segment)


async def _purge_log(client: ClientSession) -> list[str]:
    """Returns the problems."""
    catalog = client.catalog

    def finish() -> None:
        if catalog.care.due_ms(LOG_PURGE) == due_ms:
            catalog.care.set_due(LOG_PURGE, 0)

    due_ms = await asyncio.to_thread(catalog.care.due_ms, LOG_PURGE)
    try:
        if await asyncio.to_thread(is_log_due, catalog, client.network.now_ms()):
            await client.posts.purge()
            await asyncio.to_thread(catalog.database.batch, "recording a purge", finish)
    except DDSError as error:
        return [error.message]
    return []


@upkeep
async def purge_due(
    client: ClientSession,
    *,
    bytes_max: int = DAEMON_BYTES_MAX,
    confirm: Callable[[CompactionResult], bool] = lambda plan: True,
    progress: Callable[[Progress], None] = silent,
    only_erased: bool = False,
) -> CompactionResult:
    """Repack the segments that are due. Failures are reported in the result."""
    catalog, network, now_ms = client.catalog, client.network, client.network.now_ms()
    only_erased = only_erased or not client.home.client_config().auto_compact
    due = await asyncio.to_thread(catalog.removed.due, now_ms, only_erased=only_erased)
    if (ledger := network.configured_ledger()) is None:
        return CompactionResult()
    result, of_log = CompactionResult(), await _purge_log(client)
    compaction = Compaction(network, catalog, ledger, client.home.spool_dir, bytes_max, progress=progress, due=due)
    try:
        await limit_erased(network, catalog, ledger)  # first too, so that a repack that fails delays no other erasure
        if await asyncio.to_thread(catalog.terms.needed, due):
            async with client.catalog_sync.releasing():
                with quoted(confirm, may_pay_for_reads=True) as limiting:
                    result = await compaction.run(due, limiting)
            await limit_erased(network, catalog, ledger)
        elif due:
            await asyncio.to_thread(catalog.removed.settle, due, (), now_ms, now_ms)
    except DDSError as error:
        result = replace(result, problems=[f"{error.message} ({error.hint})" if error.hint else error.message])
    result = replace(result, problems=[*result.problems, *of_log])
    if result.problems and not catalog.refusal:
        await asyncio.to_thread(postpone, catalog, PURGE_RETRY, network.now_ms())
    return result


async def hasten_doubtful(client: ClientSession, erased: Collection[CID], *, every: bool = False) -> bool:
    """Make the repacks due that may turn out impossible, so that no erasure states a date that they cannot keep. `every`: all
    of these objects'. Returns whether any are due. Raises RemoteError if the ledger does not answer.
    """
    catalog, network = client.catalog, client.network
    segments = await asyncio.to_thread(lambda: {cid: catalog.terms.needed(catalog.removed.segments(cid)) for cid in erased})
    if not (shared := set[SegmentID]().union(*segments.values())) or (ledger := network.configured_ledger()) is None:
        return False
    if not every:
        shared = await Compaction(network, catalog, ledger, client.home.spool_dir).doubtful(shared)
    for cid, own in segments.items() if shared else ():
        await asyncio.to_thread(catalog.removed.add, cid, own & shared, network.now_ms(), is_erased=True)
    return bool(shared)
