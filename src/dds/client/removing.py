"""Removes what a user asks to remove, for the command line, Python and the page alike.

Decides which references that means: the names that the user gave, and old versions of sites. What a site, a bucket or a
gateway's user still needs stays, unless the removal is forced. Source: docs/spec/catalog.md, "References".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from dds.client.erasing import Withdrawn, hasten_doubtful, purge_due, purge_unasked, recording, withdraw_queued
from dds.client.maintenance.compaction.compaction import UNLIMITED_BYTES
from dds.client.maintenance.compaction.usage import having_block
from dds.client.objects.erased_segments import limit_erased
from dds.client.objects.held_versions import held_warnings
from dds.client.objects.removal import Erasure, Offline, RemovalPlan
from dds.client.objects.shares import staying_shares
from dds.client.objects.unfinished_removals import LOG_PURGE, is_log_due
from dds.client.reader import silent
from dds.client.results import Progress
from dds.client.revoked import revocation_note
from dds.client.session import ClientSession
from dds.client.sites.site_parts import SitePart, harm_to_buckets, harm_to_sites, parts_among
from dds.client.sites.sites import Publication
from dds.client.takedowns import Earlier, how_to_take_back
from dds.client.undo.intent import on_purpose
from dds.client.undo.removed import examine
from dds.client.uploads.removal import harm_to_owners, record_uploads
from dds.client.write.local_puts import held_here, notes_of
from dds.ledger.notice import notice_epochs
from dds.ledger.params import Params
from dds.ledger.records import NOTICES, PARAMS, WORKING_KEYS
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.text import counted, printable, valid_name
from dds.protocol.compaction import CompactionResult
from dds.protocol.erasure import ERASE_AFTER_MS, PURGE_WITHIN_MS, REPACKS_MS_MAX, gone_by_ms
from dds.protocol.histories import Version
from dds.protocol.references import SHARED_PREFIX, Reference, Role, puts, united, version_of
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.node_state.erased_copies import drop_copies

HOW_TO_FINISH: Final = "the daemon or a later command goes on with it; or run: {}"


async def remove(
    client: ClientSession,
    contents: Sequence[CID],
    *,
    how_to_force: str,
    force: Collection[Role] = (),
    sites: Collection[str] = (),
    names: Mapping[CID, Collection[str]] | None = None,
    warn: Callable[[str], None] = lambda harm: None,
    confirm: Callable[[RemovalPlan], bool] = lambda plan: True,
    confirm_repack: Callable[[CompactionResult], bool] = lambda plan: True,
    progress: Callable[[Progress], None] = silent,
    erase: bool = False,
    earlier: Earlier | None = None,
    repeats: Sequence[Version] = (),
) -> RemovalPlan:
    """Objects that lose their last reference go offline.

    `force`: the roles whose owners may lose the object. `sites`: these are removed as a whole, so that of their versions
    only their own references go. `erase`: also purge them, even if they were removed earlier. `names`: these
    objects keep their other names. `earlier`: erased with them, unless something refers to them. `repeats`: versions to drop
    from their histories, whose objects stay.

    Raises:
        InputError: an object has no reference that may be removed, or the key has an heir. As `ClientSession.remove`.
        UnavailableError: also if it was removed, but nodes may still serve it.
    """
    # A key with an heir has nothing left to release, so no transaction would fail, and the heir would keep the object.
    if note := await revocation_note(client.home, client.network.configured_ledger(), has_failed=True):
        raise InputError("nothing was removed", hint=note)
    if erase or names:  # an object that only another home lists must not count as removed
        await client.refresh_catalog(to_list=True)
    asked = list[RemovalPlan]()
    with _saying_so_unless(asked):
        catalog, parts = client.catalog, await parts_among(client, contents)
    for part in parts:  # an older release recorded only one reference
        if part.role != "address":
            await asyncio.to_thread(catalog.add_reference, part.content, version_of(part.site))
    doubts = await record_uploads(client, contents)
    queued = {note.cid: note.references for note in notes_of(await asyncio.to_thread(held_here, client.home))}
    earlier = earlier or Earlier()
    unlisted = [cid for cid in earlier.contents if cid not in queued]
    references = await asyncio.to_thread(
        lambda: {cid: united([*queued.get(cid, ()), *catalog.references(cid)]) for cid in contents}
    )
    going = {cid: _chosen(cid, each, force, sites, (names or {}).get(cid)) for cid, each in references.items()}
    gone = [cid for cid in contents if len(going[cid]) == len(references[cid])]
    losing = [each for each in parts if each.content in gone or each.site in {ref.owner for ref in going[each.content]}]
    harms = {
        Role.PACK: await asyncio.to_thread(harm_to_buckets, client, gone),
        Role.VERSION: _harm_to_sites(losing, sites),
        Role.UPLOAD: harm_to_owners([cid for cid in contents if any(each.role == Role.UPLOAD for each in going[cid])]) + doubts,
    }
    if refused := [harm for role, each in harms.items() if role not in force for harm in each]:
        hint = f"to remove it anyway, {how_to_force}"
        if live := next((each.site for each in losing if each.role == "live" and Role.VERSION not in force), ""):
            hint = f"to take back only a part, {how_to_take_back(live)}; {hint}"
        raise InputError(f"{'; '.join(refused)}; nothing was removed", hint=hint)
    for harm in (harm for each in harms.values() for harm in each):
        warn(harm)

    def which(content: CID, reference: Reference) -> bool:
        if not references[content]:  # only another home has listed it so far
            return reference.role == Role.PUT
        return reference.key in {each.key for each in going[content]}

    warnings = await asyncio.to_thread(lambda: [*_several_names(going, names or {}), *_last_versions(catalog, going, {*gone})])
    warnings += await asyncio.to_thread(lambda: [*_last_of_sources(catalog, going), *held_warnings(catalog, going)])
    warnings += await asyncio.to_thread(staying_shares, catalog, {*contents, *unlisted} if erase else {*gone})
    if count := await asyncio.to_thread(lambda: sum(not catalog.references(cid) for cid in unlisted)):
        warnings.append(f"this includes {counted(count, 'object')} of that name that this home no longer lists")
    warnings += [
        f"the version of {note.name} from {date_text(note.put_ms)} only leaves its history, for good: "
        "its content stays stored as another version"
        for _, note in repeats
    ]

    stored = await asyncio.to_thread(lambda: {cid for cid in gone if cid not in queued or catalog.references(cid)})
    # Heads, logs and packs are not read through their manifests.
    online = [cid for cid in gone if not (going[cid] and all(each.role.is_exclusive for each in going[cid]))]
    readable = Offline() if stored and not erase else None

    def explained(plan: RemovalPlan) -> RemovalPlan:
        asked.append(plan)
        taken = {cid: [one.name for one in each] for cid, each in going.items()}
        return replace(plan, names=taken, warnings=warnings, readable=readable)

    listed, plan = (
        [cid for cid in contents if not erase or references[cid]],
        RemovalPlan([], 0, 0, 0, 0, None, [], []),
    )
    async with (
        recording(client, [*contents, *unlisted], erase=erase, wait_ms=ERASE_AFTER_MS, online=online),
        on_purpose(client, going),
    ):
        if listed or not (erase or repeats):
            repack = (lambda plan: False) if erase else confirm_repack  # the purge does it
            with _saying_so_unless(asked):
                plan = await client.remove(
                    listed,
                    confirm=lambda plan: confirm(explained(plan)),
                    progress=progress,
                    which=which,
                    confirm_repack=repack,
                    is_undoable=True,
                    must_be_undoable=not erase,
                )
        elif not confirm(explained(plan)):
            raise InputError(f"nothing was {'erased' if erase else 'removed'}", hint="pass --yes to confirm")
        for version in repeats:
            await asyncio.to_thread(catalog.histories.drop_runs, *version)
            client.batching.changed()
        if lost := [each for each in earlier.tombstones if not catalog.deleted.of(CID(each.content))]:
            await asyncio.to_thread(catalog.deleted.add, lost)  # only a restore point knew their segments
    plan = explained(plan)
    if erase:
        plan = await _erase(client, [*contents, *unlisted], earlier, plan, confirm_repack, progress)
    elif online:
        found, offline = await _take_offline(client, online, stored, confirm_repack)
        if problems := _problems(found, [cid for cid in online if cid in stored]):
            message = f"it is removed, but not offline yet: {'; '.join(problems)}"
            raise UnavailableError(message, hint=HOW_TO_FINISH.format("dds catalog sync"))
        indexed = {at for cid in online for at in found.indexed.get(cid, ())}
        repacked = indexed - await asyncio.to_thread(catalog.terms.needed, indexed) if indexed else indexed
        plan = replace(plan, readable=offline if stored or offline.notes else None, shared=max(0, plan.shared - len(repacked)))
    return await _with_undo(client, plan)


@contextmanager
def _saying_so_unless(asked: Sequence[RemovalPlan]) -> Iterator[None]:
    """Nothing changes before a plan is confirmed, and an error until then says so."""
    try:
        yield
    except DDSError as error:
        if not asked and "nothing was" not in error.message:
            error.message += "; nothing was removed"
            error.args = (error.message,)
        raise


def _harm_to_sites(parts: Sequence[SitePart], whole: Collection[str]) -> list[str]:
    """A site that the user has named gets one sentence, without the ContentIDs of its parts."""
    named = sorted({each.site for each in parts if each.site in whole and each.role != "old"})
    return [
        *(f"this takes the address and the live version of the site {each}, so the site goes offline" for each in named),
        *harm_to_sites([each for each in parts if each.site not in whole]),
    ]


async def with_readable_note(
    client: ClientSession, done: Publication, command: Callable[[str], str] = "dds {}".format
) -> Publication:
    """Take the old versions offline that a publisher has dropped on purpose, and say who can still read them.

    `command` makes a command line of the words after `dds`.
    """
    if not (done.withdraws and done.removed):
        return done
    catalog = client.catalog

    def queue() -> None:
        for cid in done.removed:
            put_ms = max((each.entry.put_ms for each in catalog.deleted.of(cid)), default=0)
            catalog.removed.begin_withdrawal(cid, max(client.network.now_ms(), put_ms + REPACKS_MS_MAX))

    await asyncio.to_thread(catalog.database.batch, "recording a removal", queue)
    found, offline = await _take_offline(client, done.removed, done.removed)
    if problems := _problems(found, done.removed):
        message = f"the site is published, but its old versions are not offline yet: {'; '.join(problems)}"
        raise UnavailableError(message, hint=HOW_TO_FINISH.format(command("catalog sync")))
    notes = [f"{counted(len(offline.withdrawn), 'old version')} went offline"] if offline.withdrawn else []
    notes += [f"{cid_text(cid)}: {why}" for cid, why in offline.readable.items()]
    return replace(done, notes=[*done.notes, *notes, *offline.notes])


async def _take_offline(
    client: ClientSession,
    contents: Sequence[CID],
    stored: Collection[CID],
    confirm_repack: Callable[[CompactionResult], bool] = lambda plan: True,
) -> tuple[Withdrawn, Offline]:
    """The withdrawals are queued already. Those that are not `stored` were waiting for their upload."""
    notes = await _stop_serving(client, contents)  # first, because the nodes may not answer
    found = await withdraw_queued(client, is_awaited=True)
    readable = await _purge_indexed(
        client, {cid: found.indexed[cid] for cid in contents if cid in found.indexed}, confirm_repack
    )
    readable |= {cid: found.staying[cid] for cid in contents if cid in found.readable}
    readable |= await asyncio.to_thread(_kept, client.catalog, contents)  # another home has just put it again
    if any(cid in found.problems and cid not in stored for cid in contents):
        notes.append("nodes that have got a part of its upload may serve that until the daemon reaches them")
    withdrawn = [cid for cid in contents if cid in stored and cid not in readable and cid not in found.problems]
    return found, Offline(True, withdrawn, readable, [*notes, *_missed(found)])


async def _purge_indexed(
    client: ClientSession, indexed: Mapping[CID, Sequence[SegmentID]], confirm: Callable[[CompactionResult], bool]
) -> dict[CID, str]:
    """A segment's pointers end only with its rent. Returns the objects whose files can still be read, and why."""
    if not indexed:
        return {}
    purged = await purge_unasked(client, confirm)
    left = await asyncio.to_thread(client.catalog.terms.needed, {at for each in indexed.values() for at in each})
    why = "; ".join([*purged.problems, *purged.notes]) or "run: dds compact --purge"
    text = f"its indexed files stay readable by their own CIDs until their segments are repacked ({why})"
    return {cid: text for cid, segments in indexed.items() if left.intersection(segments)}


