"""Makes a put of named bytes, a stream or a dict a version in the history of its name. All of it blocks.

Such a version has no source, and retention never removes it. A put costs the same however many versions its name has.
Source: docs/spec/histories.md, "Versions without a path".
"""

from __future__ import annotations

from itertools import count

from msgspec.structs import replace

from dds.client.own_names import plain_note
from dds.primitives.cid import CID
from dds.protocol.histories import name_id
from dds.storage.client_state.catalog import Catalog
from dds.wire.histories import Run


def history_to_continue(catalog: Catalog, name: str) -> bytes:
    """The only history of that name, unless it is a backup's, which is judged and thinned. Otherwise the name's own."""
    own, recent = name_id(name), catalog.histories.recent(name)
    if not recent or recent[0][1] == own:
        return own
    found = catalog.histories.named(name)
    return found[0].id if len(found) == 1 and found[0].last_backup is None else own


def note_version(catalog: Catalog, content: CID, history: bytes, name: str, put_ms: int, *, is_last: bool = True) -> None:
    """Call it inside an operation. `is_last`: it was just put, so it follows the known versions whatever the clocks say."""
    histories = catalog.histories
    known = [each for each in histories.notes([content])[content] if each.name == name]
    if any(each.put_ms <= put_ms <= each.last_run_ms or put_ms == each.last_run_ms for each in known):
        return
    removed_ms = max((each.removed_ms for each in catalog.deleted.of(content) if each.entry.name == name), default=0)
    for each in known:
        if each.last_run_ms <= removed_ms < put_ms:  # the versions that it once was must not come back
            histories.drop(content, each)
    recent = {at_ms: cid for cid, of, at_ms in histories.recent(name) if of == history}
    free_ms = next(at_ms for at_ms in count(put_ms) if at_ms not in recent)
    note = replace(plain_note(catalog, content, history, name, free_ms), runs=(Run(put_ms),))
    before = [at_ms for at_ms in recent if is_last or at_ms < put_ms]
    latest = histories.notes({recent[max(before)], recent[before[0]]}) if before else {}
    if versions := [(each, cid) for cid in latest for each in latest[cid] if each.history == history and each.put_ms in before]:
        last, cid = max(versions, key=lambda each: each[0].order_ms)
        if cid == content:  # nothing has changed
            histories.write(content, replace(last, runs=(*(each for each in last.runs if each.source), Run(put_ms))))
            return
        after_ms = last.order_ms if is_last and free_ms <= last.order_ms else 0
        # The next put of the history's path needs these to recognize it, and to keep its key.
        source = last.assigned or last.sources[-1:]
        note = replace(note, after_ms=after_ms, assigned=source, sample=last.sample, kept_salt=last.kept_salt)
    histories.write(content, note)


def note_put(catalog: Catalog, content: CID, name: str, now_ms: int) -> None:
    """For a put that has not gone to the log. A listing shows the reference's time, which must select this version."""

    def record() -> None:
        last_ms = max((at_ms for *_, at_ms in catalog.histories.recent(name)), default=0)
        times_ms = (each.put_ms for each in catalog.references(content) if each.name == name and each.put_ms > last_ms)
        note_version(catalog, content, history_to_continue(catalog, name), name, next(times_ms, now_ms))

    catalog.database.batch("recording a version", record)
