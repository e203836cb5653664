"""The versions of a file or folder, as the catalog stores them: each is a note on the entry of its object.

These records are maps, so a field with a default may be added. Source: docs/spec/histories.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

PARTIAL: Final = "partial"  # the kinds of holds
SMALLER: Final = "smaller"
REWRITTEN: Final = "rewritten"
SCRAMBLED: Final = "scrambled"  # files have lost their format
RESTORED: Final = "restored"  # the change has undone an earlier suspicious one
TORN: Final = "torn"  # files changed while they were read. This hold raises no alert, and ends by itself

CUT_MARK: Final = "..."  # ends a path that was too long to record
HISTORY_ID_BYTES: Final = 8
MACHINE_ID_BYTES: Final = 8  # with which a source's id begins
SOURCE_ID_BYTES: Final = 16  # longer than a home's id, which tells the runs of release 0.4 apart


class Retention(msgspec.Struct, frozen=True, omit_defaults=True):
    """Which versions a backup keeps. The fields are restic's options; a count of -1 is unlimited."""

    last: int = 0
    hourly: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    yearly: int = 0
    within: str = ""  # such as "1y6m2d3h"
    within_hourly: str = ""
    within_daily: str = ""
    within_weekly: str = ""
    within_monthly: str = ""
    within_yearly: str = ""


class ExcludeFile(NamedTuple):
    path: bytes  # absolute, or from the source's root
    patterns: tuple[bytes, ...] | None = None  # as last read, for a run that cannot read it; None: too many to keep


class Settings(msgspec.Struct, frozen=True, omit_defaults=True):
    """The fields of `PutOptions` that a later backup repeats."""

    class_name: str = "auto"
    k: int | None = None
    m: int | None = None
    chunker: str = "fixed"
    hidden: bool = False
    follow_symlinks: bool = False
    exclude: tuple[str, ...] = ()
    preserve_mode: bool = False
    preserve_mtime: bool = False
    term: str = ""
    price_max: int | None = None
    sealed: bool = False
    exclude_files: tuple[ExcludeFile, ...] = ()
    exclude_caches: bool = False
    one_file_system: bool = False
    reads_ignore_files: bool = True  # as puts do, and the backups of release 0.4 did
    trust_times: bool = False


class Claim(msgspec.Struct, frozen=True, omit_defaults=True):
    """Options that a thief may have set (protocol/claims.py)."""

    retention: Retention
    settings: Settings
    changed: tuple[str, ...] | None = None  # the settings that differ from the trusted ones; None: not yet compared


class Run(NamedTuple):
    """One put that found the source as this version has it."""

    at_ms: int
    utc_offset_s: int = 0
    source: bytes = b""  # its id. Release 0.4 writes the home's id here, and groups runs by it


class Source(msgspec.Struct, frozen=True, omit_defaults=True):
    """One path on one machine. Only the id decides anything, and the runs have that, so a note may lose this record."""

    id: bytes
    machine: str = ""  # its name, for people
    path: bytes = b""  # absolute, as it was typed
    former: bytes = b""  # the id that its runs have if release 0.4 recorded them


class Place(NamedTuple):
    """Where a home last found the source."""

    home: bytes
    path: bytes  # without symbolic links
    called: str = ""  # the last part of the path as it was given, if that is not the history's name


class Paths(NamedTuple):
    total: int
    first: tuple[str, ...]  # a few of them, printable


class Findings(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a backup has found in a version, to compare the next one with (protocol/suspicion.py)."""

    probe: bytes = b""  # protocol/probes.py
    rewrites_ppm: tuple[int, ...] = ()  # of the last versions, up to this one
    missed: bytes = b""  # a digest of the paths that it lacks
    shrunk_ms: int = 0  # the last version that was much smaller
    details: bytes = b""  # of the probe
    rewritten_ms: int = 0  # the last version that was rewritten, at once or slowly
    replaced_ms: int = 0  # the last of those in which noise had slowly replaced other files
    lacking: Paths | None = None  # those of `missed`; release 0.4 leaves only the digest
    torn: Paths | None = None  # they changed while they were read
    is_final: bool = False  # its owner has ended the backup, so what it lacks raises no alert
    is_unverified: bool = False  # a revocation has left only the paths


class Hold(NamedTuple):
    """Keeps a version from retention, because a later one is suspicious."""

    kind: str
    since_ms: int  # the date of that one
    why: str
    lost: int  # roughly, the files that it lacks


class VersionNote(msgspec.Struct, frozen=True, omit_defaults=True):
    history: bytes
    name: str  # of the object's reference. The note counts only while that exists
    put_ms: int
    runs: tuple[Run, ...] = ()  # oldest first; retention thins them
    places: tuple[Place, ...] = ()  # one for each home that has continued the history, the latest first
    files: int = 0
    size_bytes: int = 0  # of the files
    is_folder: bool = False
    sample: bytes = b""  # says whether a namesake may share its key (protocol/samples.py); empty if adopted
    settings: Settings = Settings()
    kept_salt: bytes = b""  # of the key that later private versions get; empty: each gets its own
    retention: Retention | None = None  # of its last backup
    is_retained: bool = False  # only backups have stored it, so retention may remove it
    doubt: str = ""  # why it is suspicious
    is_accepted: bool = False  # by the owner, in spite of `doubt`
    is_shared: bool = False  # set by every backup: without it, release 0.4 thins the runs of all sources together
    after_ms: int = 0  # its predecessor's place in the order, if a clock has made that later than `put_ms`
    findings: Findings | None = None  # None: no backup has judged it
    hold: Hold | None = None
    more_holds: tuple[Hold, ...] = ()  # for other suspicious versions
    beats_ms: tuple[int, ...] = ()  # the times of recent backups (protocol/rhythm.py)
    thinned_ms: int = 0  # the latest run of its object that retention has dropped
    is_forgotten: bool = False  # retention has decided to remove it
    stamps: bytes = b""  # tell which of the sampled files need not be read again
    sources: tuple[Source, ...] = ()  # of the runs
    assigned: tuple[Source, ...] = ()  # those that its runs without one count for; `former` is the id that such runs have
    claim: Claim | None = None  # until the owner answers it
    was_accepted: bool = False  # by a key that is now revoked, which does not count

    @property
    def is_backup(self) -> bool:
        return self.retention is not None or self.claim is not None

    @property
    def is_judged(self) -> bool:
        return self.findings is not None and not self.findings.is_unverified

    @property
    def key(self) -> tuple[bytes, int]:
        return self.history, self.put_ms

    @property
    def holds(self) -> tuple[Hold, ...]:
        return () if self.hold is None else (self.hold, *self.more_holds)

    def with_holds(self, holds: Iterable[Hold]) -> VersionNote:
        """Release 0.4 keeps only the first, so those that may end without the owner come last."""
        ordered = sorted(set(holds), key=lambda each: (each.kind == TORN, each.kind == PARTIAL, each.since_ms, each))
        return msgspec.structs.replace(self, hold=next(iter(ordered), None), more_holds=tuple(ordered[1:]))

    @property
    def last_run_ms(self) -> int:
        return max((each.at_ms for each in self.runs), default=self.put_ms)

    @property
    def last_put_ms(self) -> int:
        return max(self.last_run_ms, self.thinned_ms)

    @property
    def is_dropped(self) -> bool:
        """Whether retention's decision stands: no home has put, restored or held it since."""
        return self.is_forgotten and self.is_retained and self.hold is None

    @property
    def order_ms(self) -> int:
        return max(self.put_ms, self.after_ms + 1)
