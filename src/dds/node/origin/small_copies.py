"""A combined index of the blocks of many small copies: one lookup instead of one per copy, and no open files."""

from __future__ import annotations

import threading

from dds.primitives.cid import CID
from dds.storage.node_state.block_file import BlockFile


class SmallCopies:
    """Safe to use from several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._copies: dict[str, tuple[BlockFile, list[CID]]] = {}
        self._jobs: dict[CID, list[str]] = {}

    def __contains__(self, job: str) -> bool:
        return job in self._copies

    def add(self, job: str, blocks: BlockFile) -> None:
        """
        Raises:
            StorageError
        """
        blocks.rest()
        cids = blocks.cids()
        with self._lock:
            self._copies[job] = blocks, cids
            for cid in cids:
                self._jobs.setdefault(cid, []).append(job)

    def remove(self, job: str) -> None:
        with self._lock:
            _, cids = self._copies.pop(job, (None, []))
            for cid in cids:
                self._jobs[cid].remove(job)
                if not self._jobs[cid]:
                    del self._jobs[cid]

    def find(self, cid: CID) -> bytes | None:
        """Return a stored block, unverified.

        Raises:
            StorageError
        """
        with self._lock:
            jobs = self._jobs.get(cid)
            blocks = self._copies[jobs[-1]][0] if jobs else None
        return None if blocks is None else blocks.read(cid)
