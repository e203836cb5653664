"""The options for reading a local source, and what a reading returns."""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass, field
from typing import Final, Protocol

from dds.content.block import Built
from dds.content.chunking import FIXED
from dds.content.unixfs import Metadata
from dds.storage.trees.caveats import Caveats

_OF_BACKUPS: Final = ("reads_ignore_files", "file_patterns", "exclude_caches", "one_file_system", "failed")
_ACCESS_BITS: Final = 0o555  # who may read, and who may run or enter
_USUAL_ACCESS: Final = {stat.S_IFREG: 0o444, stat.S_IFDIR: 0o555}  # of an entry that is restored without a mode


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """What `dds put` and `dds cid` let the user choose about a source; the defaults give the canonical ContentID."""

    chunker: str = FIXED
    hidden: bool = False
    follow_symlinks: bool = False
    exclude: tuple[str, ...] = ()  # patterns as in .gitignore, relative to the root
    preserve_mode: bool = False
    preserve_mtime: bool = False
    may_change: bool = False  # changes inside a directory become caveats, which the caller must report
    file_bytes_max: int | None = None  # a larger file raises LimitError instead of being read
    well_known: bool = False  # the root's .well-known does not count as hidden
    is_backup: bool = False  # unreadable entries become caveats, which the caller must report. Keys are stored
    is_private: bool = False
    keeps_access: bool = False  # store the mode of an executable, and of what not everyone may read
    reads_ignore_files: bool = True
    file_patterns: tuple[str, ...] = ()  # from exclude_files.py; `exclude` overrides them
    exclude_caches: bool = False
    one_file_system: bool = False
    # Entries that a walk found unreadable too late to leave them out, and why. The backup's next walk omits them.
    failed: dict[bytes, str] = field(default_factory=dict, compare=False)

    @classmethod
    def of(cls, chosen: Chosen) -> SourceOptions:
        return cls(
            chosen.chunker,
            bool(chosen.hidden),
            chosen.follow_symlinks,
            tuple(chosen.exclude),
            chosen.preserve_mode,
            chosen.preserve_mtime,
            well_known=getattr(chosen, "well_known", False),  # only a publication has it
            is_backup=getattr(chosen, "retention", None) is not None,
            is_private=getattr(chosen, "is_private", False),
            keeps_access=getattr(chosen, "keeps_access", False),
            **{name: getattr(chosen, name) for name in _OF_BACKUPS if hasattr(chosen, name)},
        )

    @property
    def skips_machinery(self) -> bool:
        """Whether special files and DDS's own directories become caveats. Every user's home directory has some."""
        return self.is_backup or self.is_private

    @property
    def keeps_executables(self) -> bool:
        return self.preserve_mode or self.keeps_access

    def metadata_of(self, status: os.stat_result) -> Metadata | None:
        return self.metadata_from(status.st_mode, status.st_mtime_ns)

    def metadata_from(self, mode: int, mtime_ns: int) -> Metadata | None:
        """What is stored about an entry. Like Kubo, omit the mode of a link, and a file's mode of 0."""
        is_kept = self.preserve_mode or (self.keeps_access and mode & _ACCESS_BITS != _USUAL_ACCESS.get(stat.S_IFMT(mode)))
        has_mode = is_kept and not stat.S_ISLNK(mode) and mode != stat.S_IFREG
        if not (has_mode or self.preserve_mode or self.preserve_mtime):
            return None
        return Metadata(stat.S_IMODE(mode) if has_mode else None, mtime_ns if self.preserve_mtime else None)


class Chosen(Protocol):
    """The options of a put that concern its source."""

    @property
    def chunker(self) -> str: ...
    @property
    def hidden(self) -> bool | None: ...
    @property
    def follow_symlinks(self) -> bool: ...
    @property
    def exclude(self) -> tuple[str, ...]: ...
    @property
    def preserve_mode(self) -> bool: ...
    @property
    def preserve_mtime(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class NotKept:
    """Counts of what a source has but its content does not keep."""

    hidden: int = 0  # hidden entries that were skipped, not counting their children
    ignored: int = 0  # the same for patterns
    executables: int = 0  # files stored without their executable bit
    caveats: Caveats = field(default_factory=Caveats, compare=False)


@dataclass(frozen=True, slots=True)
class BuiltTree:
    """The root, and counts over everything below it (the root included). `content_bytes`: bytes of all files."""

    root: Built
    files: int
    directories: int
    symlinks: int
    content_bytes: int
    not_kept: NotKept = NotKept()

    @property
    def kind(self) -> str:
        """The kind as a manifest records it."""
        if self.directories:
            return "directory"
        return "file" if self.files else "symlink"
