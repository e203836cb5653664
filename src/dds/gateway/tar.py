"""Streams a directory or file as a tar archive. Source: POSIX.1-2001 pax, as Python's tarfile writes it.

The content reader has validated the names, so none escapes the archive. Symbolic links stay links; other non-files are omitted.
Entries have their stored dates and modes. The content is untrusted and root's tar ignores the umask, so the archive leaves out
the bits that a get would not restore.
"""

from __future__ import annotations

import stat
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from dds.content.events import Close, Data, Event, OpenDirectory, OpenFile, Symlink
from dds.content.unixfs import SECOND_NS, Metadata
from dds.storage.trees.restoring import RESTORED_BITS

_USUAL_MODES: Final = {tarfile.DIRTYPE: 0o755, tarfile.REGTYPE: 0o644, tarfile.SYMTYPE: 0o777}
_END: Final = bytes(2 * tarfile.BLOCKSIZE)


async def tar_pieces(events: AsyncIterator[Event], name: str) -> AsyncGenerator[bytes]:
    """Yield the archive. `events`: a whole tree, from `read_tree` in content/reader.py. `name`: its name in the archive."""
    above: list[str] = []
    left: int | None = None  # padding bytes due after the current file
    async for event in events:
        match event:
            case OpenDirectory():
                above.append(_name(event.name, name))
                yield _head("/".join(above), tarfile.DIRTYPE, event.metadata)
            case OpenFile():
                yield _head("/".join([*above, _name(event.name, name)]), tarfile.REGTYPE, event.metadata, size=event.size)
                left = -event.size % tarfile.BLOCKSIZE
            case Symlink():
                target = event.target.decode("utf-8", "surrogateescape")
                yield _head("/".join([*above, _name(event.name, name)]), tarfile.SYMTYPE, event.metadata, target=target)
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


def _head(path: str, kind: bytes, metadata: Metadata, *, size: int = 0, target: str = "") -> bytes:
    info = tarfile.TarInfo(path + ("/" if kind == tarfile.DIRTYPE else ""))
    info.type, info.size, info.linkname = kind, size, target
    info.mode = _USUAL_MODES[kind]
    if metadata.mode is not None and kind != tarfile.SYMTYPE:
        info.mode = metadata.mode & RESTORED_BITS & ~stat.S_IWOTH
    mtime_ns = metadata.mtime_ns or 0  # not the present time, so that a ContentID always gives the same archive
    info.mtime = mtime_ns // SECOND_NS
    if mtime_ns % SECOND_NS:  # as text, since a float would lose the nanoseconds
        seconds, nanoseconds = divmod(abs(mtime_ns), SECOND_NS)
        info.pax_headers = {"mtime": f"{'-' if mtime_ns < 0 else ''}{seconds}.{nanoseconds:09}"}
    return info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
