"""Reads DAGs without I/O: which blocks are needed, in which order, and what they contain.

`DagReader` walks a file, a byte range, a directory listing or a whole tree. The host fetches the requested blocks concurrently
and in any order, and gets events strictly in order. A window of bytes bounds the memory, however large the content: a block is
requested only when the data in flight or not yet consumed leaves room for it, and nodes are expanded one link at a time. Blocks
passed in must already match their CIDs; nothing else about them is trusted.

    while not reader.done:
        for request in reader.requests(): start fetching request.ref
        for event in reader.events(): use it
        reader.receive(request, block) for each that arrived

`resolve` looks up paths. nodes.py parses blocks, and expand.py turns them into events and children.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, Protocol

from dds.content.block import Ref, child_refs
from dds.content.dagpb import is_only_data
from dds.content.entry_tables import parse_for_lookup
from dds.content.events import Data, Event, KeptFile, OpenDirectory
from dds.content.expand import Child, Part, Role, SubShard, Whole, expand, unread
from dds.content.hamt import HASH_BITS, name_hash
from dds.content.names import name_text, spellings
from dds.content.nodes import FileNode, Node, OtherNode, ShardNode, bucket_of
from dds.primitives.cid import CID, DAG_PB, RAW, cid_of, codec_of
from dds.primitives.errors import FormatError, InputError, LimitError, NoEntryError
from dds.primitives.foreign_cid import inline_block, why_unreadable
from dds.primitives.units import BLOCK_BYTES_MAX, MIB

WINDOW_BYTES: Final = 16 * MIB
WINDOW_REQUESTS: Final = 256
OPEN_NODE_BYTES_MAX: Final = 32 * MIB  # total size of the directory and file nodes being walked at once
ENTRIES_MAX: Final = 50_000_000  # a small DAG can describe a huge tree by linking one directory many times
EMPTY_BLOCK: Final = cid_of(b"", RAW)  # never needs to be fetched


@dataclass(frozen=True, slots=True)
class Window:
    """How far to read ahead. `bytes_max` bounds the blocks in flight and unconsumed data, `requests_max` their number."""

    bytes_max: int = WINDOW_BYTES
    requests_max: int = WINDOW_REQUESTS


@dataclass(frozen=True, slots=True, eq=False)
class Request:
    """A block to fetch. `bytes_max` is the space reserved for it: exact for a file's leaves, otherwise taken from its link.

    A link may be wrong, so a longer block is not the sender's fault: report it with `put_off`.
    """

    ref: Ref
    bytes_max: int
    role: Role = field(default_factory=Whole)

    @property
    def path(self) -> tuple[bytes, ...]:
        """Of the file or directory that the block belongs to."""
        return self.role.whole.path if isinstance(self.role, SubShard) else self.role.path


class Excluding(Protocol):
    """Chooses the entries of a tree that yield no event. One that is excluded whatever its kind is never requested."""

    def excludes(self, path: tuple[bytes, ...], is_directory: bool) -> bool: ...

    def note(self, path: tuple[bytes, ...]) -> None:
        """The entry was left out."""


@dataclass(slots=True, eq=False)
class _Waiting:
    """A slot in the output for a requested block."""

    child: Child
    cost: int
    is_put_off: bool = False  # until there is room for the largest possible block
    excluded_if_directory: bool | None = None  # set if its kind, which only its block tells, decides that
    below_bytes: int = 0  # what an entry's block will lead to, beyond its cost


@dataclass(slots=True, eq=False)
class _Unfolding:
    """A slot in the output for a node's remaining children."""

    steps: Iterator[Event | Child]
    cost: int


@dataclass(slots=True, eq=False)
class _Ready:
    event: Event
    cost: int = field(default=0)