def _kept(catalog: Catalog, contents: Sequence[CID]) -> dict[CID, str]:
    left = {cid: catalog.references(cid) for cid in contents}
    return {cid: f"it stays stored as {', '.join(each.name for each in some)}" for cid, some in left.items() if some}


def _problems(found: Withdrawn, contents: Sequence[CID]) -> list[str]:
    return [f"{cid_text(cid)} is still served: {found.problems[cid]}" for cid in contents if cid in found.problems]


def _missed(found: Withdrawn) -> list[str]:
    text = f"{counted(len(found.missed), 'holder')} did not answer, and may serve it for minutes after coming back"
    return [text] if found.missed else []


async def _with_undo(client: ClientSession, plan: RemovalPlan) -> RemovalPlan:
    deleted = client.catalog.deleted
    tombstones = await asyncio.to_thread(
        lambda: [each for cid, names in plan.names.items() for each in deleted.of(cid) if each.entry.name in names]
    )
    try:
        found = await examine(client, tombstones)
    except DDSError:  # the removal stands
        return replace(plan, restorable=tombstones)
    readable = plan.readable
    if found.gone and not found.tombstones:  # it had expired, and nodes have deleted it
        readable = None
    until_ms = min(found.until_ms.values(), default=None)
    return replace(plan, restorable=found.tombstones, restorable_until_ms=until_ms, readable=readable)


