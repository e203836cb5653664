"""Says which versions a name of this home means, for every front end. It reads only the catalog; versions.py adds sites.
typed_names.py turns a local path into a name first.

A name means its history, or else the objects without one, as versions in the order of their puts. A name that several
histories have is refused, never guessed. Source: docs/manual/storing.md, "Versions".
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from dds.client.links import is_plain_name, parse_link
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnknownNameError
from dds.primitives.text import printable, valid_name
from dds.protocol.histories import LABEL_MARK, Version, histories_of, labels_of, name_id, source_text, with_runs
from dds.protocol.references import SHARE_PREFIX, SITE_PREFIX, Role
from dds.runtime.dates import date_text, date_texts
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.histories import Run, VersionNote

if TYPE_CHECKING:
    from dds.primitives.time_span import Span
    from dds.protocol.histories import History
    from dds.wire.histories import Source

RIVALS_SHOWN_MAX: Final = 5
NAME_CHARS_SHOWN_MAX: Final = 80
UNNAMED: Final = ("-", "bytes", "files")  # what standard input, bytes and dicts are listed as if they have no name


@dataclass(frozen=True, slots=True)
class NamedVersion:
    content: CID
    put_ms: int
    size_bytes: int
    files: int | None = None
    doubt: str = ""  # why it is suspicious, until the owner accepts it
    held: str = ""  # why a later one is suspicious, if this one is kept for that
    partial: str = ""  # what it lacks


@dataclass(frozen=True, slots=True)
class Named:
    """A history, a site, or one object."""

    name: str
    label: str  # selects it even if others have its name
    versions: Sequence[NamedVersion]  # at least one, the newest first
    history: History | None = None
    is_site: bool = False

    @property
    def contents(self) -> list[CID]:
        """The newest first. Two versions may be one object."""
        return list(dict.fromkeys(each.content for each in self.versions))

    @property
    def is_resolved_without_time(self) -> bool:
        """A program may name bytes after its visitors' files, so a visitor's text must not lead to them."""
        return self.is_site or (self.history is not None and any(note.places for _, note in self.history.versions))

    def at(self, when: Span | None) -> NamedVersion:
        """The version that was the newest at that time, or is now. Raises InputError if all are younger."""
        if when is None:
            return self.versions[0]
        if earlier := [each for each in self.versions if each.put_ms <= when.last_ms]:
            # After a wrong clock the dates are out of order, and each must still select its own version.
            return next((each for each in earlier if each.put_ms >= when.first_ms), earlier[0])
        raise InputError(
            f"{shown(self.label)} has no version that old; the oldest is from {self.time_text(self.versions[-1])}",
            hint=f"list its versions with: {self.command('versions')}",
        )

    def file_name(self, path: str) -> str:
        """What a download of this path is called, unless the path says so itself."""
        name = self.name.rpartition("/")[2]
        return name if is_plain_name(name) and not set(path.split("/")) - {"", "."} else ""

    def before(self, version: NamedVersion) -> Sequence[NamedVersion]:
        return self.versions[self.versions.index(version) + 1 :]

    def previous(self, version: NamedVersion) -> NamedVersion | None:
        """The one before it from its source. A source's first follows another's only if it has taken over from that."""
        from dds.protocol.rival_sources import has_rivals

        before, history = self.before(version), self.history
        if history is not None and history.source is None and len(history.by_source) > 1:
            own = {each.note.put_ms for each in history.earlier(self._recorded(version))}
            if own or has_rivals(history):
                before = [each for each in before if each.put_ms in own]
        return next(iter(before), None)

    def _recorded(self, version: NamedVersion) -> Version:
        assert self.history is not None
        key = version.content, version.put_ms
        return next(each for each in self.history.versions if (each.content, each.note.put_ms) == key)

    def to_compare(self, at: Span | None, since: Span | None) -> tuple[NamedVersion | None, NamedVersion]:
        """The version of `since`, or else the one before the other; and the version of `at`. Raises as `at`."""
        new = self.at(at)
        if since is None:
            return self.previous(new), new
        if (old := self.at(since)) not in (new, *self.before(new)):
            raise InputError("the time to compare with is later than the version", hint="swap the two times")
        return old, new

    def time_texts(self) -> dict[int, str]:
        """For each `put_ms`, a text that selects exactly that version."""
        return date_texts([each.put_ms for each in self.versions])

    def time_text(self, version: NamedVersion) -> str:
        return self.time_texts()[version.put_ms]

    def command(self, verb: str, path: str = "", time: str = "") -> str:
        """A command line for it, or for a path in it."""
        target = f"{self.label}/{path}" if path else self.label
        when = ["--at", time] if time else []
        return f"dds {verb} {shlex.join([*when, '--', target] if target.startswith('-') else [target, *when])}"

    def source_of(self, version: NamedVersion) -> Source | None:
        """None unless its history knows one."""
        if self.history is None:
            return None
        source = self.history.source or self.history.source_of(self._recorded(version).note)
        return source if source.id else None

    def source_label(self, version: NamedVersion) -> str:
        """What selects only the versions from this one's source. Empty unless the name has others too."""
        history, source = self.history, self.source_of(version)
        if history is None or source is None or history.source is not None or len(history.by_source) == 1:
            return ""
        return history.only(source).label

    def warning(self, version: NamedVersion) -> str:
        """Empty unless that version is partial or suspicious, or may still have the damage of an earlier one."""
        if self.history is None:
            return ""
        from dds.protocol.held_versions import warnings_of

        own = self._recorded(version)
        if not (warnings := warnings_of(self.history, own, lambda put_ms: self.time_texts()[put_ms])):
            return ""
        return f"the version of {shown(self.label)} from {self.time_text(version)} {'. It '.join(warnings)}"


