"""Whether a store's recent reads and writes worked, and the probes for them. See client/recent_work.py."""

from __future__ import annotations

import os
from functools import partial
from typing import Final

from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.journal import Journal
from dds.client.buckets.packs import BucketPacks
from dds.client.read_probe import probe_reads
from dds.client.recent_work import PROBE_BYTES, RecentWork
from dds.client.session import ClientSession

PROBE_SETTING: Final = "health-probe"  # it is only ever removed


class StoreHealth:
    def __init__(self, client: ClientSession, journal: Journal, checkpoints: Checkpoints, packs: BucketPacks) -> None:
        self._journal = journal
        self._checkpoints = checkpoints
        self._packs = packs
        self.reads = RecentWork(partial(probe_reads, client))
        self.commits = RecentWork(self._probe_commit)
        self.large_bodies = RecentWork(self._probe_pack)
        self.of_reading = (self.reads, checkpoints.loader.health)
        self.of_writing = (self.commits, self.large_bodies)

    @property
    def can_read(self) -> bool:
        return not (self.reads.is_failing or self._checkpoints.loader.is_damaged)

    @property
    def can_write(self) -> bool:
        return self.can_read and not (self._journal.is_failing or any(each.is_failing for each in self.of_writing))

    async def _probe_commit(self) -> None:
        await self._checkpoints.commit(lambda change: change.set_setting(PROBE_SETTING, None))
        if self._journal.half_full.is_set():  # that fitted, but a body may not
            await self._checkpoints.make()

    async def _probe_pack(self) -> None:
        """The index never names the pack, so upkeep releases it."""
        with self._packs.draft() as draft:
            draft.write(os.urandom(PROBE_BYTES))
            await self._packs.store(draft)

    async def aclose(self) -> None:
        for each in (*self.of_reading, *self.of_writing):
            await each.aclose()
