"""Reads a stream that may be compressed with gzip or Zstandard. The format is recognized by its first bytes, not by a name."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Callable
from typing import BinaryIO, Final, cast

import zstandard

from dds.primitives.errors import FormatError

_GZIP_MAGIC: Final = b"\x1f\x8b"
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"


class Decompressed:
    """The plain bytes of what `read` returns. `read_bytes` counts the input consumed so far."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._input = _Input(read)
        self._plain: Callable[[int], bytes] = self._input.read
        self.is_compressed = self._input.head.startswith((_GZIP_MAGIC, _ZSTD_MAGIC))
        source = cast("BinaryIO", self._input)
        if self._input.head.startswith(_GZIP_MAGIC):
            self._plain = gzip.GzipFile(fileobj=source, mode="rb").read
        elif self.is_compressed:
            self._plain = zstandard.ZstdDecompressor().stream_reader(source, read_across_frames=True, closefd=False).read

    @property
    def read_bytes(self) -> int:
        return self._input.read_bytes

    def read(self, size: int) -> bytes:
        """Return at most `size` bytes, however well they compress; the result is empty only at the end.

        Raises:
            FormatError: the compressed data is damaged.
        """
        try:
            return self._plain(size)
        except (gzip.BadGzipFile, zlib.error, EOFError, zstandard.ZstdError) as error:
            raise FormatError(f"the compressed data is damaged or truncated: {error}") from None


class _Input:
    """Looks at the first bytes, and hides the short reads of a pipe from the decompressors."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read, self.read_bytes, self.head = read, 0, b""
        self.head = self.read(len(_ZSTD_MAGIC))

    def read(self, size: int) -> bytes:
        data, self.head = bytearray(self.head[:size]), self.head[size:]
        while len(data) < size and (more := self._read(size - len(data))):
            self.read_bytes += len(more)
            data += more
        return bytes(data)
