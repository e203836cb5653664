"""The versions of a file or folder, as the catalog stores them: each is a note on the entry of its object.

These records are maps, so a field with a default may be added. Source: docs/spec/histories.md.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

HISTORY_ID_BYTES: Final = 8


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


class Run(NamedTuple):
    """One put that found the source as this version has it."""

    at_ms: int
    utc_offset_s: int = 0
    home: bytes = b""


class Place(NamedTuple):
    """Where a home last found the source."""

    home: bytes
    path: bytes  # without symbolic links
    called: str = ""  # the last part of the path as it was given, if that is not the history's name


class Findings(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a backup has found in a version, to compare the next one with (protocol/suspicion.py)."""

    probe: bytes = b""  # protocol/probes.py
    rewrites_ppm: tuple[int, ...] = ()  # of the last versions, up to this one
    missed: bytes = b""  # a digest of the paths that it lacks
    shrunk_ms: int = 0  # the last version that was much smaller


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
    sample: bytes = b""  # identifies the source elsewhere (protocol/samples.py); empty in an adopted version
    settings: Settings = Settings()
    kept_salt: bytes = b""  # of the key that later private versions get; empty: each gets its own
    retention: Retention | None = None  # of its last backup
    is_retained: bool = False  # only backups have stored it, so retention may remove it
    doubt: str = ""  # why it is suspicious
    is_accepted: bool = False  # by the owner, in spite of `doubt`
    is_shared: bool = False  # homes take turns in this history
    after_ms: int = 0  # its predecessor's place in the order, if a clock has made that later than `put_ms`
    findings: Findings | None = None  # None: no backup has judged it
    hold: Hold | None = None
    beats_ms: tuple[int, ...] = ()  # the times of recent backups (protocol/rhythm.py)
    thinned_ms: int = 0  # the latest run of its object that retention has dropped
    is_forgotten: bool = False  # retention has decided to remove it
    stamps: bytes = b""  # tell which of the sampled files need not be read again

    @property
    def key(self) -> tuple[bytes, int]:
        return self.history, self.put_ms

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