async def _erase(
    client: ClientSession,
    contents: Sequence[CID],
    earlier: Earlier,
    plan: RemovalPlan,
    confirm: Callable[[CompactionResult], bool],
    progress: Callable[[Progress], None],
) -> RemovalPlan:
    await _stop_serving(client, contents)  # first, because the nodes may not answer
    found, ledger = await withdraw_queued(client, is_awaited=True), client.network.configured_ledger()
    catalog, purged = client.catalog, CompactionResult()
    # What has no tombstone may be a part of another object, or a post that could not be stored. Only the purge shows that.
    is_unknown = not await asyncio.to_thread(lambda: any(map(catalog.deleted.of, contents)))
    try:
        is_due = await hasten_doubtful(client, contents, every=is_unknown) or not found.indexed.keys().isdisjoint(contents)
        is_due |= is_unknown and await asyncio.to_thread(is_log_due, catalog, client.network.now_ms())
        if ledger is not None and not is_due:
            await limit_erased(client.network, catalog, ledger)
    except DDSError as error:
        is_due, purged = False, CompactionResult(problems=[error.message])
    if is_due:
        with unattended(catalog.path, "purging removed data"):  # nobody is asked for this quote
            purged = await purge_due(client, bytes_max=UNLIMITED_BYTES, confirm=confirm, progress=progress, only_erased=True)
    unaware = await _stop_serving(client, contents)  # their parts could be read until the withdrawal or the repack
    kept = await asyncio.to_thread(_kept, client.catalog, contents)
    whys = found.staying | kept
    known = found.seen | {note.cid for note in plan.contents}
    withdrawn = [cid for cid in contents if cid in found.done and cid in known and cid not in kept]
    for cid in set(found.done).intersection(contents) - kept.keys():
        if cid not in known:
            whys[cid] = "only another publisher has stored it" if cid in whys else "nodes serve nothing under this ContentID"
        elif whole := await _container(client, cid):
            whys[cid] = f"it stays stored as a part of {whole}"
            if len(contents) == 1 and not plan.contents:
                raise InputError(whys[cid], hint="store a version without it, and then erase each version that has it")
    staying = [f"{cid_text(cid)}: {whys[cid]}" for cid in contents if cid in whys] + ([] if purged.problems else purged.notes)
    problems = [*earlier.doubts, *_problems(found, contents)]
    problems += [f"a shared segment is not repacked yet: {each}" for each in purged.problems]
    staying += [*earlier.notes, *unaware, *_missed(found)]
    date_ms = purge_by_ms = None
    if (
        ledger is not None
        and not (problems or purged.unpurged)
        and set(withdrawn) - whys.keys()
        and (params := await ledger.find(PARAMS))
    ):
        now_ms = client.network.now_ms()
        date_ms = gone_by_ms(now_ms, params.grace_ms, await _binding_notice_ms(client, params))
        if await asyncio.to_thread(_awaits_purge, catalog, withdrawn):
            purge_by_ms = now_ms + PURGE_WITHIN_MS
    return replace(plan, compaction=purged, erasure=Erasure(withdrawn, date_ms, staying, problems, purge_by_ms))


