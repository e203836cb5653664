"""What a restore means for the histories of files and folders. Changes nothing.

A restore never replaces a history's newest version, so it names the version that `dds get` writes instead.
Source: docs/spec/undo.md, "Histories".
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from dds.client.own_names import Named, NamedVersion, of_history, shown
from dds.primitives.cid import CID, cid_text
from dds.primitives.time_span import Span
from dds.protocol.histories import History, Version, histories_of
from dds.storage.client_state.catalog import Catalog
from dds.wire.catalog import Tombstone

OUTPUT_PREFIX = "restored-"


@dataclass(frozen=True, slots=True)
class EarlierVersion:
    """A name's version of the given time. It is stored, but a later one stays the newest."""

    name: str
    path: str  # within it, if one was given
    content: CID
    put_ms: int
    time: str  # `put_ms` as `--at` takes it
    newer: int  # versions
    command: str  # writes it to a new place


def versions_in(tombstones: Iterable[Tombstone]) -> list[Version]:
    return [Version(CID(each.content), note) for each in tombstones for note in each.entry.versions]


def with_restored(listed: Iterable[History], tombstones: Iterable[Tombstone]) -> list[History]:
    """The histories once these objects are back."""
    versions = [*versions_in(tombstones), *(each for history in listed for each in history.versions)]
    return histories_of({each.note.key: each for each in versions}.values())


def removed_version(listed: Sequence[History], tombstones: Sequence[Tombstone], at: Span) -> list[Tombstone]:
    """Those that hold their history's version of that time."""
    keys = {version.note.key for each in with_restored(listed, tombstones) if (version := each.at(at.last_ms))}
    keys -= {version.note.key for each in listed for version in each.versions}
    return [each for each in tombstones if any(note.key in keys for note in each.entry.versions)]


def outlived(catalog: Catalog, tombstones: Sequence[Tombstone]) -> list[Version]:
    """The versions among these that retention has removed, or that went while a newer one stayed. Blocks."""
    removed_ms = {note.key: each.removed_ms for each in tombstones for note in each.entry.versions}
    names = {note.name for each in tombstones for note in each.entry.versions if note.is_retained}
    listed = [history for name in names for history in catalog.histories.named(name)]
    return [
        each
        for history in with_restored(listed, tombstones)
        for each in history.versions
        if each.note.is_retained
        and each.note.key in removed_ms
        and (each.note.is_forgotten or removed_ms[each.note.key] != removed_ms.get(history.newest.note.key))
    ]


def earlier_versions(
    catalog: Catalog, asked: Sequence[tuple[str, str]], restored: Sequence[Tombstone], at: Span
) -> tuple[list[EarlierVersion], list[str]]:
    """Also returns notes. `asked`: names, each with a path in it; none means the whole home. Blocks."""
    if not asked:
        histories = with_restored(catalog.histories.all(), restored)
        return [found for each in histories if (found := _earlier(of_history(each), "", at))], []
    returning = {each.note.name for each in versions_in(restored)}
    names = returning | {each.name for name, _ in asked for each in catalog.histories.named(name)}
    histories = with_restored([each for name in names for each in catalog.histories.named(name)], restored)
    parts = [part for each in histories for part in each.parts]
    wanted = [
        (of_history(each), path)
        for name, path in asked
        for each in parts
        if name == each.full_label or (name == each.name and each.source is None)
    ]
    versions = {each.content for history in histories for each in history.versions}
    for name, path in asked:  # such as streams, which have only their name in common
        others = [
            NamedVersion(note.cid, note.put_ms, note.size_bytes) for note in catalog.called(name) if note.cid not in versions
        ]
        if len(others) > 1:
            wanted.append((Named(name, name, sorted(others, key=lambda each: -each.put_ms)), path))
    earlier = []
    notes = []
    for named, path in wanted:
        if found := _earlier(named, path, at):
            earlier.append(found)
        elif all(each.put_ms > at.last_ms for each in named.versions):
            oldest = named.time_text(named.versions[-1])
            notes.append(f"{shown(named.label)} has no version that old; the oldest is from {oldest}")
        else:
            command = named.command("versions", path)
            notes.append(f"{shown(named.label)} is the same now as at that time; for its versions, run: {command}")
    return earlier, notes


def _earlier(named: Named, path: str, at: Span) -> EarlierVersion | None:
    if all(each.put_ms > at.last_ms for each in named.versions):
        return None
    version = named.at(at)
    if version.content == named.versions[0].content:
        return None
    time = named.time_text(version)
    command = named.command("get", path, time)
    if named.history is None:
        command = f"dds get {shlex.quote(f'{cid_text(version.content)}/{path}'.rstrip('/'))}"
    output = OUTPUT_PREFIX + (path.rstrip("/") or named.name).rpartition("/")[2]
    newer = named.versions.index(version)
    return EarlierVersion(
        named.label, path, version.content, version.put_ms, time, newer, f"{command} -o {shlex.quote(output)}"
    )
