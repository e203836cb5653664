"""Records which file of a collection each fetched block went into, so that other items can be built from those files.

A record is only a hint. It is made before its file is written, and anybody may edit that file, so local_blocks.py verifies
every block. Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.content.reader import Request
from dds.primitives.cid import CID, matches
from dds.storage.disk.database import Database
from dds.storage.trees.local_blocks import BlockLocation, LocalBlocks, location_of
from dds.storage.trees.overlay import OPEN_DIRECTORY

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS blocks(cid BLOB PRIMARY KEY, part TEXT, path BLOB, start INT, size INT, head BLOB, tail BLOB)
"""


class WrittenBlocks:
    """For the item that is being written in `part`. Methods block, raise StorageError, and may run in several threads.

    `trees_of` yields the paths below `root` where a part's files may be by now.
    """

    def __init__(self, db: Database, root: Path, part: str, trees_of: Callable[[str], Iterable[Path]]) -> None:
        self._db = db
        self._root = root
        self._part = part
        self._trees_of = trees_of

    def record(self, blocks: Sequence[tuple[Request, bytes]]) -> None:
        located = ((request.ref.cid, location_of(request, block)) for request, block in blocks)
        rows = [(cid, self._part, b"/".join(each.path), *each[1:]) for cid, each in located]
        with self._db.transaction("recording blocks"):
            self._db.executemany("REPLACE INTO blocks VALUES (?, ?, ?, ?, ?, ?, ?)", rows)

    def read(self, cids: Sequence[CID]) -> dict[CID, bytes]:
        """Return those that are still intact in some item's files."""
        with self._db.using("looking up blocks"):
            rows = self._db.rows_of("SELECT * FROM blocks", "cid", cids)
        found: dict[CID, bytes] = {}
        by_part = defaultdict[str, dict[CID, BlockLocation]](dict)
        for cid, part, path, start, size_bytes, head, tail in rows:
            if size_bytes:
                by_part[part][CID(cid)] = BlockLocation(tuple(path.split(b"/")) if path else (), start, size_bytes, head, tail)
            elif matches(CID(cid), head):
                found[CID(cid)] = head
        for part, locations in by_part.items():
            with suppress(OSError):
                found |= self._read_part(part, locations)
        return found

    def _read_part(self, part: str, locations: dict[CID, BlockLocation]) -> dict[CID, bytes]:
        found: dict[CID, bytes] = {}
        root_fd = platforms.open(self._root, OPEN_DIRECTORY & ~platforms.O_NOFOLLOW)
        try:
            for tree in self._trees_of(part):
                local = LocalBlocks(root_fd, tuple(map(platforms.fsencode, tree.parts)), is_staged=False)
                found |= local.at({cid: each for cid, each in locations.items() if cid not in found})
                if len(found) == len(locations):
                    break
        finally:
            os.close(root_fd)
        return found
