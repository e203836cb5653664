"""Answers the requests of a get to disk: from local files where they match, otherwise from the network.

A get that keeps going also learns here exactly which blocks of a failed batch are unavailable.
Source: docs/spec/transfers.md, "Resuming a get".
"""

from __future__ import annotations

import asyncio
import stat
from collections.abc import Callable, Sequence
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, TypeVar

from dds.client.read.dag_host import Answer, Fetch, bounded
from dds.client.read.early_blocks import early_receiver
from dds.client.results import LeftOut
from dds.content.events import KeptFile, Missing
from dds.content.expand import Part, SubShard, Whole
from dds.content.reader import Request
from dds.primitives.cid import DAG_PB, RAW, codec_of
from dds.primitives.errors import IntegrityError, NotEnoughFragments, NotFoundError
from dds.runtime.tasks import finished
from dds.storage.trees.conflicts import NOT_FETCHED

if TYPE_CHECKING:
    from dds.storage.trees.local_blocks import LocalBlocks

A = TypeVar("A")
T = TypeVar("T")


class Supply:
    """`local` is empty unless an earlier run or the destination has files."""

    def __init__(
        self, fetch: Fetch, local: Sequence[LocalBlocks], *, keep_going: bool, overwrite: bool, is_refused: Callable[[], bool]
    ) -> None:
        self.unrestored_files = 0  # kept with another date or mode than the stored one
        self._overwrite = overwrite
        self._is_refused = is_refused
        self._fetch = fetch
        self._local = local
        self._keep_going = keep_going
        self._disk = asyncio.Lock()  # concurrent batches would make a hard disk seek
        self._lost_files: dict[tuple[bytes, ...], Missing] = {}

    async def answer(self, requests: Sequence[Request]) -> list[Answer]:
        found: dict[Request, Answer] = {}
        is_refused = self._is_refused()
        if is_refused:
            found = {each: Missing(each.path, NOT_FETCHED, True) for each in requests if isinstance(each.role, Part)}
        for local in self._local:
            found |= await self._on_disk(local.find, [each for each in requests if each not in found])
            entries = [each for each in requests if each not in found and isinstance(each.role, Whole) and each.path]
            if entries and not local.is_staged and (is_refused or not self._overwrite):
                found |= await self._differing(local, entries)
        found |= await self._from_network([request for request in requests if request not in found])
        return [found[request] for request in requests]

    async def _differing(self, destination: LocalBlocks, entries: Sequence[Request]) -> dict[Request, Answer]:
        """Answer for those entries without a match in the destination that will not be written."""
        there = await self._on_disk(destination.statuses, entries)
        found: dict[Request, Answer] = {}
        if self._is_refused():
            needless = (each for each in entries if each not in there or codec_of(each.ref.cid) == RAW)
            found = {each: Missing(each.path, NOT_FETCHED, False) for each in needless}
        files = [each for each, status in there.items() if stat.S_ISREG(status.st_mode) and codec_of(each.ref.cid) == DAG_PB]
        if self._overwrite or not files:
            return found
        token = early_receiver.set(None)  # the writer would refuse a file that reaches it before the comparison
        try:
            found |= await self._from_network(files)
        finally:
            early_receiver.reset(token)
        roots = {each: block for each, block in found.items() if not isinstance(block, Missing | KeptFile)}
        kept = await self._on_disk(destination.with_same_bytes, roots)
        self.unrestored_files += len(kept)
        return found | kept

    async def _on_disk(self, look: Callable[[A], T], wanted: A) -> T:
        async with self._disk:
            finding = asyncio.ensure_future(asyncio.to_thread(look, wanted))
            try:
                return await asyncio.shield(finding)
            except asyncio.CancelledError:
                for each in self._local:
                    each.stop()
                await finished(asyncio.wait([finding]))  # it uses descriptors that the writer is about to close
                raise

    async def _from_network(self, requests: Sequence[Request]) -> dict[Request, Answer]:
        found: dict[Request, Answer] = {}
        if self._lost_files:  # the rest of such a file would be paid for and discarded
            found = {each: self._lost_files[each.path] for each in requests if each.path in self._lost_files}
            requests = [request for request in requests if request not in found]
        if not requests:
            return found
        try:
            return found | dict(zip(requests, await self._fetch([bounded(request) for request in requests]), strict=True))
        except (NotFoundError, NotEnoughFragments, IntegrityError) as error:
            if not self._keep_going:
                raise
            if len(requests) == 1:
                (request,) = requests
                missing = Missing(request.path, error.message, isinstance(request.role, Part))
                if not isinstance(request.role, SubShard):
                    if not missing.path:  # the root itself, so there is no rest
                        raise
                    self._lost_files[missing.path] = missing
                return found | {request: missing}
        half = len(requests) // 2
        return found | await self._from_network(requests[:half]) | await self._from_network(requests[half:])


def missing_in_both(one: Sequence[LeftOut], other: Sequence[LeftOut]) -> list[LeftOut]:
    """What neither of two sources had. A missing directory stands for everything in it."""

    def covered(entries: Sequence[LeftOut], by: Sequence[LeftOut]) -> dict[str, LeftOut]:
        paths = {PurePosixPath(each.path) for each in by}
        return {each.path: each for each in entries if paths & {PurePosixPath(each.path), *PurePosixPath(each.path).parents}}

    return list((covered(other, one) | covered(one, other)).values())
