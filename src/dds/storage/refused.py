"""What an operator does not want to serve: a text file in the node's directory, and which segments the contents on it lie in.

    # ordered by the court on 3 May
    bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi
    ntye74fwkk5nugmikpb6xvwtou22rto3b3ljvxpcpmm3bknoft6a             # one segment

People may edit it at any time: it is read anew when it has changed. A line that is neither is told of and passed over; the
others hold. Whoever serves anything out of a node's directory can ask here. Which segments a content lies in follows from its
manifest; whoever has read that notes it beside the list, so that it holds from the first moment after a restart.

Decides what is on the list. Does not decide what becomes of it (node/keep/service.py, node/denylist.py).
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.errors import ContentRefused, FormatError, InputError
from dds.primitives.ids import ID_BYTES, ID_TEXT_CHARS, SegmentID, id_text, parse_id
from dds.primitives.units import CID_BYTES, MIB
from dds.storage.config_file import read_text
from dds.storage.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

LIST_NAME: Final = "refused"
SEGMENTS_NAME: Final = "refused-segments"
LIST_BYTES_MAX: Final = 16 * MIB  # some 200,000 lines
SEGMENTS_BYTES_MAX: Final = 256 * MIB
SEGMENTS_VERSION: Final = 1
ELSEWHERE: Final = "ask another holder"
HEADING: Final = """\
# What this node does not serve, nor take: a ContentID or a segment a line; behind # whatever you want to remember.
# The node reads it anew when it changes.
"""


@dataclass(frozen=True, slots=True)
class Refused:
    """The list as it was read. `problems`: lines that say nothing, and why."""

    contents: frozenset[CID] = frozenset()
    segments: frozenset[SegmentID] = frozenset()
    problems: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.contents or self.segments)


def parse_refused(text: str) -> Refused:
    """What a list says: the first word of each line, as far as it has any before a #."""
    items, problems = set[bytes](), []
    for number, line in enumerate(text.splitlines(), start=1):
        if line.partition("#")[0].strip():
            item = _item_of(line)
            if item is None:
                problems.append(f"line {number} names neither a content nor a segment: {line.strip()[:80]}")
            else:
                items.add(item)
    contents = frozenset(CID(item) for item in items if len(item) == CID_BYTES)
    return Refused(contents, frozenset(SegmentID(item) for item in items if len(item) == ID_BYTES), tuple(problems))


def parse_item(name: str) -> bytes:
    """A ContentID or a segment's identifier.

    Raises:
        InputError: neither.
    """
    return parse_id(name, "segment") if len(name) == ID_TEXT_CHARS else parse_cid(name)


def item_text(item: bytes) -> str:
    return id_text(item) if len(item) == ID_BYTES else cid_text(CID(item))


def _item_of(line: str) -> bytes | None:
    words = line.partition("#")[0].split()
    try:
        return parse_item(words[0]) if words else None
    except InputError:
        return None


class _Known(Message, frozen=True):
    version: int
    segments: dict[bytes, list[bytes]]  # by content