@dataclass(frozen=True, slots=True)
class Which:
    """The versions of a name that a removal takes. Without a choice, it takes only a name's sole version."""

    at: Span | None = None
    all_versions: bool = False
    hint: str = "pass all_versions=True, or at=TIME for one"

    def require_no_time(self, text: str) -> None:
        """For what is not a history's name."""
        if self.at is not None:
            raise InputError(f"a time selects a version of a name, and {shown(text)} has no history", hint="leave out the time")


SOLE_VERSION: Final = Which()


def of_history(history: History) -> Named:
    from dds.protocol.held_versions import held_text, open_suspicions, partial_text

    doubts = {each.put_ms: each.why for each in open_suspicions(history)}
    versions = [
        NamedVersion(
            content,
            note.put_ms,
            note.size_bytes,
            note.files or None,
            doubts.get(note.put_ms, ""),
            held_text(note),
            partial_text(note),
        )
        for content, note in history.versions
    ]
    return Named(history.name, history.label, versions, history)


def split_name(text: str) -> tuple[str, str]:
    """NAME and PATH of NAME/PATH. The name is empty if the text cannot be one."""
    name, _, path = text.replace(os.sep, "/").partition("/")
    return ("", "") if "://" in text or "\0" in name else (valid_name(name), path)


def look_up(catalog: Catalog, name: str, namesakes: Sequence[ContentNote] | None = None) -> Named | None:
    """Find a history by its name or label, or an object without one. `namesakes`: the objects of that name, if the caller
    knows more of them than the catalog.

    Raises:
        InputError: several have this name.
    """
    if not name:
        return None
    histories, others = histories_named(catalog, name, namesakes)
    if len(histories) + len(others) > 1:
        raise ambiguous(name, histories, others)
    if histories:
        return replace(of_history(histories[0]), label=name)  # as typed: an object may have the plain name too
    for note in others:
        size_bytes = (catalog.care.private(note.cid) or note).size_bytes
        return Named(name, name, [NamedVersion(note.cid, note.put_ms, size_bytes)])
    return None


def plain_note(catalog: Catalog, content: CID, history: bytes, name: str, put_ms: int) -> VersionNote:
    """For a listed object or a post."""
    known = catalog.care.private(content) or catalog.content(content) or catalog.posts.get(content)
    size_bytes, is_folder = (0, False) if known is None else (known.size_bytes, known.kind == "directory")
    return VersionNote(history, name, put_ms, (Run(put_ms),), size_bytes=size_bytes, is_folder=is_folder)


def histories_named(
    catalog: Catalog, name: str, namesakes: Sequence[ContentNote] | None = None
) -> tuple[list[History], list[ContentNote]]:
    """Also returns the objects of that name that are in none of them. Objects without a note, as earlier releases have left
    named bytes, count as versions unless a path's history has the name or their order is unknown.
    """
    histories, own = catalog.histories.named(name), name_id(name)
    versions = [each for history in histories for each in history.versions]
    noted = {each.content for each in versions}
    others = [note for note in (catalog.called(name) if namesakes is None else namesakes) if note.cid not in noted]
    is_own = name not in UNNAMED and all(each.id == own and each.last_backup is None for each in histories)
    if not (is_own and others and len(versions) + len(others) > 1) or any(
        note.role.is_exclusive or "/" in name for note in others
    ):
        return histories, others
    places = catalog.lookup([note.cid for note in others])  # posts that were packed together have one date, and lie in order
    order = {note.cid: (note.put_ms, places[note.cid].entry if note.cid in places else 0) for note in others}
    if len(set(order.values())) < len(order):
        return histories, others
    put_ms = max(note.put_ms for note in others) + 1
    for content in sorted(order, key=order.__getitem__, reverse=True):
        put_ms = min(order[content][0], put_ms - 1)
        versions.append(Version(content, plain_note(catalog, content, own, name, put_ms)))
    return histories_of(versions), []


def look_up_path(catalog: Catalog, text: str) -> tuple[Named, str] | None:
    """Read NAME/PATH. Only the name of a share has slashes. Raises as `look_up`."""
    name, path = split_name(text)
    if named := look_up(catalog, name):
        return named, path
    parts = path.split("/") if f"{name}/" == SHARE_PREFIX else []
    for count in range(len(parts), 0, -1):
        if named := look_up(catalog, valid_name(SHARE_PREFIX + "/".join(parts[:count]))):
            return named, "/".join(parts[count:])
    return None


