"""Copies the readable rows of a damaged SQLite file into a new one.

SQLite stops a query at the first bad page, and its recovery extension is not in Python. So this reads the file itself: it walks
each table's tree from its root and skips pages and rows that do not parse. Pages that no tree reaches are ignored, because they
may hold deleted rows. The damaged file is never written.

Source: https://www.sqlite.org/fileformat2.html, sections 1.6 (b-tree pages), 2.1 (records) and 4 (the write-ahead log).
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from dds import platforms
from dds.storage.disk.sqlite_file import PAGE_BYTES

_MAGIC: Final = b"SQLite format 3\0"
_HEADER_BYTES: Final = 100
_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF = 2, 5, 10, 13
_INTEGER_BYTES: Final = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}  # by serial type
_WAL_HEADER_BYTES, _FRAME_HEADER_BYTES = 32, 24
_UNREADABLE: Final = (ValueError, IndexError, struct.error, OSError)

Row = tuple[int | None, list[Any]]  # the rowid, if the table has one, and the values as stored


def salvage(damaged: Path, target: sqlite3.Connection, page_bytes: int = PAGE_BYTES) -> int:
    """Returns how many rows were copied. Tables that `target` lacks are created as the damaged file declares them.
    Where the header is damaged, the pages have `page_bytes` or the default size, whichever gives more of the schema.

    Raises:
        OSError: the damaged file cannot be opened.
        sqlite3.Error: `target` cannot be written.
    """
    copied = 0
    with ExitStack() as stack:
        guesses = [_Pages(damaged, stack, size) for size in dict.fromkeys((PAGE_BYTES, page_bytes))]
        pages = max(guesses, key=lambda each: len(list(each.rows(1))))
        for _, entry in list(pages.rows(1)):
            match entry:
                case ["table", str(name), _, int(root), str(sql)] if name.isidentifier() and not name.startswith("sqlite_"):
                    copied += _copy_table(pages.rows(root), target, name, sql)
    return copied


def _copy_table(rows: Iterator[Row], target: sqlite3.Connection, name: str, sql: str) -> int:
    if sql.startswith("CREATE TABLE"):
        with suppress(
            sqlite3.OperationalError, sqlite3.ProgrammingError, ValueError
        ):  # it exists, or its declaration is damaged
            target.execute(sql)
    columns = target.execute("SELECT name, type, pk FROM pragma_table_info(?)", (name,)).fetchall()
    key = sorted((column for column in columns if column[2]), key=lambda column: column[2])
    key_first = [*key, *(column for column in columns if not column[2])]  # how a table WITHOUT ROWID stores them
    rowid_at = columns.index(key[0]) if [kind for _, kind, _ in key] == ["INTEGER"] else None
    copied = 0
    for rowid, values in rows:
        if not columns or len(values) != len(columns):
            continue
        if rowid is not None and rowid_at is not None:
            values[rowid_at] = rowid
        names = ", ".join(_quoted(column[0]) for column in (key_first if rowid is None else columns))
        marks = ", ".join("?" * len(values))
        with suppress(sqlite3.IntegrityError):  # a key of the wrong type
            copied += target.execute(f"INSERT OR IGNORE INTO {_quoted(name)}({names}) VALUES ({marks})", values).rowcount  # noqa: S608 - names are quoted, values bound
    return copied


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class _Pages:
    """A file's pages as of the last commit in its write-ahead log."""

    def __init__(self, path: Path, stack: ExitStack, assumed_bytes: int) -> None:
        self._file = stack.enter_context(path.open("rb", buffering=0)).fileno()
        self._size = assumed_bytes
        self._logged: dict[int, int] = {}  # page number: offset in the log
        with suppress(*_UNREADABLE):
            header = platforms.pread(self._file, _HEADER_BYTES, 0)
            size = int.from_bytes(header[16:18])
            if header.startswith(_MAGIC) and size >= 512 and size.bit_count() == 1:
                self._size = size
        with suppress(*_UNREADABLE):
            self._log = stack.enter_context(Path(f"{path}-wal").open("rb", buffering=0)).fileno()  # noqa: SIM115 - the stack closes it
            self._read_log()

    def _read_log(self) -> None:
        header = platforms.pread(self._log, _WAL_HEADER_BYTES, 0)
        order = ">II" if header[3] & 1 else "<II"
        sums, at, pending = _checksum(order, header[:24], (0, 0)), _WAL_HEADER_BYTES, {}
        while True:
            frame = platforms.pread(self._log, _FRAME_HEADER_BYTES + self._size, at)
            if len(frame) < _FRAME_HEADER_BYTES + self._size or frame[8:16] != header[16:24]:
                return
            number, is_commit = struct.unpack_from(">II", frame)
            sums = _checksum(order, frame[:8] + frame[_FRAME_HEADER_BYTES:], sums)
            if sums != struct.unpack_from(">II", frame, 16):
                return
            pending[number] = at + _FRAME_HEADER_BYTES
            if is_commit:
                self._logged.update(pending)
                pending.clear()
            at += len(frame)

    def _page(self, number: int, seen: set[int]) -> bytes:
        """`seen` ends cycles: no page is used twice."""
        if number < 1 or number in seen:
            raise ValueError(number)
        seen.add(number)
        file, at = (self._log, self._logged[number]) if number in self._logged else (self._file, (number - 1) * self._size)
        page = platforms.pread(file, self._size, at)
        if len(page) < self._size or not any(page):
            raise ValueError(number)
        return page

    def rows(self, root: int) -> Iterator[Row]:
        waiting, seen = [root], set[int]()
        while waiting:
            number, found = waiting.pop(), list[Row]()
            with suppress(*_UNREADABLE):
                self._read_tree_page(number, seen, waiting, found)
            yield from found

    def _read_tree_page(self, number: int, seen: set[int], children: list[int], found: list[Row]) -> None:
        page, start = self._page(number, seen), _HEADER_BYTES if number == 1 else 0
        kind, _, count = struct.unpack_from(">BHH", page, start)
        is_interior = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
        if is_interior:
            children += struct.unpack_from(">I", page, start + 8)
        elif kind not in (_INDEX_LEAF, _TABLE_LEAF):
            return
        for at in struct.unpack_from(f">{count}H", page, start + (12 if is_interior else 8)):
            with suppress(*_UNREADABLE):
                if is_interior:
                    children += struct.unpack_from(">I", page, at)
                if kind != _TABLE_INTERIOR:
                    found.append(self._cell(page, at + 4 * is_interior, seen, has_rowid=kind == _TABLE_LEAF))

    def _cell(self, page: bytes, at: int, seen: set[int], *, has_rowid: bool) -> Row:
        length, at = _varint(page, at)
        rowid, at = _varint(page, at) if has_rowid else (None, at)
        local_max = self._size - 35 if has_rowid else (self._size - 12) * 64 // 255 - 23
        local = length
        if length > local_max:
            local_min = (self._size - 12) * 32 // 255 - 23
            local = local_min + (length - local_min) % (self._size - 4)
            local = local if local <= local_max else local_min
        payload, link = bytearray(page[at : at + local]), page[at + local : at + local + 4]
        while len(payload) < length:
            overflow = self._page(int.from_bytes(link), seen)
            link = overflow[:4]
            payload += overflow[4 : 4 + length - len(payload)]
        return rowid, _record(bytes(payload))