def _awaits_purge(catalog: Catalog, erased: Sequence[CID]) -> bool:
    return bool(
        catalog.care.due_ms(LOG_PURGE) or catalog.terms.needed(at for cid in erased for at in catalog.removed.segments(cid))
    )


async def _binding_notice_ms(client: ClientSession, params: Params) -> int:
    """A working key's erasure does not shorten its notice period, or a thief's would."""
    account = client.network.key.public
    key, chosen = await client.ledger().find_many([(WORKING_KEYS, account), (NOTICES, account)])
    return 0 if key is None else notice_epochs(params, chosen, params.epoch_of(client.network.now_ms())) * params.epoch_ms


async def _stop_serving(client: ClientSession, contents: Sequence[CID]) -> list[str]:
    """Tell the home's own servers. Returns a sentence if that fails."""
    client.note_removed(contents)
    try:
        await asyncio.to_thread(drop_copies, client.home, (cid for cid in contents if not client.catalog.references(cid)))
    except DDSError as error:
        return [f"this home's gateway may serve it for 10 minutes, unless you restart it: {error.message}"]
    return []


async def _container(client: ClientSession, cid: CID) -> str:
    """Name a listed object that has this block. After a purge its segment shows that, and before one the manifests do."""
    catalog = client.catalog

    def neighbours(segment: SegmentID) -> list[ContentNote]:
        return catalog.contents_of(each for each in catalog.terms.users([segment])[0][segment] if codec_of(each) != RAW)

    waiting = await asyncio.to_thread(catalog.removed.segments, cid)
    for segment in await asyncio.to_thread(catalog.segments_with, cid):
        notes = await asyncio.to_thread(neighbours, segment)
        if notes and segment in waiting:
            notes = await having_block(client.network, catalog, segment, cid, notes)
        if notes:
            return f"{notes[0].name or cid_text(notes[0].cid)}, or of an object that is stored with it"
    return ""


