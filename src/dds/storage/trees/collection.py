"""The directory that `dds get --all` fills: gives each item a path of its own, and records what is there.

    index.json       the list of all items, mode 0600
    .dds-get-all/    the record of the written items and their blocks, and unfinished downloads
    earlier/N/       what run N found in its way, or found to be no longer current

An item appears under its path by one rename. Nothing is ever deleted or overwritten: it may be the last copy.
Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.errors import InputError
from dds.primitives.hashing import sha256
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.fileops import DIRECTORY_MODE, FILE_MODE, FileOps, disk_errors
from dds.storage.disk.removal import remove
from dds.storage.disk.sqlite_file import Durability
from dds.storage.trees.overlay import OPEN_DIRECTORY
from dds.storage.trees.portable_names import folded, safe_name
from dds.storage.trees.scratch import Scratch
from dds.storage.trees.staging import staged_trees
from dds.storage.trees.written_blocks import SCHEMA as BLOCKS_SCHEMA
from dds.storage.trees.written_blocks import WrittenBlocks

INDEX_FILE: Final = "index.json"
WORK: Final = ".dds-get-all"
EARLIER: Final = "earlier"
ROWS_AT_ONCE: Final = 1000
_LAYOUT: Final = Layout(
    "the record of written files",
    "Files that it no longer lists are fetched again",
    Durability.LOSABLE,
    2,
    """
