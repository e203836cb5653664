"""Histories: the versions of one file or folder, in order. Also merges the notes of two homes. No I/O.

A history has no record of its own, so whatever carries an entry also carries its versions. Source: docs/spec/histories.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.text import printable
from dds.protocol.claims import FIRST_SETTINGS, KEEP_ALL, cautious_settings
from dds.wire.histories import (
    HISTORY_ID_BYTES,
    SOURCE_ID_BYTES,
    Claim,
    Findings,
    Place,
    Retention,
    Run,
    Settings,
    Source,
    VersionNote,
)

LABEL_MARK: Final = "@"
LABEL_BYTES: Final = 3  # of the id, in a label
HERE_MARK: Final = " (this machine)"
HOMES_MAX: Final = 8  # whose places a history remembers
DEFAULT_RETENTION: Final = Retention(last=3, daily=7, weekly=5, monthly=12, within="60d")
_FORMER_DEFAULT: Final = Retention(last=3, daily=7, weekly=5, monthly=12)


class Version(NamedTuple):
    content: CID
    note: VersionNote


class Machine(NamedTuple):
    id: bytes
    name: str
    home: bytes  # the id of its home, which a copy shares

    def source(self, typed: bytes, resolved: bytes, called: str) -> Source:
        """From an absolute path with and without its symbolic links, and the last part of the former."""
        digest = tagged_hash(b"dds/source/v1", typed)
        former = _former_id(self.home, _former_path(resolved, called))
        return Source((self.id + digest)[:SOURCE_ID_BYTES], self.name, typed, former)

    def has(self, source: Source) -> bool:
        """For a run of release 0.4, it can only tell whether that came from this home or a copy."""
        return source.id.startswith(self.id) or source.id == _former_id(self.home, source.path)

    def describe(self, source: Source) -> str:
        """Tells its own source from a clone's, which has the same hostname and path."""
        return source_text(source) + HERE_MARK * source.id.startswith(self.id)


def name_id(name: str) -> bytes:
    """The id of the history that bytes or a stream start. Every home derives the same, so none has to ask first."""
    return tagged_hash(b"dds/named-history/v1", name.encode())[:HISTORY_ID_BYTES]


def source_text(source: Source) -> str:
    path = printable(source.path.decode(errors="replace")) or "an unknown path"
    return f"{printable(source.machine)}:{path}" if source.machine else path


def _former_path(resolved: bytes, called: str) -> bytes:
    """Release 0.4 recorded only the last part of a path as it was typed. That part keeps the runs of a link together."""
    return resolved[: max(resolved.rfind(b"/"), resolved.rfind(b"\\")) + 1] + called.encode()


def _former_id(home: bytes, path: bytes) -> bytes:
    return tagged_hash(b"dds/former-source/v1", home, path)[:SOURCE_ID_BYTES]


def is_former(run: Run) -> bool:
    """Whether a release has recorded it that knew no sources."""
    return len(run.source) != SOURCE_ID_BYTES


def recorded_source(note: VersionNote, run: Run) -> Source:
    """All that the note says about where the run came from. The id is empty if it says nothing, as in an adopted version."""
    if not is_former(run):
        return next((each for each in note.sources if each.id == run.source), Source(run.source))
    place = next((each for each in note.places if run.source in (each.home, b"")), None)
    if place is None:
        return Source(run.source)
    path = _former_path(place.path, place.called or note.name)
    return Source(_former_id(place.home, path), path=path)


def runs_of(note: VersionNote) -> tuple[Run, ...]:
    return note.runs or (Run(note.put_ms),)


def with_runs(note: VersionNote, runs: Iterable[Run], *sources: Source) -> VersionNote:
    """The note with these runs, and only their sources. `sources` add to the note's."""
    ordered = tuple(sorted(set(runs)))
    known = {each.id: each for each in (*note.sources, *sources)}
    ids = {run.source for run in ordered} & known.keys()
    return replace(note, runs=ordered, sources=tuple(known[each] for each in sorted(ids)))


def _policy_of(note: VersionNote) -> Retention | None:
    """What release 0.4 has stored as its default means today's."""
    is_default = note.retention == _FORMER_DEFAULT and is_former(runs_of(note)[-1])
    return DEFAULT_RETENTION if is_default else note.retention


