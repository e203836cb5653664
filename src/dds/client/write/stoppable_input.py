"""Reads a possibly idle stream in a thread that must stop promptly on request.

A read from a pipe or terminal blocks until the other end writes or closes, and cannot be interrupted. So the stream is polled
at short intervals and read only when data is ready.

Source: poll(2).
"""

from __future__ import annotations

import asyncio
import io
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, Final, cast

from dds import platforms
from dds.primitives.errors import InputError, UnavailableError

STEP_MS: Final = 200


class StoppableInput:
    """Reads whatever `stream` has available, checking `is_stopped` every STEP_MS. `copy` holds everything read so far, and
    becomes None above `copy_bytes_max`.
    """

    def __init__(self, stream: BinaryIO, is_stopped: Callable[[], bool], copy_bytes_max: int = 0) -> None:
        self._stream, self._is_stopped, self._copy_bytes_max = stream, is_stopped, copy_bytes_max
        self.copy: bytearray | None = bytearray()
        self._descriptor: int | None = None
        with suppress(OSError, AttributeError):  # an in-memory stream never blocks
            self._descriptor = stream.fileno()

    def read(self, size: int) -> bytes:
        """Read up to `size` bytes; empty only at the end. Raises UnavailableError if stopped."""
        data = self._read(size)
        if self.copy is not None and len(self.copy) + len(data) <= self._copy_bytes_max:
            self.copy += data
        else:
            self.copy = None
        return data

    def _read(self, size: int) -> bytes:
        if self._descriptor is None:
            return self._stream.read(size)
        while not platforms.wait_readable(self._descriptor, STEP_MS):
            if self._is_stopped():
                raise UnavailableError("stopped while waiting for input")
        read1 = getattr(self._stream, "read1", self._stream.read)  # `read` of a buffered stream would wait for all of `size`
        data: bytes = read1(size)
        return data


async def read_ahead(stream: BinaryIO, size: int) -> tuple[bytes | None, BinaryIO]:
    """Return the whole stream if it has at most `size` bytes (else None), and a replacement stream to use from now on.

    Raises:
        InputError: the stream cannot be read.
    """
    stopped = threading.Event()

    def read() -> bytes:
        source, head = StoppableInput(stream, stopped.is_set), bytearray()
        try:
            while len(head) <= size and (data := source.read(size + 1 - len(head))):
                head += data
        except OSError as error:
            raise InputError(f"cannot read the input: {error.strerror or error}") from None
        return bytes(head)

    try:
        head = await asyncio.to_thread(read)
    finally:
        stopped.set()
    return (head, io.BytesIO(head)) if len(head) <= size else (None, cast(BinaryIO, _Rejoined(head, stream)))


class _Rejoined:
    """A stream with the bytes already read put back in front."""

    def __init__(self, head: bytes, rest: BinaryIO) -> None:
        self._head, self._rest = head, rest

    def fileno(self) -> int:
        return self._rest.fileno()

    def read(self, size: int) -> bytes:
        """The first call fills up to `size`, so that later ones stay aligned with the chunks."""
        data, self._head = self._head[:size], self._head[size:]
        if len(data) < size:
            data += getattr(self._rest, "read1", self._rest.read)(size - len(data))
        return data
