"""Lists a directory for a walk (walk.py), and decides which of its entries become content.

Source: docs/manual/storing.md, "Leaving files out"; docs/manual/backups.md, "What is stored".
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from typing import TYPE_CHECKING, Final

from dds import platforms
from dds.content.hamt import name_hash
from dds.content.names import NAME_BYTES_MAX, name_text
from dds.primitives.errors import InputError
from dds.storage.trees.caveats import WELL_KNOWN, Caveats
from dds.storage.trees.ignoring import IGNORE_FILE, IGNORE_FILE_BYTES_MAX, Ignoring, patterns_text, unusable_lines
from dds.storage.trees.markers import CACHE_TAG, STORE_ENTRIES, is_cache, is_store
from dds.storage.trees.source_types import SourceOptions
from dds.storage.trees.stopping import check_stopped

if TYPE_CHECKING:
    from dds.storage.trees.pattern_check import PatternUse

_UNSHARDED_ENTRIES_MAX: Final = 200  # even with the longest names
_ENCODING: Final = sys.getfilesystemencoding()  # as in os.fsencode, which takes three times as long
_ENCODE_ERRORS: Final = sys.getfilesystemencodeerrors()
_KINDS: Final = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
_OWN_FAULTS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)  # they say nothing about the entry


def unreadable(where: bytes, error: OSError) -> InputError:
    return InputError(f"cannot read {name_text(where)}: {error.strerror}", path=name_text(where))


def is_entrys_fault(error: OSError) -> bool:
    return error.errno not in _OWN_FAULTS


def reason_of(error: OSError) -> str:
    text = error.strerror or str(error)
    return text[:1].lower() + text[1:]


class Selector:
    """Follows one walk. `inside` is a directory's path from the root with a final slash, or empty for the root."""

    def __init__(self, options: SourceOptions, ignoring: Ignoring, caveats: Caveats, use: PatternUse | None) -> None:
        self.ignoring = ignoring
        self.ignored = 0
        self._options = options
        self._caveats = caveats
        self._use = use

    def enter(self, fd: int, name: bytes, inside: bytes, where: bytes, *, is_skipped: bool = False) -> dict[bytes, int]:
        """Return the type bits of the entries to store. If that succeeds, call `leave` after them.

        Raises:
            OSError: the directory cannot be listed.
            InputError: its .ddsignore cannot be used; or an entry cannot be read, and may not be left out.
        """
        options, caveats, use = self._options, self._caveats, self._use
        text = self._patterns(fd, inside, where) if options.reads_ignore_files else ""
        is_ignored = self.ignoring.enter(os.fsdecode(name), text)
        entries: dict[bytes, int] = {}
        if is_skipped:
            return entries
        follow = options.follow_symlinks
        shown = WELL_KNOWN if options.well_known and not inside else b""
        has_cache = options.exclude_caches and bool(inside) and is_cache(fd)
        has_store = options.skips_machinery and bool(inside) and is_store(fd)
        if has_cache or has_store:
            (caveats.caches if has_cache else caveats.stores).add(inside)
        try:
            with platforms.scandir(fd) as listing:
                for entry in listing:
                    check_stopped()
                    each = entry.name.encode(_ENCODING, _ENCODE_ERRORS)
                    if (has_cache and each != CACHE_TAG) or (has_store and STORE_ENTRIES.fullmatch(each)):
                        continue
                    if not options.hidden and each.startswith(b".") and each != shown:
                        caveats.has_well_known |= each == WELL_KNOWN and not inside
                        if each != IGNORE_FILE:
                            caveats.hidden.add(inside + each)
                    elif is_ignored is not None and is_ignored(entry.name, _is_directory(entry, follow)):
                        self.ignored += 1
                    elif (mode := self._mode(entry, each, inside, where)) is not None:
                        entries[each] = mode
                    if each == IGNORE_FILE and not options.reads_ignore_files:
                        caveats.ignore_files.append(inside + each)
                    if use is not None:
                        use.see(inside + each, _is_directory(entry, follow), each in entries)
        except OSError:
            self.leave()
            raise
        if options.is_backup:
            self._drop_unstorable(entries, inside)
        return entries

    def leave(self) -> None:
        self.ignoring.leave()

    def _mode(self, entry: os.DirEntry[str], name: bytes, inside: bytes, where: bytes) -> int | None:
        """The type bits of an entry, or of what it links to; None if it is left out."""
        options, mode = self._options, 0
        try:
            mode = platforms.entry_mode(entry)
            if options.follow_symlinks and stat.S_ISLNK(mode):
                mode = stat.S_IFMT(entry.stat().st_mode)
                self._caveats.followed_links.append(inside + name)
        except OSError as error:
            if not (options.is_backup and is_entrys_fault(error)):
                raise unreadable(os.path.join(where, name), error) from error
            if mode or error.errno != errno.ENOENT:
                self._caveats.unreadable[inside + name] = ("its target cannot be read: " if mode else "") + reason_of(error)
            else:
                self._caveats.vanished.append(inside + name)
            return None
        if mode in _KINDS or not options.skips_machinery:
            return mode
        self._caveats.special.add(inside + name)
        return None

    def _drop_unstorable(self, entries: dict[bytes, int], inside: bytes) -> None:
        """Leave out what would stop the building of the directory, or has stopped an earlier walk."""
        failed = self._options.failed
        why = {each: failed[inside + each] for each in entries if inside + each in failed} if failed else {}
        why |= {each: f"its name has more than {NAME_BYTES_MAX} bytes" for each in entries if len(each) > NAME_BYTES_MAX}
        if len(entries) > _UNSHARDED_ENTRIES_MAX and len(set(map(name_hash, entries))) < len(entries):
            first = {name_hash(each): each for each in sorted(entries, reverse=True)}
            why |= dict.fromkeys(entries.keys() - first.values(), "its name has the same hash as another; rename it")
        for each in sorted(why):
            del entries[each]
            self._caveats.unreadable[inside + each] = why[each]

    def _patterns(self, directory_fd: int, inside: bytes, where: bytes) -> str:
        """The text of the directory's own .ddsignore, unless that is a link."""
        raw, path = b"", os.path.join(where, IGNORE_FILE)
        try:
            fd = platforms.open(IGNORE_FILE, os.O_RDONLY | platforms.O_NOWAIT | platforms.O_NOFOLLOW, dir_fd=directory_fd)
            try:
                if stat.S_ISREG(os.fstat(fd).st_mode):
                    raw = os.read(fd, IGNORE_FILE_BYTES_MAX + 1)
            finally:
                os.close(fd)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ELOOP):
                raise unreadable(path, error) from error
            if error.errno == errno.ELOOP:
                self._caveats.add_problems(inside + IGNORE_FILE, ["it is a symbolic link, so its patterns do not apply"])
        text = patterns_text(raw, name_text(path)) if raw else ""
        if text:
            self._caveats.add_problems(inside + IGNORE_FILE, unusable_lines(text))
            if self._use is not None:
                self._use.add_file(inside.removesuffix(b"/"), text)
        return text


def _is_directory(entry: os.DirEntry[str], follow: bool) -> bool:
    """An entry that cannot be read may still be excluded."""
    try:
        return entry.is_dir(follow_symlinks=follow)
    except OSError:
        return False