def removal_of(catalog: Catalog, histories: Sequence[Named], which: Which) -> tuple[dict[CID, set[str]], list[Version]]:
    """The names that objects lose, and the versions that go although their object stays as another version of that name.
    Of a version that another source has found too, only the chosen source's runs go; its note then has only those.

    Raises:
        InputError: a history has several versions, and `which` selects neither one nor all.
    """
    chosen: dict[tuple[CID, bytes, int], set[bytes]] = {}  # by object and note's key: the sources that lose it
    for named in histories:
        assert named.history is not None
        if which.at is None and not which.all_versions and len(named.contents) > 1:
            hint = f"{which.hint}; list them with: {named.command('versions')}"
            raise InputError(f"{shown(named.label)} has {len(named.versions):,} versions, so nothing was removed", hint=hint)
        sources = [named.history.source] if named.history.source else named.history.by_source
        for each in named.versions if which.at is None else [named.at(which.at)]:
            chosen.setdefault((each.content, named.history.id, each.put_ms), set()).update(source.id for source in sources)
    namesakes = [
        each for name in dict.fromkeys(named.name for named in histories) for each in histories_named(catalog, name)[0]
    ]
    staying = {
        (content, *note.key): (content, note.name)
        for history in namesakes
        for source, own in history.by_source.items()
        for content, note in own.versions
        if source.id not in chosen.get((content, *note.key), ())
    }
    kept = set(staying.values())
    names: dict[CID, set[str]] = {}
    repeats = []
    for history in namesakes:
        for content, note in (each for each in history.versions if (each.content, *each.note.key) in chosen):
            if (key := (content, *note.key)) in staying:
                runs = [run for run in note.runs if history.source_of(note, run).id in chosen[key]]
                repeats += [Version(content, with_runs(note, runs))] if runs else []
            elif (content, note.name) in kept:
                repeats.append(Version(content, note))
            else:
                names.setdefault(content, set()).add(note.name)
    return names, repeats


def site_in(catalog: Catalog, text: str) -> tuple[str, str] | None:
    """Read NAME/PATH as a site and a path in it. A listing shows a site as site/NAME."""
    name, path = split_name(text)
    readings = [(name, path), *([path.partition("/")[::2]] if f"{name}/" == SITE_PREFIX else [])]
    sites = {note.references[0].owner for note in catalog.referred(Role.ADDRESS)}
    return next((each for each in readings if each[0] in sites), None)


def require_not_removed(catalog: Catalog, text: str, command: Callable[[str], str] = "dds {}".format) -> None:
    """For a NAME or NAME/PATH that selects nothing. Raises an InputError that names the way back, if it has a tombstone."""
    from dds.protocol.restoring import site_of

    name = split_name(text)[0]
    for each in catalog.deleted.since() if name else ():
        content = CID(each.content)
        source = labels_of(content, each.entry.versions).get(name) if LABEL_MARK in name else None
        if source is not None or name in (each.entry.name, site_of(each)):
            word = name if name == printable(name) and not name.startswith("-") else cid_text(content)
            undo = command(shlex.join(["restore", word, *["--erased"] * each.is_erased]))
            what = shown(name) + (f", from {source_text(source)}," if source and source.path else "")
            message = f"{what} was {'erased' if each.is_erased else 'removed'} on {date_text(each.removed_ms)}"
            raise UnknownNameError(message, hint=f"while nodes still have it, this brings it back: {undo}") from None


def without_versions(text: str) -> InputError:
    """The error for a text that must be a name, and is none."""
    try:
        content = cid_text(parse_link(text).cid)
    except InputError:
        return UnknownNameError(
            f"nothing in this home is named {shown(split_name(text)[0] or text)}", hint="see the names with: dds list"
        )
    return InputError(
        "a ContentID is one version, and has no others", hint=f"give its name, which this shows: dds list {content}"
    )


def ambiguous(name: str, histories: Sequence[History], others: Sequence[ContentNote]) -> InputError:
    """The error for a name that these histories and other objects share."""
    choices = [(each.newest.note.put_ms, _choice(each)) for each in histories]
    choices += [(each.put_ms, f"{cid_text(each.cid)} (put {date_text(each.put_ms)})") for each in others]
    listed = ", ".join(text for _, text in sorted(choices, reverse=True)[:RIVALS_SHOWN_MAX])
    more = f" and {len(choices) - RIVALS_SHOWN_MAX:,} more" if len(choices) > RIVALS_SHOWN_MAX else ""
    count = len(others) + sum(len({each.content for each in history.versions}) for history in histories)
    message = f"{count:,} objects are named {shown(name)}"
    if not histories:
        return InputError(message, hint=f"select one by its ContentID: {listed}{more}")
    return InputError(f"{message}, from {len(choices):,} sources", hint=f"give one of these instead: {listed}{more}")


def _choice(history: History) -> str:
    source = f" from {printable(history.path)}" if history.path else ""
    return f"{shlex.quote(printable(history.full_label))} (put {date_text(history.newest.note.put_ms)}{source})"


def shown(name: str) -> str:
    return printable(name[:NAME_CHARS_SHOWN_MAX])
