"""Cuts a sorted layer into frames, and tracks the frames that a copy of the index has not read yet. No I/O.

A key that an unread frame may have is unknown, never absent. Source: docs/spec/buckets.md, "Reading on demand".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import filterfalse, islice, pairwise
from operator import attrgetter
from typing import Final, NamedTuple, TypeVar

from dds.primitives.errors import UnavailableError
from dds.primitives.units import KIB
from dds.wire.buckets import Directory
from dds.wire.catalog import Changes

T = TypeVar("T")
FRAME_BYTES: Final = 32 * KIB  # of keys and values; the row that reaches it is the frame's last
ALL_KEYS: Final = (b"", b"\xff")

KeyRange = tuple[bytes, bytes]  # start <= key < stop


class Frame(NamedTuple):
    layer: bytes  # its ContentID
    offset: int
    size_bytes: int
    start: bytes  # the layer has no other frame with a key from `start` up to `stop`
    stop: bytes
    stamp: int  # its rows have the stamps after this one


Skips = Callable[[Frame], bool]  # whether a scan will probably seek past this frame


class NotLoaded(UnavailableError):
    """A lookup needs unread frames, and can be repeated once they are loaded. `scanned`: the range, if it was a scan."""

    def __init__(self, frames: Iterable[Frame], scanned: KeyRange | None = None) -> None:
        super().__init__("this part of the bucket index has not been read yet")
        self.frames = set(frames)
        self.scanned = scanned
        self.skips: Skips | None = None


def require_each(look: Callable[[T], object], items: Iterable[T]) -> None:
    """Raise one NotLoaded for all these lookups, so that their frames are read together."""
    frames: set[Frame] = set()
    for item in items:
        try:
            look(item)
        except NotLoaded as miss:
            frames |= miss.frames
    if frames:
        raise NotLoaded(frames)


def under(prefix: bytes) -> KeyRange:
    return prefix, prefix[:-1] + bytes([prefix[-1] + 1])


def cut_frames(rows: Iterable[tuple[bytes, bytes | None]]) -> Iterator[Changes]:
    """A frame has rows of one table only, so that the small tables can be read alone."""
    frame = Changes()
    size = 0
    table = b""
    for key, value in rows:
        if frame and (size >= FRAME_BYTES or key[:1] != table):
            yield frame
            frame = Changes()
            size = 0
        frame[key] = value
        size += len(key) + len(value or b"")
        table = key[:1]
    if frame:
        yield frame


class Unread:
    """False once every frame is loaded."""

    def __init__(self) -> None:
        self._layers: dict[bytes, list[Frame]] = {}  # each in the order of keys

    def __bool__(self) -> bool:
        return bool(self._layers)

    def __contains__(self, frame: Frame) -> bool:
        return frame in self.covering(frame.start)

    def add(self, layer: bytes, directory: Directory, stamp: int) -> int:
        """Give the layer's rows the stamps after `stamp`, and return the last one."""
        frames = []
        offset = 0
        for first, size_bytes, rows in directory.frames:
            frames.append(Frame(layer, offset, size_bytes, first, under(first[:1])[1], stamp))
            offset += size_bytes
            stamp += rows
        frames.sort(key=attrgetter("start"))
        if frames:
            ended = [frame._replace(stop=min(frame.stop, later.start)) for frame, later in pairwise(frames)]
            self._layers[layer] = [*ended, frames[-1]]
        return stamp

    def remove(self, frame: Frame) -> None:
        frames = self._layers[frame.layer]
        del frames[bisect_left(frames, frame.start, key=attrgetter("start"))]
        if not frames:
            del self._layers[frame.layer]

    def covering(self, key: bytes) -> list[Frame]:
        return self.within(key, key + b"\0")

    def within(self, start: bytes, stop: bytes, limit: int | None = None, skips: Skips | None = None) -> list[Frame]:
        """The frames that may have keys in this range; of each layer only the first `limit`."""
        found: list[Frame] = []
        for frames in self._layers.values():
            first = bisect_right(frames, start, key=attrgetter("stop"))
            end = bisect_left(frames, stop, key=attrgetter("start"))
            inside = map(frames.__getitem__, range(first, end))
            found += islice(inside if skips is None else filterfalse(skips, inside), limit)
        return found


def adjacent(frames: Iterable[Frame], frames_max: int) -> Iterator[Sequence[Frame]]:
    """Group frames into runs that one range of a layer holds."""
    run: list[Frame] = []
    for frame in sorted(frames):
        if run and (len(run) == frames_max or frame[:2] != (run[-1].layer, run[-1].offset + run[-1].size_bytes)):
            yield run
            run = []
        run.append(frame)
    if run:
        yield run