def _chosen(
    content: CID,
    references: Sequence[Reference],
    force: Collection[Role],
    sites: Collection[str],
    names: Collection[str] | None,
) -> Sequence[Reference]:
    """Raises InputError if the object does not have one of the `names`."""
    if missing := {each.removeprefix(SHARED_PREFIX) for each in names or ()} - {each.name for each in references}:
        raise InputError(f"{cid_text(content)} is not stored as {min(missing)}", hint="list its names with: dds list")
    named = [each for each in references if each.name in (names or ())]
    if of_sites := [each for each in references if each.owner in sites]:
        adopted = [each for each in references if each.name == cid_text(content)]  # a build server's
        return united([*of_sites, *adopted, *named])
    if own := puts(references):
        forced = [each for each in references if each.role != Role.PUT and each.role in force]
        return united([*(own if names is None else named), *forced])
    return references


def _several_names(going: Mapping[CID, Sequence[Reference]], by_name: Collection[CID]) -> Iterator[str]:
    for content, references in going.items():
        if content not in by_name and len(named := puts(references)) > 1:
            shown = [each.name + (f" (put until {date_text(each.until_ms)})" if each.until_ms else "") for each in named]
            yield (
                f"{cid_text(content)} has {len(named):,} names, and this removes all of them: {', '.join(shown)}; "
                "to remove only one, give that name"
            )


def _last_of_sources(catalog: Catalog, going: Mapping[CID, Sequence[Reference]]) -> Iterator[str]:
    """A history's name does not show that several machines or paths depend on it."""
    losing = {(content, each.name) for content, references in going.items() for each in puts(references)}
    for name in sorted({name for _, name in losing}):
        for history in (each for each in catalog.histories.named(name) if len(each.by_source) > 1):
            for source, own in history.by_source.items():
                if (own.newest.content, name) in losing:
                    which = "every" if all((each.content, name) in losing for each in own.versions) else "the last"
                    where = catalog.histories.machine().describe(source)
                    yield f"this removes {which} version of {printable(history.only(source).label)}, from {where}"


def _last_versions(catalog: Catalog, going: Mapping[CID, Sequence[Reference]], gone: Collection[CID]) -> Iterator[str]:
    """An unchanged path has its old ContentID when it is put again, so "the old version" may be the only one."""
    for name in sorted({each.name for content in gone for each in puts(going[content])}):
        sources = catalog.histories.of(note.cid for note in catalog.called(name))
        losing = {content for content in sources if any(each.name == name for each in going.get(content, ()))}
        kept = {path for content in sources.keys() - losing for path in sources[content]}
        lost = {path for content in losing.intersection(gone) for path in sources[content]} - kept
        if losing == sources.keys():
            yield f"this is the last stored version of {name}" if len(losing) == 1 else f"this removes every version of {name}"
        elif all(sources.values()):  # an object of unknown source may be a version of any path
            paths = sorted(valid_name(each.path) for each in catalog.histories.named(name) if each.id in lost)
            yield from (f"this is the last stored version of {path}" for path in paths)
