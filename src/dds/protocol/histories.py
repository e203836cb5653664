"""Histories: the versions of one file or folder, in order. Also merges the notes of two homes. No I/O.

A history has no record of its own, so whatever carries an entry also carries its versions. Source: docs/spec/histories.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from dds.primitives.cid import CID
from dds.wire.histories import Hold, Place, Retention, Settings, VersionNote

LABEL_MARK: Final = "@"
LABEL_BYTES: Final = 3  # of the id, in a label
HOMES_MAX: Final = 8  # whose places a history remembers


class Version(NamedTuple):
    content: CID
    note: VersionNote


@dataclass(frozen=True, slots=True)
class History:
    versions: tuple[Version, ...]  # the newest first; never empty
    has_namesake: bool = False

    @property
    def newest(self) -> Version:
        return self.versions[0]

    @property
    def id(self) -> bytes:
        return self.newest.note.history

    @property
    def name(self) -> str:
        return self.newest.note.name

    @property
    def full_label(self) -> str:
        return f"{self.name}{LABEL_MARK}{self.id[:LABEL_BYTES].hex()}"

    @property
    def label(self) -> str:
        """What a user types to select it."""
        return self.full_label if self.has_namesake else self.name

    @property
    def places(self) -> tuple[Place, ...]:
        return self.newest.note.places

    @property
    def path(self) -> str:
        """Where its newest version came from, on whichever machine; empty if that is unknown."""
        return self.places[0].path.decode(errors="surrogateescape") if self.places else ""

    @property
    def is_shared(self) -> bool:
        return self.newest.note.is_shared

    @property
    def last_backup(self) -> Version | None:
        return next((each for each in self.versions if each.note.retention is not None), None)

    @property
    def beats_ms(self) -> tuple[int, ...]:
        """The times of its recent backups."""
        return next((note.beats_ms for _, note in self.versions if note.findings is not None), ())

    @property
    def retention(self) -> Retention | None:
        return None if self.last_backup is None else self.last_backup.note.retention

    @property
    def settings(self) -> Settings:
        """Those of its last backup, or else of its last put."""
        return (self.last_backup or self.newest).note.settings

    def at(self, time_ms: int) -> Version | None:
        """The newest version that was put by this time."""
        return next((each for each in self.versions if each.note.put_ms <= time_ms), None)

    def place_of(self, home: bytes) -> Place | None:
        return next((each for each in self.places if each.home == home), None)


def histories_of(versions: Iterable[Version]) -> list[History]:
    """Group them, the history with the latest version first. Pass all versions of a name, or labels will be wrong."""
    groups: dict[bytes, list[Version]] = {}
    for each in sorted(versions, key=lambda each: (each.note.order_ms, each.content), reverse=True):
        groups.setdefault(each.note.history, []).append(each)
    names = Counter(group[0].note.name for group in groups.values())
    return [History(tuple(group), names[group[0].note.name] > 1) for group in groups.values()]


def next_note(history: History | None, content: CID, new: VersionNote) -> VersionNote:
    """The note that a put leaves. `new` describes that put alone, with its one run and place.

    A put that changes nothing adds only a run to the newest version.
    """
    if history is None:
        return new
    last = history.newest.note
    (here,) = new.places
    others = [each for each in last.places if each.home != here.home]
    has_returned = any(each.home == here.home for each in last.places[1:])
    new = replace(new, places=(here, *others)[:HOMES_MAX], is_shared=last.is_shared or has_returned)
    if content != history.newest.content:
        if new.put_ms > last.order_ms:
            return new
        taken = {each.note.put_ms for each in history.versions}
        put_ms = next(time_ms for time_ms in range(new.put_ms, new.put_ms + len(taken) + 1) if time_ms not in taken)
        return replace(new, put_ms=put_ms, after_ms=last.order_ms)
    is_retained = last.is_retained and new.is_retained
    runs = sorted({*last.runs, *new.runs})
    is_backup = new.retention is not None
    return replace(
        last,
        runs=tuple(runs if is_backup or last.retention is not None else runs[-1:]),  # only retention needs them, and thins them
        places=new.places,
        files=new.files,
        sample=new.sample,
        stamps=new.stamps,
        settings=new.settings if is_backup or last.retention is None else last.settings,
        kept_salt=new.kept_salt,
        retention=new.retention if is_backup else last.retention,
        is_retained=is_retained,
        is_shared=new.is_shared,
    )


def united_notes(notes: Iterable[VersionNote]) -> tuple[VersionNote, ...]:
    """In the order in which an entry has them. Of two with one key, the later one counts."""
    return tuple(note for _, note in sorted({each.key: each for each in notes}.items()))


def merge_notes(
    base: Sequence[VersionNote], ours: Sequence[VersionNote], theirs: Sequence[VersionNote]
) -> tuple[VersionNote, ...]:
    """Merge the notes of one object three ways. An older release drops them all, so a side without any has removed none."""
    if not (ours and theirs):
        return tuple(ours or theirs)
    before, here, there = ({each.key: each for each in side} for side in (base, ours, theirs))
    merged = []
    for key in here.keys() | there.keys():
        if key in here and key in there:
            merged.append(_merge_note(before.get(key), here[key], there[key]))
        elif (left := here.get(key) or there[key]) != before.get(key):
            merged.append(left)
    return united_notes(merged or theirs)


def _merge_note(base: VersionNote | None, ours: VersionNote, theirs: VersionNote) -> VersionNote:
    if base in (ours, theirs):
        return theirs if base == ours else ours
    thinned = set(base.runs if base else ()) - (set(ours.runs) & set(theirs.runs))
    later = max(theirs, ours, key=lambda each: each.last_run_ms)
    return replace(
        later,
        runs=tuple(sorted({*ours.runs, *theirs.runs} - thinned)) or later.runs,
        is_retained=ours.is_retained and theirs.is_retained,
        doubt=ours.doubt or theirs.doubt,
        is_accepted=ours.is_accepted or theirs.is_accepted,
        is_shared=ours.is_shared or theirs.is_shared,
        hold=theirs.hold if ours.hold == (base and base.hold) else ours.hold or _new_hold(base, theirs),
        thinned_ms=max(ours.thinned_ms, theirs.thinned_ms),
        is_forgotten=ours.is_forgotten and theirs.is_forgotten,
    )


def _new_hold(base: VersionNote | None, note: VersionNote) -> Hold | None:
    return None if base is not None and base.hold == note.hold else note.hold


def unverified_note(said: VersionNote, put_ms_max: int) -> VersionNote:
    """What the heir of a key takes from a note that a thief may have written.

    A forged retention would remove good versions, and forged settings would leave files out or spend the heir's money.
    """
    return VersionNote(
        said.history,
        said.name,
        min(max(0, said.put_ms), put_ms_max),
        places=said.places[:HOMES_MAX],
        files=said.files,
        size_bytes=said.size_bytes,
        is_folder=said.is_folder,
        sample=said.sample,
        kept_salt=said.kept_salt,
        doubt=said.doubt,
        hold=said.hold,
    )
