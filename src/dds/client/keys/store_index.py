"""Builds the index that a store's heir begins with: the trusted state, and what later ones add. It spends nothing.

protocol/buckets/inheriting.py decides. Source: docs/spec/keys.md, "Stores".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace

from dds.client.buckets.bodies import READS_AT_ONCE
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.reader import SCAN_ROWS_MAX, Index
from dds.client.keys.plan import Aspect
from dds.client.keys.succession import Succession
from dds.client.replicated.log.keys import LogKey
from dds.client.results import PutOptions
from dds.client.stores.state import Gap
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, LimitError, RemoteError, UnavailableError
from dds.primitives.units import CHUNK_BYTES, MIB
from dds.protocol.buckets import inheriting
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.errors import BucketError
from dds.protocol.buckets.inheriting import Age, Change
from dds.protocol.buckets.restoring import Version
from dds.protocol.buckets.salvage import LostObject, reconcile
from dds.protocol.inherited_uploads import is_cid
from dds.protocol.lookup import Presence, after_failure
from dds.runtime.tasks import gather_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.home import private_directory
from dds.wire.buckets import LABEL_ENDING, PACK, PIECE, Extent, Object, Pack, Piece, PointNote, encode, object_key
from dds.wire.catalog import Changes

T = TypeVar("T")
UNVERIFIED_MARK: Final = "-unverified-"  # in the name of a bucket for what cannot be added to its own
# A state that a thief may have written can unpack to this much, and this many times what its layers have cost to store:
GROWTH_BYTES_MAX: Final = 256 * MIB
EXPANSION_MAX: Final = 100
ROW_BYTES: Final = 32  # counted for each row, besides its key and value
VERSIONS_AT_ONCE: Final = 4096  # their packs are inherited together
FORGERIES: Final = (FormatError, LimitError, ValueError, OverflowError)  # what reading a thief's rows may raise

VersionID = tuple[str, str, tuple[Extent, ...]]


def is_gone(error: DDSError) -> bool:
    """Whether waiting would not help."""
    return isinstance(error, FormatError | LimitError) or after_failure(error) is Presence.ABSENT


class _BoundedRows(BucketIndex):
    def __init__(self, directory: Path, bytes_max: int | None) -> None:
        super().__init__(directory)
        self.bytes_max = bytes_max
        self.applied_bytes = 0

    def apply(self, changes: Mapping[bytes, bytes | None], bodies: Mapping[bytes, bytes]) -> None:
        self.applied_bytes += sum(len(at) + len(it or b"") + ROW_BYTES for each in (changes, bodies) for at, it in each.items())
        if self.bytes_max is not None and self.applied_bytes > self.bytes_max:
            raise LimitError("the index is implausibly large")
        super().apply(changes, bodies)


class _OldPacks(BucketPacks):
    """The old key has no money, so the heir reads each layer, after it has inherited it."""

    def __init__(self, succession: Succession, name: str, heirs: BucketPacks, rows: _BoundedRows) -> None:
        super().__init__(succession.old, name, PutOptions())
        self._succession = succession
        self._heirs = heirs
        self._rows = rows

    async def read(self, content: bytes, start: int, stop: int | None) -> AsyncGenerator[bytes]:
        if not is_cid(content):
            raise FormatError("not a ContentID")
        if not await self._succession.inherit([CID(content)]):
            raise self._succession.failed[CID(content)]
        async with aclosing(self._heirs.read(content, start, stop)) as chunks:
            async for chunk in chunks:
                if self._rows.bytes_max is not None:
                    self._rows.bytes_max += EXPANSION_MAX * len(chunk)
                yield chunk


class InheritedIndex:
    """One state of the old store. `key`: of the old log. `packs`: the heir's. `bytes_max`: if a thief may have written it."""

    def __init__(self, succession: Succession, key: LogKey, packs: BucketPacks, bytes_max: int | None = None) -> None:
        self._succession = succession
        self._key = key
        self._packs = packs
        self._is_trusted = bytes_max is None
        self.rows = _BoundedRows(private_directory(succession.new.home.spool_dir), bytes_max)
        old_packs = _OldPacks(succession, key.label.removesuffix(LABEL_ENDING), packs, self.rows)
        self.view = Index(succession.old, key, self.rows, old_packs)
        self.view.finder.distrusts = not self._is_trusted
        self.is_whole = False
        self.added = set[tuple[str, str]]()  # bucket and key of the unverified objects
        self.outages: list[str] = []  # the unverified objects that were left out, although they may still exist
        self._trusted_packs: Collection[bytes] = ()
        self._placed = set[VersionID]()
        self._lost: dict[VersionID, str] = {}  # with the reason
        self._unverified_pieces = set[bytes]()

    def close(self) -> None:
        self.rows.close()

    def change(self, change: Callable[[Transaction], T]) -> T:
        transaction = Transaction(self.rows, self._succession.new.network.now_ms())
        result = change(transaction)
        self.rows.apply(transaction.changes, {})
        return result

    def apply_all(self, changes: Iterable[Changes]) -> None:
        with self.rows.applying():
            for each in changes:
                self.rows.apply(each, {})

    async def load(self, at: PointNote | None = None) -> list[Gap]:
        """Read the head, or a restore point. Returns what is unreadable or in doubt."""
        try:
            state = await (self.view.at_head(salvage=True) if at is None else self.view.at_point(at))
            gaps = [*state.unreadable, *state.doubts]
        except FORGERIES as error:
            if self._is_trusted:
                raise
            gaps = [Gap("a part of the index", error if isinstance(error, DDSError) else FormatError("it is invalid"))]
        self.rows.bytes_max = None
        self._succession.obsolete.update(map(CID, self.view.layers.whole))  # only these: a forged root may name any object
        self.is_whole = not gaps and (at is not None or bool(self.view.root.store))
        return gaps

    async def inherit_packs(self) -> list[LostObject]:
        """Also makes the index consistent, which a restore point need not be. A pack that may still exist stays."""
        needed = {CID(piece.pack) for _, piece in self.view.pieces() if piece.pack}
        found = await self._succession.inherit(sorted(needed))
        self._add_packs(found)
        failed = self._succession.failed
        gone = {each for each in needed - found.keys() if is_gone(failed[each]) or not self.view.pack(each)}
        if self._succession.since_ms is None:  # giving up data is left to a repair, which may rescue some
            gone -= self.view.packs().keys()
        fixes = reconcile(self.rows, lambda at, piece: piece.pack not in gone if piece.pack else bool(self.rows.body(at)))
        self.rows.apply(fixes.changes, {})
        self._trusted_packs = needed
        return fixes.lost_objects

    def _add_packs(self, contents: Iterable[CID]) -> None:
        for content in contents:
            if self.view.pack(content) is None:
                entry = replace(self._succession.inherited[content], holders=b"", needs=None)
                self.rows.apply({PACK + content: encode(Pack(entry.size_bytes, 0, entry))}, {})

    async def follow_moves(self, present: InheritedIndex, others: Sequence[InheritedIndex]) -> None:
        """Compaction has moved pieces since, and only their new packs were renewed. Reading a block proves its new place."""

        def moves() -> Iterator[tuple[bytes, Piece, list[tuple[InheritedIndex, Piece]]]]:
            with suppress(*FORGERIES):
                for at, now in present.view.pieces():
                    known = [(each, piece) for each in others if (piece := each.view.piece(at)) and piece.pack != now.pack]
                    if now.block and (same := [(each, piece) for each, piece in known if piece.block == now.block]):
                        yield at, now, same

        packs = await self._inherit_unverified({CID(now.pack) for _, now, _ in moves()})
        moved = (each for each in moves() if each[1].pack in packs)

        async def follow() -> None:
            for at, now, known in moved:
                if await self._holds(now):
                    for each, piece in known:
                        each.rows.apply({PIECE + at: encode(replace(piece, pack=now.pack, position=now.position))}, {})

        await gather_all([follow() for _ in range(READS_AT_ONCE)])

    async def _holds(self, piece: Piece) -> bool:
        with suppress(UnavailableError, RemoteError, *FORGERIES):
            return len(await self._packs.block(piece)) == piece.size
        return False

    async def _inherit_unverified(self, packs: set[CID]) -> set[CID]:
        """The store would release a file that a forged row calls a pack."""
        succession = self._succession
        files = {each.cid for each in await asyncio.to_thread(succession.new.catalog.contents_of, packs)}
        files |= {
            cid for cid in packs & succession.entries.keys() if not self._packs.is_pack_name(succession.entries[cid].name)
        }
        found = await succession.inherit(sorted(filter(is_cid, packs - (files - self.view.packs().keys()))))
        self._add_packs(found)
        return set(found)

    async def merge(self, later: Sequence[InheritedIndex], present: Sequence[InheritedIndex]) -> None:
        """Add what was live at the chosen time or later, and name the differences. Call it after `inherit_packs`.

        `later`: newest first. `present`: the first of them, up to one that is complete, or else up to this one.
        """
        views = [each.view for each in present]
        self._differ(self.change(lambda change: [*inheriting.narrow_buckets(change, views)]))
        for count, (bucket, key, then) in enumerate(self.view.objects()):
            narrowed, changes = inheriting.narrow_object(bucket, key, then, views)
            self._differ(changes)
            if narrowed != then:
                self.rows.apply({object_key(bucket, key): encode(narrowed)}, {})
            if not count % SCAN_ROWS_MAX:
                await asyncio.sleep(0)
        with self._distrusting():
            self._differ(inheriting.changed_settings(self.view, views[-1]))
        now_ms = self._succession.new.network.now_ms()
        self._differ(self.change(lambda change: [it for each in views for it in inheriting.add_buckets(change, each, now_ms)]))
        for age, states in (Age.THEN, later[::-1]), (Age.NOW, present), (Age.BETWEEN, later):
            for each in states:
                with self._distrusting():
                    await self._add_versions(each, age)
        self.apply_all(inheriting.without_versions_of(self.rows, self._unverified_pieces))
        self._differ(Change(Aspect.CONTENT, f"{each[0]}/{each[1]}", why) for each, why in self._lost.items())

    @contextmanager
    def _distrusting(self) -> Iterator[None]:
        try:
            yield
        except FORGERIES:
            self._differ(
                [Change(Aspect.CONTENT, "the buckets", "a later index has invalid rows; what follows them is left out")]
            )

    def _differ(self, changes: Iterable[Change]) -> None:
        for each in changes:
            self._succession.plan.differ(Aspect(each.aspect), each.name, each.text)

    async def _add_versions(self, later: InheritedIndex, age: Age) -> None:
        page: list[tuple[str, str, Object]] = []
        try:
            for count, found in enumerate(inheriting.versions_of(later.view, age, self._succession.since_ms or 0)):
                if found is not None and not self._has(*found):
                    page.append(found)
                if len(page) == VERSIONS_AT_ONCE:
                    await self._add_page(page, later, age)
                    page = []
                if not count % SCAN_ROWS_MAX:
                    await asyncio.sleep(0)
        except FORGERIES:
            await self._add_page(page, later, age)
            raise
        await self._add_page(page, later, age)

    def _has(self, bucket: str, key: str, found: Object) -> bool:
        return (bucket, key, found.extents) in self._placed or inheriting.is_same(self.view.current(bucket, key), found)

    async def _add_page(self, page: Sequence[tuple[str, str, Object]], later: InheritedIndex, age: Age) -> None:
        succession = self._succession
        known = (self.view.last_known(Piece, PIECE + extent.piece) for *_, found in page for extent in found.extents)
        stored = await succession.inherit(sorted({CID(piece.pack) for piece in known if piece and piece.pack}))

        def is_usable(at: bytes, piece: Piece) -> bool:
            return self.view.piece(at) is not None or (piece.pack in stored if piece.pack else self.view.has_body(at))

        versions = []
        for bucket, key, found in page:
            try:
                pieces = inheriting.pieces_of(found, self.view, later.view, is_usable)
                versions.append(Version(bucket, key, found, pieces, replaces=False, loses_grant=True))
            except FormatError:
                self._lose(bucket, key, found, age, "its rows are invalid")
        packs = await self._inherit_unverified({CID(it.pack) for each in versions for it in each.pieces.values() if it.pack})
        for version in versions:
            if self._has(*version[:3]):
                continue
            errors = [succession.failed.get(CID(each.pack)) for each in version.pieces.values() if each.pack not in packs]
            if any(each is not None and not is_gone(each) for each in errors):
                self.outages.append(f"{version.bucket}/{version.key}")
                self._lose(*version[:3], Age.NOW, "its holders do not answer")
            elif not await self._add_version(version, later, age, packs, is_usable):
                self._lose(*version[:3], age, "its data is gone")

    def _lose(self, bucket: str, key: str, found: Object, age: Age, why: str) -> None:
        if age is not Age.BETWEEN:
            self._lost[bucket, key, found.extents] = f"a version that no trusted restore point has is left out: {why}"

    async def _add_version(
        self,
        version: Version,
        later: InheritedIndex,
        age: Age,
        packs: Collection[bytes],
        is_usable: Callable[[bytes, Piece], bool],
    ) -> bool:
        bodies = {}
        unverified = set()
        for at, piece in version.pieces.items():
            if (known := self.view.last_known(Piece, PIECE + at)) is not None and is_usable(at, known):
                continue
            unverified.add(at)
            if not piece.pack:
                bodies[at] = later.rows.body(at)
                if not len(bodies[at]) == piece.size <= CHUNK_BYTES:
                    return False
            elif piece.pack not in packs or (piece.pack in self._trusted_packs and not await self._is_in_pack(piece)):
                return False
        ending = f"{UNVERIFIED_MARK}{self._key.signer.public.hex()[:6]}"
        now_ms = self._succession.new.network.now_ms()
        try:
            place = self.change(
                lambda change: inheriting.place_unverified(change, version, ending, now_ms, only_aside=age is Age.BETWEEN)
            )
        except BucketError:
            return False
        self.rows.apply({}, bodies)
        self.added.add(place)
        self._unverified_pieces |= unverified
        self._placed.add(identity := (version.bucket, version.key, version.found.extents))
        self._lost.pop(identity, None)
        name = f"{version.bucket}/{version.key}"
        where = "" if place == version[:2] else f" as {'/'.join(place)}, which is private"
        self._differ([Change(Aspect.CONTENT, name, f"{age.value}; it is kept{where}")])
        if acl := version.found.meta.get(inheriting.ACL):
            self._differ([Change(Aspect.VISIBILITY, "/".join(place), f"its ACL is {acl[:40]}; it becomes private")])
        return True

    async def _is_in_pack(self, piece: Piece) -> bool:
        """A forged piece would make the compaction of a trusted pack fail."""
        pack = self.view.pack(piece.pack)
        return await self._holds(piece) if piece.block else pack is not None and 0 <= piece.position <= pack.size - piece.size
