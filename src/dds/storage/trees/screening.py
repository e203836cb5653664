"""Decides, entry by entry, what of a tree its destination can take, and collects the reasons against the rest.

overlay.py says what conflicts with an existing entry, and scratch.py what the file system cannot hold. sink.py writes what
passes, and checks the root. Source: docs/manual/storing.md, "What a disk cannot hold".
"""

from __future__ import annotations

import stat
from dataclasses import dataclass, field
from typing import Final

from dds import platforms
from dds.content.events import Close, Data, Event, KeptFile, Missing, OpenDirectory, OpenFile, Symlink
from dds.content.names import name_text
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.errors import DDSError, FormatError, InputError, StorageError
from dds.storage.trees.named_path import check_local_name
from dds.storage.trees.overlay import ConflictChecker, path_text
from dds.storage.trees.portable_names import folded
from dds.storage.trees.scratch import Scratch

CONFLICTS_MAX: Final = 20  # in an error's message, and in its field `conflicts`
REFUSALS_MAX: Final = 10_000  # a get that cannot succeed looks no further
NOT_FETCHED: Final = "not fetched"  # in a `Missing` event: it will not be written, and is taken for a file
RENAMING_HINT: Final = "to get an entry under another name: dds get CONTENTID --path PATH -o OTHER"
KEEP_GOING_HINT: Final = "to get all other files, add --keep-going (in Python: keep_going=True)"

Names = tuple[bytes, ...]
_Entry = OpenDirectory | OpenFile | Symlink | KeptFile | Missing


@dataclass(frozen=True, slots=True)
class Refusal:
    path: str  # from the root
    why: str
    error: DDSError


@dataclass(slots=True)
class _Open:
    """A directory or file before its `Close`."""

    name: bytes
    is_skipped: bool = False
    is_entered: bool = False  # by the checker
    size_bytes: int | None = None  # None for a directory
    written_bytes: int = 0
    names: dict[str, Names] = field(default_factory=dict)  # the entries that have passed, by their folded names


