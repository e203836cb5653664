"""The one reader of a store's index: at the head of its log, or at a restore point. It changes nothing on the network.

    async with read_store(client) as state:
        for bucket, key, found in whole(state).objects():
            data = [chunk async for chunk in state.value.read(found)]

A server's `Store` and a repair take the steps of `Index` one by one. Source: docs/spec/buckets.md, "Reading a store".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import Final, TypeVar

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.finding import Finder, Found
from dds.client.buckets.layers import Layers, described
from dds.client.buckets.packs import BucketPacks
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.replay import Fetched
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.state import Gap, State
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, LogIncomplete, NotEnoughNodes, NotFoundError, RemoteError, UnavailableError
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.frames import KeyRange, under
from dds.protocol.buckets.history import History
from dds.protocol.buckets.listing import rows_under
from dds.protocol.buckets.salvage import lost_buckets
from dds.protocol.buckets.short_commits import expand
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.runtime.dates import date_text
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.home import private_directory
from dds.wire.buckets import FORMER, LABEL_ENDING, OBJECT, PIECE, Commit, Object, Piece, PointNote, Root, ShortCommit, decode
from dds.wire.catalog import Changes

T = TypeVar("T")
SCAN_ROWS_MAX: Final = 500  # between yields to the event loop
LOG: Final = "the log"


class Index(History):
    """A local copy of one state of the index. Methods raise UnsupportedVersion and LocalError."""

    def __init__(self, client: ClientSession, key: LogKey, rows: BucketIndex, packs: BucketPacks) -> None:
        super().__init__(rows)
        self._client = client
        self.key = key
        self.rows = rows
        self.finder = Finder(client, key, packs)
        self.layers = Layers(key.signer.seed, rows, packs)
        self._bodies = Bodies(key.signer.seed, rows, packs, 0)
        self.root = Root()  # without `store` if none was found

    def objects(self) -> Iterator[tuple[str, str, Object]]:
        """Each with its bucket and key."""
        for row, raw in rows_under(self.rows.scan, OBJECT):
            bucket, _, key = row[len(OBJECT) :].decode().partition("\0")
            yield bucket, key, decode(Object, raw)

    def read(self, source: Object) -> AsyncGenerator[bytes]:
        """Raises NoSuchKey or Damaged if the index lacks its data, and as `ClientSession.open`."""
        return self._bodies.open(source.extents, 0, source.size)(0, source.size)

    def has_body(self, piece: bytes) -> bool:
        """Whether the log has a piece's bytes."""
        return bool(self.rows.body(piece))

    async def at_head(self, *, salvage: bool = False, preload: Sequence[KeyRange] | None = None) -> State[Index]:
        """See `read_store`."""
        doubts = []
        try:
            try:
                found = await self.find(salvage=salvage)
            except (NotEnoughNodes, RemoteError) as error:
                if not salvage or (found := await self.finder.glimpse()) is None:
                    raise
                doubts.append(Gap("the newest changes", error))
        except (UnavailableError, RemoteError) as error:
            return State(self, unreadable=[Gap(LOG, error)])
        if found is None:
            return State(self)
        gaps = await self.load(found, None if preload is None else [under(PIECE), *preload])
        lacking = self.replay(found.commits)
        error_kind = LogIncomplete if found.silent or doubts else NotFoundError
        gaps += [Gap(each, error_kind("no holder that answers has it")) for each in found.missing]
        # What a commit names in vain may be in a part that cannot be read.
        gaps += [Gap(each, gaps[0].error if gaps else NotFoundError("the history lacks them")) for each in lacking]
        if gaps:
            await self.add_lost_buckets()
        return State(self, await self._needs(each.content for each in self.root.layers), gaps, doubts)

    async def at_point(self, note: PointNote) -> State[Index]:
        """A point need not be consistent: see docs/spec/buckets.md, "History"."""
        self.root = Root(note.store)
        gaps = await self.layers.apply(note.layers)
        return State(self, await self._needs(note.layers), gaps)

    async def find(self, *, ask_ledger: bool = True, salvage: bool = False, fetched: Fetched | None = None) -> Found | None:
        """Read the log; None if there is no such store. Raises UnavailableError or RemoteError if that is unknown."""
        or_claimed = ask_ledger and salvage
        try:
            found = await self.finder.look(ask_ledger=ask_ledger, fetched=fetched)
        except NotEnoughNodes:  # the log may have been rebuilt on nodes that the ledger does not name yet
            if not or_claimed or (found := await self.finder.look(ask_ledger=False)) is None:
                raise
        if found is None and or_claimed:  # nodes keep an expired log for a while, and the ledger may have lost the anchor
            found = await self.finder.look(ask_ledger=False)
        if found is None and ask_ledger and await self._client.logs.has_lapsed(self.key):
            (await self._client.logs.look_up(self.key)).certain()  # unknown must not look like empty buckets
        return found

    async def load(self, found: Found, preload: Sequence[KeyRange] | None = None) -> list[Gap]:
        """Load the layers below the log's commits, and all that those commits read."""
        self.root = found.stretch.root
        if preload is not None and any(isinstance(each, ShortCommit) for each in found.commits):
            preload = [*preload, under(FORMER)]
        return await self.layers.apply_root(self.root, None if found.missing else preload)

    def replay(self, commits: Iterable[Commit], only: Callable[[Changes], Changes] = lambda changes: changes) -> list[str]:
        """Apply commits, and describe what they name in vain."""
        missing = []
        with self.rows.applying():
            for commit in commits:
                changes, lacking = expand(self.rows, commit)
                self.rows.apply(only(changes), commit.bodies)
                missing += lacking
        return missing

    async def add_lost_buckets(self) -> None:
        self.rows.apply(await self.layers.loader.lookup(lambda: lost_buckets(self.rows)), {})

    async def _needs(self, layers: Iterable[bytes]) -> dict[CID, str]:
        """By the pieces, and not by the packs' counters, on which releases rest."""
        contents = set(layers)
        for count, (_, raw) in enumerate(rows_under(self.rows.scan, PIECE)):
            with suppress(FormatError):  # one bad row must not hide the others
                if (piece := decode(Piece, raw)).pack and piece.uses:
                    contents.add(piece.pack)
            if not count % SCAN_ROWS_MAX:
                await asyncio.sleep(0)
        name = f"a pack of the store {self.key.label.removesuffix(LABEL_ENDING)}"
        return dict.fromkeys(map(CID, sorted(contents)), name)