class DagReader:
    """The state of one read; the module's docstring shows the loop that drives it.

    Raises (from `receive`, `requests` and `events`):
        FormatError: the DAG is malformed, contradicts itself or is too deep.
        InputError: the root is not of the requested kind.
        LimitError: it has more than ENTRIES_MAX entries, or walking it would hold more than OPEN_NODE_BYTES_MAX of nodes.
    """

    def __init__(self, root: Ref, role: Whole, window: Window | None = None, excluding: Excluding | None = None) -> None:
        self._excluding = excluding
        self._window = window or Window()
        self._line: list[_Waiting | _Unfolding | _Ready] = []  # the pending output, in order
        self._places: dict[Request, _Waiting] = {}
        self._fresh: list[Request] = []
        self._last_index = 0
        self._held_bytes = self._open_bytes = self._entries = 0
        self._place(0, Child(root, role))

    @property
    def done(self) -> bool:
        return not self._line

    def set_window(self, window: Window) -> None:
        """Change the window for later requests; those in flight are unaffected."""
        self._window = window

    def requests(self) -> list[Request]:
        """Blocks to start fetching now; each is returned once, most urgent first."""
        self._advance()
        fresh, self._fresh = self._fresh, []
        return fresh

    def events(self) -> Iterator[Event]:
        """Yield the events that are ready, in order. Consuming them makes room for further requests."""
        while self._line:
            head = self._line[0]
            if isinstance(head, _Waiting):
                return
            if isinstance(head, _Unfolding):
                self._step(0, head)
                continue
            del self._line[0]
            self._held_bytes -= head.cost
            yield head.event

    def receive(self, request: Request, block: bytes) -> None:
        """Supply a requested block, which must match its CID."""
        place = self._places.pop(request)
        self._unfold(self._index(place), place, block)

    def awaits(self, request: Request) -> bool:
        return request in self._places

    def skip(self, request: Request, event: Event) -> None:
        """Emit `event` in place of a requested block and everything below it."""
        place = self._places.pop(request)
        self._held_bytes -= place.cost
        at = self._index(place)
        if not (isinstance(event, KeptFile) and self._drop_if_excluded(at, place, is_directory=False)):
            self._line[at] = _Ready(event)

    def put_off(self, request: Request) -> None:
        """Report that a block is longer than `bytes_max`. It is requested again when there is room for it.

        Raises:
            FormatError: it exceeds the block limit, or the size that its parent declares for a leaf.
        """
        place = self._places.pop(request)
        if request.bytes_max >= BLOCK_BYTES_MAX:
            raise FormatError(f"a block exceeds the limit of {BLOCK_BYTES_MAX} bytes")
        if _is_leaf(place.child.ref, place.child.role):
            raise FormatError("the size of a file part does not match its link", expected=request.bytes_max)
        self._held_bytes -= place.cost
        place.cost, place.is_put_off = 0, True

    def _index(self, place: _Waiting) -> int:
        """The blocks of a batch arrive in order, so the search starts at the one before."""
        try:
            self._last_index = self._line.index(place, self._last_index)
        except ValueError:
            self._last_index = self._line.index(place)
        return self._last_index

    def _advance(self) -> None:
        """Expand from the front until the window is full."""
        at = 0
        coming_bytes = 0  # without this room, later files would fill the window for as long as a large directory takes
        while at < len(self._line):
            place = self._line[at]
            if isinstance(place, _Ready):
                at += 1
            elif isinstance(place, _Waiting) and place.is_put_off:
                if at and self._held_bytes + BLOCK_BYTES_MAX > self._window.bytes_max:
                    return
                place.is_put_off = False
                self._request(place, BLOCK_BYTES_MAX)
            elif isinstance(place, _Waiting):
                coming_bytes += place.below_bytes
                at += 1
            elif at and (self._held_bytes + coming_bytes >= self._window.bytes_max or at >= self._window.requests_max):
                return
            else:
                self._step(at, place)

    def _step(self, at: int, place: _Unfolding) -> None:
        step = next(place.steps, None)
        if step is None:
            del self._line[at]
            self._open_bytes -= place.cost
        elif isinstance(step, Child):
            self._place(at, step)
        else:
            self._line.insert(at, self._ready(step))

    def _ready(self, event: Event) -> _Ready:
        cost = len(event.data) if isinstance(event, Data) else 0
        self._held_bytes += cost
        return _Ready(event, cost)

    def _place(self, at: int, child: Child) -> None:
        self._entries += isinstance(child.role, Whole)
        if self._entries > ENTRIES_MAX:
            raise LimitError(f"this content has more than {ENTRIES_MAX} entries")
        place = _Waiting(child, 0)
        if self._excluding is not None and isinstance(child.role, Whole) and child.role.path:
            as_file = self._excluding.excludes(child.role.path, False)
            as_directory = self._excluding.excludes(child.role.path, True) if codec_of(child.ref.cid) == DAG_PB else as_file
            if as_file and as_directory:
                self._excluding.note(child.role.path)
                return
            place.excluded_if_directory = None if as_file == as_directory else as_directory
        block = _at_hand(child.ref.cid)
        what = why_unreadable(child.ref.cid) if block is None else None
        if what is not None:
            self._line.insert(at, _Ready(unread(child, what)))
            return
        self._line.insert(at, place)
        if block is not None:
            self._unfold(at, place, block)
        else:
            self._request(place, _bytes_max(child.ref, child.role))

    def _drop_if_excluded(self, at: int, place: _Waiting, *, is_directory: bool) -> bool:
        if place.excluded_if_directory != is_directory:
            return False
        assert self._excluding is not None
        assert isinstance(place.child.role, Whole)
        self._excluding.note(place.child.role.path)
        del self._line[at]
        return True

    def _request(self, place: _Waiting, bytes_max: int) -> None:
        place.cost = bytes_max
        if isinstance(place.child.role, Whole):
            place.below_bytes = max(0, (place.child.ref.tsize or 0) - bytes_max)
        self._held_bytes += bytes_max
        request = Request(place.child.ref, bytes_max, place.child.role)
        self._places[request] = place
        self._fresh.append(request)

    def _unfold(self, at: int, place: _Waiting, block: bytes) -> None:
        steps = expand(place.child, block)
        self._held_bytes -= place.cost
        if place.excluded_if_directory is not None:
            first = next(steps)
            if self._drop_if_excluded(at, place, is_directory=isinstance(first, OpenDirectory)):
                return
            steps = chain([first], steps)
        codec = codec_of(place.child.ref.cid)
        if codec == RAW or (
            codec == DAG_PB and is_only_data(block)
        ):  # data, not an open node: it keeps counting against the window
            self._line[at : at + 1] = [self._ready(step) for step in steps if not isinstance(step, Child)]
            return
        self._open_bytes += len(block)
        if self._open_bytes > OPEN_NODE_BYTES_MAX:
            raise LimitError(f"this content needs more than {OPEN_NODE_BYTES_MAX} bytes of open directories at a time")
        self._line[at] = _Unfolding(steps, len(block))


