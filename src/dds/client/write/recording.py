"""Records a finished put of a path as a version in its history. It blocks. Source: docs/spec/histories.md, "Notes"."""

from __future__ import annotations

import os
from datetime import datetime
from pathlib import Path

from msgspec.structs import replace

from dds.client.results import PutOptions, PutResult
from dds.client.write.continuing import Continuing
from dds.primitives.cid import CID
from dds.primitives.text import valid_name
from dds.protocol.histories import is_former, next_note, runs_of
from dds.protocol.references import Reference, puts
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.migration import adopted_note
from dds.storage.client_state.sources import called_name
from dds.wire.histories import HISTORY_ID_BYTES, Place, Run, Settings, VersionNote


def record_version(
    catalog: Catalog, found: Continuing, path: Path, options: PutOptions, result: PutResult, *, kept_salt: bytes, now_ms: int
) -> bytes:
    """Note a finished put in its history, and return the history's id."""
    history = os.urandom(HISTORY_ID_BYTES) if found.history is None else found.history.id
    called = called_name(path)
    sample = found.files.sample

    def record() -> None:
        _forget_removed(catalog, found, result.content)
        for each in found.adopted:
            if (reference := _reference(catalog, each.cid, found.name)) is not None:
                catalog.histories.write(
                    each.cid, adopted_note(catalog, each.cid, reference._replace(put_ms=each.put_ms), history)
                )
        for content, note in (version for each in found.joined for version in each.versions):
            catalog.histories.drop(content, note)
            catalog.histories.write(content, replace(note, history=history))
        before = catalog.histories.get(history, with_held=True)
        for content, note in () if before is None else before.versions:
            if note.kept_salt not in (b"", kept_salt):  # or removing this version would bring the former key back
                catalog.histories.write(content, replace(note, kept_salt=b""))
        reference = _reference(catalog, result.content, found.name)
        # A listing shows the reference's time, which must select this version. Not every repeated put renews it.
        last_ms = 0 if before is None else before.newest.note.last_run_ms
        put_ms = reference.put_ms if reference is not None and reference.put_ms > last_ms else now_ms
        note = VersionNote(
            history,
            found.name,
            put_ms,
            runs=(Run(put_ms, _utc_offset_s(put_ms), found.source.id),),
            sources=(found.source,),
            places=(Place(found.machine.home, os.fsencode(found.path), "" if called == found.name else called),),
            files=result.files,
            size_bytes=result.content_bytes,
            is_folder=result.kind == "directory",
            sample=sample or (b"" if before is None else before.newest.note.sample),  # an empty version identifies nothing
            stamps=found.files.stamps,
            settings=_settings_of(options),
            kept_salt=kept_salt,
            retention=options.retention,
            is_retained=options.retention is not None and result.content not in found.by_hand,
        )
        catalog.histories.write(result.content, next_note(before, result.content, note))
        catalog.histories.note_own_run(note.runs[0])
        if before is not None and any(is_former(run) for _, each in before.versions for run in runs_of(each)):
            for version in (catalog.histories.get(history, with_held=True) or before).newly_assigned():
                catalog.histories.write(*version)
        for setting in catalog.care.kept([before.newest.content] if before else []).values():  # `dds renew --keep`
            catalog.care.keep([result.content], setting.term)
        catalog.jobs.forget_choices(found.path)

    catalog.database.batch("recording a version", record)
    return history


def _reference(catalog: Catalog, content: CID, name: str) -> Reference | None:
    return next((each for each in puts(catalog.references(content)) if each.name == name), None)


def _forget_removed(catalog: Catalog, found: Continuing, content: CID) -> None:
    """The put has given a removed object its name again. That must not bring back the versions that it once was."""
    removals = [each.removed_ms for each in catalog.deleted.of(content) if each.entry.name == found.name]
    if removals and content not in found.listed:
        for note in catalog.histories.notes([content])[content]:
            if note.name == found.name and note.last_run_ms <= max(removals):
                catalog.histories.drop(content, note)


def _utc_offset_s(time_ms: int) -> int:
    offset = datetime.fromtimestamp(time_ms // 1000).astimezone().utcoffset()
    return 0 if offset is None else int(offset.total_seconds())


def _settings_of(options: PutOptions) -> Settings:
    chosen = Settings(**{name: getattr(options, name) for name in Settings.__struct_fields__})
    return replace(chosen, exclude=tuple(map(valid_name, options.exclude)))
