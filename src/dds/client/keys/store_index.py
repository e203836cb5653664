"""Reads the old key's store into the index that its heir begins with. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from typing import Final, TypeVar

from msgspec.structs import replace

from dds.client.buckets.finding import Found
from dds.client.buckets.layers import Layers
from dds.client.buckets.packs import BucketPacks
from dds.client.keys.succession import Succession
from dds.client.replicated.log.keys import LogKey
from dds.primitives.cid import CID, cid_from_bytes
from dds.primitives.errors import DDSError, LimitError, NotFoundError, UnavailableError
from dds.primitives.units import CHUNK_BYTES, MIB
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.errors import BucketError
from dds.protocol.buckets.history import History
from dds.protocol.buckets.inheriting import add_unverified, later_versions
from dds.protocol.buckets.restoring import Version
from dds.protocol.buckets.salvage import LostObject, reconcile
from dds.protocol.buckets.short_commits import expand
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.home import private_directory
from dds.wire.buckets import PACK, PIECE, Commit, Pack, Piece, encode
from dds.wire.catalog import Changes

T = TypeVar("T")
UNVERIFIED_MARK: Final = "-unverified-"  # in the name of a bucket for what cannot be added to its own
# Limits for what a thief may have written:
LAYERS_MAX: Final = 64
GROWTH_BYTES_MAX: Final = 256 * MIB  # of one state, beyond twice the trusted one
ADDED_BYTES_MAX: Final = 64 * MIB  # of the rows and bodies that the heir stores
ROW_BYTES: Final = 32  # counted for each row, besides its key and value


class InheritedIndex:
    """`key`: of the old log. `packs`: the heir's."""

    def __init__(self, succession: Succession, key: LogKey, packs: BucketPacks, bytes_max: int | None = None) -> None:
        self._succession = succession
        self._key = key
        self._packs = packs
        self._bytes_max = bytes_max
        self._read_bytes = 0
        self._added_bytes = 0
        self._trusted_packs: Collection[bytes] = ()
        self.rows = BucketIndex(private_directory(succession.new.home.spool_dir))
        self.view = History(self.rows)
        self.added = set[tuple[str, str]]()  # bucket and key of the unverified objects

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

    def _take(self, changes: Changes) -> None:
        self._count(sum(len(row) + len(value or b"") + ROW_BYTES for row, value in changes.items()))
        self.rows.apply(changes, {})

    def _count(self, size_bytes: int) -> None:
        self._read_bytes += size_bytes
        if self._bytes_max is not None and self._read_bytes > self._bytes_max:
            raise LimitError("the index is implausibly large")

    async def read_layers(self, layers: Sequence[bytes]) -> list[str]:
        """Returns a description of each that cannot be read."""
        succession = self._succession
        found = await succession.inherit([*filter(_is_cid, map(CID, layers))])
        missing = []
        for layer in map(CID, layers):
            if layer not in found:
                missing.append("a layer of the index")
                continue
            self._count(found[layer].size_bytes)
            with self.rows.applying():
                if problem := await Layers(self._key.signer.seed, self.rows, self._packs).read(layer, self._take):
                    missing.append(f"a layer of the index ({problem})")
                else:
                    succession.obsolete.add(layer)  # only now: a forged root may name any object
        return missing

    async def read_log(self, found: Found) -> list[str]:
        """As `read_layers`, for a log that nobody else has written."""
        missing = found.missing + await self.read_layers([each.content for each in found.stretch.root.layers])
        for commit in found.commits:
            changes, lacking = expand(self.rows, commit)
            self.rows.apply(changes, commit.bodies)
            missing += lacking
        return missing

    async def inherit_packs(self) -> list[LostObject]:
        """Also makes the index consistent, which a restore point need not be. A pack that may still exist stays."""
        needed = {CID(piece.pack) for _, piece in self.view.pieces() if piece.pack}
        found = await self._succession.inherit(sorted(needed))
        self._add_packs(found)
        failed = self._succession.failed
        gone = {each for each in needed - found.keys() if isinstance(failed[each], NotFoundError) or not self.view.pack(each)}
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

    async def add_later(self, layers: Sequence[bytes], commits: Iterable[Commit] = ()) -> None:
        """Add the objects of a state that a thief may have written. After an error, the index has some of them."""
        bytes_max = 2 * self._read_bytes + GROWTH_BYTES_MAX
        with closing(InheritedIndex(self._succession, self._key, self._packs, bytes_max)) as later:
            missing = await later.read_layers(layers[:LAYERS_MAX])
            try:
                for commit in commits:
                    later._count(sum(len(at) + len(body) + ROW_BYTES for at, body in commit.bodies.items()))
                    later._take(commit.changes)
                    later.rows.apply({}, commit.bodies)
                    await asyncio.sleep(0)
            except DDSError as error:  # the owner's commits come first
                missing.append(error.message)
            await self._add_versions(later)
        if missing:
            raise UnavailableError(missing[0])

    async def _add_versions(self, later: InheritedIndex) -> None:
        succession = self._succession
        versions = []
        size_bytes = 0
        for version in later_versions(self.view, later.view, succession.since_ms or 0):
            if version is not None:
                versions.append(version)
                size_bytes += _stored_bytes(version)
            if size_bytes > ADDED_BYTES_MAX:
                break
            await asyncio.sleep(0)
        named = {CID(piece.pack) for each in versions for piece in each.pieces.values()} - self.view.packs().keys()
        # The store would release a file that a forged row calls a pack.
        named -= {each.cid for each in await asyncio.to_thread(succession.new.catalog.contents_of, named)}
        named -= {cid for cid, entry in succession.entries.items() if not self._packs.is_pack_name(entry.name)}
        self._add_packs(await succession.inherit(sorted(filter(_is_cid, named))))
        for version in versions:
            if self._added_bytes + _stored_bytes(version) > ADDED_BYTES_MAX:
                size_bytes += ADDED_BYTES_MAX
                break
            with suppress(BucketError):
                self._add_version(version, later.rows)
        if size_bytes > ADDED_BYTES_MAX:
            raise LimitError("too much was added after the restore point")

    def _add_version(self, version: Version, later: BucketIndex) -> None:
        bodies = {}
        for at, piece in version.pieces.items():
            if self.view.piece(at) is None and not piece.pack:
                bodies[at] = later.body(at)
                # Nothing authenticates a body, so it must not complete a trusted version.
                if not len(bodies[at]) == piece.size <= CHUNK_BYTES or self.view.former(PIECE + at):
                    return
            elif self.view.last_known(Piece, PIECE + at) is None and piece.pack in self._trusted_packs:
                return  # its compaction would fail
        ending = f"{UNVERIFIED_MARK}{self._key.signer.public.hex()[:6]}"
        now_ms = self._succession.new.network.now_ms()
        if bucket := self.change(lambda change: add_unverified(change, version, ending, now_ms)):
            self.rows.apply({}, bodies)
            self.added.add((bucket, version.key))
            self._added_bytes += _stored_bytes(version)


def _stored_bytes(version: Version) -> int:
    pieces = (len(encode(each)) + (0 if each.pack else each.size) for each in version.pieces.values())
    return len(version.key) + len(encode(version.found)) + sum(pieces)


def _is_cid(content: CID) -> bool:
    with suppress(DDSError):
        return cid_from_bytes(content) == content
    return False
