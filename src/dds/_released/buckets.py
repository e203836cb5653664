"""Released calls of `dds.client.buckets`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.finding import Found
from dds.client.buckets.journal import Cut, Journal
from dds.client.buckets.layers import Layers, described
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.points import StorePoints
from dds.client.buckets.reader import read_store, unreadable_point
from dds.client.buckets.terms import Terms
from dds.client.keys.store_index import GROWTH_BYTES_MAX, InheritedIndex
from dds.client.replicated.log.replay import Logged
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, InputError, InsufficientBalance, UnavailableError
from dds.protocol.buckets import inheriting
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.continuity import Stretch
from dds.protocol.buckets.frames import KeyRange
from dds.protocol.buckets.history import History
from dds.protocol.buckets.restoring import Version
from dds.runtime.dates import date_text
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire import buckets
from dds.wire.buckets import Commit, Extent, PointNote, Root, from_records, unseal


def read(self: Bodies, extents: Sequence[Extent], start: int, stop: int) -> AsyncGenerator[bytes, None]:
    return self.open(extents, start, stop)(start, stop)


async def close_packs(self: BucketPacks) -> None:
    """Packs hold nothing that must be closed."""


async def load_layers(self: Layers, root: Root, preload: Sequence[KeyRange] | None = None) -> list[str]:
    return described(await self.apply_root(root, preload))


@asynccontextmanager
async def open_point(self: StorePoints, note: PointNote) -> AsyncIterator[History]:
    key = self._journal.key
    async with read_store(self._client, key.label.removesuffix(buckets.LABEL_ENDING), key.room_bytes, at=note) as state:
        if state.unreadable:
            raise unreadable_point(note, state)
        yield state.value


def root_of(self: Journal, note: bytes) -> Root:
    return buckets.root_of(self._secret, note)


def follow(self: Journal, root: Root, records: Iterable[Logged], end: int) -> None:
    commits = (unseal(self._secret, Commit, sealed) for sealed in from_records(each.data for each in records))
    self.follow(Stretch(root, self.start, end), commits)


async def truncate(self: Journal, position: int, root: Root, stamp: int) -> None:
    await self.truncate(Cut(self.root, position, stamp, self._losses), root)


def checkpoints(
    self: Checkpoints, index: BucketIndex, journal: Journal, packs: BucketPacks, bodies: Bodies, layers: Layers
) -> None:
    Checkpoints.__init__(self, index, journal, packs, bodies, layers, Terms(journal._client, journal.key, packs.options))


async def shortfall(self: Terms, packs: Collection[bytes]) -> str | None:
    """Return a warning if the account and escrow cannot pay for another term."""
    ends = await asyncio.to_thread(self._client.catalog.terms.ends)
    contents = [cid for cid in [*map(CID, packs), self._key.anchor.content] if cid in ends]
    with suppress(InputError):  # the quote is declined
        try:
            await self._client.renew(contents, self._term, confirm=lambda offer: False)
        except InsufficientBalance as error:
            until = date_text(min(ends[cid].ends_ms for cid in contents))
            return f"the buckets are paid for until {until}, and cannot be renewed: {error.message}; add tokens before then"
    return None


def later_versions(kept: History, later: History, since_ms: int) -> Iterator[Version | None]:
    for age in inheriting.Age.THEN, inheriting.Age.NOW:
        for each in inheriting.versions_of(later, age, since_ms):
            if each is None:
                yield None
            elif not inheriting.is_same(kept.current(*each[:2]), each[2]):
                with suppress(FormatError):
                    pieces = inheriting.pieces_of(each[2], kept, later, lambda at, piece: True)
                    yield Version(*each, pieces, replaces=False, loses_grant=True)


def add_unverified(change: Transaction, version: Version, ending: str, now_ms: int) -> str:
    places = [(name, version.key) for name in change.buckets() if name == version.bucket or name.endswith(ending)]
    if any(inheriting.is_same(change.current(*each), version.found) for each in places):
        return ""
    return inheriting.place_unverified(change, version, ending, now_ms, only_aside=False)[0]


async def read_layers(self: InheritedIndex, layers: Sequence[bytes]) -> list[str]:
    return described(await self.load(PointNote(0, [*layers])))


async def read_log(self: InheritedIndex, found: Found) -> list[str]:
    missing = await read_layers(self, [each.content for each in found.stretch.root.layers])
    return found.missing + missing + self.view.replay(found.commits)


async def add_later(self: InheritedIndex, layers: Sequence[bytes], commits: Iterable[Commit] = ()) -> None:
    with closing(InheritedIndex(self._succession, self._key, self._packs, GROWTH_BYTES_MAX)) as later:
        missing = await read_layers(later, layers) + later.view.replay(commits)
        await self.merge([later], [later, self])
    if missing:
        raise UnavailableError(missing[0])
