"""Registers for the heir what a restored ledger has forgotten of the old key's data, so the freeze need not wait for it.

Source: docs/spec/keys.md, "After a rollback".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, Protocol

from msgspec.structs import replace

from dds.client.buckets.finding import tip_of
from dds.client.discovery.holders import SEGMENTS_SOUGHT_MAX, held_anywhere
from dds.client.keys.plan import UNVERIFIED_MS_MAX, Plan
from dds.client.keys.ring import balance_of, paid_by
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.maintenance.estate import Estate
from dds.client.objects.adoption import find_foreign
from dds.client.objects.recovery import Recovering, RecoveryResult, scratch_catalog
from dds.client.payment.put_terms import TERM
from dds.client.replicated.heads.holders import Poll
from dds.client.replicated.heads.keys import HeadKey
from dds.client.replicated.log.keys import LogKey
from dds.client.session import ClientSession
from dds.erasure.geometry import CLASSES, CUSTOM_CLASS
from dds.ledger.records import CHAIN, ENDED, ROLLBACKS, SEGMENTS, is_recovery_open
from dds.ledger_client.spending import quoted
from dds.placement.sizing import NODES_MIN
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NotEnoughNodes, UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.inheriting import Later
from dds.protocol.lookup import Presence, after_failure, after_poll
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import pack_needs, unpack_needs
from dds.wire.catalog import Entry

SAMPLED_MAX: Final = 16  # manifests that one call looks for while no rollback is reported
FORGOTTEN: Final = "the ledger has forgotten it"
RECOVERED: Final = "the ledger had forgotten data of the old key; the new key has registered it again"
SHORTENED: Final = f"some of the forgotten data is paid for only {TERM}; check its dates with 'dds list', and run: dds renew"


class Succession(Protocol):
    """What this step uses of succession.py, which calls it."""

    old: ClientSession
    new: ClientSession
    since_ms: int | None
    had: int
    estate: Estate
    entries: dict[CID, Entry]
    unverified: set[CID]
    later: Later
    plan: Plan
    notes: list[str]

    async def move(self, segments: Collection[SegmentID]) -> None: ...


async def is_rolled_back(client: ClientSession) -> bool:
    """Whether nodes have reported a rollback. The ledger then proves no absence."""
    chain, until = await client.ledger().find_many([(CHAIN, b""), (ROLLBACKS, b"")])
    return is_recovery_open(until, chain.epoch)


async def is_forgotten(succession: Succession, key: HeadKey | LogKey) -> bool:
    """Whether nodes hold a head or log that the ledger has never heard of. Raises NotEnoughNodes if silent ones may."""
    new = succession.new
    anchor = key.anchor.segment
    if any(await new.ledger().find_many([(SEGMENTS, anchor), (ENDED, anchor)])):
        return False
    if not await is_rolled_back(new):  # nodes may not have noticed yet. An empty log may be the remains of a failed put
        with suppress(UnavailableError):
            return isinstance(key, LogKey) and any(await tip_of(new, key))
        return False
    poll = Poll(new.network, anchor, b"")
    await poll.search(lambda: poll.claimed is not None)
    if poll.claimed is None and after_poll(len(poll.asked), poll.silent, NODES_MIN) is not Presence.ABSENT:
        raise NotEnoughNodes("the ledger was restored and may have forgotten it, and nodes that may hold it do not answer")
    return poll.claimed is not None


async def recover_log(succession: Succession, key: LogKey) -> None:
    """A log can be read only while the ledger knows it. Raises NotEnoughNodes if it may exist, and stays unknown."""
    if await is_forgotten(succession, key):
        outcome = await recover_objects(succession, [key.anchor.content])
        if (error := outcome.get(key.anchor.content, NotEnoughNodes(FORGOTTEN))) is not None:
            raise error


async def recover_objects(succession: Succession, contents: Collection[CID]) -> dict[CID, NotEnoughNodes | None]:
    """For objects that the ledger's segments lack. Returns None for each that the estate has now, and the error for each that
    nodes may still hold. The others are gone.
    """
    if not contents:
        return {}
    new = succession.new
    estate = succession.estate
    is_open = await is_rolled_back(new)
    await estate.read_history()
    known = estate.early | estate.late.keys()
    outcome = dict[CID, NotEnoughNodes | None]()
    said = {cid: _entries_of(succession, cid) for cid in contents}

    async def read_manifest(content: CID) -> Entry | None:
        try:
            found = await find_foreign(new.network, new.catalog, content)
        except DDSError as error:
            if is_open and isinstance(error, UnavailableError) and after_failure(error) is not Presence.ABSENT:
                outcome[content] = NotEnoughNodes(f"the ledger may have forgotten it: {error.message}")
            return None
        note = found.note
        entry = next(iter(said[content]), Entry(cid_text(content), note.size_bytes, note.class_name, note.kind, note.put_ms))
        return replace(entry, needs=pack_needs(found.needs))

    async def complete(content: CID) -> None:
        said[content] = [*filter(None, [await read_manifest(content)])]

    bare = [cid for cid in contents if not any(each.needs for each in said[cid])]
    await for_each(bare if is_open else bare[:SAMPLED_MAX], complete)
    lost = {cid: each for cid in contents for each in reversed(said[cid]) if not known.issuperset(_segments(each))}
    await estate.look_up(at for each in lost.values() for at in _segments(each))
    unknown = {at for each in lost.values() for at in _segments(each)} - estate.entries.keys()
    if not is_open:  # the ledger is right, unless nodes still hold what it has never heard of
        held = await held_anywhere(new.network, sorted(unknown)[:SEGMENTS_SOUGHT_MAX]) if unknown else {}
        lost = {cid: each for cid, each in lost.items() if not held.keys().isdisjoint(_segments(each))}
    if not lost:
        return outcome
    try:
        problems = {row.content: row.problem for row in (await _register(succession, lost)).contents if row.problem}
    except DDSError as error:
        return outcome | dict.fromkeys(lost, NotEnoughNodes(f"{FORGOTTEN}: {error.message}"))

    async def blame(content: CID) -> None:
        if await read_manifest(content) is not None:
            outcome[content] = NotEnoughNodes(f"{FORGOTTEN}: {problems[content]}")

    await for_each(problems, blame)
    if done := lost.keys() - problems.keys():
        await estate.add_recovered({at for cid in done for at in _segments(lost[cid])})
        succession.notes.append(RECOVERED)
    return outcome | dict.fromkeys(done)


def _entries_of(succession: Succession, content: CID) -> list[Entry]:
    """The trusted one first."""
    trusted = None if content in succession.unverified else succession.entries.get(content)
    return [*filter(None, [trusted, succession.later.entries.get(content)])]


def _segments(entry: Entry) -> Collection[SegmentID]:
    return unpack_needs(entry.needs or b"").keys()


async def _register(succession: Succession, lost: Mapping[CID, Entry]) -> RecoveryResult:
    """Pay until the recorded dates. A thief may have forged them, so they get no more than the old key could have spent."""
    new = succession.new
    heir = new.network.key.public
    now_ms = new.network.now_ms()
    spare = await balance_of(new.ledger(), heir) // 2
    allowed = succession.had - await paid_by(new.ledger(), heir)
    dates = {cid: max(0, each.ends_ms or 0, each.promised_ms) for cid, each in lost.items()}
    if succession.since_ms is None:
        allowed = max(allowed, spare)
    else:
        dates = {cid: min(until_ms, now_ms + UNVERIFIED_MS_MAX) for cid, until_ms in dates.items()}
    try:
        result = await _pay(succession, lost, dates, allowed)
    except InputError:
        try:
            result = await _pay(succession, lost, dict.fromkeys(lost, 0), spare)
        except InputError:
            raise InputError("the new key has too few tokens to register it again") from None
        succession.notes += [SHORTENED] * any(dates.values())
    succession.plan.cost += result.rent + result.fee + result.reserve
    return result


async def _pay(succession: Succession, lost: Mapping[CID, Entry], dates: Mapping[CID, int], cost_max: int) -> RecoveryResult:
    """Raises InputError if that costs more. The heir's catalog lists an object only once its blocks have been found."""
    new = succession.new
    await succession.move({at for each in lost.values() for at in _segments(each)})  # or the heir would pay for these again
    entries = {
        cid: Entry(each.name, 0, each.class_name if each.class_name in CLASSES else CUSTOM_CLASS, "file", 0, needs=each.needs)
        for cid, each in lost.items()
    }
    async with scratch_catalog(new.home.spool_dir) as catalog:
        await asyncio.to_thread(SyncState(catalog.database).adopt, entries)
        notes = await asyncio.to_thread(catalog.contents_of, entries.keys())
        with quoted(lambda offer: offer.total <= cost_max) as limiting:
            return await Recovering(new.network, catalog, new.ledger(), confirm=limiting, unpaid=dates).run(notes)