@asynccontextmanager
async def read_store(
    client: ClientSession,
    name: str = DEFAULT_STORE,
    room_bytes: int = ROOM_BYTES,
    *,
    at: PointNote | None = None,
    salvage: bool = False,
    preload: Sequence[KeyRange] | None = None,
) -> AsyncIterator[State[Index]]:
    """Read a store at its head, or `at` a restore point. A store that does not exist is empty. A server is not disturbed.

    With `salvage`, a log is also read from the nodes that claim to hold it: without the ledger, after its term, and, as a
    doubt, without a quorum. With `preload`, only the pieces and those keys are certain to be read.

    Raises:
        InputError: the name is invalid. UnsupportedVersion, LocalError
    """
    key = client.logs.key(name + LABEL_ENDING, room_bytes)
    with closing(BucketIndex(private_directory(client.home.spool_dir))) as rows:
        index = Index(client, key, rows, BucketPacks(client, name, PutOptions()))
        yield await (index.at_head(salvage=salvage, preload=preload) if at is None else index.at_point(at))


def whole(state: State[T]) -> T:
    """Raises Damaged if a part of the store is unreadable, or else why its log could not be read with certainty."""
    if unsure := [each for each in state.unreadable if each.what == LOG] or state.doubts:
        raise unsure[0].error
    if state.unreadable:
        raise Damaged(described(state.unreadable))
    return state.value


def unreadable_point(note: PointNote, state: State[T]) -> UnavailableError:
    return UnavailableError(
        f"the restore point of {date_text(note.stored_ms)} cannot be read: {state.unreadable[0].error.message}"
    )


def scope_of(key: LogKey) -> str:
    return f"{key.label}/{key.room_bytes}"


async def read_points(client: ClientSession, key: LogKey) -> list[PointNote]:
    """Oldest first. Raises RemoteError or UnavailableError if the ledger is unreachable."""
    notes = []
    for point in await RestorePoints(client.network, scope_of(key)).read():
        with suppress(FormatError):  # one bad point must not hide the others
            notes.append(decode(PointNote, point.note))
    return notes