def _record(payload: bytes) -> list[Any]:
    header_end, at = _varint(payload, 0)
    values: list[Any] = []
    start = header_end
    while at < header_end:
        kind, at = _varint(payload, at)
        length = (kind - 12) // 2 if kind >= 12 else _INTEGER_BYTES.get(kind, 0)
        raw, start = payload[start : start + length], start + length
        if kind >= 12:
            values.append(raw.decode() if kind % 2 else raw)
        elif length:
            values.append(int.from_bytes(raw, signed=True))
        elif kind in (0, 8, 9):
            values.append(kind - 8 if kind else None)
        elif kind == 7:
            values += struct.unpack_from(">d", payload, start)
            start += 8
        else:
            raise ValueError(kind)
    if start != len(payload):
        raise ValueError(start)
    return values


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the signed 64-bit number and the offset of its end."""
    value = 0
    for end in range(at, at + 8):
        value = value << 7 | data[end] & 0x7F
        if data[end] < 0x80:
            return value, end + 1
    return int.from_bytes((value << 8 | data[at + 8]).to_bytes(8), signed=True), at + 9


def _checksum(order: str, data: bytes, sums: tuple[int, int]) -> tuple[int, int]:
    first, second = sums
    for even, odd in struct.iter_unpack(order, data):
        first = (first + even + second) & 0xFFFF_FFFF
        second = (second + odd + first) & 0xFFFF_FFFF
    return first, second
