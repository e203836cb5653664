"""Checks that content fits its destination before it is written.

By repeating blocks, a megabyte of them can describe a file of terabytes or a tree of millions of entries; an ordinary sparse
file does this. So the declared sizes are checked, against the free space, the user's limit and the size that the publisher
signed. Each file is counted when it starts, so an excess is refused at the first event that reveals it. Sizes are in bytes.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from dds.content.events import Event, KeptFile, OpenDirectory, OpenFile, Symlink
from dds.primitives.errors import DiskFullError, FormatError, InputError, LimitError
from dds.primitives.units import MIB, human_bytes
from dds.storage.trees.sink import Room

NO_ROOM_NEEDED = Room(None, None)  # for a stream, whose consumer is responsible for space
SPARE_BYTES_MAX: Final = 256 * MIB  # of the free space, which second copies of files leave to the corrections of others


class UnsignedSizeError(DiskFullError):
    """The content is too large according to its links alone. A source with a manifest should be asked to confirm."""


@dataclass(slots=True)
class SizeGuard:
    """Checks one attempt to read an object. `signed_bytes`: its total size according to the manifest, if any. `is_whole`: the
    whole object is read, not a path in it.
    """

    room: Room = NO_ROOM_NEEDED
    size_max: int | None = None
    signed_bytes: int | None = None
    is_whole: bool = True
    byte_range: tuple[int, int | None] | None = None
    _bytes: int = 0
    _entries: int = 0
    present_bytes: int = field(default=0, kw_only=True)  # what the destination may have already
    _kept_bytes: int = field(default=0, init=False)  # what it does have
    wanted_bytes: int | None = field(default=None, kw_only=True)  # at least, if some entries of a tree are excluded
    skipped_bytes: int = field(default=0, init=False)  # of files that the destination has refused
    _lacking_bytes: int = field(default=0, init=False)  # what the destination lacks of a tree, at a first look

    def fits(self, size_bytes: int) -> bool:
        """Whether there is room for another file."""
        return self.room.free_bytes is None or self._needed_bytes + size_bytes <= self.room.free_bytes

    @property
    def _needed_bytes(self) -> int:
        return self._bytes - self._kept_bytes - self.skipped_bytes

    def replacing(self, file: OpenFile, old_bytes: int) -> OpenFile:
        """Before `see`: choose whether a file is written beside the one that it replaces, or corrects that in place."""
        spare_bytes = min((self.room.free_bytes or 0) // 2, SPARE_BYTES_MAX) + self._lacking_bytes
        if 2 * old_bytes <= file.size or self.fits(file.size + spare_bytes):  # what it lacks would be written twice
            return file
        self._kept_bytes += min(old_bytes, file.size)
        return replace(file, is_in_place=True)

    def see(self, event: Event) -> None:
        """Check the next event before it is written.

        Raises:
            InputError: the range starts past the end of the file.
            DiskFullError: the declared size does not fit. LimitError: it exceeds `size_max`.
            FormatError: the blocks exceed the size in the manifest.
        """
        match event:
            case OpenFile(_, size) | KeptFile(_, size):
                if isinstance(event, KeptFile) and not event.is_staged:
                    self._kept_bytes += size
                else:
                    self._entries += 1
                self._bytes += self._wanted(size)
                self._check_signed(self._bytes)
                self._check(self._needed_bytes)
                self._check_limit(self._bytes)
            case OpenDirectory():
                if not self._entries:
                    self._look_ahead(event.below_bytes)
                self._entries += 1
            case Symlink():
                self._entries += 1
            case _:
                return
        if self.room.free_entries is not None and self._entries > self.room.free_entries:
            raise DiskFullError(
                f"this content has more than {self.room.free_entries:,} files and directories, the most that the destination "
                "has room for",
                hint="choose a destination on another file system with -o, or read part of it with --path",
            )

    def _wanted(self, size: int) -> int:
        if self.byte_range is None:
            return size
        first, stop = self.byte_range
        if first < 0:
            return min(size, -first)
        if first >= size:
            raise InputError(
                f"the range starts at byte {first:,}, but the file has only {size:,} bytes",
                hint="offsets start at 0; -500 selects the last 500 bytes",
            )
        return max(0, (size if stop is None else min(stop, size)) - first)

    def _look_ahead(self, below_bytes: int) -> None:
        """Check a tree against the smaller of two sizes. Its links include the directories' own blocks, and some software
        writes them wrongly; the manifest has the exact sum, but anyone can sign one.
        """
        below_bytes = below_bytes if self.wanted_bytes is None else min(below_bytes, self.wanted_bytes)
        self._lacking_bytes = max(0, below_bytes - self.present_bytes)
        if self.signed_bytes is None:
            try:
                self._check(below_bytes - self.present_bytes)
            except DiskFullError as error:
                raise UnsignedSizeError(error.message, hint=error.hint, **error.fields) from None
            return
        self._check(min(below_bytes, self.signed_bytes) - self.present_bytes)
        if self.is_whole:
            self._check_limit(min(below_bytes, self.signed_bytes))

    def _check(self, size: int) -> None:
        free = self.room.free_bytes
        if free is not None and size > free:
            raise DiskFullError(
                "not enough disk space: this content needs {}, but only {} is free".format(*_told_apart(size, free)),
                hint="free some space, choose another destination with -o, or get a part with --exclude, --range or --path",
                needed_bytes=size,
                free_bytes=free,
            )

    def _check_limit(self, size: int) -> None:
        if self.size_max is not None and size > self.size_max:
            raise LimitError(
                "this content is {}, over the size limit of {}".format(*_told_apart(size, self.size_max)),
                hint="raise --max-size, or read part of it with --range or --path",
                needed_bytes=size,
                size_max=self.size_max,
            )

    def _check_signed(self, size: int) -> None:
        if self.signed_bytes is not None and size > self.signed_bytes:
            spelled, said = _told_apart(size, self.signed_bytes)
            raise FormatError(
                f"the manifest declares a size of {said}, but the blocks add up to {spelled}",
                hint="the publisher's manifest is invalid; nothing was written",
            )


def _told_apart(one: int, other: int) -> tuple[str, str]:
    """Format two sizes, in exact bytes if they would otherwise look the same."""
    texts = human_bytes(one), human_bytes(other)
    return texts if texts[0] != texts[1] else (f"{one:,} bytes", f"{other:,} bytes")
