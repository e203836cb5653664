"""The log that holds an identity's posts, as one session uses it. All homes and processes of the identity share it, and take it
from each other as they need it. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
import os
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from dds.client.discovery.network import Network
from dds.client.payment.books import read_books
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.logs import Logs
from dds.client.replicated.log.replay import Logged, Salvage
from dds.client.replicated.log.writer import Log
from dds.client.stores.posts.choice import ANCHOR_NAME, LABEL, ROOM_BYTES
from dds.ledger.rent import stripe_count
from dds.primitives.cid import CID
from dds.primitives.errors import LogBehind, LogFenced, NotFoundError
from dds.primitives.hashing import tagged_hash
from dds.protocol.listings import POST_ID_BYTES
from dds.protocol.post_terms import put_again, reference_in
from dds.protocol.references import Reference, foremost, united
from dds.protocol.terms import content_end, paid_until_ms
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.post_index import PostRow
from dds.wire.log import Post
from dds.wire.posts import SALT_BYTES, Entry, Note, open_note, seal_note

T = TypeVar("T")
ATTEMPTS_MAX: Final = 6  # while other processes keep taking the log
RETRY_PAUSE_S: Final = 0.1  # the longest pause is this times the attempts so far
POSITION_BYTES: Final = 8


class LoggedPost(NamedTuple):
    position: int
    content: CID
    entry: Entry
    post: Post | None  # None: its holders withhold it
    merged: tuple[Reference, ...] = ()  # the references, if it has several records
    earlier: tuple[Entry, ...] = ()  # of those that put it before

    @property
    def versions(self) -> list[Entry]:
        """The puts that are versions of the names that it still has."""
        names = {each.name for each in self.references}
        return [each for each in (*self.earlier, self.entry) if each.history and each.name in names]

    @property
    def references(self) -> tuple[Reference, ...]:
        return self.merged or (reference_in(self.entry),)

    def stating(self, references: Iterable[Reference]) -> LoggedPost | None:
        """The post with exactly these references; None if there are none."""
        if not (merged := united(references)):
            return None
        first = foremost(merged, self.entry.name)
        entry = self.entry if first.name == self.entry.name else replace(self.entry, history=b"")
        return self._replace(entry=replace(entry, name=first.name, role=(first.role, first.owner)), merged=merged)

    def without(self, names: Collection[str]) -> LoggedPost | None:
        return self.stating(each for each in self.references if each.name not in names)

    @property
    def row(self) -> PostRow:
        entry = self.entry
        return PostRow(
            self.content,
            self.position,
            entry.name,
            entry.tree.content_bytes,
            entry.kind,
            entry.put_ms,
            entry.ends_ms,
            entry.class_name,
            entry.k,
            entry.m,
            entry.term is not None,
        ).stating(self.references)


def removal_id(content: bytes, put_ms: int, name: str) -> bytes:
    """What the catalog keeps of a removal that an expired log could not take. `put_ms`: that of the post's last record."""
    return tagged_hash(b"dds/removed-post/v1", content, put_ms.to_bytes(8, "big"), name.encode())[:POST_ID_BYTES]


def removed_ids(catalog: Catalog, ids: Collection[bytes]) -> set[bytes]:
    return catalog.database.run("looking up removed posts", lambda: catalog.wanted.removed(ids)) if ids else set()


def posts_in(key: LogKey, records: Iterable[Logged], catalog: Catalog | None = None) -> list[LoggedPost]:
    """Return the posts that were not removed, each once. `catalog`: has the removals that the log could not take.

    Raises:
        FormatError: a newer release has written to the log.
    """
    found: dict[bytes, LoggedPost] = {}
    notes = [(record, open_note(key.signer.seed, record.data)) for record in records]
    removed = {} if catalog is None else _removed_names(catalog, [note for _, note in notes])
    for record, note in notes:
        earlier = found.pop(note.content, None)
        post = None if note.entry is None else LoggedPost(record.position, CID(note.content), note.entry, record.post)
        if earlier is not None and note.removed:
            post = (earlier._replace(position=post.position) if post else earlier).without(note.removed) or post
        elif earlier is not None and post is not None:
            references = [*earlier.references, *post.references]
            post = post._replace(entry=put_again(earlier.entry, post.entry), earlier=(*earlier.earlier, earlier.entry))
            post = post.stating(references)
        if post is not None and (names := removed.get((note.content, post.entry.put_ms))):
            post = post.without(names)
        if post is not None:
            found[note.content] = post
    return sorted(found.values(), key=lambda each: each.position)


