"""The steps of a succession that follow the catalog: objects, what was erased, and segments that nothing lists.

protocol/inheriting.py decides what is kept. Source: docs/spec/keys.md, "What is kept".
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from dds.client.erasing import purge_due
from dds.client.keys.catalogs import (
    OUTAGES,
    entries_in,
    note_entries,
    rows_of,
    tombstones_in,
)
from dds.client.keys.differences import changes_of_live, removed_text, stored_text
from dds.client.keys.plan import Aspect
from dds.client.keys.succession import Succession
from dds.client.maintenance.compaction.compaction import UNLIMITED_BYTES
from dds.client.objects.planner import Planner
from dds.client.objects.revival import Reviver
from dds.client.payment.books import read_books
from dds.client.stores.catalog.reading import LABEL
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import NotEnoughNodes, NotFoundError
from dds.primitives.ids import SegmentID
from dds.protocol.catalog import references_of, with_references
from dds.protocol.inheriting import stored_as
from dds.protocol.keeping import live_pins
from dds.protocol.references import ADDRESS_PREFIX, Reference, Role
from dds.protocol.restoring import reference_of
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import unpack_needs
from dds.wire import catalog as wire
from dds.wire.catalog import Changes, Entry, Tombstone

NAMES_SHOWN_MAX: Final = 10
UNLISTED_DATA: Final = (
    "'dds catalog check' finds paid data that no catalog has listed. It cannot tell a thief's from that of your other homes"
)


def erased_since(succession: Succession) -> dict[CID, list[Tombstone]]:
    """The objects that were erased after the restore point and are not listed again, with their tombstones."""
    removals = _removals(succession)
    erased = {cid: some for cid, some in removals.items() if any(each.is_erased for each in some)}
    return {cid: some for cid, some in erased.items() if _live(succession, cid) is None}


def _removals(succession: Succession) -> dict[CID, list[Tombstone]]:
    removals = defaultdict[CID, list[Tombstone]](list)
    for each in succession.later.tombstones.values():
        removals[CID(each.content)].append(each)
    return removals


def _live(succession: Succession, content: CID) -> Entry | None:
    if succession.since_ms is None:
        return succession.entries.get(content)
    return succession.later.live(content, succession.new.network.now_ms())


async def inherit_catalog(succession: Succession, trusted: Changes, *, is_late: bool = False) -> dict[CID, Entry]:
    """List the trusted objects, and find the unverified ones. It spends nothing. Returns all that it has inherited.
    Anchors and packs are left to the steps of their sites and stores. `is_late`: a further home may be an old copy.
    """
    if not succession.entries:
        note_entries(succession, trusted)
    await _pass_records(succession, trusted)
    posts_log = await succession.old.posts.anchor()
    plain = {
        cid: with_references(entry, references)
        for cid, entry in succession.entries.items()
        if cid != posts_log and cid not in succession.obsolete and (references := _plain_references(succession, cid))
    }
    found = await succession.inherit(plain)
    for content in plain.keys() - found.keys():
        _blame_outage(succession, content)
    kept = {cid: _with_copy(succession, cid, plain[cid], found[cid]) for cid in plain if cid in found}
    succession.later_listed = {cid: kept[cid] for cid in kept.keys() & succession.unverified}
    listed = {cid: kept[cid] for cid in kept.keys() - succession.unverified}
    for content in sorted(plain.keys() - found.keys()):
        error = succession.failed[content]
        is_gone = isinstance(error, NotFoundError) or (content in succession.unverified and not isinstance(error, OUTAGES))
        is_live = not is_late and _live(succession, content) is not None
        if is_live or not is_gone:
            (succession.notes if is_gone else succession.problems).append(f"{plain[content].name}: {error.message}")
        if content not in succession.unverified and (is_live or not is_gone):
            listed[content] = plain[content]
        elif not is_gone:  # if the owner gives up, it is listed with the segments that its entry names
            succession.later_listed[content] = replace(plain[content], needs=succession.later.entries[content].needs)
    await succession.list_entries(listed)
    _name_differences(succession, entries_in(trusted), kept | listed | succession.later_listed, tombstones_in(trusted))
    succession.obsolete_rooms.add(succession.old.heads.key(LABEL).anchor.segment)
    return kept


async def _pass_records(succession: Succession, trusted: Changes) -> None:
    """Tombstones, keys, pins and private names. What stays erased leaves `entries`."""
    catalog = succession.new.catalog
    entries = succession.entries
    erased = {} if succession.with_erased else erased_since(succession)
    for content in erased:
        entries.pop(content, None)
    # A tombstone is outdated once its reference is listed again, as after a restore.
    again = {(cid, each.key) for cid in succession.later.entries.keys() - erased for each in references_of(entries[cid])}
    tombstones = [each for each in tombstones_in(trusted) if (each.content, reference_of(each).key) not in again]
    tombstones += [each for some in erased.values() for each in some]
    for each in tombstones:
        segments = {*unpack_needs(each.entry.needs or b""), *map(SegmentID, each.erased_from)}
        succession.removed_segments |= segments
        if each.is_erased and succession.since_ms is not None and each.content not in succession.entries:
            succession.left_erased.setdefault(CID(each.content), set()).update(segments)
    succession.secrets = rows_of(trusted, wire.SECRET_KEY)
    named = (*succession.entries.values(), *(each.entry for each in (*tombstones, *succession.later.tombstones.values())))
    await succession.pass_keys(each.private for each in named)
    await asyncio.to_thread(catalog.deleted.add, tombstones)
    others = {key: value for key, value in trusted.items() if key.startswith((wire.PINS_KEY, wire.PRIVATE_NAME_KEY))}
    await asyncio.to_thread(SyncState(catalog.database).adopt_rows, others | succession.later.private_names)


def _plain_references(succession: Succession, content: CID) -> list[Reference]:
    """Those that no other step lists. An upload that is no longer listed was erased, and its store decides about it."""
    now = _live(succession, content)
    live = {each.key for each in (references_of(now) if now else ())}
    found = []
    for each in references_of(succession.entries[content]):
        is_foreign = each.role == Role.ADDRESS and each.owner.startswith(ADDRESS_PREFIX)
        if each.role == Role.UPLOAD and each.key not in live:
            said = succession.later.entries.get(content) or succession.entries[content]
            succession.deleted_uploads[content] = {*unpack_needs(said.needs or b"")}
        elif not each.role.is_exclusive or each.role == Role.ANCHOR or is_foreign:
            found.append(each)
    return found


def _blame_outage(succession: Succession, content: CID) -> None:
    """An object is not gone while the segments that its last entry names cannot be read."""
    estate = succession.estate
    said = succession.later.entries.get(content)
    for at in unpack_needs((said and said.needs) or b""):
        if isinstance(estate.unread.get(at), OUTAGES) and estate.entries[at].sponsors:
            succession.failed[content] = NotEnoughNodes(estate.unread[at].message)


def _with_copy(succession: Succession, content: CID, entry: Entry, found: Entry) -> Entry:
    entry = replace(entry, needs=found.needs, holders=found.holders)
    if content in succession.unverified:
        private = entry.private and (*entry.private[:2], min(max(0, entry.private[2]), found.size_bytes))
        entry = replace(entry, size_bytes=found.size_bytes, class_name=found.class_name, kind=found.kind, private=private)
        entry = replace(entry, tier=found.tier)
    said = succession.later.entries.get(content)
    is_its_copy = said is not None and unpack_needs(said.needs or b"").keys() == unpack_needs(found.needs or b"").keys()
    return stored_as(entry, said) if said and is_its_copy else entry


def _name_differences(
    succession: Succession, before: Mapping[CID, Entry], kept: Mapping[CID, Entry], removed_before: Sequence[Tombstone]
) -> None:
    """Sites and stores name their own."""
    if succession.since_ms is None:
        return
    now_ms = succession.new.network.now_ms()
    removals = _removals(succession)
    was_removed = {each.content: each for each in removed_before}
    for content, entry in sorted({**succession.later.first, **before}.items(), key=lambda each: (each[1].name, each[0])):
        if not any(
            each.role in (Role.PUT, Role.ANCHOR) or each.owner.startswith(ADDRESS_PREFIX) for each in references_of(entry)
        ):
            continue
        then = before.get(content)
        now = _live(succession, content)
        is_erased = any(each.is_erased for each in removals.get(content, ()))
        if then and now:
            found = [*changes_of_live(then, now, kept.get(content, then))]
        elif content in succession.left_erased:
            found = [(Aspect.CONTENT, f"{removed_text(removals[content])}, and stays erased")]
        elif content not in succession.failed and content not in kept:
            continue  # the log of posts
        elif now is None:
            happened = [] if then else [stored_text(entry.put_ms, entry.private is not None, now_ms)]
            result = "it is back" if content in kept else "nodes no longer have it"
            aspect = Aspect.VISIBILITY if is_erased and content in kept else Aspect.CONTENT
            found = [(aspect, f"{', and '.join([*happened, removed_text(removals.get(content, ()))])}; {result}")]
        else:
            happened = [stored_text(entry.put_ms, entry.private is not None, now_ms)]
            if content in was_removed:
                happened = [f"{removed_text([was_removed[content]])}, and restored or stored again"]
            aspect = Aspect.VISIBILITY if content in was_removed and was_removed[content].is_erased else Aspect.CONTENT
            found = [(aspect, f"{happened[0]}; {'it is kept' if content in kept else 'nodes no longer have it'}")]
        for aspect, text in found:
            succession.plan.differ(aspect, entry.name, text, cid_text(content))


async def inherit_unverified(succession: Succession) -> None:
    """List what only a later state names. Call it last, so that no forged entry takes the place of a true one."""
    estate = succession.estate
    entries = {}
    for content, entry in succession.later_listed.items():
        needs = unpack_needs(entry.needs or b"").keys()
        if content not in succession.obsolete and succession.obsolete_rooms.isdisjoint(needs):
            entries[content] = entry
        if content not in succession.inherited:
            await succession.move(needs & (estate.early | estate.late.keys()))
    await succession.list_entries(entries)
    # These are claims about the time before the theft. They come last too, or one could hide a site or a version.
    catalog = succession.new.catalog
    removals = [each for each in succession.later.tombstones.values() if not each.is_erased or not succession.with_erased]
    removals = await asyncio.to_thread(lambda: [each for each in removals if not catalog.references(CID(each.content))])
    await succession.move({at for each in removals for at in unpack_needs(each.entry.needs or b"")}, take_back=False)
    await asyncio.to_thread(catalog.deleted.add, removals)


async def inherit_unlisted(succession: Succession) -> None:
    """Pass on the other segments that the ledger's history names: removed objects, and what no catalog has yet."""
    estate = succession.estate
    await estate.read_history()
    own = {at for at, epoch in estate.first_epochs.items() if epoch <= estate.since_epoch}
    released = estate.since["unsponsored"] - estate.given_up - succession.removed_segments
    released = released.difference(*succession.deleted_uploads.values())
    if succession.since_ms is not None:  # a thief may have paid for these again; what the heir lists stays
        await estate.look_up(own)
        succession.obsolete_rooms |= estate.given_up | {at for at in own & estate.entries.keys() if estate.entries[at].room}
        succession.notes.append(UNLISTED_DATA)
    await succession.move(own & released)
    await succession.move(own - released, take_back=False)
    new = succession.new
    listed = [each.cid for each in await asyncio.to_thread(new.catalog.contents_of, _expired(succession, succession.inherited))]
    reviver = Reviver(new.network, new.catalog, new.ledger())
    revived = await reviver.pay_again(await reviver.ended(listed), "", lambda offer: True)
    succession.problems += [f"{row.name}: {row.problem}" for row in revived.contents if row.problem]


