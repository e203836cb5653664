"""The daemon looks for its home's popular objects every hour, and boosts them within the move budget."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from typing import Final

from dds.ledger_client.unattended import unattended
from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.primitives.cid import CID, cid_text
from dds.protocol.references import Role
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.homes.policy_file import load_policy

BOOST_EVERY_MS: Final = 3_600_000
PAGE_CONTENTS: Final = 1024  # each run checks so many of the newest objects, and as many older ones in rotation

_log: Final = logging.getLogger("dds.home")


class BoostJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self._after: ContentNote | None = None  # where the rotation continues
        self._popular: list[CID] = []  # in the last run; checked again, so that their boosts are extended in time
        self.rounds = ScheduledJob("boost", BOOST_EVERY_MS, session, self.boost)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-boost": self.rounds}

    async def boost(self, now_ms: int) -> None:
        """Raises DDSError if the network or the ledger does not answer, or policy.toml is invalid."""
        catalog = await self._session.catalog()
        if not (await self._session.config()).ledger or not (notes := await asyncio.to_thread(self._due, catalog)):
            return
        from dds.client.maintenance.tiering.boost import Booster
        from dds.client.stores.posts.choice import ANCHOR_NAME
        from dds.client.stores.posts.listing import notes_of_posts

        network = await self._session.network()
        if (ledger := self._session.ledger(network)) is None:
            return
        policy, posts, anchors = await asyncio.to_thread(
            lambda: (
                load_policy(self._session.home),
                notes_of_posts(catalog.posts.unpacked()),
                catalog.referred(Role.ANCHOR, ANCHOR_NAME),
            )
        )
        with unattended(catalog.path, "boosting"):
            done = await Booster(network, catalog, ledger, policy.rules, self._pack).run([*posts, *notes], anchors)
        self._popular = [*done.boosted, *done.left][:PAGE_CONTENTS]
        if done.boosted:
            event(_log, logging.INFO, "boosted", contents=len(done.boosted))
        for content, reason in done.left.items():
            event(_log, logging.INFO, "not boosted", content=cid_text(content), why=reason)

    def _due(self, catalog: Catalog) -> list[ContentNote]:
        newest = catalog.contents(limit=PAGE_CONTENTS)
        older = catalog.contents(after=self._after or newest[-1], limit=PAGE_CONTENTS) if newest else []
        self._after = older[-1] if len(older) == PAGE_CONTENTS else None
        return list(dict.fromkeys([*newest, *older, *filter(None, map(catalog.content, self._popular))]))

    async def _pack(self, posts: Sequence[CID]) -> None:
        async with self._session.client() as client:
            await client.pack(posts)