def _removed_names(catalog: Catalog, notes: Iterable[Note]) -> dict[tuple[bytes, int], set[str]]:
    """The names that each post had lost as of the record with that date."""
    names, ids = defaultdict[bytes, set[str]](set), dict[bytes, tuple[bytes, int, str]]()
    for note in notes:
        if note.entry is not None:
            names[note.content].add(reference_in(note.entry).name)
            asked = [(note.content, note.entry.put_ms, name) for name in names[note.content]]
            ids |= {removal_id(*each): each for each in asked}
    found = defaultdict[tuple[bytes, int], set[str]](set)
    for content, put_ms, name in map(ids.__getitem__, removed_ids(catalog, ids)):
        found[content, put_ms].add(name)
    return found


def last_puts(key: LogKey, records: Collection[Logged]) -> dict[CID, tuple[int, str]]:
    """The position and name of each post whose last record is a put. It checks `posts_in`, and so does not use it."""
    notes = ((open_note(key.signer.seed, each.data), each.position) for each in records)
    last = {CID(note.content): (position, note.entry) for note, position in notes}
    return {content: (position, entry.name) for content, (position, entry) in last.items() if entry is not None}


@dataclass(slots=True)
class _Condition:
    check: Callable[[], Awaitable[object]] | None  # None: it is over, but a task has inherited it
    checked: Log | None = None
    checking: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def require(self, opened: Log) -> None:
        async with self.checking:
            if self.check is not None and opened is not self.checked:
                await self.check()
                self.checked = opened


_condition: Final = ContextVar[_Condition | None]("condition of the log of posts", default=None)


@contextmanager
def only_while(check: Callable[[], Awaitable[object]]) -> Iterator[None]:
    """Make this task's uses of the log conditional: `check` runs between opening the log and using it, and may raise.

    Whoever writes to the log after the check fences this writer, which then opens it and checks again.
    """
    token = _condition.set(condition := _Condition(check))
    try:
        yield
    finally:
        condition.check = None
        _condition.reset(token)


