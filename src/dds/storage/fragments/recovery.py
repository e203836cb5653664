"""Recovers a store on opening: updates the index, truncates torn tails and removes leftover files.

The journal is authoritative. It is replayed from the index's mark, or in full if there is no index. A tail that was being
written during a crash was never acknowledged, and is truncated. Damage (bytes that were durable but no longer parse) is copied
to the quarantine and reported, and the records after it are applied. An intact file that the journal does not name is kept
(unlisted.py): a crash leaves such files, but so does a journal that has lost records.
"""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from dataclasses import dataclass, field

from dds.primitives.errors import DDSError
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.fragment_files import FILES_PER_DIRECTORY, FragmentFiles
from dds.storage.fragments.index import OWN_FILE, Index, State
from dds.storage.fragments.packs import Damage, PackLog, Torn
from dds.storage.fragments.store_home import StoreHome

_RECORDS_PER_TRANSACTION = 2000
_RECENT_FILES = 2 * FILES_PER_DIRECTORY
_EXAMINED_FILES_MAX = 256  # more than a crash leaves; the rest must not delay the start


@dataclass(slots=True)
class Recovery:
    """The result of recovery. Only `damage` and `missing_packs` mean that acknowledged data may be lost."""

    replayed_records: int = 0
    torn_bytes: int = 0
    leftover_files: int = 0
    rebuilt_index: bool = False
    damage: list[Damage] = field(default_factory=list)
    missing_packs: list[int] = field(default_factory=list)

    @property
    def is_sound(self) -> bool:
        return not self.damage and not self.missing_packs


def open_index(home: StoreHome, log: PackLog, found: Recovery) -> Index:
    """Open the index, or create an empty one if it is missing, unreadable, or does not match the journal."""
    try:
        index = Index(home.index)
        if _fits(index, log):
            found.rebuilt_index = index.applied[0] == 0
            return index
        index.close()
    except sqlite3.DatabaseError, DDSError:
        pass
    home.remove_index()
    found.rebuilt_index = True
    return Index(home.index)


def _fits(index: Index, log: PackLog) -> bool:
    """Whether the journal still has everything after the index's mark (an empty index has its mark before all packs)."""
    pack, _ = index.applied
    return pack == 0 or pack in log.sizes


def replay(index: Index, log: PackLog, found: Recovery, proven: tuple[int, int] = (0, 0)) -> Torn | None:
    """Apply the records after the index's mark, and return the torn tail, if any.

    `proven` is the (pack, offset) up to which the journal is known to have been durable; it is at least the index's mark.
    """
    pack, offset = index.applied
    proven = max(proven, (pack, offset))
    torn: Torn | None = None
    found.missing_packs = log.missing
    pending = 0
    index.begin_replay()
    index.begin()
    try:
        for number in log.numbers:
            if number < pack:
                continue
            start = offset if number == pack else 0
            for item in log.scan(number, start, _proven_of(log, number, proven)):
                match item:
                    case Damage():
                        found.damage.append(item)
                        index.set("damaged", 1)
                        index.set_applied(number, item.end)
                    case Torn():
                        torn = item
                    case _:
                        index.apply(item.operations, number, item.body_at)
                        index.set_applied(number, item.end)
                        found.replayed_records += 1
                        pending += 1
                if pending >= _RECORDS_PER_TRANSACTION:
                    index.commit()
                    index.begin()
                    pending = 0
        index.end_replay()
        index.commit()
    except BaseException:
        index.rollback()
        raise
    return torn


def _proven_of(log: PackLog, number: int, proven: tuple[int, int]) -> int:
    """How much of a pack is known to have been durable: all of it when there is a later one."""
    known = proven[1] if number == proven[0] else 0
    return known if number == log.current else max(known, log.sizes[number])


def settle_tail(log: PackLog, torn: Torn | None, found: Recovery) -> None:
    """Cut off a torn tail and make the journal ready to be continued."""
    if torn is not None:
        found.torn_bytes = torn.end - torn.offset
        if torn.offset:
            log.truncate(torn)
    if any(damage.pack == log.current and damage.end >= log.end for damage in found.damage if log.sizes):
        log.begin_new_next()
    log.open_for_append()


def quarantine(home: StoreHome, ops: FileOps, log: PackLog, found: Recovery) -> None:
    """Keep a copy of damaged bytes, since compaction will drop the pack that holds them."""
    for damage in found.damage:
        target = home.quarantine / f"{damage.pack:08d}-{damage.offset:08d}.bad"
        raw = log.read(damage.pack, damage.end - damage.offset, damage.offset)
        if raw and not target.exists():
            fd = ops.create(target)
            try:
                ops.write(fd, [raw], 0)
                ops.sync(fd)
            finally:
                ops.close(fd)
    if found.damage:
        ops.sync_directory(home.quarantine)


def remove_leftovers(index: Index, files: FragmentFiles, found: Recovery) -> dict[int, int]:
    """Remove the useless files of a crash, and set the next free number. Returns the bytes of the other unlisted files.

    Only the newest directories are scanned, however long the node has run. unlisted.py searches the others.
    """
    unlisted: dict[int, int] = {}
    for first in files.directories(max(index.get("file_floor"), index.get("next_file") - _RECENT_FILES)):
        unlisted |= files.others_in(first, named_in(index, first))
    following = max(index.get("next_file"), max(unlisted, default=-1) + 1)
    useless = [number for number in sorted(unlisted)[-_EXAMINED_FILES_MAX:] if _is_useless(index, files, number)]
    files.unlink(useless)
    found.leftover_files = len(useless)
    for number in useless:
        del unlisted[number]
    _forget_vanished(index, files)
    index.begin()
    index.set("next_file", following)
    index.set("file_floor", min(unlisted, default=following))
    index.commit()
    files.start_at(following)
    return unlisted


def _is_useless(index: Index, files: FragmentFiles, number: int) -> bool:
    """Whether it is incomplete, or a held share has an intact file of the same fragment."""
    with suppress(OSError):
        if (found := files.identify(number)) is None:
            return True
        place = index.place_of(found.root)
        if place is not None and (place.home, place.state) == (OWN_FILE, State.COMMITTED):
            other = files.identify(place.place)
            return other is not None and (other.root, other.size) == (found.root, found.size)
    return False


def named_in(index: Index, first: int) -> list[str]:
    """The files that the journal names in the directory that begins with number `first`."""
    query = "SELECT group_concat(printf('%010d.frag', id)) FROM files WHERE id >= ? AND id < ?"
    (names,) = index.db.execute(query, (first, first + FILES_PER_DIRECTORY)).fetchone()
    return str(names).split(",") if names else []


def is_named(index: Index, number: int) -> bool:
    return index.db.execute("SELECT 1 FROM files WHERE id = ?", (number,)).fetchone() is not None


def _forget_vanished(index: Index, files: FragmentFiles) -> None:
    """Drop queued unlinks whose file is gone: the process died after the unlink, or a replay queued it again."""
    doomed = index.db.execute("SELECT id FROM files WHERE doomed").fetchall()
    index.begin()
    forget_files(index, [number for (number,) in doomed if not (files.is_away(number) or files.path(number).exists())])
    index.commit()


def forget_files(index: Index, numbers: list[int]) -> None:
    """Remove unlinked files from the index's queue."""
    for number in numbers:
        delete = "DELETE FROM files WHERE id = ? AND doomed RETURNING length"
        for (length,) in index.db.execute(delete, (number,)).fetchall():
            index.totals["doomed_bytes"] -= length
            index.totals["file_count"] -= 1
