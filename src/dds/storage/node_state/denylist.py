"""The denylist: a text file of content and segments that an operator does not serve, read again whenever it changes.

    # court order of 3 May
    bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi
    ntye74fwkk5nugmikpb6xvwtou22rto3b3ljvxpcpmm3bknoft6a             # one segment

An invalid line is reported, and the others still apply. The segments of listed content are recorded beside the list, so they
are refused from the first request after a restart. Enforcement: node/keep/service.py, denied_blocks.py, gateway/walk.py.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.encoding import decode_list
from dds.primitives.errors import ConfigError, ContentRefused, FormatError, InputError
from dds.primitives.foreign_cid import is_kept, read_cid
from dds.primitives.ids import ID_BYTES, ID_TEXT_CHARS, SegmentID, id_text, parse_id
from dds.primitives.text import printable
from dds.primitives.units import CID_BYTES, MIB
from dds.storage.disk.fileops import FILE_MODE, disk_errors, write_atomic
from dds.storage.homes.home import Home, NodeHome, private_directory
from dds.wire.codec import Message, decode, encode

LIST_NAME: Final = "refused"
SEGMENTS_NAME: Final = "refused-segments"
ERASURES_NAME: Final = "erasures"  # only its size counts
SEGMENTS_BYTES_MAX: Final = 256 * MIB
SEGMENTS_VERSION: Final = 1
PROBLEMS_MAX: Final = 20  # lines reported individually
ELSEWHERE: Final = "ask another holder"
HEADING: Final = """\
# The denylist: one ContentID or segment per line. Comments start with #.
# Changes apply without a restart.
"""
_COMMENT: Final = re.compile(r"\s#(.*)")  # without the space it may be the key of a pasted link
_MARK: Final = re.compile(r"\(with \w+\)$")
_SEPARATORS: Final = re.compile(r"[\s,;]+")
_PUNCTUATION: Final = "\"'`“”‘’<>()[].-*"  # of quotes, sentences and bullet lists
_SHA256: Final = re.compile(r"(?:(?:https?://)?[^/]*/|blossom:)?([0-9a-fA-F]{64})(?:\.[\w.+-]*)?(?:\?.*)?")
_LINK: Final = re.compile(
    r"(?:(?:dds|ipfs)://|(?:https?://)?[^/]*/(?:ipfs|open)/|https?://(?=\w+\.ipfs\.))?"
    r"(?P<name>[\w-]+)(?:\.ipfs\.[^/]+)?/?(?P<path>(?<=/)[^?]+)?(?:\?.*)?"
)


@dataclass(frozen=True, slots=True)
class Refused:
    """The parsed denylist. `problems` describes the lines that have no effect, and why."""

    contents: frozenset[CID] = frozenset()
    segments: frozenset[SegmentID] = frozenset()
    problems: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.contents or self.segments)


def parse_refused(text: str) -> Refused:
    """The first word of each line counts; the rest is a note."""
    items, problems = set[bytes](), []
    for number, line in enumerate(text.split("\n"), start=1):
        words = _words(line)
        if not words:
            continue
        try:
            items.add(parse_item(words[0]))
        except InputError as error:
            problems.append(f"line {number} is ignored: {printable(error.message)}")
        else:
            if any(len(word) >= ID_BYTES and _item_or_none(word) for word in words[1:]):
                problems.append(f"line {number} has several entries, and only the first applies; write one per line")
    if len(problems) > PROBLEMS_MAX:
        problems[PROBLEMS_MAX:] = [f"{len(problems) - PROBLEMS_MAX:,} more lines have problems"]
    contents = frozenset(CID(item) for item in items if len(item) == CID_BYTES)
    return Refused(contents, frozenset(SegmentID(item) for item in items if len(item) == ID_BYTES), tuple(problems))


def parse_item(name: str) -> bytes:
    """A segment's identifier, or a ContentID in any spelling or the SHA-256 of an upload, alone or in a link.

    Raises:
        InputError: neither.
    """
    word = name.partition("#")[0].strip().strip(_PUNCTUATION)
    if blob := _SHA256.fullmatch(word):
        return cid_from_digest(bytes.fromhex(blob[1]), RAW)
    link = _LINK.fullmatch(word)
    if link is None:
        raise InputError(f"not a ContentID or segment: {word[:80]!r}")
    if link["name"] == word and len(word) == ID_TEXT_CHARS:
        return parse_id(word.lower(), "segment")
    cid = read_cid(link["name"])
    if link["path"]:
        raise InputError(f"paths cannot be listed; list the ContentID of {link['path'][:80]!r}, which 'dds ls' shows")
    if not is_kept(cid):
        raise InputError(f"{word[:80]!r} contains its own data and cannot be listed")
    return cid


def item_text(item: bytes) -> str:
    return id_text(item) if len(item) == ID_BYTES else cid_text(CID(item))


def _mark(item: bytes) -> str:
    return f"(with {item_text(item)})"


def _words(line: str) -> list[str]:
    return [word for word in _SEPARATORS.split(line.partition("#")[0]) if word.strip(_PUNCTUATION)]


def _item_or_none(word: str) -> bytes | None:
    try:
        return parse_item(word)
    except InputError:
        return None


class _Known(Message, frozen=True):
    version: int
    segments: dict[bytes, list[bytes]]  # by content


@dataclass(slots=True)
class DenylistFile:
    """The denylist in the node directory `root`. Thread-safe. While the file is unchanged, a check costs one stat."""

    root: Path
    _stamp: tuple[int, int, int] | None = None
    _revision: int = 0
    _list: Refused = field(default_factory=Refused)
    _known: dict[CID, frozenset[SegmentID]] = field(default_factory=dict)
    _segments: frozenset[SegmentID] = frozenset()
    _lock: threading.Lock = field(default_factory=threading.Lock)
    path: Path = field(init=False)
    _erasures_path: str = field(init=False)

    def __post_init__(self) -> None:
        self.path = self.root / LIST_NAME  # joining a path takes longer than the stat
        self._erasures_path = str(self.root / ERASURES_NAME)

    @classmethod
    def of_home(cls, home: Home) -> DenylistFile:
        """The list that a home's node and gateway share, whether or not it has a node yet."""
        return cls(home.root if NodeHome(home.root).config_file.exists() else home.node.root)

    def look(self) -> Refused:
        """The current list. If the file cannot be read, the previous entries stay in force."""
        with self._lock:
            try:
                stamp = self._current_stamp()
                if stamp != self._stamp:
                    self._list = parse_refused(self._text()) if stamp != (0, 0, 0) else Refused()
                    self._known = self._load()
                    self._gather()
                    self._stamp, self._revision = stamp, self._revision + 1
            except OSError as error:
                self._list, self._stamp = replace(self._list, problems=(f"cannot read the file: {error.strerror}",)), None
            return self._list

    def revision(self) -> int:
        """A number that grows whenever the file changes, or the home erases something."""
        self.look()
        return self._revision + self.erasures()

    def erasures(self) -> int:
        """How often any process has called `count_erasure`."""
        try:
            return os.stat(self._erasures_path).st_size
        except OSError:
            return 0

    def count_erasure(self) -> None:
        """Raises ConfigError or StorageError if it cannot be written."""
        if not self.root.exists():
            private_directory(self.root)
        with disk_errors(f"writing {self._erasures_path}"):
            descriptor = platforms.open(self._erasures_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, FILE_MODE)
            with os.fdopen(descriptor, "ab") as file:
                file.write(b".")

    def segments(self) -> frozenset[SegmentID]:
        """Return all denied segments: those listed, and the known segments of listed content."""
        self.look()
        return self._segments

    def unknown(self) -> set[CID]:
        """List the denied objects whose segments are not recorded yet."""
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
        """Record the segments of a denied object.

        Raises:
            ConfigError: they cannot be saved; they still apply until this process exits.
        """
        with self._lock:
            self._known = {cid: each for cid, each in self._known.items() if cid in self._list.contents}
            self._known[content] = frozenset(segments)
            self._gather()
            known = {bytes(cid): sorted(map(bytes, each)) for cid, each in self._known.items()}
        write_atomic(self.root / SEGMENTS_NAME, encode(_Known(SEGMENTS_VERSION, known)))

    def add(self, names: Iterable[str], why: str = "", *, along_with: CID | None = None) -> list[str]:
        """Add items to the list, and return those that are new. `along_with`: they leave the list when that does.

        Raises:
            InputError: neither a ContentID nor a segment. ConfigError: the list cannot be read or written.
        """
        known = self.look()
        there = {*known.contents, *known.segments}
        new = [item for item in dict.fromkeys(map(parse_item, names)) if item not in there]
        if new:
            text = self._own_text() or HEADING
            words = [*why.split(), *([] if along_with is None else [_mark(along_with)])]
            comment = f"  # {' '.join(words)}" if words else ""
            lines = "".join(f"{item_text(item)}{comment}\n" for item in new)
            self._write(text.removesuffix("\n") + "\n" + lines)
        return [item_text(item) for item in new]

    def remove(self, names: Iterable[str], *, along_with: Iterable[CID] = ()) -> list[str]:
        """Remove items from the list, and return those that were on it. Raises like `add`."""
        gone, kept, found = set(map(parse_item, names)), [], []
        marks = tuple(map(_mark, [*gone, *along_with]))
        for line in self._own_text().split("\n"):
            item = _item_or_none(words[0]) if (words := _words(line)) else None
            if item is not None and (item in gone or line.rstrip().endswith(marks)):
                found.append(item_text(item))
            else:
                kept.append(line)
        if found:
            self._write("\n".join(kept))
        return list(dict.fromkeys(found))

    def comments(self) -> dict[str, str]:
        """The comment of each entry that has one. Empty if the file cannot be read, which `look` reports."""
        found = {}
        with suppress(OSError):
            for line in self._text().split("\n"):
                comment = _COMMENT.search(line)
                if comment and (words := _words(line)) and (item := _item_or_none(words[0])):
                    found[item_text(item)] = _MARK.sub("", comment[1].strip()).strip()
        return {name: text for name, text in found.items() if text}

    def _own_text(self) -> str:
        try:
            return self._text()
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise ConfigError(f"cannot read {self.path}: {error.strerror}") from None

    def _write(self, text: str) -> None:
        if not self.root.exists():
            private_directory(self.root)
        write_atomic(self.path, text.encode("utf-8", "surrogateescape"))

    def _current_stamp(self) -> tuple[int, int, int]:
        try:
            info = os.stat(self.path)
        except FileNotFoundError:
            return 0, 0, 0
        return info.st_mtime_ns, info.st_size, info.st_ino

    def _text(self) -> str:
        """All of it, however long: the operator has written it, and every line must apply."""
        return decode_list(self.path.read_bytes())

    def _gather(self) -> None:
        found = set(self._list.segments)
        for content in self._list.contents:
            found |= self._known.get(content, frozenset())
        self._segments = frozenset(found)

    def _load(self) -> dict[CID, frozenset[SegmentID]]:
        try:
            raw = (self.root / SEGMENTS_NAME).read_bytes()
            found = decode(raw, _Known, max_bytes=SEGMENTS_BYTES_MAX)
        except OSError, FormatError:
            return {}
        if found.version != SEGMENTS_VERSION:
            return {}
        return {CID(cid): frozenset(map(SegmentID, each)) for cid, each in found.segments.items()}
