"""The steps of a succession that follow the catalog: objects, posts, private keys, and segments that nothing lists.

Source: docs/spec/keys.md, "Succession".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from msgspec.structs import replace

from dds.client.buckets.finding import read_what_is_left
from dds.client.keys.succession import Succession
from dds.client.objects.removal import Release
from dds.client.objects.revival import Reviver
from dds.client.replicated.log.replay import Logged
from dds.client.stores.catalog.points import SCOPE
from dds.client.stores.catalog.sync import LABEL
from dds.client.stores.packs import InternalPacks
from dds.content.private import REVOKED_SECRETS, SECRET_PREFIX, Keys, bequest
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    DDSError,
    FormatError,
    InsufficientBalance,
    LinkDown,
    NotEnoughNodes,
    OverLimit,
    RemoteError,
    StorageError,
    UnavailableError,
)
from dds.primitives.ids import SegmentID
from dds.primitives.text import counted
from dds.protocol._references import Role
from dds.protocol.catalog import overlay, references_of, with_references
from dds.runtime.dates import date_text
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import unpack_needs
from dds.wire import catalog as wire
from dds.wire.catalog import Changes, Entry

LATER_POINTS_MAX: Final = 16  # read after a theft; the owner's come first
UNVERIFIED_MAX: Final = 100_000  # entries
UNVERIFIED_S_MAX: Final = 600.0  # for reading one state that a thief may have written
NAMES_SHOWN_MAX: Final = 10
POSTS_LOG: Final = "the key's log of small objects"
UNLISTED_DATA: Final = (
    "to find paid data that no catalog has named, run 'dds catalog check'; it takes a thief's for that of another home"
)
OUTAGES: Final = (NotEnoughNodes, RemoteError, LinkDown, StorageError, InsufficientBalance)  # they say nothing about the data


async def read_catalog(succession: Succession, cached: Changes) -> Changes:
    """Return the old catalog that can be trusted. After a theft, note what later states add as unverified."""
    if succession.since_ms is None:
        try:
            return await _read_head(succession, cached)
        except DDSError as error:
            succession.problems.append(f"the catalog on the network: {error.message}")
            return cached
    point, later = await succession.points(SCOPE)
    trusted = Changes()
    try:
        if point is not None:
            trusted = await _read_point(succession, point.note)
            succession.notes.append(f"objects are as at the restore point of {date_text(point.time_ms)}")
    except DDSError as error:
        succession.problems.append(f"the catalog's restore point: {error.message}")
    for each in later[:LATER_POINTS_MAX]:
        async with distrusting(succession, "a later restore point"):
            note_unverified(succession, await _read_point(succession, each.note))
    async with distrusting(succession, "the key's last catalog"):
        note_unverified(succession, await _read_head(succession, {}))
    return trusted


@asynccontextmanager
async def distrusting(succession: Succession, what: str) -> AsyncIterator[None]:
    """After a theft, nothing that the block reads can stop the succession. An outage leaves it unfinished."""
    if succession.since_ms is None:
        yield
        return
    try:
        async with asyncio.timeout(UNVERIFIED_S_MAX):
            yield
    except OUTAGES as error:
        succession.problems.append(f"{what}: {error.message}")
    except (DDSError, TimeoutError, ValueError, OverflowError):
        succession.notes.append(f"{what} cannot be read, so what was stored after the restore point may be missing")


async def _read_head(succession: Succession, if_absent: Changes) -> Changes:
    key = succession.old.heads.key(LABEL)
    if (record := await succession.new.heads.resolve(key.name, thorough=True)) is None:
        return if_absent
    root = wire.open_root(key.signer.seed, record.note)
    return overlay([*await _read_packs(succession, [CID(each.content) for each in root.packs]), root.tail], is_complete=True)


async def _read_point(succession: Succession, note: bytes) -> Changes:
    return overlay(await _read_packs(succession, [CID(each[0]) for each in wire.decode_pointers(note)]), is_complete=True)


async def _read_packs(succession: Succession, packs: Sequence[CID]) -> list[Changes]:
    new = succession.new
    found = await succession.inherit(packs)
    layers = []
    for pack in dict.fromkeys(packs):
        if pack not in found:
            raise succession.failed[pack]
        sealed = await InternalPacks(new.network, new.catalog, new.storing).read(pack, (), wire.PACK_BYTES_MAX)
        layers.append(await asyncio.to_thread(wire.open_pack, succession.old.heads.key(LABEL).signer.seed, sealed))
        succession.obsolete.add(pack)  # only now: a forged point may name any object
    return layers


def note_unverified(succession: Succession, catalog: Changes) -> None:
    """Take only names and salts from its entries. A forged date or setting would spend the heir's money."""
    now_ms = succession.new.network.now_ms()
    rows = _rows(catalog, wire.CONTENT_KEY)
    for raw in _rows(catalog, wire.TOMBSTONE_KEY).values():
        with suppress(FormatError):
            if (removed := wire.decode_tombstone(raw)).removed_ms > (succession.since_ms or 0):
                rows.setdefault(removed.content, wire.encode(removed.entry))
    for key, raw in rows.items():
        if key not in succession.entries and len(succession.unverified) < UNVERIFIED_MAX:
            with suppress(FormatError, ValueError):
                cid_text(CID(key))
                said = wire.decode_entry(raw)
                bare = Entry(said.name, said.size_bytes, said.class_name, said.kind, min(max(0, said.put_ms), now_ms))
                references = [each._replace(put_ms=0, until_ms=0) for each in references_of(said)]
                succession.entries[CID(key)] = with_references(replace(bare, private=said.private), references)
                succession.unverified.add(CID(key))


