"""Runs a session's edits. Those of one name take turns, and the ones that have waited meanwhile share the next version.

Source: docs/spec/edits.md, "Concurrent edits".
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncIterator, Callable, Hashable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.edits.changes import Changes, Edit, LocalSource, RefusedError, change_tree, overlap, read_changes
from dds.client.edits.erasing import PathErasure
from dds.client.edits.origins import Origins
from dds.client.edits.storing import VersionStore
from dds.client.edits.targets import Base, Edited, HistoryTarget, OutdatedError, SiteTarget, find_kind
from dds.client.links import Link
from dds.client.payment.holds import locked
from dds.client.payment.offers import Confirm, accept
from dds.client.read.memory_cache import MemoryCache
from dds.client.reader import silent
from dds.client.results import Progress, PutOptions
from dds.client.session import ClientSession
from dds.client.sites.dropping import LaterRemovals
from dds.client.write.splice import TINY_BYTES_MAX
from dds.ledger_client.spending import counting
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ConflictError, DDSError, LocalError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.text import printable
from dds.storage.homes.home import private_directory

ATTEMPTS_MAX: Final = 40
PAUSE_ATTEMPTS_MAX: Final = 8  # the longest pause, in multiples of the time that an attempt takes
BATCH_EDITS_MAX: Final = 256
TURN_WAIT_S: Final = 60.0  # for another process of the home. After that, the edits compete as those of two homes do

Target = SiteTarget | HistoryTarget


@dataclass(slots=True, eq=False)
class _Waiting:
    changes: Changes
    expected: CID | None
    terms: Hashable  # edits share a version only if these are equal; None: never
    outcome: Edited | DDSError | None = None


@dataclass(slots=True)
class _Queue:
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: list[_Waiting] = field(default_factory=list)


class Editor:
    """Call `finish` and then `close` before the session closes."""

    def __init__(self, client: ClientSession) -> None:
        self._client, self._cache = client, MemoryCache()
        self._queues: dict[str, _Queue] = {}
        self._paused_until_s: dict[str, float] = {}  # by the loop's clock
        self._removals = LaterRemovals(client)

    async def finish(self) -> None:
        await self._removals.finish()

    async def close(self) -> None:
        await self._removals.close()

    async def edit(
        self,
        name: str,
        edit: Edit,
        options: PutOptions,
        confirm: Confirm = accept,
        progress: Callable[[Progress], None] = silent,
        *,
        limit: Hashable = None,
    ) -> Edited:
        """`options.private` says what to start if nothing has the name. `limit`: the caller's spending limit.

        Raises:
            ConflictError: the newest version is not the expected one. NotFoundError: nothing has the name.
            NoEntryError: a path to remove is not there. UnavailableError: the edit may still take effect. As a put.
        """
        client = self._client
        client.catalog.check_writable()
        is_site, is_private = await find_kind(client, name, options.private)
        options = replace(options, private=True) if is_private else options
        changes = await read_changes(client, edit, options)
        changes.may_be_absent = edit.erase  # an earlier version may have it
        store = VersionStore(client, name, self._cache, progress)
        target = SiteTarget(store, options, self._removals.add) if is_site else HistoryTarget(store, options)
        own = _Waiting(changes, edit.expected, None if edit.erase or edit.expected is not None else (is_site, options, limit))
        queue = self._queues.setdefault(name, _Queue())
        queue.waiting.append(own)
        try:
            async with queue.turn:
                if own.outcome is None:
                    await self._lead(name, own, queue, target, confirm)
        finally:
            queue.waiting.remove(own)
            if not queue.waiting:
                del self._queues[name]
        if isinstance(outcome := own.outcome, DDSError):
            raise outcome
        assert outcome is not None
        if not (edit.erase and changes.remove):
            return outcome
        async with self._turn_in_home(f"{name}/erasure"):
            with counting() as spent:
                erasure = await PathErasure(target, outcome, changes.remove, confirm).run()
        if erasure.problems:
            message = f"the newest version is without it, but the erasure is not finished: {'; '.join(erasure.problems)}"
            raise UnavailableError(message, hint="remove the cause, and repeat the edit")
        return replace(outcome, erasure=erasure, cost=outcome.cost + spent.total())

    async def _lead(self, name: str, own: _Waiting, queue: _Queue, target: Target, confirm: Confirm) -> None:
        """Make the next version, and give `own` its outcome. The caller's limit pays for all that shares the version."""
        await asyncio.sleep(max(0, self._paused_until_s.pop(name, 0) - asyncio.get_running_loop().time()))
        async with self._turn_in_home(name):
            batch = _batch_for(own, queue.waiting)
            while own.outcome is None:
                try:
                    with counting() as spent:
                        outcome: Edited | DDSError = replace(await self._make(name, batch, target, confirm), cost=spent.total())
                except RefusedError as refused:  # the tree may have a part of those changes
                    next(each for each in batch if each.changes is refused.changes).outcome = refused.error
                    batch = [each for each in batch if each.outcome is None]
                    continue
                except asyncio.CancelledError:  # the others repeat what may have happened
                    for each in batch:
                        each.changes.may_be_absent = True
                    raise
                except DDSError as error:
                    if isinstance(error, LocalError) and len(batch) > 1:  # the price or a source may be another edit's
                        batch = [own]
                        continue
                    outcome = error
                for each in batch:
                    each.outcome = outcome
            if isinstance(own.outcome, LocalError):
                await target.give_up()

    async def _make(self, name: str, batch: Sequence[_Waiting], target: Target, confirm: Confirm) -> Edited:
        now_s, draw = asyncio.get_running_loop().time, random.SystemRandom().uniform
        for attempt in range(ATTEMPTS_MAX):
            began_s, base = now_s(), await target.newest()
            _require_expected(name, batch[0].expected, base.content)
            try:
                done = await self._attempt(base, [each.changes for each in batch], target, confirm)
            except OutdatedError:
                took_s = now_s() - began_s
                if target.abandoned:
                    _link_stored(batch, target.abandoned[-1].content)
                if attempt:
                    await target.ask_for_turn()
                await asyncio.sleep(draw(0, took_s * min(PAUSE_ATTEMPTS_MAX, attempt // 2)))
                continue
            if target.is_contended:
                self._paused_until_s[name] = now_s() + (now_s() - began_s) * draw(2, 3)
            return done
        raise UnavailableError(f"other writers keep changing {printable(name)}, so nothing was changed", hint="try again")

    async def _attempt(self, base: Base, batch: Sequence[Changes], target: Target, confirm: Confirm) -> Edited:
        try:
            with closing(Origins(self._client, self._cache)) as origins:
                origin = None if base.content is None else await origins.open_version(base.content)
                return await target.commit(base, await change_tree(origins, origin, base.size, batch), confirm)
        except (NotFoundError, NotEnoughFragments, RefusedError) as error:
            is_gone = not isinstance(error, RefusedError) or isinstance(error.error, NotFoundError | NotEnoughFragments)
            if is_gone and (await target.newest()).content != base.content:  # an erasure has replaced it
                raise OutdatedError from None
            raise

    @asynccontextmanager
    async def _turn_in_home(self, name: str) -> AsyncIterator[None]:
        """It only spares attempts that would lose. Whoever waits holds the outer lock, so a busy process cannot pass it."""
        directory = self._client.home.root / "edits"
        private_directory(directory)
        path = directory / sha256(os.fsencode(name))[:8].hex()
        async with AsyncExitStack() as held:
            with suppress(UnavailableError):
                async with locked(path.with_suffix(".next"), TURN_WAIT_S, "", shared=False):
                    await held.enter_async_context(locked(path.with_suffix(".lock"), TURN_WAIT_S, "", shared=False))
            yield


def _batch_for(own: _Waiting, waiting: Sequence[_Waiting]) -> list[_Waiting]:
    """It ends before the first edit that must come after one of them, so that the order of the calls holds."""
    batch, paths = [own], own.changes.paths
    for each in (each for each in waiting if each is not own and each.outcome is None):
        paths += each.changes.paths
        if own.terms is None or each.terms != own.terms or len(batch) == BATCH_EDITS_MAX or overlap(paths):
            break
        batch.append(each)
    return batch


def _link_stored(batch: Sequence[_Waiting], content: CID) -> None:
    """The next attempt takes large sources from the one that has lost, so it is quick enough to win."""
    for changes in (each.changes for each in batch):
        for path, source in changes.put.items():
            if isinstance(source, LocalSource) and source.size.content_bytes > TINY_BYTES_MAX:
                changes.put[path] = Link(content, os.fsdecode(b"/".join(path)))


def _require_expected(name: str, expected: CID | None, newest: CID | None) -> None:
    if expected is not None and expected != (newest or b""):
        now = f"its newest version is {cid_text(newest)}" if newest else "it has no version"
        raise ConflictError(
            f"{printable(name)} is not as expected, so nothing was changed: {now}",
            hint="read it again, and repeat the change",
            newest=cid_text(newest) if newest else "",
        )