def _expired(succession: Succession, entries: Mapping[CID, Entry]) -> list[CID]:
    """What has expired since the theft may have lacked only the money that the thief took."""
    ended = {at for name in ("refund", "refund-held", "returned") for at in succession.estate.since[name]}
    return [cid for cid, each in entries.items() if not ended.isdisjoint(unpack_needs(each.needs or b""))]


async def plan_revivals(succession: Succession, kept: Mapping[CID, Entry]) -> None:
    await succession.estate.read_history()
    entries = succession.estate.entries
    for content in _expired(succession, kept):
        entry = kept[content]
        if not all(entries[at].sponsors for at in unpack_needs(entry.needs or b"")):
            succession.plan.differ(Aspect.DATE, entry.name, "has expired; it is paid again", cid_text(content))
            await succession.plan.add_cost(succession.new, entry.size_bytes, max(entry.ends_ms or 0, entry.promised_ms))


async def adopt_pins(succession: Succession) -> None:
    """A killed run's scratch catalog is lost, with the pins of what it has stored. If this run has reused such a segment, no
    removal could release it. Call it only while the succession is unfinished: until then no home has the heir's key.
    """
    new = succession.new
    estate = succession.estate
    # A segment of the old key may have the pin of a home that has not sent its put yet.
    old = (estate.entries.keys() | estate.first_epochs.keys()) - estate.recovered
    segments = set(await asyncio.to_thread(new.catalog.terms.segments)) - old
    stored = await asyncio.to_thread(lambda: new.catalog.keeping.pins(new.catalog.holders(sorted(segments))))
    books = await read_books(new.ledger(), new.network.key.public, sorted(stored), new.network.now_ms)
    lost = {at: live_pins(books, new.network.key.public, at).difference(known) for at, known in stored.items()}
    await asyncio.to_thread(new.catalog.keeping.set_pins, {at: [*stored[at], *sorted(lost[at])] for at in lost if lost[at]})


async def release_obsolete(succession: Succession) -> None:
    new = succession.new
    found = await succession.inherit(succession.obsolete)
    segments = succession.obsolete_rooms.union(*(unpack_needs(each.needs or b"") for each in found.values()))
    segments -= await asyncio.to_thread(new.catalog.terms.needed, segments)
    await succession.move(segments, take_back=False)
    await Planner(new.ledger(), new.network.key, new.catalog, new.network, exclusive=segments).release(segments)


async def purge_erased(succession: Succession) -> None:
    """An erased object's bytes must not stay because the heir has taken back something in the same segment."""
    catalog = succession.new.catalog

    def queue(content: CID, segments: Collection[SegmentID]) -> bool:
        if catalog.references(content) or not (shared := catalog.terms.needed(segments)):
            return False
        catalog.removed.add(content, shared, succession.new.network.now_ms(), is_erased=True)
        return True

    erased = succession.left_erased | succession.deleted_uploads
    if await asyncio.to_thread(lambda: [cid for cid, segments in erased.items() if queue(cid, segments)]):
        purged = await purge_due(succession.new, bytes_max=UNLIMITED_BYTES, only_erased=True)
        succession.notes += [f"a segment still holds erased data: {each}; run: dds compact --purge" for each in purged.problems]