@dataclass(frozen=True)
class History:
    versions: tuple[Version, ...]  # the newest first; never empty
    has_namesake: bool = False
    source: Source | None = None  # `only` has narrowed it to this one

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
        mark = self.id if self.source is None else tagged_hash(b"dds/source-label/v1", self.id, self.source.id)
        return f"{self.name}{LABEL_MARK}{mark[:LABEL_BYTES].hex()}"

    @property
    def label(self) -> str:
        """What a user types to select it."""
        return self.full_label if self.has_namesake or self.source is not None else self.name

    @property
    def places(self) -> tuple[Place, ...]:
        return self.newest.note.places

    @property
    def path(self) -> str:
        """Where its newest version came from, on whichever machine; empty if that is unknown."""
        return self.places[0].path.decode(errors="surrogateescape") if self.places else ""

    @property
    def last_backup(self) -> Version | None:
        return next((each for each in self.versions if each.note.is_backup), None)

    @property
    def trusted_options(self) -> tuple[Retention | None, Settings]:
        """Those of its last backup that no thief can have made."""
        last = next((note for _, note in self.versions if note.retention is not None), None)
        return (None, FIRST_SETTINGS) if last is None else (_policy_of(last), last.settings)

    @cached_property
    def claim(self) -> Claim | None:
        """The unanswered one of the source of its last backup."""
        if self.last_backup is None or not any(note.claim for _, note in self.versions):
            return None
        own = self.by_source.get(self.source_of(self.last_backup.note), self)
        return next((note.claim for _, note in own.versions if note.claim), None)

    @property
    def beats_ms(self) -> tuple[int, ...]:
        """The times of its recent backups."""
        return next((note.beats_ms for _, note in self.versions if note.is_judged), ())

    @property
    def retention(self) -> Retention | None:
        return KEEP_ALL if self.claim else self.trusted_options[0]

    @property
    def settings(self) -> Settings:
        """Those of its last backup, or else of its last put."""
        if self.claim:
            return cautious_settings(self.claim, self.trusted_options[1])
        return (self.last_backup or self.newest).note.settings

    def at(self, time_ms: int) -> Version | None:
        """The newest version that was put by this time."""
        return next((each for each in self.versions if each.note.put_ms <= time_ms), None)

    def place_of(self, home: bytes) -> Place | None:
        return next((each for each in self.places if each.home == home), None)

    @cached_property
    def _known_sources(self) -> dict[bytes, Source]:
        """By recorded id. The runs of release 0.4 count for the first source that followed them from their home and path,
        unless they went on: then a copy of the home made them. Once assigned, that holds without the follower's versions.
        """
        known, followers = dict[bytes, Source](), dict[bytes, Source]()
        for _, note in reversed(self.versions):
            recorded = [recorded_source(note, run) for run in runs_of(note)]
            for source in recorded:
                if source.path or source.id not in known:
                    known[source.id] = source
                if source.id in followers:
                    followers[source.id] = source
                if source.former:
                    followers.setdefault(source.former, source)
            for source in note.assigned:
                known.setdefault(source.id, source)
                followers |= {each.id: source for each in recorded if each.id and each.id == source.former}
        return known | {former: known[source.id] for former, source in followers.items()}

    def source_of(self, note: VersionNote, run: Run | None = None) -> Source:
        """That of one of a version's runs; by default, of its last."""
        recorded = recorded_source(note, run or runs_of(note)[-1])
        return self._known_sources.get(recorded.id, recorded)

    @cached_property
    def by_source(self) -> dict[Source, History]:
        """Each source's own versions, the source with the newest first. A version that several have found is in each.

        Adopted versions name no source, and count for that of the next version until they are assigned.
        """
        groups = dict[Source, list[Version]]()
        sources = [Source(b"")]
        for version in self.versions:
            named = [self.source_of(version.note, run) for run in reversed(runs_of(version.note))]
            assigned = (self._known_sources[each.id] for each in version.note.assigned)
            sources = [each for each in dict.fromkeys(named) if each.id] or [*dict.fromkeys(assigned)] or sources
            for source in sources:
                groups.setdefault(source, []).append(version)
        return {source: History(tuple(versions), self.has_namesake) for source, versions in groups.items()}

    def newly_assigned(self) -> list[Version]:
        """The versions whose source follows only from their neighbours, with notes that state it. Store these before any
        version goes, or one machine's version would pass to the machine that comes next.
        """
        followed = {each.former for _, note in self.versions for each in note.sources}
        assigned = dict[Version, list[Source]]()
        for source, own in self.by_source.items():
            for version in own.versions if source.id else ():
                ids = {recorded_source(version.note, run).id for run in runs_of(version.note) if is_former(run)}
                if not self.source_of(version.note).id:
                    assigned.setdefault(version, []).append(source)
                for former in sorted(ids & followed - {b""}):
                    if self._known_sources[former] == source:
                        assigned.setdefault(version, []).append(replace(source, former=former))
        return [
            Version(content, replace(note, assigned=tuple(sources)))
            for (content, note), sources in assigned.items()
            if set(sources) != set(note.assigned)
        ]

    def of_source(self, source: Source) -> History | None:
        """Its own versions, also before its first run, if release 0.4 has put some from there."""
        groups = {each.id: versions for each, versions in self.by_source.items()}
        return groups.get(source.id) or groups.get(source.former)

    def only(self, source: Source) -> History:
        """One source's versions, with a label of their own."""
        return History(self.by_source[source].versions, self.has_namesake, source)

    @property
    def parts(self) -> list[History]:
        """All that a label selects: itself, and each source's versions."""
        return [self, *map(self.only, self.by_source)]

    @property
    def last_versions(self) -> list[Version]:
        """The last version of each source, the newest first."""
        return list(dict.fromkeys(each.newest for each in self.by_source.values()))

    def earlier(self, version: Version) -> list[Version]:
        """The versions before this one from the source of its last run, the newest first."""
        own = self.by_source.get(self.source_of(version.note), self)
        return [each for each in own.versions if each.note.order_ms < version.note.order_ms]


