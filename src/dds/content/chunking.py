"""Cuts a stream of bytes into leaf blocks.

Chunk boundaries depend only on the bytes, never on how they arrive. `fixed` is the canonical chunker of the profile
`unixfs-v1-2025` (IPIP-499); `fastcdc` suits frequently edited files, and gives a different ContentID.
Source: Xia et al., "FastCDC: a Fast and Efficient Content-Defined Chunking Approach for Data Deduplication", USENIX ATC 2016;
the rolling hash and its table are those of PyPI `fastcdc` 1.7, frozen by tests/vectors.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from dds.primitives.errors import InputError
from dds.primitives.units import CHUNK_BYTES, KIB, MIB

FIXED: Final = "fixed"
FASTCDC: Final = "fastcdc"
CHUNKERS: Final = (FIXED, FASTCDC)

FASTCDC_BYTES_MIN: Final = 256 * KIB
FASTCDC_BYTES_AVERAGE: Final = 512 * KIB
FASTCDC_BYTES_MAX: Final = CHUNK_BYTES
_SCAN_BYTES = 4 * MIB  # buffered before a scan, so that the rescanned tail is a small part


class Chunker(Protocol):
    """Takes bytes in any slices, and returns chunks of 1 to CHUNK_BYTES bytes as soon as their boundaries are known."""

    def feed(self, data: bytes) -> list[bytes]:
        """Return the chunks that are now complete."""
        ...

    def finish(self) -> list[bytes]:
        """Return the remaining chunks. The chunker cannot be used afterwards."""
        ...


def make_chunker(name: str) -> Chunker:
    """A fresh chunker by its public name.

    Raises:
        InputError: no chunker of that name.
    """
    if name == FIXED:
        return FixedChunker()
    if name == FASTCDC:
        return FastCDCChunker()
    raise InputError(f"unknown chunker {name!r}", hint="one of: " + ", ".join(CHUNKERS))


def read_chunks(read: Callable[[int], bytes], chunker: Chunker) -> Iterator[bytes]:
    """Yield the chunks of everything that `read` returns until end of file."""
    while data := read(CHUNK_BYTES):
        yield from chunker.feed(data)
    yield from chunker.finish()


class FixedChunker:
    """Chunks of exactly CHUNK_BYTES, except the last. An input of exactly that size is not copied."""

    def __init__(self) -> None:
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        if not self._rest and len(data) == CHUNK_BYTES:
            return [data]
        self._rest += data
        whole = len(self._rest) // CHUNK_BYTES * CHUNK_BYTES
        chunks = [bytes(self._rest[at : at + CHUNK_BYTES]) for at in range(0, whole, CHUNK_BYTES)]
        del self._rest[:whole]
        return chunks

    def finish(self) -> list[bytes]:
        rest, self._rest = bytes(self._rest), bytearray()
        return [rest] if rest else []


def _fastcdc() -> Any:
    from dds.content.fastcdc_library import fastcdc  # late: it loads a command-line library that nodes do not need

    return fastcdc


def is_fastcdc_compiled() -> bool:
    return not _fastcdc().__module__.endswith("_py")


def first_chunk(window: bytes, bytes_max: int = FASTCDC_BYTES_MAX) -> bytes:
    """The next chunk; by default that of `FastCDCChunker`. `window`: the next `bytes_max` bytes, or all that remain."""
    scale = FASTCDC_BYTES_MAX // bytes_max
    return window[: next(_fastcdc()(window, FASTCDC_BYTES_MIN // scale, FASTCDC_BYTES_AVERAGE // scale, bytes_max)).length]


class FastCDCChunker:
    """Content-defined chunks of 256 KiB to 1 MiB, about 512 KiB on average.

    A boundary depends only on the FASTCDC_BYTES_MAX bytes after the previous one, so it is final once that many have arrived.
    """

    def __init__(self) -> None:
        self._scan = _fastcdc()
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        self._rest += data
        return self._cut(len(self._rest) - FASTCDC_BYTES_MAX) if len(self._rest) >= _SCAN_BYTES else []

    def finish(self) -> list[bytes]:
        return self._cut(len(self._rest))

    def _cut(self, start_max: int) -> list[bytes]:
        """Cut off every chunk that starts at or before `start_max`."""
        view = bytes(self._rest)
        chunks: list[bytes] = []
        done = 0
        for found in self._scan(view, FASTCDC_BYTES_MIN, FASTCDC_BYTES_AVERAGE, FASTCDC_BYTES_MAX):
            if done > start_max:
                break
            chunks.append(view[done : done + found.length])
            done += found.length
        del self._rest[:done]
        return chunks
