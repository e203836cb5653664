"""Streams a directory or file as a tar archive. Source: POSIX.1-2001 pax, as Python's tarfile writes it.

The content reader has validated the names, so none escapes the archive. Symbolic links stay links; other non-files are omitted.
"""

from __future__ import annotations

import tarfile
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from dds.content.events import Close, Data, Event, OpenDirectory, OpenFile, Symlink

_END: Final = bytes(2 * tarfile.BLOCKSIZE)


async def tar_pieces(events: AsyncIterator[Event], name: str) -> AsyncGenerator[bytes, None]:
    """Yield the archive. `events`: a whole tree, from `read_tree` in content/reader.py. `name`: its name in the archive."""
    above: list[str] = []
    left: int | None = None  # padding bytes due after the current file
    async for event in events:
        match event:
            case OpenDirectory():
                above.append(_name(event.name, name))
                yield _head("/".join(above), tarfile.DIRTYPE)
            case OpenFile():
                yield _head("/".join([*above, _name(event.name, name)]), tarfile.REGTYPE, size=event.size)
                left = -event.size % tarfile.BLOCKSIZE
            case Symlink():
                target = event.target.decode("utf-8", "surrogateescape")
                yield _head("/".join([*above, _name(event.name, name)]), tarfile.SYMTYPE, target=target)
            case Data():
                yield event.data
            case Close() if left is not None:
                yield bytes(left)
                left = None
            case Close():
                above.pop()
            case _:
                pass
    yield _END


def _name(name: bytes, top: str) -> str:
    return name.decode("utf-8", "surrogateescape") if name else top


def _head(path: str, kind: bytes, *, size: int = 0, target: str = "") -> bytes:
    info = tarfile.TarInfo(path + ("/" if kind == tarfile.DIRTYPE else ""))
    info.type, info.size, info.linkname = kind, size, target
    info.mode = 0o755 if kind == tarfile.DIRTYPE else 0o644
    return info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