def histories_of(versions: Iterable[Version]) -> list[History]:
    """Group them, the history with the latest version first. Pass all versions of a name, or labels will be wrong."""
    groups: dict[bytes, list[Version]] = {}
    for each in sorted(versions, key=lambda each: (each.note.order_ms, each.content), reverse=True):
        groups.setdefault(each.note.history, []).append(each)
    names = Counter(group[0].note.name for group in groups.values())
    return [History(tuple(group), names[group[0].note.name] > 1) for group in groups.values()]


def labels_of(content: CID, notes: Iterable[VersionNote]) -> dict[str, Source]:
    """All that select one of an object's versions, each with the source of that version."""
    parts = (part for note in notes for part in History((Version(content, note),)).parts)
    return {part.full_label: part.source or part.source_of(part.newest.note) for part in parts}


def next_note(history: History | None, content: CID, new: VersionNote) -> VersionNote:
    """The note that a put leaves. `new` describes that put alone, with its one run and place.

    A put that changes nothing adds only a run to the newest version.
    """
    is_backup = new.retention is not None
    if history is None:
        return replace(new, is_shared=is_backup)
    last = history.newest.note
    (here,) = new.places
    others = [each for each in last.places if each.home != here.home]
    new = replace(new, places=(here, *others)[:HOMES_MAX], is_shared=last.is_shared or is_backup)
    if content != history.newest.content or _imposes_options(history, new):
        if new.put_ms > last.order_ms:
            return new
        taken = {each.note.put_ms for each in history.versions}
        put_ms = next(time_ms for time_ms in range(new.put_ms, new.put_ms + len(taken) + 1) if time_ms not in taken)
        return replace(new, put_ms=put_ms, after_ms=last.order_ms)
    runs = sorted({*last.runs, *new.runs})
    if not is_backup and last.retention is None:  # only retention needs them all, and thins them
        runs = list({run.source: run for run in runs}.values())
    return replace(
        with_runs(last, runs, *new.sources),
        places=new.places,
        files=new.files,
        sample=new.sample,
        stamps=new.stamps,
        settings=new.settings if is_backup or last.retention is None else last.settings,
        kept_salt=new.kept_salt,
        retention=new.retention if is_backup else _policy_of(last),
        is_retained=last.is_retained and new.is_retained,
        is_shared=new.is_shared,
    )