class PostLog:
    """The log of posts, opened on demand. Methods raise as `Logs.open` and `Log.append` do."""

    def __init__(self, logs: Logs, catalog: Catalog | None = None) -> None:
        self.catalog = catalog  # see `posts_in`
        self.logs, self.key = logs, logs.key(LABEL, ROOM_BYTES)
        self._log: Log | None = None
        self._opening = asyncio.Lock()
        self._salvaged: tuple[Log, Salvage] | None = None  # its positions hold until another writer takes the log
        self.appended: dict[CID, set[str]] = {}  # the names that this writer has given to posts, and not removed

    @property
    def held(self) -> Log | None:
        return self._log if self.is_open else None

    @property
    def is_open(self) -> bool:
        return self._log is not None and self._log.is_open

    async def open(self) -> Log:
        async with self._opening:
            if self._log is None or not self._log.is_open:
                self._log = await self.logs.open(self.key, settle=False)
                self.appended.clear()
            return self._log

    async def close(self) -> None:
        """Close the log. The next use reopens it."""
        if self._log is not None:
            await self._log.close()

    async def append(
        self,
        content: CID,
        entry: Entry | None = None,
        post: Post | None = None,
        check: Callable[[Log], Coroutine[Any, Any, object]] | None = None,
        removed: Collection[str] = (),
    ) -> tuple[int, Log]:
        """Append a record, and return its position and the open log. Without an entry the record removes the post. `check` runs
        concurrently with the write, once the log is open, and may raise. `removed`: see `Note`.
        """
        data = seal_note(self.key.signer.seed, os.urandom(SALT_BYTES), Note(content, entry, tuple(removed)))

        async def append(log: Log) -> tuple[int, Log]:
            names = self.appended.setdefault(content, set())
            names -= {*removed}
            names |= {entry.name} if entry else set()
            if check is None:
                return await log.append(data, post), log
            checking = asyncio.create_task(check(log))
            try:
                position = await log.append(data, post)
                await checking
            finally:
                await cancel_all([checking])
            return position, log

        return await self._with_open_log(append)

    async def records(self) -> list[Logged]:
        """Return all records that were acknowledged before this call."""

        async def replay(log: Log) -> list[Logged]:
            await log.check()
            return await log.replay()

        return await self._with_open_log(replay)

    async def salvage(self) -> Salvage:
        """As `records`, with gaps instead of an error where batches are missing."""

        async def salvage(log: Log) -> Salvage:
            await log.check()
            self._salvaged = log, await log.salvage()
            return self._salvaged[1]

        return await self._with_open_log(salvage)

    async def packing_end(self) -> int:
        """The position before which the last packing ended, if the log was not truncated since; otherwise 0."""
        return int.from_bytes((await self.open()).note, "big")

    async def note_packing(self, end: int) -> None:
        """Record that the posts before this position are about to be stored together."""
        await self._with_open_log(lambda log: log.truncate(log.start, end.to_bytes(POSITION_BYTES, "big")))

    async def drop(self, records: Collection[Logged], given_up: Collection[range] = ()) -> int:
        """Truncate the log up to its first record that is not among these, or its first gap that is not `given_up`. Returns its
        new start.
        """
        known = {each.data for each in records}

        async def truncate(log: Log) -> int:
            last, self._salvaged = self._salvaged, None
            found = last[1] if last and last[0] is log and not last[1].gaps else await log.salvage()
            stops = [each.position for each in found.records if each.data not in known]
            stops += [gap.start for gap in found.gaps if gap not in given_up]
            await log.truncate(max(min(stops, default=found.end), log.start))
            if log.start == log.end:
                self.appended.clear()
            return log.start

        return await self._with_open_log(truncate)

    def posts_in(self, records: Iterable[Logged]) -> list[LoggedPost]:
        return posts_in(self.key, records, self.catalog)

    async def _with_open_log(self, action: Callable[[Log], Awaitable[T]]) -> T:
        attempt = 0
        while True:
            try:
                opened = await self.open()
                if (condition := _condition.get()) is not None:
                    await condition.require(opened)
                return await action(opened)
            except LogFenced, LogBehind:
                if (attempt := attempt + 1) == ATTEMPTS_MAX:
                    raise
            await asyncio.sleep(random.SystemRandom().uniform(0, (attempt - 1) * RETRY_PAUSE_S))


class AnchorTerm:
    """Tracks until when the log's anchor is paid for."""

    def __init__(self, network: Network, key: LogKey) -> None:
        self._network, self._key = network, key
        self.paid_until_ms = 0  # as last read from the ledger
        self._checked: Log | None = None  # the anchor was still paid after this was opened
        self._checking = asyncio.Lock()

    async def is_paid(self, ends_ms: int) -> bool:
        """Whether it is paid until `ends_ms`. Asks the ledger, because any home may have extended or removed the anchor."""
        if self.paid_until_ms < ends_ms:
            self.paid_until_ms = await self.ends_ms()
        return self.paid_until_ms >= ends_ms

    async def ends_ms(self) -> int:
        """Read the end from the ledger; 0 if there is no anchor. Raises a DDSError if the ledger cannot be read."""
        if (ledger := self._network.configured_ledger()) is None:
            return 0
        segment = await asyncio.to_thread(lambda: self._key.anchor.segment)
        books = await read_books(ledger, self._network.key.public, [segment])
        entry = books.segments.get(segment)
        end = None if entry is None else content_end(books, {segment: (1 << stripe_count(entry.stripes)) - 1})
        return 0 if end is None else paid_until_ms(books.params, end)

    async def check_paid(self, ends_ms: int, opened: Log) -> None:
        """A process that removes the anchor then takes the log and packs it. So a writer that finds the anchor paid after
        opening the log has its posts packed, or is fenced."""
        async with self._checking:
            if opened is not self._checked:
                self._checked = opened
                try:
                    if await self.ends_ms() < ends_ms:
                        raise NotFoundError(f"{ANCHOR_NAME} was removed")
                except BaseException:
                    self.forget()
                    raise

    def forget(self) -> None:
        self.paid_until_ms, self._checked = 0, None
