"""An LRU cache of complete responses. An entry holds while the denylist, and the name that led to it, are unchanged.

A small body is kept in memory. A larger one of one block stays in the disk cache: it was verified against its CID when the
entry was made, and the entry has the checksum of those bytes, which every later read compares.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from contextlib import suppress
from typing import Final, NamedTuple

from dds import platforms
from dds.gateway.headers import IMMUTABLE, OF_UPLOAD
from dds.gateway.names import Resolution
from dds.gateway.reply import Answer
from dds.primitives.units import KIB, MIB
from dds.storage.disk.checksum import crc32

SMALL_BYTES_MAX: Final = 128 * KIB
IN_MEMORY_BYTES_MAX: Final = 32 * KIB  # for a body that is on the disk too
KEPT_BYTES_MAX: Final = 96 * MIB
ANSWER_BYTES: Final = 2 * KIB  # estimated size of an entry besides its body


class Request(NamedTuple):
    """Everything that a response depends on."""

    target: str
    host: str
    accept: str
    revision: int  # of the denylist
    takes_gzip: bool = False
    audience: str = ""  # see headers.py


class Terms(NamedTuple):
    """How long a response holds, and where its body is."""

    content: bytes = b""  # the object that it is from
    since: int = 0  # the time of the board (board.py) when it was requested
    until_ms: int = 0
    path: str = ""  # in the disk cache
    resolution: Resolution | None = None  # of the name that led to it
    counts_down: bool = False  # its max-age is what is left of that name's TTL


class Entry(NamedTuple):
    answer: Answer  # without its body, if that is on the disk
    terms: Terms
    checksum: int | None

    def read(self) -> bytes | None:
        """Return the body, or None if its file is gone or damaged."""
        if self.checksum is None:
            return self.answer.body if isinstance(self.answer.body, bytes) else None
        with suppress(OSError):
            fd = platforms.open(self.terms.path, os.O_RDONLY)
            try:
                body = os.read(fd, self.answer.size or 0)
            finally:
                os.close(fd)
            if len(body) == self.answer.size and crc32(body) == self.checksum:
                return body
        return None


class ResponseCache:
    def __init__(self, bytes_max: int = KEPT_BYTES_MAX) -> None:
        self._bytes_max, self._bytes = bytes_max, 0
        self._entries = OrderedDict[Request, Entry]()  # most recently used last

    def find(self, request: Request) -> Entry | None:
        if (entry := self._entries.get(request)) is not None:
            self._entries.move_to_end(request)
        return entry

    def keep(self, request: Request, answer: Answer, terms: Terms = Terms()) -> None:  # noqa: B008 - immutable
        """Cache it if it qualifies."""
        if (
            answer.status != 200
            or not isinstance(body := answer.body, bytes)
            or not (terms.resolution or answer.headers.get("Cache-Control", "").startswith((IMMUTABLE, OF_UPLOAD)))
        ):
            return
        if terms.path and len(body) > IN_MEMORY_BYTES_MAX:
            entry = Entry(Answer(200, answer.headers, b"", len(body), file=answer.file), terms, crc32(body))
        elif len(body) <= SMALL_BYTES_MAX:
            entry = Entry(Answer(200, answer.headers, body, answer.size), terms, None)
        else:
            return
        if (before := self._entries.pop(request, None)) is not None:
            self._bytes -= _bytes_of(request, before)
        self._entries[request] = entry
        self._bytes += _bytes_of(request, entry)
        while self._bytes > self._bytes_max:
            self._bytes -= _bytes_of(*self._entries.popitem(last=False))


def _bytes_of(request: Request, entry: Entry) -> int:
    assert isinstance(entry.answer.body, bytes)
    around = max(ANSWER_BYTES, sum(map(len, entry.answer.headers.values())))  # a site may have long headers
    if (how := entry.terms.resolution) is not None:
        around += sum(2 * len(path) + len(before or b"") for path, before in how.files)
    return len(entry.answer.body) + around + 2 * len(request.target) + len(request.host) + len(request.accept)
