"""The daemon packs the home's log of posts before it is full, so that no put has to wait for that."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.primitives.errors import NotFoundError
from dds.runtime.logs import event
from dds.runtime.workers import Worker

LOOK_EVERY_MS: Final = 5 * 60_000
AGE_MS_MAX: Final = 24 * 3_600_000  # for the oldest post: the log is not audited, and strangers cannot renew its posts
POSTS_MIN: Final = 100  # to share the 13 KiB that a segment costs the ledger
POST_OVERHEAD_BYTES: Final = 1400  # a post's approximate size in the log, without its blocks

_log: Final = logging.getLogger("dds.home")


class PackingJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self.rounds = ScheduledJob("packing", LOOK_EVERY_MS, session, self.pack)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-packing": self.rounds}

    async def pack(self, now_ms: int) -> None:
        """Pack if the log is half full and has many posts, or a post is older than AGE_MS_MAX or was cut short."""
        catalog = await self._session.catalog()
        posts, both = await asyncio.to_thread(lambda: (catalog.posts.unpacked(), catalog.posts.in_segments()))
        if not posts and not both:
            return
        from dds.client.stores.posts.choice import ROOM_BYTES, cut_short

        used_bytes = sum(post.size_bytes + POST_OVERHEAD_BYTES for post in posts)
        is_worthwhile = 2 * used_bytes >= ROOM_BYTES and len(posts) >= POSTS_MIN
        is_old = any(abs(now_ms - post.put_ms) >= AGE_MS_MAX for post in posts)
        shortened = await asyncio.to_thread(cut_short, catalog)
        if is_worthwhile or is_old or shortened:
            async with self._session.client() as client:
                try:
                    await client.pack()
                except NotFoundError:  # the log has expired
                    return
            event(_log, logging.INFO, "log packed", posts=len(posts))