async def inherit_catalog(succession: Succession, trusted: Changes) -> None:
    """Anchors and packs are left to the steps of their sites and stores."""
    entries = {CID(key): wire.decode_entry(raw) for key, raw in _rows(trusted, wire.CONTENT_KEY).items()}
    succession.entries |= entries
    succession.unverified -= entries.keys()
    succession.secrets = _rows(trusted, wire.SECRET_KEY)
    catalog = succession.new.catalog
    tombstones = [*map(wire.decode_tombstone, _rows(trusted, wire.TOMBSTONE_KEY).values())]
    await _pass_keys(succession, [each.private for each in (*succession.entries.values(), *(one.entry for one in tombstones))])
    await asyncio.to_thread(catalog.deleted.add, tombstones)
    others = {key: value for key, value in trusted.items() if key.startswith((wire.PINS_KEY, wire.PRIVATE_NAME_KEY))}
    await asyncio.to_thread(SyncState(catalog.database).adopt_rows, others)
    posts_log = await succession.old.posts.anchor()
    await succession.keep({cid: each for cid, each in entries.items() if _is_plain(each) and cid != posts_log})
    succession.obsolete_rooms.add(succession.old.heads.key(LABEL).anchor.segment)


async def inherit_unverified(succession: Succession) -> None:
    """List what only a later state names. Call it last, so that no forged entry takes the place of a true one."""
    state = SyncState(succession.new.catalog.database)
    unlisted = succession.unverified - (await asyncio.to_thread(state.entries, succession.unverified)).keys()
    unlisted -= {
        *succession.obsolete,
        *(each.content for each in await asyncio.to_thread(succession.new.catalog.deleted.since)),
    }
    named = {cid: [each for each in references_of(succession.entries[cid]) if not each.role.is_exclusive] for cid in unlisted}
    entries = {}
    for content, found in (await succession.inherit(sorted(cid for cid in named if named[cid]))).items():
        if not succession.obsolete_rooms.isdisjoint(unpack_needs(found.needs or b"")):
            continue
        said = succession.entries[content]
        private = said.private and (*said.private[:2], min(max(0, said.private[2]), found.size_bytes))
        entries[content] = with_references(replace(found, put_ms=said.put_ms, private=private), named[content])
    await asyncio.to_thread(state.adopt, entries)
    _note_later(succession, [f"{each.name[:80]} ({cid_text(content)})" for content, each in entries.items()])


async def inherit_posts(succession: Succession) -> None:
    """Pack the old key's log of posts, as the heir."""
    succession.obsolete_rooms.add(succession.old.posts.log.key.anchor.segment)
    async with distrusting(succession, POSTS_LOG):
        await _pack_posts(succession, await _read_posts(succession))


async def empty_posts(succession: Succession) -> None:
    """Pack what other homes have posted until the old log was released. Then empty it, or it would serve erased posts."""
    records = await _read_posts(succession)
    await _pack_posts(succession, records)
    await succession.new.catalog_sync.sync(with_point=True)
    log = succession.old.posts.log
    contents = [each.content for each in log.posts_in(records)]
    listed = await asyncio.to_thread(succession.new.catalog.contents_of, contents)
    if records and len(listed) == len(contents) and not succession.problems:  # truncating has no notice period
        with suppress(DDSError):  # it ends with its notice anyway
            await log.drop(records)


async def _read_posts(succession: Succession) -> list[Logged]:
    log = succession.old.posts.log
    try:
        if succession.since_ms is None and await log.logs.extent(log.key) is not None:
            await log.close()
            await log.open()  # this fences the other homes
        found = await read_what_is_left(succession.old, log.key)
    except NotEnoughNodes as error:
        succession.problems.append(f"{POSTS_LOG}: {error.message}")
        return await log.logs.glimpse(log.key) if succession.gives_up else []
    if found is None:
        return await log.logs.glimpse_lapsed(log.key)
    if found.gaps:
        report = succession.problems if found.silent else succession.notes
        report.append(f"{POSTS_LOG} lacks {counted(sum(map(len, found.gaps)), 'record')}")
    return found.records


