"""Writes one downloaded file to a stream."""

from __future__ import annotations

import errno
from typing import BinaryIO

from dds.content.events import Close, Data, Event, OpenFile
from dds.primitives.errors import DiskFullError, InputError, StorageError

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class StreamWriter:
    """Writes one file's bytes to a stream, for example standard output."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream

    def write(self, event: Event) -> None:
        """Take the next event.

        Raises:
            InputError: the content is a directory or a symbolic link.
            StorageError: the stream was closed, or is full.
        """
        match event:
            case Data():
                rest = event.data
                try:
                    while rest:
                        taken = self._stream.write(rest)
                        rest = rest[taken:] if taken else b""  # an unbuffered stream may have taken a part
                except OSError as error:
                    raise disk_error("cannot write to the output", error) from error
            case OpenFile() | Close():
                pass
            case _:
                raise InputError(
                    "a directory cannot be written to a stream",
                    hint="give an output path, or select a file inside the directory",
                )


def disk_error(what: str, error: OSError) -> StorageError:
    return (DiskFullError if error.errno in _FULL else StorageError)(f"{what}: {error.strerror}")