CREATE TABLE IF NOT EXISTS items(path TEXT PRIMARY KEY, identity TEXT, signature BLOB, is_whole INT, run INT, record TEXT);
CREATE TABLE IF NOT EXISTS names(parent TEXT, folded TEXT, name TEXT, folder BLOB, PRIMARY KEY(parent, folded)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS names_folder ON names(parent, folder);
CREATE TABLE IF NOT EXISTS numbers(parent TEXT, folded TEXT, next INT, PRIMARY KEY(parent, folded)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS runs(number INTEGER PRIMARY KEY);
CREATE TABLE IF NOT EXISTS parts(name TEXT PRIMARY KEY, identity TEXT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS items_identity ON items(identity);
"""
    + BLOCKS_SCHEMA,
)

Record = Mapping[str, object]


class Collection:
    """One run. Its methods block, raise StorageError or DiskFullError, and must not be called concurrently.

    Raises:
        InputError: the directory has other files, or another run is using it.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.scratch = root / WORK / "scratch"  # emptied before and after each run
        self._parts = root / WORK / "parts"
        with disk_errors(f"preparing {root}"), ExitStack() as stack:
            _prepare(root)
            lock = platforms.open(root / WORK / "lock", os.O_RDWR | os.O_CREAT, FILE_MODE)
            stack.callback(os.close, lock)
            try:
                platforms.lock(lock)
            except BlockingIOError:
                raise InputError(f"another dds get --all is writing to {root}", hint="wait for it to end") from None
            remove(self.scratch)
            self.scratch.mkdir(DIRECTORY_MODE)
            stack.callback(remove, self.scratch)
            self._ignores_case = os.path.exists(root / WORK / "LOCK")
            with closing(Scratch(self.scratch / "trials")) as trials:
                self._has_windows_names = platforms.IS_WINDOWS or bool(trials.why_not_name(b"a:b"))  # as FAT and exFAT have
                self.stores_modes = platforms.IS_WINDOWS or trials.stores_modes()
            self._db = Database(root / WORK / "items.sqlite", _LAYOUT)
            stack.callback(self._db.close)
            self.forget_names()
            with self._db.transaction("starting a run"):
                self._run = self._db.execute("INSERT INTO runs VALUES (NULL)").lastrowid
            self.is_resumed = any(name not in (WORK, "lost+found") for name in os.listdir(root)) or self._parts.exists()
            self.close = stack.pop_all().close

    def forget_names(self) -> None:
        """After this, the same calls of `place` give the same paths again."""
        with self._db.transaction("starting a run"):
            self._db.execute("DELETE FROM names")
            self._db.execute("DELETE FROM numbers")

    def free_bytes(self) -> int | None:
        """None if the file system does not tell."""
        with disk_errors(f"checking the space in {self.root}"):
            fd = platforms.open(self.root / WORK, OPEN_DIRECTORY)
            try:
                return platforms.free_space(fd)[0]
            finally:
                os.close(fd)

    def place(self, names: Sequence[str], *, is_folder: bool = False) -> str:
        """Choose a path that nothing else in this run has. Equal names of folders lead to the same folder."""
        path = ""
        with self._db.transaction("choosing a name"):
            for depth, text in enumerate(names, 1):
                name = self._name_in(path, text, is_folder=is_folder or depth < len(names))
                path = f"{path}/{name}" if path else name
        return path

    def _name_in(self, parent: str, text: str, *, is_folder: bool) -> str:
        def spelled(number: int) -> tuple[str, str]:
            name = safe_name(text, number, for_windows=self._has_windows_names)
            return folded(name) if self._ignores_case else name, name

        db = self._db
        folder = text.encode(errors="surrogatepass") if is_folder else None
        if row := db.execute("SELECT name FROM names WHERE parent = ? AND folder = ?", (parent, folder)).fetchone():
            return str(row[0])
        first = parent, spelled(1)[0]
        (number,) = db.execute("SELECT next FROM numbers WHERE parent = ? AND folded = ?", first).fetchone() or (1,)
        while not db.execute("INSERT OR IGNORE INTO names VALUES (?, ?, ?, ?)", (parent, *spelled(number), folder)).rowcount:
            number += 1
        if number > 1:
            db.execute("REPLACE INTO numbers VALUES (?, ?, ?)", (*first, number + 1))
        return spelled(number)[1]

    def begin(self, path: str, identity: str, record: Record) -> Path | None:
        """Return where to write an item, or None if an earlier run has written all of it, and nobody has changed it.
        `identity` stands for its bytes. What an earlier run has written of it is there already.
        """
        part = self._part(path, identity)
        with disk_errors(f"writing {self.root / path}"):
            is_there, is_whole = self._state(path, identity)
            if is_there and is_whole:
                self.keep(path, identity, record)
                return None
            part.parent.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
            with self._db.transaction("recording a file"):
                self._db.execute("REPLACE INTO parts VALUES (?, ?)", (part.parent.name, identity))
            if is_there and not os.path.lexists(part):
                _move(self.root / path, part)
            elif part.is_symlink():  # a get would follow it
                part.unlink()
        return part

    def keep(self, path: str, identity: str, record: Record) -> None:
        """If an earlier run has written this item here, it stays."""
        with self._db.transaction("recording a file"):
            statement = "UPDATE items SET run = ?, record = ? WHERE path = ? AND identity = ?"
            self._db.execute(statement, (self._run, json.dumps(record), path, identity))

    def lacking_bytes(self, path: str, identity: str, size_bytes: int) -> int:
        """How much of an item is not written yet. For an unfinished one it is an estimate."""
        is_there, is_whole = self._state(path, identity)
        if is_there and is_whole:
            return 0
        trees = [self._part(path, identity).parent, *[self.root / path] * is_there]
        return max(0, size_bytes - sum(map(_file_bytes, trees)))

    def has_data(self, path: str, identity: str) -> bool:
        """Whether all of an item is in place, or at least one of its files."""
        is_there, is_whole = self._state(path, identity)
        return is_there and (is_whole or _file_bytes(self.root / path) > 0)

    def _state(self, path: str, identity: str) -> tuple[bool, bool]:
        """Whether the item is at `path` as a run has left it, and whether that run wrote all of it."""
        with self._db.using("looking up a file"):
            query = "SELECT signature, is_whole FROM items WHERE path = ? AND identity = ?"
            row = self._db.execute(query, (path, identity)).fetchone()
        return (False, False) if row is None else (row[0] == signature_of(self.root / path), bool(row[1]))

    def _part(self, path: str, identity: str) -> Path:
        return self._parts / sha256(f"{identity} {path}".encode())[:16].hex() / "data"

    def blocks_for(self, part: Path) -> WrittenBlocks:
        """`part`: from `begin`. It does not block."""
        return WrittenBlocks(self._db, self.root, part.parent.name, self._trees_of)

    def _trees_of(self, part: str) -> Iterator[Path]:
        """In the order in which a tree moves, so that one that is moving is not missed."""
        folder = self._parts / part
        for tree in (*staged_trees(folder), *staged_trees(folder / "data"), folder / "data"):
            yield tree.relative_to(self.root)
        with self._db.using("looking up a file"):
            query = "SELECT path FROM items JOIN parts USING (identity) WHERE name = ?"
            rows = self._db.execute(query, (part,)).fetchall()
        yield from (Path(path) for (path,) in rows)

    def end(self, path: str, identity: str, record: Record, part: Path, signature: bytes | None, *, is_whole: bool) -> None:
        """Move what was written into place. `signature`: from `signature_of`; None if nothing was."""
        with disk_errors(f"writing {self.root / path}"):
            if signature is not None:
                self.make_folder(path.rpartition("/")[0])
                self._set_aside(path)
                # First, so that after a kill no file is in place without its record. A record without its file is ignored.
                self._note(path, identity, signature, record, is_whole=is_whole)
                _move(part, self.root / path)
            with suppress(OSError):  # it has an unfinished download
                part.parent.rmdir()

    def make_folder(self, path: str) -> None:
        """No link is followed, and no item of an earlier run gets further files."""
        names = path.split("/")
        with disk_errors(f"creating {self.root / path}"):
            for each in ("/".join(names[:depth]) for depth in range(1, len(names) + 1)):
                with self._db.using("looking up a file"):
                    is_item = self._db.execute("SELECT 1 FROM items WHERE path = ?", (each,)).fetchone() is not None
                if is_item or not stat.S_ISDIR(_mode(self.root / each)):
                    self._set_aside(each)
                    (self.root / each).mkdir()

    def _note(self, path: str, identity: str, signature: bytes, record: Record, *, is_whole: bool) -> None:
        row = path, identity, signature, is_whole, self._run, json.dumps(record)
        with self._db.transaction("recording a file"):
            self._db.execute("REPLACE INTO items VALUES (?, ?, ?, ?, ?, ?)", row)

    def _set_aside(self, path: str) -> None:
        """Move whatever is at a path to EARLIER, with the records of all that is below it."""
        below = "(path = ?1 OR path BETWEEN ?1 || '/' AND ?1 || '/' || char(1114111))"
        if not os.path.lexists(self.root / path):
            with self._db.transaction("forgetting a file"):
                self._db.execute(f"DELETE FROM items WHERE {below}", (path,))  # noqa: S608 - a fixed text
            return
        folders = (f"{EARLIER}/{self._run}{f'~{number}' if number > 1 else ''}/" for number in count(1))
        folder = next(each for each in folders if _is_free(self.root, each + path))
        (self.root / folder / path).parent.mkdir(parents=True, exist_ok=True)
        _move(self.root / path, self.root / folder / path)
        with self._db.transaction("recording a file"):
            statement = f"UPDATE OR REPLACE items SET path = ?2 || path, run = 0 WHERE {below}"  # noqa: S608
            self._db.execute(statement, (path, folder))

    def set_aside_the_rest(self) -> None:
        """Call only if this run has seen every item: the others were removed or replaced."""
        with disk_errors(f"moving files to {self.root / EARLIER}"):
            for path, run, signature, _, _ in self._rows():
                if run not in (0, self._run) and signature == signature_of(self.root / path):
                    self._set_aside(path)
                    with suppress(OSError):
                        for folder in Path(path).parents[:-1]:
                            if self._is_placed(folder):
                                break
                            (self.root / folder).rmdir()

    def _is_placed(self, folder: Path) -> bool:
        values = folder.parent.as_posix() if folder.parent.name else "", folder.name
        with self._db.using("looking up a folder"):
            return self._db.execute("SELECT 1 FROM names WHERE parent = ? AND name = ?", values).fetchone() is not None

    def write_index(self, summary: Record) -> None:
        """`files` follows the summary. An item that only an earlier run has seen has the state `earlier`."""
        ops = FileOps()
        new = self.scratch / INDEX_FILE
        with disk_errors(f"writing {self.root / INDEX_FILE}"):
            with os.fdopen(ops.create(new), "w", encoding="ascii") as file:
                platforms.make_private(new)
                file.write(json.dumps(summary, indent=1).removesuffix("\n}") + ',\n "files": [')
                separator = "\n  "
                for path, run, _, is_whole, record in self._rows():
                    if os.path.lexists(self.root / path):
                        state = {} if run == self._run else {"state": EARLIER}
                        file.write(
                            separator + json.dumps({"path": path, **json.loads(record), **state, "complete": bool(is_whole)})
                        )
                        separator = ",\n  "
                file.write("\n ]\n}\n")
                file.flush()
                ops.sync(file.fileno())
            ops.rename(new, self.root / INDEX_FILE)
            ops.sync_directory(self.root)

    def _rows(self) -> Iterator[tuple[str, int, bytes, int, str]]:
        query = "SELECT path, run, signature, is_whole, record FROM items WHERE path > ? ORDER BY path LIMIT ?"
        after = ""
        while True:
            with self._db.using("listing the files"):
                rows = self._db.execute(query, (after, ROWS_AT_ONCE)).fetchall()
            if not rows:
                return
            yield from rows
            after = rows[-1][0]


def signature_of(path: Path, *, sync: bool = False) -> bytes | None:
    """Changes with any name, size or date of a file in a tree. None if there is nothing. Raises OSError only with `sync`."""
    if not os.path.lexists(path):
        return None
    digest = hashlib.sha256()
    waiting = [path]
    while waiting:
        each = waiting.pop()
        digest.update(os.fsencode(each.relative_to(path)) + b"\0")
        with suppress(PermissionError if sync else OSError):  # it has the mode with which it was stored
            found = platforms.lstat(each)
            if stat.S_ISDIR(found.st_mode):
                waiting += sorted(each.iterdir())
            elif stat.S_ISREG(found.st_mode):
                digest.update(b"%d %d\0" % (found.st_size, found.st_mtime_ns))
                if sync:
                    _sync(each)
    return digest.digest()


def _file_bytes(tree: Path) -> int:
    size_bytes = 0
    waiting = [tree]
    while waiting:
        with suppress(OSError):
            found = platforms.lstat(each := waiting.pop())
            if stat.S_ISDIR(found.st_mode):
                waiting += each.iterdir()
            else:
                size_bytes += found.st_size
    return size_bytes


def _sync(file: Path) -> None:
    ops = FileOps()
    descriptor = ops.open(file, write=platforms.IS_WINDOWS)
    try:
        ops.sync(descriptor)
    finally:
        ops.close(descriptor)


def _prepare(root: Path) -> None:
    if os.path.lexists(root) and not root.is_dir():
        raise InputError(f"{root} is not a directory", hint="name a new or empty directory")
    if not root.exists():
        root.mkdir(DIRECTORY_MODE, parents=True)  # private content arrives decrypted
        platforms.make_private(root)
    if not (root / WORK).is_dir() and any(name != "lost+found" for name in os.listdir(root)):
        raise InputError(f"{root} has other files", hint="name a new or empty directory, or one that this command has written")
    (root / WORK).mkdir(DIRECTORY_MODE, exist_ok=True)


def _mode(path: Path) -> int:
    with suppress(FileNotFoundError, NotADirectoryError):
        return platforms.lstat(path).st_mode
    return 0


def _is_free(root: Path, path: str) -> bool:
    """Whether nothing is there, and no file or link is on the way."""
    modes = (_mode(root / each) for each in reversed(Path(path).parents[:-1]))
    return all(not mode or stat.S_ISDIR(mode) for mode in modes) and not _mode(root / path)


def _move(source: Path, target: Path) -> None:
    """A directory can change its parent only while it is writable."""
    mode = _mode(source)
    is_locked = stat.S_ISDIR(mode) and not mode & stat.S_IWUSR
    if is_locked:
        source.chmod(stat.S_IMODE(mode) | stat.S_IWUSR)
    platforms.replace(source, target)
    if is_locked:
        target.chmod(stat.S_IMODE(mode))
