"""Empties the log: packs its pieces, stores the index's changes as a layer, and truncates. Commits continue meanwhile.

Source: docs/spec/buckets.md, "Checkpoints".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.journal import Journal, NoRoom
from dds.client.buckets.layers import Layers, directories_with
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.terms import Terms
from dds.platforms.shielding import shielded
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.errors import OutOfMoney
from dds.protocol.buckets.history import History
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.catalog import Pack as Layer

T = TypeVar("T")


class Checkpoints:
    def __init__(
        self, index: BucketIndex, journal: Journal, packs: BucketPacks, bodies: Bodies, layers: Layers, terms: Terms
    ) -> None:
        self._index, self._journal, self._packs, self._bodies, self._layers = index, journal, packs, bodies, layers
        self._terms = terms
        self.loader = layers.loader
        self._task: asyncio.Task[None] | None = None

    async def commit(self, change: Callable[[Transaction], T]) -> T:
        """As `Journal.commit`, but load the rows that `change` reads, and make a checkpoint if the log is full."""
        while True:
            try:
                return await self.loader.repeat(lambda: self._journal.commit(change))
            except NoRoom:
                await self.make()

    async def make(self) -> None:
        """Make a checkpoint, or wait for the running one.

        Raises:
            OutOfMoney. As `ClientSession.put` and `Journal.commit`.
        """
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._make())
        try:
            await shielded(self._task)
        except OutOfMoney:
            self._journal.is_out_of_money = True
            raise
        self._journal.is_out_of_money = False

    async def close(self) -> None:
        await cancel_all([] if self._task is None else [self._task])

    async def _make(self) -> None:
        journal, view = self._journal, History(self._index)
        cut = await journal.cut()
        root, until_ms = cut.root, await self._terms.log_end_ms()
        logged = await self.loader.lookup(lambda: [*filter(view.is_logged, self._index.logged_pieces(cut.stamp))])
        live = [each for each in logged if view.piece(each)]
        removed = [each for each in logged if not view.piece(each)]  # their pack is released, and lasts for the notice period
        for pieces in filter(None, (live, removed)):
            move = await self._bodies.pack(self._read(pieces), until_ms)
            await self.loader.repeat(partial(journal.commit, move, is_checkpoint=True))
        widen = root.is_narrow and await self._packs.can_widen()
        until = self._index.stamp  # includes the moves, so the next layer need not repeat them
        with self._packs.draft() as draft:
            kept, count = await self._layers.write(draft, root, until, merge_all=widen)
            pack = await self._packs.store(draft, until_ms, is_urgent=True, is_layer=True)
        self._layers.note(root, draft.content, until)
        layers, is_narrow = [*kept, Layer(draft.content, count, pack.entry)], pack.is_narrow or (root.is_narrow and bool(kept))
        # Retire them before the root drops them. A layer that the root names is never released, even if it is retired.
        await journal.commit(lambda change: change.retire_layers(root.layers[len(kept) :]), is_checkpoint=True)
        await journal.truncate(
            cut, replace(root, layers=layers, is_narrow=is_narrow, directories=directories_with(draft, root, kept))
        )
        if not kept:
            self._index.drop_removals(until)

    async def _read(self, pieces: Sequence[bytes]) -> AsyncIterator[tuple[bytes, bytes]]:
        for piece in pieces:
            yield piece, self._bodies.logged(piece)
