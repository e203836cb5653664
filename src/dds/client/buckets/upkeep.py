"""A store writer's background work: checkpoints, compaction, releasing unused packs, renewal, and warnings about money.

A failure is logged, shown in the store's status, and retried. Source: docs/spec/buckets.md, "Upkeep".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property, partial
from typing import Final

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.journal import Journal
from dds.client.buckets.layers import first_unsorted
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.points import StorePoints
from dds.client.buckets.terms import Terms
from dds.client.payment.headroom import Purpose, storing_for
from dds.primitives.errors import DDSError, LedgerRefused
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.compaction import packs_to_compact
from dds.protocol.buckets.frames import ALL_KEYS, under
from dds.protocol.buckets.view import View
from dds.runtime.logs import TOLD
from dds.runtime.workers import NOW, Wait, Worker
from dds.wire.buckets import COMPACTED, FORMER, PIECE, Piece

log = logging.getLogger(__name__)

ROUND_S: Final = 600.0
COPY_PAUSE_S: Final = 10.0  # before each attempt to copy the index; the requests that waited for the start go first
CHECKPOINT_RETRY_S: Final = 10.0
LAST_POINT_S: Final = 15.0  # how long a stopping server tries to write a restore point
SCAN_PIECES_MAX: Final = 2000  # scanned between yields to the event loop
LIMIT_SETTING: Final = "renew-limit"  # the renewal budget's limit, if a server chose it
LIMIT_BYTES: Final = 16
NARROW: Final = "some data was stored while nodes were down: keep this server running, which repacks it when enough are back"
NO_LAST_POINT: Final = "the latest changes may lack a restore point: %s; to try again, start and stop this server"
NO_HISTORY: Final = "once the log is full, deletions are not recorded for 'dds restore' until the account has tokens again"


class Upkeep:
    def __init__(
        self,
        view: View,
        journal: Journal,
        checkpoints: Checkpoints,
        packs: BucketPacks,
        bodies: Bodies,
        terms: Terms,
        *,
        pieces_max: int,
        points: StorePoints,
    ) -> None:
        """`pieces_max` limits a pack, so that the change that moves its pieces fits into the log."""
        self._view, self._journal, self._checkpoints, self._packs, self._bodies = view, journal, checkpoints, packs, bodies
        self._terms, self._pieces_max, self._one = terms, pieces_max, asyncio.Lock()
        self._points = points
        self.warnings: dict[str, str] = {}  # by failed task
        self._endowed: set[bytes] = set()  # packs that compaction has had to leave

    @cached_property
    def keep_log_short(self) -> Worker:
        half_full = self._journal.half_full

        async def shorten() -> Wait | None:
            is_made = await self._run_task("a checkpoint of the buckets", self._checkpoints.make)
            await self._run_task("prepaying the index", self._prepay_index)
            half_full.clear()
            return None if is_made else Wait(event=half_full, debounce_s=CHECKPOINT_RETRY_S, clears=False)

        return Worker(shorten, Wait(event=half_full, clears=False))

    @cached_property
    def copy_index(self) -> Worker:
        """With a complete copy, the writer outlasts the loss of a layer, and a merge stores its rows again."""

        async def copy() -> Wait | None:
            return None if await self._run_task("copying the index", self._checkpoints.loader.load_rest) else Wait(COPY_PAUSE_S)

        return Worker(copy, first=Wait(COPY_PAUSE_S))

    async def run(self) -> None:
        await Worker(self.round, Wait(ROUND_S), first=NOW)()

    async def round(self) -> None:
        async with self._one:
            if self._terms.is_paid:  # otherwise nodes delete nothing
                await self._run_task("reviving the buckets", self._revive)
                await self._run_task("fitting the logs to the network", self._packs.refit_logs)
                await self._run_task("compacting the buckets", self._compact)
                if self._has_narrow():
                    self._warn("narrow", NARROW)
                else:
                    self.warnings.pop("narrow", None)
            await self._run_task("the daily checkpoint of the buckets", self._checkpoint_daily)
            if self._journal.is_out_of_money:
                self._warn("history", NO_HISTORY)
            else:
                self.warnings.pop("history", None)
            await self._run_task("releasing deleted data", self._release)
            if self._terms.is_paid:
                await self._run_task("renewing the buckets", self._renew)
                await self._run_task("prepaying the index", self._prepay_index)

    async def mark_last_point(self) -> None:
        if not self._points.is_of_working_key:
            return
        try:
            async with asyncio.timeout(LAST_POINT_S), self._one:
                while self._journal.changed_stamp:  # a running checkpoint may have begun before the last change
                    await self._checkpoints.make()
                await self._points.mark()
                await self._run_task("prepaying the index", self._prepay_index)
        except (DDSError, TimeoutError) as error:
            reason = error.message if isinstance(error, DDSError) else "it took too long"
            logging.getLogger(TOLD).warning(NO_LAST_POINT, reason)

    async def _run_task(self, what: str, work: Callable[[], Awaitable[None]]) -> bool:
        try:
            await work()
        except DDSError as error:
            self._warn(what, f"{what} failed: {error.message}" + (f"; {error.hint}" if error.hint else ""))
            return False
        except Exception as error:  # a bug must not end the renewals unnoticed
            log.exception("%s failed", what)
            self._warn(what, f"{what} failed unexpectedly: {error!r}")
            return False
        self.warnings.pop(what, None)
        return True

    def _warn(self, what: str, text: str) -> None:
        if self.warnings.get(what) != text and self._journal.failure is None:
            log.info("%s", text)
        self.warnings[what] = text

    def _needed(self) -> set[bytes]:
        return {content for content, pack in self._view.packs().items() if pack.live} | self._layers()

    async def _revive(self) -> None:
        await self._packs.revive({self._journal.key.anchor.content, *self._needed()})

    async def provide_budget(self) -> None:
        """Check the renewal budget. Runs before the first write, and in every round."""
        terms, saved = self._terms, self._view.setting(LIMIT_SETTING)
        terms.chosen_limit = terms.chosen_limit or (int.from_bytes(saved) if saved else None)
        await self._run_task("setting the renewal budget", terms.provide_budget)
        if terms.warning:
            self._warn("money", terms.warning)
        else:
            self.warnings.pop("money", None)

    async def _renew(self) -> None:
        await self.provide_budget()
        await self._terms.renew(self._needed())
        chosen = (self._terms.chosen_limit or 0).to_bytes(LIMIT_BYTES)
        if self._terms.chosen_limit and chosen != self._view.setting(LIMIT_SETTING):
            await self._checkpoints.commit(lambda change: change.set_setting(LIMIT_SETTING, chosen))

    async def _prepay_index(self) -> None:
        await self._terms.match_endowment(self._layers())

    def _layers(self) -> set[bytes]:
        return {layer.content for layer in self._journal.root.layers}

    async def _checkpoint_daily(self) -> None:
        await self._checkpoints.loader.load_ranges(under(FORMER))
        is_due = await self._points.prune() or await self._points.needs_checkpoint()
        if is_due or first_unsorted(self._journal.root) < len(self._journal.root.layers):
            await self._checkpoints.make()

    @storing_for(Purpose.UPKEEP)
    async def _release(self) -> None:
        await self._checkpoints.loader.load_failed()  # a repair of the index may need the layers that it has replaced
        if await self._release_unused():
            await self._checkpoints.make()
            await self._release_unused()

    async def _release_unused(self) -> bool:
        """Release unused packs, and return whether more can be released after a checkpoint."""
        listed, journal = await self._packs.listed(), self._journal

        def find_unused(change: Transaction) -> tuple[set[bytes], bool]:
            """Runs as a commit, so no other commit is in doubt and nothing can use these packs again."""
            if journal.lacks_changes:
                return set(), True
            # The last restore point needs the compacted packs until there is another.
            if journal.compacted_stamp and not journal.is_out_of_money:
                return set(), True
            packs = change.packs()
            dead = {content for content, pack in packs.items() if not pack.live} - self._layers()
            stray = listed - packs.keys() - self._packs.drafted() - self._layers()
            return (dead | stray, False) if journal.is_root_final else (dead, bool(stray))

        unused, is_waiting = await self._checkpoints.commit(find_unused)
        if unused and not self._checkpoints.loader.is_complete:  # only reading it all shows that the index is not damaged
            await self._checkpoints.loader.load_ranges(ALL_KEYS)
            return await self._release_unused()
        try:
            await self._points.mark()  # first: the newest point must not name a released layer
        except LedgerRefused as error:  # deleting must end the rent all the same
            self._warn("point", f"the ledger refused a restore point of the buckets: {error.message}")
        else:
            self.warnings.pop("point", None)
        await self._packs.release(unused)
        recorded = [content for content in unused if self._view.pack(content)]
        for at in range(0, len(recorded), self._pieces_max):
            await self._forget(recorded[at : at + self._pieces_max])
        return is_waiting

    async def _forget(self, packs: Sequence[bytes]) -> None:
        await self._checkpoints.commit(lambda change: change.forget_packs(packs))

    def _has_narrow(self) -> bool:
        if self._journal.failure is not None:
            return False
        packs = (pack for content, pack in self._view.packs().items() if content not in self._endowed)
        return self._journal.root.is_narrow or any(pack.is_narrow and pack.live for pack in packs)

    @storing_for(Purpose.REPACK)
    async def _compact(self) -> None:
        widen = self._has_narrow() and await self._packs.can_widen()
        if widen and self._journal.root.is_narrow:
            await self._checkpoints.make()
        chosen = await self._choose_packs(widen=widen)
        if not chosen:
            return
        await self._checkpoints.loader.load_ranges(under(PIECE))
        moving: list[tuple[bytes, Piece]] = []
        for count, (piece_id, piece) in enumerate(self._view.pieces()):
            if piece.pack in chosen:
                moving.append((piece_id, piece))
            if not count % SCAN_PIECES_MAX:
                await asyncio.sleep(0)
        async for change in self._bodies.move(moving, self._pieces_max):
            await self._checkpoints.commit(partial(self._move, change))

    def _move(self, change: Callable[[Transaction], None], transaction: Transaction) -> None:
        change(transaction)
        if self._points.is_of_working_key:
            transaction.changes[COMPACTED] = None

    async def _choose_packs(self, *, widen: bool) -> set[bytes]:
        """An endowed pack stays, because a copy would not have the endowment."""
        packs = dict(self._view.packs())
        self._endowed &= packs.keys()
        if not packs_to_compact(packs, self._pieces_max, widen=widen):  # an idle round asks the ledger nothing
            return set()
        while True:
            chosen = packs_to_compact(packs, self._pieces_max, widen=widen)
            if not (endowed := await self._packs.endowed(chosen)):
                return chosen
            self._endowed |= endowed
            for content in endowed:
                del packs[content]
