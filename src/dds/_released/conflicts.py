"""How earlier releases collected the conflicts of a merge. Gets now use storage/trees/screening.py."""

from __future__ import annotations

import stat
import unicodedata
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack

from dds import platforms
from dds.content.events import Close, Event, KeptFile, Missing, OpenDirectory, OpenFile, Symlink
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.errors import InputError
from dds.storage.trees.named_path import check_local_name
from dds.storage.trees.overlay import ConflictChecker, mode_at
from dds.storage.trees.screening import CONFLICTS_MAX, NOT_FETCHED


def colliding_name(names: Sequence[bytes], directory_fd: int) -> bytes | None:
    """Return one of `names` that the file system cannot tell from another, or from an entry of this temporary directory."""
    folded = [unicodedata.normalize("NFD", name.decode(errors="replace")).casefold() for name in names]
    counts = Counter(folded)
    with ExitStack() as probes:
        for name, form in zip(names, folded, strict=True):
            if mode_at(name, directory_fd) is not None:
                return name
            if counts[form] > 1:  # only similar names are worth a write
                platforms.mkdir(name, dir_fd=directory_fd)
                probes.callback(platforms.rmdir, name, dir_fd=directory_fd)
    return None


class Conflicts:
    """Takes the events from the first that conflicts. `depth`: the directories that are open before it."""

    def __init__(self, checker: ConflictChecker, depth: int, first: InputError) -> None:
        self._checker = checker
        self._depth = depth
        self._is_in_file = False
        self._found = {first.message: first}

    def see(self, event: Event) -> None:
        """Raises InputError at the end of the tree, or when there are more than it names."""
        try:
            self._check(event)
        except InputError as error:
            self._found.setdefault(error.message, error)
            if isinstance(event, OpenDirectory):
                self._checker.skip()
        except OSError as error:
            raise self._error(is_complete=False) from error
        if not self._depth or len(self._found) > CONFLICTS_MAX:
            raise self._error(is_complete=not self._depth)

    def _check(self, event: Event) -> None:
        match event:
            case OpenDirectory():
                self._depth += 1
                check_local_name(event.name)
                self._checker.enter(event.name)
            case OpenFile():
                self._is_in_file = True
                check_local_name(event.name)
                if not (event.ref.cid == EMPTY_BLOCK and self._checker.has(event.name, None)):
                    self._checker.check(event.name, stat.S_IFREG)
            case Symlink():
                check_local_name(event.name)
                if not self._checker.has(event.name, event.target):
                    self._checker.check(event.name, stat.S_IFLNK)
            case KeptFile(is_staged=True):
                self._checker.check(event.name, stat.S_IFREG)
            case Missing(is_part=False) if event.why == NOT_FETCHED:
                check_local_name(event.path[-1])
                self._checker.check(event.path[-1], stat.S_IFREG)
            case Close() if self._is_in_file:
                self._is_in_file = False
            case Close():
                self._depth -= 1
                if self._depth:
                    self._checker.leave()
            case _:
                pass

    def _error(self, *, is_complete: bool) -> InputError:
        named = list(self._found.values())[:CONFLICTS_MAX]
        message = "; ".join(each.message for each in named)
        if len(named) > 1:
            message = f"{'' if is_complete else 'the first '}{len(named)} conflicts: {message}"
        hint = "; ".join(dict.fromkeys(each.hint for each in named if each.hint))
        paths = [each.fields["path"] for each in named if "path" in each.fields]
        return InputError(message, hint=hint or None, **named[0].fields, conflicts=paths)
