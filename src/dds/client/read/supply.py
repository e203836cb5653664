"""Answers the requests of a get to disk: from local files where they match, otherwise from the network.

A get that keeps going also learns here exactly which blocks of a failed batch are unavailable.
Source: docs/spec/transfers.md, "Resuming a get".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from dds.client.read.dag_host import Answer, Fetch, bounded
from dds.client.results import LeftOut
from dds.content.events import Missing
from dds.content.expand import Part, SubShard
from dds.content.reader import Request
from dds.primitives.errors import IntegrityError, NotEnoughFragments, NotFoundError
from dds.runtime.tasks import finished

if TYPE_CHECKING:
    from dds.storage.trees.local_blocks import LocalBlocks


class Supply:
    """`local` is empty unless an earlier run or the destination has files."""

    def __init__(self, fetch: Fetch, local: Sequence[LocalBlocks], *, keep_going: bool) -> None:
        self._fetch = fetch
        self._local = local
        self._keep_going = keep_going
        self._disk = asyncio.Lock()  # concurrent batches would make a hard disk seek
        self._lost_files: dict[tuple[bytes, ...], Missing] = {}

    async def answer(self, requests: Sequence[Request]) -> list[Answer]:
        found = await self._from_disk(requests) if self._local else {}
        found |= await self._from_network([request for request in requests if request not in found])
        return [found[request] for request in requests]

    async def _from_disk(self, requests: Sequence[Request]) -> dict[Request, Answer]:
        async with self._disk:
            finding = asyncio.ensure_future(asyncio.to_thread(self._find, requests))
            try:
                return await asyncio.shield(finding)
            except asyncio.CancelledError:
                for each in self._local:
                    each.stop()
                await finished(asyncio.wait([finding]))  # it uses descriptors that the writer is about to close
                raise

    def _find(self, requests: Sequence[Request]) -> dict[Request, Answer]:
        found: dict[Request, Answer] = {}
        for each in self._local:
            found |= each.find([request for request in requests if request not in found])
        return found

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