def _at_hand(cid: CID) -> bytes | None:
    """The block if it needs no fetch: the empty block, or an inline one."""
    return b"" if cid == EMPTY_BLOCK else inline_block(cid)


def _is_leaf(ref: Ref, role: Role) -> bool:
    """Whether this is a raw leaf of a file, whose size must match its parent's declaration."""
    return isinstance(role, Part) and codec_of(ref.cid) == RAW


def _bytes_max(ref: Ref, role: Role) -> int:
    """The largest that the block can be if its link is correct; a Tsize of 0 never is."""
    if isinstance(role, Part) and _is_leaf(ref, role):
        return role.size
    return min(ref.tsize or BLOCK_BYTES_MAX, BLOCK_BYTES_MAX)


def read_tree(root: Ref, window: Window | None = None, excluding: Excluding | None = None) -> DagReader:
    """Read everything below the root: a file, a symbolic link or a whole directory tree."""
    return DagReader(root, Whole(), window, excluding)


def read_file(root: Ref, start: int = 0, stop: int | None = None, window: Window | None = None) -> DagReader:
    """Read bytes [start, stop) of a file, clipped to its end. A negative `start` counts from the end."""
    if stop is not None and not 0 <= start <= stop:
        raise InputError(f"invalid byte range: {start} to {stop}")
    return DagReader(root, Whole(start=start, stop=stop, file_only=True), window)


def list_directory(root: Ref, window: Window | None = None) -> DagReader:
    """Emit a `TreeEntry` for each directory entry, in stored order. A file or symbolic link appears as itself, without data."""
    return DagReader(root, Whole(descend=False, stop=0), window)


def run(reader: DagReader, fetch: Callable[[Ref], bytes]) -> Iterator[Event]:
    """Drive a reader synchronously, one block at a time; for local blocks."""
    while not reader.done:
        for request in reader.requests():
            reader.receive(request, fetch(request.ref))
            yield from reader.events()
        yield from reader.events()


def resolve(root: Ref, path: Sequence[bytes]) -> Generator[Ref, bytes, Ref]:
    """Look up `path` (entry names, outermost first) below a root.

    Yields each block that it needs, is sent its bytes, and returns the subtree. Names also match in another Unicode normal form
    (see `spellings`).

    Raises:
        NoEntryError: no such entry, or the path leads through a file or a symbolic link.
        FormatError: the DAG is malformed.
    """
    ref = root
    for depth, name in enumerate(path):
        node = yield from _node(ref)
        found = None
        if isinstance(node, ShardNode):
            for spelling in spellings(name):
                if found is None:
                    found = yield from _find_in_shards(ref, node, spelling)
        elif isinstance(node, Mapping):
            found = next((node[spelling] for spelling in spellings(name) if spelling in node), None)
        else:
            where = name_text(b"/".join(path[:depth])) or "the root"
            raise NoEntryError(f"{where} is {_kind(node)}, not a directory")
        if found is None:
            raise NoEntryError(
                f"there is no entry {name_text(b'/'.join(path[: depth + 1]))!r}", hint="list a directory's entries with: dds ls"
            )
        ref = found
    return ref


def _node(ref: Ref) -> Generator[Ref, bytes, Node | Mapping[bytes, Ref]]:
    """Parse a block, requesting it if necessary."""
    block = _at_hand(ref.cid)
    what = why_unreadable(ref.cid) if block is None else None
    if what is not None:
        return OtherNode(what)
    return parse_for_lookup(ref, (yield ref) if block is None else block)


def _kind(node: Node) -> str:
    match node:
        case OtherNode(what):
            return what
        case FileNode():
            return "a file"
        case _:
            return "a symbolic link"


def _find_in_shards(ref: Ref, node: ShardNode, name: bytes) -> Generator[Ref, bytes, Ref | None]:
    digest, path, used = name_hash(name), 0, 0
    while True:
        bucket = bucket_of(digest, path, used, node)
        if bucket not in node.buckets:
            return None
        at = node.buckets.index(bucket)
        ref = list(child_refs(ref.start, node.links))[at]
        if node.names[at]:
            return ref if node.names[at] == name else None
        path, used = path << node.bits | bucket, used + node.bits
        if used >= HASH_BITS:
            raise FormatError("a sharded directory is deeper than its hash")
        below = yield from _node(ref)
        if not isinstance(below, ShardNode) or below.fanout != node.fanout:
            raise FormatError("a sub-shard is not a shard of the same directory")
        node = below