class Screen:
    """Takes every event of one tree that goes to `where`. Methods block on the disk, except `skips`."""

    def __init__(self, where: str, scratch: Scratch, *, keep_going: bool) -> None:
        self.checker: ConflictChecker | None = None  # set if the root is merged into a directory
        self.refusals: list[Refusal] = []
        self.files = 0  # complete ones, including `symlinks`
        self.symlinks = 0
        self.content_bytes = 0
        self.skipped_bytes = 0  # of the files that were opened, but are not written
        self._where = where
        self._scratch = scratch
        self._keep_going = keep_going
        self._open: list[_Open] = []
        self._refused_paths: set[Names] = set()

    @property
    def has_failed(self) -> bool:
        """Whether nothing will be committed. Further events only serve to name the other entries."""
        return bool(self.refusals) and not self._keep_going

    @property
    def path(self) -> Names:
        """Of the innermost open entry."""
        return tuple(each.name for each in self._open[1:])

    def skips(self, path: Names) -> bool:
        return bool(self._refused_paths) and any(path[:depth] in self._refused_paths for depth in range(1, len(path) + 1))

    def see(self, event: Event) -> Event | None:
        """Return what to write for an event, if anything.

        Raises:
            DDSError: at the end of a tree that has failed; it is of the kind of the first refusal.
            FormatError: a name occurs twice, or escapes the target. OSError: a disk error.
        """
        is_passing = not (self._open and self._open[-1].is_skipped)
        passed: Event | None = event
        match event:
            case Data():
                self._open[-1].written_bytes += len(event.data)
            case Close():
                self._close()
            case Missing() if event.is_part:
                self._open[-1].is_skipped = True
            case Missing() if event.why != NOT_FETCHED:
                pass
            case OpenDirectory() | OpenFile() | Symlink() | KeptFile() | Missing():
                passed = self._entry(event, is_passing=is_passing)
            case _:
                pass
        if not self.has_failed:
            return passed if is_passing else None
        if not self._open or len(self.refusals) >= REFUSALS_MAX:
            raise self._error()
        return None

    def refuse(self, event: Event, error: DDSError) -> None:
        """The last event has passed, but could not be written. For `Data`, its file is refused."""
        path = self.path
        if isinstance(event, Symlink | KeptFile):
            path = (*path, event.name)
            self._count(event, -1)
        else:
            self._open[-1].is_skipped = True
            self.skipped_bytes += self._open[-1].size_bytes or 0
        self._note(path, error)

    def _entry(self, event: _Entry, *, is_passing: bool) -> Event | None:
        name = event.path[-1] if isinstance(event, Missing) else event.name
        passed: Event | None = event if is_passing else None
        is_checked = is_passing and bool(self._open)
        if is_checked:
            try:
                passed = self._admit(name, event)
            except (InputError, StorageError) as error:
                self._note((*self.path, name), error)
                passed = None
        if isinstance(event, OpenDirectory):
            self._open.append(_Open(name, is_skipped=passed is None, is_entered=is_checked and passed is not None))
        elif isinstance(event, OpenFile):
            self._open.append(_Open(name, is_skipped=passed is not event, size_bytes=event.size))
            self.skipped_bytes += event.size if passed is None or self.has_failed else 0
        if isinstance(passed, Symlink | KeptFile):
            self._count(event, 1)
        return passed

    def _count(self, event: Event, sign: int) -> None:
        self.files += sign
        self.symlinks += sign * isinstance(event, Symlink)
        self.content_bytes += sign * event.size if isinstance(event, KeptFile) else 0

    def _close(self) -> None:
        closed = self._open.pop()
        if closed.is_entered and self.checker is not None:
            self.checker.leave()
        if closed.size_bytes is not None and not closed.is_skipped:
            self.files += 1
            self.content_bytes += closed.written_bytes

    def _admit(self, name: bytes, event: _Entry) -> Event:
        check_local_name(name)
        if isinstance(event, KeptFile) and not event.is_staged:
            why = ""
        else:
            why = self._scratch.why_not_name(name)
            why = why or (self._scratch.why_not_size(event.size) if isinstance(event, OpenFile) else "")
        self._require(name, why)
        form = folded(name.decode(errors="surrogateescape"))
        similar = self._open[-1].names.get(form, ())
        for other in similar:
            if other == name:
                raise FormatError(f"the entry {name_text(name)!r} exists twice in one directory")
            if self._scratch.takes_for_one(other, name):
                self._require(name, f"this file system cannot tell its name from {name_text(other)!r}")
        passed = self._place(name, event)
        self._open[-1].names[form] = (*similar, name)
        return passed

    def _place(self, name: bytes, event: _Entry) -> Event:
        """Links and empty files have no data to compare, so it is found out here that the destination has them."""
        checker = self.checker
        match event:
            case KeptFile(is_staged=False):
                pass
            case Symlink():
                if checker is not None and checker.has(name, event.target):
                    return KeptFile(name, 0, False)
                self._require(name, self._scratch.why_not_link(event.target))
                if checker is not None:
                    checker.check(name, stat.S_IFLNK)
            case _ if checker is None:
                pass
            case OpenDirectory():
                checker.enter(name)
            case OpenFile() if event.ref.cid == EMPTY_BLOCK and checker.has(name, None):
                return KeptFile(name, 0, False)
            case _:
                checker.check(name, stat.S_IFREG)
        return event

    def _require(self, name: bytes, why_not: str) -> None:
        if why_not:
            raise unwritable(path_text(self._where, *self.path, name), why_not)

    def _note(self, path: Names, error: DDSError) -> None:
        where = path_text(self._where, *path)
        why = error.message.removeprefix(f"cannot write {where}: ")
        why = f"it {why.removeprefix(where).lstrip()}" if why.startswith(f"{where} ") else why
        self.refusals.append(Refusal(platforms.fsdecode(b"/".join(path)), why, error.with_traceback(None)))
        self._refused_paths.add(path)

    def _error(self) -> DDSError:
        errors = list({each.error.message: each.error for each in self.refusals}.values())
        named = errors[:CONFLICTS_MAX]
        message = "; ".join(each.message for each in named)
        if len(errors) > len(named):
            message = f"the first {len(named)} conflicts of {'at least ' if self._open else ''}{len(errors):,}: {message}"
        elif len(named) > 1:
            message = f"{len(named)} conflicts: {message}"
        hint = "; ".join(dict.fromkeys([*(each.hint for each in errors if each.hint), KEEP_GOING_HINT]))
        return type(named[0])(
            message,
            hint=hint,
            **named[0].fields,
            conflicts=[each.fields["path"] for each in named if "path" in each.fields],
            unwritable=[{"path": each.path, "what": each.why} for each in self.refusals],
        )


def unwritable(where: str, why: str) -> StorageError:
    return StorageError(f"cannot write {where}: {why}", hint=RENAMING_HINT, path=where)
