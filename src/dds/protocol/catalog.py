"""Merging the catalogs of several homes, and choosing the packs that are read and rewritten. No I/O.

The head puts all updates in one order, so a home merges as a rebase does: `base` is an entry as the network had it at the last
synchronization, `ours` as the home has it, `theirs` as the network has it now. Source: docs/spec/catalog.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from dds.protocol.histories import merge_notes
from dds.protocol.references import Reference, Role, decode_references, encode_references, puts, united, with_promises
from dds.wire.catalog import Changes, Entry, Pack, Root, decode_tombstone
from dds.wire.histories import VersionNote
from dds.wire.pins import join_pins, split_pins

T = TypeVar("T")
END_DRIFT_MS_MAX: Final = 7 * 86_400_000  # a smaller change of an end date is not uploaded: the ledger has the exact one
WRITERS_MAX: Final = 32
PACK_GROWTH: Final = 2  # a pack holds more than this multiple of the next pack's changes


def is_changed(base: Entry, ours: Entry) -> bool:
    """Whether the difference is worth an upload."""
    same = replace(ours, holders=base.holders, ends_ms=base.ends_ms, promised_ms=base.promised_ms, references=base.references)
    if replace(same, promises=base.promises, former=base.former) != base or (ours.references or ()) != (base.references or ()):
        return True
    if ours.promises and ours.promises != base.promises:
        return True
    if promised_ms(ours) - promised_ms(base) > END_DRIFT_MS_MAX:
        return True
    return ours.ends_ms is not None and abs(ours.ends_ms - (base.ends_ms or 0)) > END_DRIFT_MS_MAX


def is_stored_again(base: Entry, entry: Entry) -> bool:
    """Whether it was put again, repacked or encoded again since `base`."""
    return entry.put_ms != base.put_ms or (None not in (base.needs, entry.needs) and entry.needs != base.needs)


def promised_ms(entry: Entry) -> int:
    return max(entry.ends_ms or 0, entry.promised_ms)


def merge(base: Entry | None, ours: Entry | None, theirs: Entry | None) -> Entry | None:
    """Merge three ways; None means absent or removed. A removal beats every change except a put: a daemon repacks and upgrades
    by itself. Where both have changed it, the later date is promised. An older release neither removes a reference nor
    shortens a promise.
    """
    if ours is None or theirs is None:
        left = ours or theirs
        if left is None or base is None:
            return left
        return _after_removal(base, left) if left.put_ms != base.put_ms else None
    if base is not None and not is_changed(base, ours):
        if theirs.promises is not None:
            return with_notes(theirs, theirs.versions or ours.versions)
        merged = theirs
    else:
        merged = replace(
            _stored(base, ours, theirs),
            keep_term=_pick(base and base.keep_term, ours.keep_term, theirs.keep_term, ours.keep_term or theirs.keep_term),
            private=ours.private or theirs.private,
        )
    if merged is not theirs or theirs.references is None:
        until_ms = max(promised_ms(ours), promised_ms(theirs))
        merged = replace(merged, promised_ms=until_ms if until_ms > (merged.ends_ms or 0) else 0)
    merged = replace(merged, versions=merge_notes(base.versions if base else (), ours.versions, theirs.versions))
    merged = with_references(merged, _references(base, ours, theirs))
    return replace(merged, promises=None) if ours.promises is None and theirs.promises is None else merged


def references_of(entry: Entry) -> tuple[Reference, ...]:
    found = decode_references(entry.name, entry.size_bytes, entry.references or (), entry.promises or (), entry.put_ms)
    return with_promises(found, promised_ms(entry))


def with_references(entry: Entry, references: Sequence[Reference]) -> Entry:
    name, several, promises = encode_references(references, entry.size_bytes, entry.put_ms, entry.name)
    return with_notes(replace(entry, name=name, references=several, promises=promises), entry.versions)


def with_notes(entry: Entry, notes: Sequence[VersionNote]) -> Entry:
    """Leaves out those of names that the entry does not have."""
    if not (notes or entry.versions):
        return entry
    names = {each.name for each in puts(references_of(entry))}
    return replace(entry, versions=tuple(each for each in notes if each.name in names))


def _stated_since(base: Entry | None, entry: Entry, references: Sequence[Reference]) -> list[Reference]:
    """Those of the entry's `references` that outlast another home's removal: the new ones, and those that were put again."""
    if base is None:
        return [*references]
    before = {each.key: each.put_ms for each in references_of(base)}
    return [
        each
        for each in references
        if each.key not in before
        or (
            entry.put_ms != base.put_ms
            and (each.role != Role.PUT or each.put_ms != before[each.key] or each.name == entry.name)
        )
    ]


def _after_removal(base: Entry, entry: Entry) -> Entry:
    """A put under a new name keeps the object, but does not bring back the names that were removed."""
    references = references_of(entry)
    left = _stated_since(base, entry, references)
    return with_references(entry, left) if 0 < len(left) < len(references) else entry


def _references(base: Entry | None, ours: Entry, theirs: Entry) -> tuple[Reference, ...]:
    """One side's removal of a reference holds, unless the other side has put it again. Neither side has removed the object,
    so if none is left, those of sites and gateways stay for their owners to remove, or else the name with the longest promise.
    """
    here = references_of(ours)
    there = references_of(theirs) if theirs.promises is not None else _of_older_release(base, ours, theirs)
    both = [*there, *here]
    keys = {each.key for each in here} & {each.key for each in there}
    left = [each for each in both if each.key in keys] + _stated_since(base, theirs, there) + _stated_since(base, ours, here)
    longest = max(both, key=lambda each: (each.until_ms, each.name))
    return united(left or [each for each in both if each.role != Role.PUT] or [longest])


def _of_older_release(base: Entry | None, ours: Entry, theirs: Entry) -> tuple[Reference, ...]:
    """Their references, with the roles, dates and names that their release drops."""
    known = {each.name: each for entry in (ours, base) if entry is not None for each in references_of(entry)}
    is_put_again = base is None or theirs.put_ms != base.put_ms
    found = []
    for each in references_of(replace(theirs, references=ours.references) if theirs.references is None else theirs):
        same = known.get(each.name, each)
        is_their_put = is_put_again and (each.name == theirs.name or each.role != Role.PUT)
        found.append(each._replace(role=same.role, owner=same.owner) if is_their_put else same)
    if base is not None and puts(found):  # it removes all names or none, so a missing one was only replaced
        found += puts(references_of(base))
    return with_promises(united(found), promised_ms(theirs))


def merge_pins(base: bytes | None, ours: bytes | None, theirs: bytes | None) -> bytes:
    before, here, there = split_pins(base), split_pins(ours), split_pins(theirs)
    return join_pins([*(pin for pin in here if pin not in before), *(pin for pin in there if pin in here or pin not in before)])


def merge_tombstones(base: bytes | None, ours: bytes | None, theirs: bytes | None) -> bytes | None:
    """Where both homes have changed one, an erasure wins, and then the later removal."""

    def rank(raw: bytes) -> tuple[bool, int]:
        tombstone = decode_tombstone(raw)
        return tombstone.is_erased, tombstone.removed_ms

    return _pick(base, ours, theirs, max(filter(None, (theirs, ours)), key=rank, default=None))


def _pick(base: T, ours: T, theirs: T, on_conflict: T) -> T:
    return theirs if ours == base else ours if theirs == base else on_conflict


def _stored(base: Entry | None, ours: Entry, theirs: Entry) -> Entry:
    """Choose the side that says how the object is stored.

    If that is unclear, the segments become unknown, and nothing is released until the manifest has been read.
    """

    def place(entry: Entry) -> tuple[object, ...]:
        return entry.put_ms, entry.move, entry.needs

    later = max(theirs, ours, key=lambda each: (each.put_ms, each.move[1] if each.move else 0, each.needs is not None))
    if place(ours) == place(theirs):
        return replace(later, ends_ms=max(ours.ends_ms or 0, theirs.ends_ms or 0) or None)
    if base is not None and place(base) in (place(ours), place(theirs)):
        return theirs if place(base) == place(ours) else ours
    is_ordered = base is None or theirs.references is not None  # an older release's repack may override a later put
    if None in (ours.needs, theirs.needs) or ours.needs == theirs.needs or (is_ordered and ours.put_ms != theirs.put_ms):
        return later
    return replace(later, needs=None, ends_ms=None)


def descends(root: Root, known: Root | None) -> bool:
    """Whether `root` includes the update that produced `known`. A read may have returned an update that never took effect."""
    if known is None or known.generation != root.generation:
        return False
    numbers = dict(root.writers)
    return all(numbers.get(writer, 0) >= number for writer, number in known.writers[-1:])


def unread_packs(root: Root, known: Root | None) -> list[Pack]:
    """The packs that a home at `known` must read, besides the tail."""
    have = [pack.content for pack in known.packs] if known is not None and descends(root, known) else []
    same = 0
    while same < min(len(have), len(root.packs)) and root.packs[same].content == have[same]:
        same += 1
    return root.packs[same:]


def packs_kept(packs: Sequence[Pack], changes: int) -> int:
    """How many of the oldest packs stay when `changes` changes leave the tail; the other packs are merged with them."""
    kept = len(packs)
    while kept and packs[kept - 1].changes <= PACK_GROWTH * changes:
        kept -= 1
        changes += packs[kept].changes
    return kept


def overlay(layers: Iterable[Changes], *, is_complete: bool) -> Changes:
    """`is_complete`: nothing lies below them, so removals need no record."""
    merged: Changes = {}
    for layer in layers:
        merged.update(layer)
    return {key: value for key, value in merged.items() if value is not None} if is_complete else merged


def next_root(root: Root, writer: bytes, changes: Changes) -> Root:
    """The next root, with `changes` added to its tail."""
    number = 1 + (root.writers[-1][1] if root.writers else 0)
    writers = [*(each for each in root.writers if each[0] != writer), (writer, number)]
    return replace(root, writers=writers[-WRITERS_MAX:], tail=overlay([root.tail, changes], is_complete=not root.packs))