@dataclass(slots=True)
class RefusedList:
    """Of the node whose directory is `root`. Safe to use from several threads. A look costs one stat while nothing changes."""

    root: Path
    _stamp: tuple[int, int, int] | None = None
    _list: Refused = field(default_factory=Refused)
    _known: dict[CID, frozenset[SegmentID]] = field(default_factory=dict)
    _segments: frozenset[SegmentID] = frozenset()
    _lock: threading.Lock = field(default_factory=threading.Lock)
    path: Path = field(init=False)

    def __post_init__(self) -> None:
        self.path = self.root / LIST_NAME  # joining takes longer than a look

    def look(self) -> Refused:
        """The list as it is now. One that cannot be read leaves the last one in force."""
        with self._lock:
            try:
                info = os.stat(self.path)
                stamp = info.st_mtime_ns, info.st_size, info.st_ino
            except FileNotFoundError:
                stamp = (0, 0, 0)
            except OSError:
                return self._list
            if stamp != self._stamp:
                with suppress(OSError):
                    self._list = self._read() if stamp != (0, 0, 0) else Refused()
                    self._known = self._load()
                    self._gather()
                    self._stamp = stamp
            return self._list

    def segments(self) -> frozenset[SegmentID]:
        """All that is refused: those on the list, and those of the contents on it as far as they are known."""
        self.look()
        return self._segments

    def unknown(self) -> set[CID]:
        """Contents on the list of which nobody has noted yet where they lie."""
        contents = self.look().contents
        return set(contents - self._known.keys())

    def check(self, *, content: CID | None = None, segment: SegmentID | None = None) -> None:
        """
        Raises:
            ContentRefused: it is on the list.
        """
        if content is not None and content in self.look().contents:
            raise ContentRefused(f"this node does not serve {cid_text(content)}", hint=ELSEWHERE)
        if segment is not None and segment in self.segments():
            raise ContentRefused(f"this node does not serve segment {id_text(segment)}", hint=ELSEWHERE)

    def note(self, content: CID, segments: Iterable[SegmentID]) -> None:
        """Where a content lies.

        Raises:
            ConfigError: it cannot be written down; it holds until the end of this program.
        """
        with self._lock:
            self._known = {cid: each for cid, each in self._known.items() if cid in self._list.contents}
            self._known[content] = frozenset(segments)
            self._gather()
            known = {bytes(cid): sorted(map(bytes, each)) for cid, each in self._known.items()}
        write_atomic(self.root / SEGMENTS_NAME, encode(_Known(SEGMENTS_VERSION, known)))

    def add(self, names: Iterable[str], why: str = "") -> list[str]:
        """Put these on the list; which were not there.

        Raises:
            InputError: neither a ContentID nor a segment. ConfigError: the list cannot be read or written.
        """
        known = self.look()
        there = {*known.contents, *known.segments}
        new = [item for item in dict.fromkeys(map(parse_item, names)) if item not in there]
        if new:
            text = self._own_text() or HEADING
            comment = f"  # {' '.join(why.split())}" if why else ""
            lines = "".join(f"{item_text(item)}{comment}\n" for item in new)
            write_atomic(self.path, f"{text}{'' if text.endswith(chr(10)) else chr(10)}{lines}".encode())
        return [item_text(item) for item in new]

    def remove(self, names: Iterable[str]) -> list[str]:
        """Take these off the list; which were there. Raises as `add` does."""
        gone, kept, found = set(map(parse_item, names)), [], []
        for line in self._own_text().splitlines(keepends=True):
            item = _item_of(line)
            if item is not None and item in gone:
                found.append(item_text(item))
            else:
                kept.append(line)
        if found:
            write_atomic(self.path, "".join(kept).encode())
        return list(dict.fromkeys(found))

    def _own_text(self) -> str:
        return read_text(self.path, LIST_BYTES_MAX) if self.path.exists() else ""

    def _gather(self) -> None:
        found = set(self._list.segments)
        for content in self._list.contents:
            found |= self._known.get(content, frozenset())
        self._segments = frozenset(found)

    def _read(self) -> Refused:
        """
        Raises:
            OSError
        """
        with self.path.open("rb") as file:
            text = file.read(LIST_BYTES_MAX).decode("utf-8", "replace")
            rest = file.read(1)
        found = parse_refused(text)
        return replace(found, problems=(*found.problems, f"only the first {LIST_BYTES_MAX >> 20} MiB count")) if rest else found

    def _load(self) -> dict[CID, frozenset[SegmentID]]:
        try:
            raw = (self.root / SEGMENTS_NAME).read_bytes()
            found = decode(raw, _Known, max_bytes=SEGMENTS_BYTES_MAX)
        except (OSError, FormatError):
            return {}
        if found.version != SEGMENTS_VERSION:
            return {}
        return {CID(cid): frozenset(map(SegmentID, each)) for cid, each in found.segments.items()}
