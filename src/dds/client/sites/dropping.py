"""Removes the versions that sites no longer keep: at once after a publication, and in batches after edits.

Source: docs/spec/heads.md, "Sites".
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.client.session import ClientSession
from dds.client.sites.site_head import note_rollbacks
from dds.ledger_client.spending import separately
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.protocol.references import Reference, Role
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.storage.client_state.catalog import Catalog
from dds.wire.site_history import History

if TYPE_CHECKING:
    from dds.client.objects.removal import RemovalPlan

BATCH_S: Final = 30.0
ROUNDS_MAX: Final = 3  # then it is left to a later publication or edit


@dataclass(frozen=True, slots=True)
class Dropped:
    name: str
    put_ms: Mapping[CID, int]  # as listed before the head moved. A version that is stored again since stays
    kept: Collection[CID] = ()
    before: History = History()  # noqa: RUF009 - it is frozen

    def is_known(self, catalog: Catalog) -> bool:
        """Otherwise these may share data with versions from another home."""
        return all(catalog.content(each) or catalog.deleted.of(each) for each in self.kept)


async def remove_dropped(client: ClientSession, batch: Sequence[Dropped], *, compacts: bool = True) -> RemovalPlan:
    """Raises as `ClientSession.remove`."""
    sites = defaultdict[CID, dict[str, int]](dict)  # each with the time of the put that it has dropped
    for each in batch:
        for content, put_ms in each.put_ms.items():
            sites[content][each.name] = put_ms

    def is_dropped(content: CID, reference: Reference) -> bool:
        times_ms = [put_ms for name, put_ms in sites.get(content, {}).items() if reference.key == (Role.VERSION, name)]
        note = client.catalog.content(content) if times_ms else None
        return note is not None and note.put_ms in times_ms

    contents = await asyncio.to_thread(lambda: [*filter(client.catalog.content, sites)])
    plan = await client.remove(contents, which=is_dropped, is_undoable=True, compacts=compacts)
    for each in batch:
        await note_rollbacks(client, each.before, each.put_ms)
    return plan


def _known(batch: Sequence[Dropped], catalog: Catalog) -> list[Dropped]:
    return [each for each in batch if each.is_known(catalog)]


class LaterRemovals:
    """One removal serves all the edits of BATCH_S. It repacks nothing, since edits merge small segments themselves."""

    def __init__(self, client: ClientSession) -> None:
        self._client, self._closing = client, asyncio.Event()
        self._waiting: list[tuple[Dropped, int]] = []  # each with the number of its next round
        self._task: asyncio.Task[None] | None = None

    def add(self, dropped: Dropped) -> None:
        self._waiting.append((dropped, 1))
        if self._task is None or self._task.done():
            with separately():
                self._task = asyncio.create_task(self._run())

    async def finish(self) -> None:
        self._closing.set()
        if self._task is not None:
            await self._task

    async def close(self) -> None:
        await cancel_all([] if self._task is None else [self._task])

    async def _run(self) -> None:
        client = self._client
        while self._waiting:
            await wait_for_event(self._closing, BATCH_S)
            waiting, self._waiting = self._waiting, []
            try:
                await client.refresh_catalog()
                ready = await asyncio.to_thread(_known, [each for each, _ in waiting], client.catalog)
                if ready:
                    await remove_dropped(client, ready, compacts=False)
            except DDSError as error:
                logging.getLogger(__name__).info("old versions of sites stay for now: %s", error.message)
                ready = []
            done = {id(each) for each in ready}
            self._waiting += [(each, rounds + 1) for each, rounds in waiting if id(each) not in done and rounds < ROUNDS_MAX]