async def _pack_posts(succession: Succession, records: Sequence[Logged]) -> None:
    posts = succession.old.posts.log.posts_in(records)
    await _pass_keys(succession, [each.entry.private for each in posts])
    anchor_ms = await succession.old.posts.term.ends_ms()
    if succession.since_ms is None:  # the anchor may have been released already
        anchor_ms = max([anchor_ms, *(each.entry.ends_ms for each in posts)])
    else:  # a forged record must not rename or extend a true object
        posts = await asyncio.to_thread(lambda: [each for each in posts if not succession.new.catalog.content(each.content)])
    try:
        refused = await succession.new.posts.inherit(posts, anchor_ms)
    except (UnavailableError, OverLimit) as error:  # the log has their only copies, so it must stay
        succession.problems.append(f"{POSTS_LOG}: {error.message}")
        return
    succession.problems += [f"{each.entry.name[:80]}: nodes withhold or refuse it" for each in refused]
    if succession.since_ms is not None:
        _note_later(succession, [f"{each.entry.name[:80]} ({cid_text(each.content)})" for each in posts])


async def inherit_unlisted(succession: Succession) -> None:
    """Pass on the other segments that the ledger's history names: removed objects, and what no catalog has yet."""
    estate = succession.estate
    await estate.read_history()
    own = {at for at, epoch in estate.first_epochs.items() if epoch <= estate.since_epoch}
    since = estate.since
    for each in await asyncio.to_thread(succession.new.catalog.deleted.since):  # the owner's, in the epoch of the theft
        since["unsponsored"] -= {*unpack_needs(each.entry.needs or b""), *each.erased_from}
    since["unsponsored"] -= estate.given_up
    if succession.since_ms is not None:  # a thief may have paid for these again; what the heir lists stays
        await estate.look_up(own)
        succession.obsolete_rooms |= estate.given_up | {at for at in own & estate.entries.keys() if estate.entries[at].room}
        succession.notes.append(UNLISTED_DATA)
    await succession.move(own & since["unsponsored"])
    await succession.move(own - since["unsponsored"], take_back=False)
    await _revive(succession, since["refund"] | since["returned"])


async def _revive(succession: Succession, ended: set[SegmentID]) -> None:
    """What has expired since the theft may have lacked only the money that the thief took."""
    new = succession.new
    due = [cid for cid, each in succession.inherited.items() if not ended.isdisjoint(unpack_needs(each.needs or b""))]
    listed = [
        each.cid for each in await asyncio.to_thread(new.catalog.contents_of, due) if each.cid not in succession.unverified
    ]
    reviver = Reviver(new.network, new.catalog, new.ledger())
    revived = await reviver.pay_again(await reviver.ended(listed), "", lambda offer: True)
    succession.problems += [f"{row.name}: {row.problem}" for row in revived.contents if row.problem]


async def release_obsolete(succession: Succession) -> None:
    new = succession.new
    found = await succession.inherit(succession.obsolete)
    segments = succession.obsolete_rooms.union(*(unpack_needs(each.needs or b"") for each in found.values()))
    segments -= await asyncio.to_thread(new.catalog.terms.needed, segments)
    await succession.move(segments, take_back=False)
    await Release(new.ledger(), new.network.key, new.catalog, new.network, exclusive=segments).run(segments)


async def _pass_keys(succession: Succession, privates: Iterable[tuple[bytes, str, int] | None]) -> None:
    keys = Keys(succession.old.network.key.seed, lambda name: succession.secrets.get(name, b""))
    if succession.is_revocation:  # its seed also opens what no catalog has listed
        salts = [name.removeprefix(SECRET_PREFIX) for name in succession.secrets if name.startswith(SECRET_PREFIX)]
        passed = bequest(keys, salts, is_exposed=True)
        passed[REVOKED_SECRETS] = succession.secrets.get(REVOKED_SECRETS, b"") + succession.old.network.key.seed
    else:
        # The heir's catalog may know better: a further home can follow after a revocation.
        salts = await asyncio.to_thread(
            lambda: [each[0] for each in privates if each and not succession.new.keys.key_of(each[0])]
        )
        passed = bequest(keys, salts, is_exposed=False)
    await asyncio.to_thread(succession.new.catalog.secrets.put, passed)


def _note_later(succession: Succession, names: Sequence[str]) -> None:
    if names:
        shown = ", ".join(sorted(names)[:NAMES_SHOWN_MAX]) + ", ..." * (len(names) > NAMES_SHOWN_MAX)
        succession.notes.append(
            f"kept {counted(len(names), 'object')} from after the restore point; remove what is not yours: {shown}"
        )


def _is_plain(entry: Entry) -> bool:
    return any(not each.role.is_exclusive or each.role == Role.ANCHOR for each in references_of(entry))


def _rows(catalog: Changes, kind: bytes) -> dict[bytes, bytes]:
    return {key[1:]: value for key, value in catalog.items() if value is not None and key.startswith(kind)}
