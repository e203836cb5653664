"""Writes the items of `dds get --all`: states their total, writes the newest first, and goes on after any that fails.

Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Final, ParamSpec, TypeVar

from dds.client.get_all.generations import UNLISTED, Generation
from dds.client.get_all.items import Item, Output
from dds.client.get_all.selection import Rank
from dds.client.payment.read_quoter import ReadConsent, ReadQuoter
from dds.client.read.fetch_once import FetchOnce, SharedBlocks
from dds.client.results import Progress
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, DiskFullError, InputError, LinkDown, LocalError, PaymentRequired
from dds.primitives.text import counted
from dds.primitives.units import MIB, human_bytes
from dds.runtime.tasks import finished, gather_all
from dds.storage.disk.fileops import disk_errors
from dds.storage.trees.collection import Collection, signature_of

Params = ParamSpec("Params")
T = TypeVar("T")
ITEMS_AT_ONCE: Final = 8
LARGE_BYTES: Final = 8 * MIB  # larger items are read one at a time, which bounds the memory
QUOTED_OBJECTS_MAX: Final = 8  # the largest ones, whose holders name the price
STAND_INS_MAX: Final = 8  # versions that are tried for an unreadable one. Each may wait a minute for nodes
ALL_VERSIONS: Final = "--all-versions (in Python: all_versions=True)"


@dataclass(frozen=True, slots=True)
class Problem:
    key: str  # such as laptop-2; empty if it concerns all
    what: str  # a part of a store, or a path in the output
    why: str

    def __str__(self) -> str:
        return f"{self.what}: {self.why}"


@dataclass(slots=True)
class GetAllResult:
    out: str
    index: str  # the path of the JSON list
    items: int = 0  # complete ones, including `present`
    size_bytes: int = 0
    present: int = 0  # written by an earlier run
    superseded: int = 0  # of a key that another has replaced
    unlisted: int = 0  # found by their manifests, because no catalog lists them
    missing: list[Problem] = field(default_factory=list)
    uncertain: list[Problem] = field(default_factory=list)  # where a newer state may exist
    warnings: list[str] = field(default_factory=list)
    lacks_heads: bool = False  # only stores were given, without any node's own directory
    unwritable: int = 0  # the part of `missing` that the destination cannot hold
    older_versions: int = 0  # that were left out; `all_versions` writes them too
    older_bytes: int = 0
    other_versions: dict[str, str] = field(default_factory=dict)  # written beside the newest: each path, and what it is


@dataclass(slots=True, eq=False)
class _Job:
    item: Item
    path: str = ""  # empty until it is chosen
    lacking_bytes: int = 0
    is_tried: bool = False
    is_unreadable: bool = False  # in whole or in part


@dataclass(slots=True)
class _Plan:
    """The work for one key. Its newest items are not kept here, because buckets may have millions."""

    owner: Generation
    newest: int = 0
    newest_bytes: int = 0
    newest_lacking_bytes: int = 0
    others: list[_Job] = field(default_factory=list)
    unreadable: list[_Job] = field(default_factory=list)  # of the newest, if they have earlier versions
    is_unpaid: bool = False

    def ranked(self, *ranks: Rank) -> list[_Job]:
        return [each for each in self.others if each.item.choice.rank in ranks]

    def newest_jobs(self) -> Iterator[_Job]:
        return (_Job(each) for each in self.owner.items() if each.choice.rank == Rank.LATEST)


class Writer:
    def __init__(
        self, collection: Collection, result: GetAllResult, progress: Callable[[Progress], None], *, all_versions: bool
    ) -> None:
        self._collection = collection
        self._result = result
        self._progress = progress
        self._further_ranks = (Rank.LAST_GOOD, Rank.OLDER) if all_versions else (Rank.LAST_GOOD,)
        self._disk = asyncio.Lock()  # it is fair, so names are given in the order of the items
        self._large = asyncio.Lock()
        self._blocks = SharedBlocks()
        self._total_bytes = 0
        self._done_bytes = 0
        self.folders = list[dict[str, object]]()  # the empty keys with which S3 clients mark them

    async def on_disk(self, work: Callable[Params, T], *args: Params.args, **kwargs: Params.kwargs) -> T:
        async with self._disk:
            return await finished(asyncio.to_thread(work, *args, **kwargs))

    async def write(self, generations: Sequence[Generation], consent: ReadConsent | None) -> None:
        """Raises DiskFullError before anything is fetched, if the wanted versions do not fit."""
        plans = await self._plan(generations)
        await self._announce(plans)
        quoters = [await self._quote(each, consent) for each in plans]
        self._progress(Progress("fetching", 0, self._total_bytes))
        for step in self._write_newest, self._write_further, self._write_stand_ins:
            for plan, quoter in zip(plans, quoters, strict=True):
                await self._paying(plan, quoter, step)
        for plan in plans:
            for job in (each for each in plan.others if not each.is_tried):
                await self.on_disk(self._collection.keep, job.path, job.item.identity, _record(plan.owner, job.item))
                self._result.older_versions += job.lacking_bytes > 0
                self._result.older_bytes += job.lacking_bytes
            assert plan.owner.holdings is not None
            self._result.warnings += sorted(plan.owner.holdings.warnings.difference(self._result.warnings))

    # -- before the first byte --------------------------------------------------------------------------------------------

    async def _plan(self, generations: Sequence[Generation]) -> list[_Plan]:
        collection = self._collection
        plans = [_Plan(each) for each in generations if each.holdings is not None]

        def measure(owner: Generation, job: _Job) -> int:
            job.path = self._place(owner, job.item)
            job.lacking_bytes = collection.lacking_bytes(job.path, job.item.identity, job.item.size_bytes)
            return job.lacking_bytes

        for plan in plans:
            for item in plan.owner.items():
                if item.choice.rank != Rank.LATEST:
                    plan.others.append(_Job(item))
                    continue
                plan.newest += item.write is not None
                plan.newest_bytes += item.size_bytes
                lacking_bytes = (
                    await self.on_disk(measure, plan.owner, _Job(item)) if collection.is_resumed else item.size_bytes
                )
                plan.newest_lacking_bytes += lacking_bytes
        await self.on_disk(collection.forget_names)
        for plan in plans:
            for job in plan.others:
                await self.on_disk(measure, plan.owner, job)
        return plans

    def _place(self, owner: Generation, item: Item) -> str:
        return self._collection.place((*owner.folder, *item.names), is_folder=item.write is None)

    async def _announce(self, plans: Sequence[_Plan]) -> None:
        further = [job for each in plans for job in each.ranked(*self._further_ranks)]
        self._total_bytes = sum(each.newest_bytes for each in plans) + sum(each.item.size_bytes for each in further)
        newest_bytes = sum(each.newest_lacking_bytes for each in plans)
        needed_bytes = newest_bytes + sum(each.lacking_bytes for each in further)
        has_older = any(each.item.choice.rank == Rank.OLDER and each.lacking_bytes for each in further)
        free_bytes = await self.on_disk(self._collection.free_bytes)
        if free_bytes is not None and needed_bytes > free_bytes:
            lack = f"this needs {human_bytes(needed_bytes)}, but only {human_bytes(free_bytes)} is free in {self._result.out}"
            if newest_bytes > free_bytes or has_older:
                less = f"leave out {ALL_VERSIONS} to write {human_bytes(newest_bytes)}"
                less = less if newest_bytes <= free_bytes else "get single objects with 'dds get NAME'"
                hint = f"free some space, choose another disk, or {less}"
                raise DiskFullError(
                    f"not enough disk space: {lack}", hint=hint, needed_bytes=needed_bytes, free_bytes=free_bytes
                )
            # A held copy that nobody has asked for must not keep the owner from everything else.
            self._tell(f"warning: {lack}; the newest versions fit, but not all of the last good ones")
        items = counted(sum(each.newest for each in plans) + len(further), "item")
        present_bytes = self._total_bytes - needed_bytes
        present = f"; {human_bytes(present_bytes)} more is there already" if present_bytes else ""
        self._tell(f"writing {human_bytes(needed_bytes)} for {items}{present}")

    async def _quote(self, plan: _Plan, consent: ReadConsent | None) -> ReadQuoter:
        """Versions share blocks, so the quote is an upper limit."""
        assert plan.owner.holdings is not None
        sized = ((each.size_bytes, each.content) for each in plan.owner.items() if each.content)
        quoter = plan.owner.holdings.client.read_quoter(
            [each for _, each in heapq.nlargest(QUOTED_OBJECTS_MAX, sized)], consent
        )
        size_bytes = plan.newest_lacking_bytes + sum(each.lacking_bytes for each in plan.ranked(*self._further_ranks))
        if (declined := await quoter.expect_many(size_bytes)) is not None:
            self._tell(f"{declined}. That was not accepted, so only what is free is read")
        return quoter

    def _tell(self, text: str) -> None:
        self._progress(Progress("waiting", 0, detail=text))
        self._progress(Progress("waiting", 0))

    # -- writing ----------------------------------------------------------------------------------------------------------

    async def _paying(self, plan: _Plan, quoter: ReadQuoter, step: Callable[[_Plan], Awaitable[None]]) -> None:
        missing_before = len(self._result.missing)
        try:
            async with quoter.paying():
                await step(plan)
                if len(self._result.missing) > missing_before:
                    await quoter.require_paid()
        except (PaymentRequired, InputError) as error:  # what an unpaid node withholds is not lost
            if not plan.is_unpaid:
                why = "; ".join(filter(None, [error.message, error.hint]))
                self._result.missing.insert(0, Problem(plan.owner.label, "what nodes serve only for payment", why))
            plan.is_unpaid = True

    async def _write_newest(self, plan: _Plan) -> None:
        await self._write_all(plan, plan.newest_jobs())

    async def _write_further(self, plan: _Plan) -> None:
        for rank in self._further_ranks:
            await self._write_all(plan, plan.ranked(rank))

    async def _write_stand_ins(self, plan: _Plan) -> None:
        """It stops at the first that has any data: versions share their blocks, so further ones would lack the same files."""
        others = {(each.item.record.get("name"), each.item.content): each for each in plan.others}
        for lost in () if plan.is_unpaid else plan.unreadable:
            earlier: Iterable[CID] = lost.item.choice.earlier[:STAND_INS_MAX]
            for job in filter(None, (others.get((lost.item.record["name"], each)) for each in earlier)):
                item = job.item
                if not job.is_tried:
                    self._total_bytes += item.size_bytes
                    await self._write_job(plan, job)
                if await self.on_disk(self._collection.has_data, job.path, item.identity):
                    what = f"an earlier version of {lost.path}, which could not be read in full"
                    self._result.other_versions.setdefault(job.path, what)
                    break

    async def _write_all(self, plan: _Plan, jobs: Iterable[_Job]) -> None:
        waiting = iter(jobs)

        async def work() -> None:
            for job in waiting:
                await self._write_job(plan, job)

        await gather_all([work() for _ in range(ITEMS_AT_ONCE)])

    async def _write_job(self, plan: _Plan, job: _Job) -> None:
        owner, item, result = plan.owner, job.item, self._result
        shown_bytes = 0

        def show(progress: Progress) -> None:
            nonlocal shown_bytes
            if progress.phase == "waiting":
                self._progress(progress)
            elif (done_bytes := min(progress.done_bytes, item.size_bytes)) > shown_bytes:
                self._done_bytes += done_bytes - shown_bytes
                shown_bytes = done_bytes
                self._progress(Progress("fetching", self._done_bytes, self._total_bytes))

        job.is_tried = True
        job.path = job.path or await self.on_disk(self._place, owner, item)
        result.warnings += [item.choice.warning] if item.choice.warning else []
        try:
            if item.write is None:
                await self.on_disk(self._collection.make_folder, job.path)
                self.folders += [{"path": job.path, **item.record, "key": owner.label}] if item.record else []
            elif await self._fetch(owner, job, show):
                result.items += 1
                result.size_bytes += item.size_bytes
                result.superseded += owner.state == "superseded"
                result.unlisted += owner.state == UNLISTED
            if item.choice.what:
                result.other_versions[job.path] = item.choice.what
        except LinkDown:
            raise
        except DDSError as error:
            result.missing.append(Problem(owner.label, job.path, error.message))
            result.unwritable += isinstance(error, DiskFullError)
            job.is_unreadable = not isinstance(error, LocalError | InputError | PaymentRequired)
        if job.is_unreadable and item.choice.earlier:
            plan.unreadable.append(job)
        show(Progress("fetching", item.size_bytes))

    async def _fetch(self, owner: Generation, job: _Job, show: Callable[[Progress], None]) -> bool:
        """Returns whether all of it is in place."""
        item, path, collection = job.item, job.path, self._collection
        assert item.write is not None
        record = _record(owner, item)
        if (part := await self.on_disk(collection.begin, path, item.identity, record)) is None:
            self._result.present += 1
            return True
        is_whole = False
        try:
            once = FetchOnce(self._blocks, collection.blocks_for(part))
            async with self._large if item.size_bytes > LARGE_BYTES else nullcontext():
                lacking = await item.write(Output(part, show, once))
            is_whole = not any(lacking)
        finally:  # what an earlier run had written goes back into place, whatever has happened
            with disk_errors(f"writing {collection.root / path}"):
                signature = await finished(asyncio.to_thread(signature_of, part, sync=True))
            await self.on_disk(collection.end, path, item.identity, record, part, signature, is_whole=is_whole)
        job.is_unreadable = bool(lacking.unreadable)
        self._result.unwritable += len(lacking.unwritable)
        for each in (entry for entries in lacking for entry in entries):
            self._result.missing.append(Problem(owner.label, f"{path}/{each.path}".removesuffix("/."), each.what))
        return is_whole


def _record(owner: Generation, item: Item) -> dict[str, object]:
    return {**item.record, "key": owner.label, "state": owner.state}