def _imposes_options(history: History, new: VersionNote) -> bool:
    """Whether sharing the newest version's note would give one source the policy or patterns of another's backup."""
    last, own = history.newest.note, recorded_source(new, new.runs[0])
    sources = {history.source_of(last, run) for run in last.runs}
    if new.retention is not None:
        options, gaining = (new.retention, new.settings), [each for each in sources if each.id not in (own.id, own.former)]
    elif last.retention is not None:
        options, gaining = (_policy_of(last) or last.retention, last.settings), [own]
    else:
        return False
    backups = (each for each in map(history.of_source, gaining) if each is not None and each.retention is not None)
    return any((each.retention, each.settings) != options for each in backups)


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
    released = set(base.holds if base else ()) - (set(ours.holds) & set(theirs.holds))
    later = max(theirs, ours, key=lambda each: each.last_run_ms).with_holds({*ours.holds, *theirs.holds} - released)
    return replace(
        with_runs(later, ({*ours.runs, *theirs.runs} - thinned) or later.runs, *ours.sources, *theirs.sources),
        is_retained=ours.is_retained and theirs.is_retained,
        doubt=ours.doubt or theirs.doubt,
        is_accepted=ours.is_accepted or theirs.is_accepted,
        is_shared=ours.is_shared or theirs.is_shared,
        thinned_ms=max(ours.thinned_ms, theirs.thinned_ms),
        is_forgotten=ours.is_forgotten and theirs.is_forgotten,
        assigned=theirs.assigned or ours.assigned,
    )


def with_safeguards(note: VersionNote, other: VersionNote) -> VersionNote:
    """Add the holds, warnings and sources that only `other` has. They keep more, so they need not be trusted."""
    is_compared = note.claim is not None and note.claim.changed is not None
    note = replace(
        note,
        findings=_with_marks(note.findings, other.findings),
        doubt=note.doubt or other.doubt,
        claim=note.claim if is_compared else other.claim or note.claim,
        was_accepted=not note.is_accepted and (note.was_accepted or other.was_accepted),
    )
    known = {run.source for run in note.runs}
    added = [run for run in other.runs if run.source not in known]
    note = replace(note.with_holds([*note.holds, *other.holds]), assigned=note.assigned or other.assigned[:HOMES_MAX])
    return with_runs(note, [*note.runs, *added], *other.sources, *note.sources) if added else note


def _with_marks(own: Findings | None, said: Findings | None) -> Findings | None:
    """Take only what marks a version as partial or torn. A forged probe would hide the damage from the next backup."""
    if said is None or not (said.missed or said.torn):
        return own
    own = own or Findings(is_unverified=True)
    return replace(own, missed=own.missed or said.missed, lacking=own.lacking or said.lacking, torn=own.torn or said.torn)


def unverified_note(said: VersionNote, put_ms_max: int) -> VersionNote:
    """What the heir of a key takes from a note that a thief may have written.

    A forged retention would remove good versions, and forged settings would spend the heir's money. They become a claim.
    """
    put_ms = min(max(0, said.put_ms), put_ms_max)
    policy = _policy_of(said)
    claim = None if policy is None else Claim(policy, said.settings)
    ids = [*dict.fromkeys(run.source[:SOURCE_ID_BYTES] for run in reversed(said.runs))][:HOMES_MAX]
    return VersionNote(
        said.history,
        said.name,
        put_ms,
        runs=tuple(Run(put_ms, source=each) for each in reversed(ids)),
        sources=tuple(each for each in said.sources if each.id in ids)[:HOMES_MAX],
        assigned=said.assigned[:HOMES_MAX],
        places=said.places[:HOMES_MAX],
        files=said.files,
        size_bytes=said.size_bytes,
        is_folder=said.is_folder,
        sample=said.sample,
        kept_salt=said.kept_salt,
        settings=Settings(preserve_mode=said.settings.preserve_mode, preserve_mtime=said.settings.preserve_mtime),
        claim=replace(said.claim, changed=None) if said.claim else claim,
        findings=_with_marks(None, said.findings),
        was_accepted=said.is_accepted or said.was_accepted,
        doubt=said.doubt,
        is_shared=True,
        hold=said.hold,
        more_holds=said.more_holds,
    )
