"""An entry's references, the merge of pins and tombstones, and the packs that are read and rewritten. No I/O.

`base` is a value as the network had it at the last synchronization, `ours` as the home has it, `theirs` as the network has it
now. listings.py merges objects. Source: docs/spec/catalog.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from dds.protocol.references import Reference, decode_references, encode_references, puts, with_promises
from dds.wire.catalog import REMOVED_KEY, Changes, Entry, Pack, Root, decode_tombstone
from dds.wire.histories import VersionNote
from dds.wire.pins import join_pins, split_pins

WRITERS_MAX: Final = 32
IDS_PER_CHANGE: Final = 16  # removed ids that take about the room of one object
PACK_GROWTH: Final = 2  # a pack holds more than this multiple of the next pack's changes


def promised_ms(entry: Entry) -> int:
    return max(entry.ends_ms or 0, entry.promised_ms)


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


def merge_pins(base: bytes | None, ours: bytes | None, theirs: bytes | None) -> bytes:
    before, here, there = split_pins(base), split_pins(ours), split_pins(theirs)
    return join_pins([*(pin for pin in here if pin not in before), *(pin for pin in there if pin in here or pin not in before)])


def merge_tombstones(base: bytes | None, ours: bytes | None, theirs: bytes | None) -> bytes | None:
    """Where both homes have changed one, an erasure wins, then the later removal, and then the later promise."""

    def rank(raw: bytes) -> tuple[bool, int, int]:
        tombstone = decode_tombstone(raw)
        return tombstone.is_erased, tombstone.removed_ms, tombstone.entry.promised_ms

    if base in (ours, theirs):
        return theirs if ours == base else ours
    return max(filter(None, (theirs, ours)), key=rank, default=None)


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


def weight(changes: Changes) -> int:
    """The number of changes. Removed ids count by their size, or they would keep what a pack no longer needs from going."""
    ids = sum(key.startswith(REMOVED_KEY) for key in changes)
    return len(changes) - ids + -(-ids // IDS_PER_CHANGE)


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
