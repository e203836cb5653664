"""Answers the requests of a get to disk: from local files where they match, otherwise from the network.

A get that keeps going also learns here exactly which blocks of a failed batch are unavailable.
Source: docs/spec/transfers.md, "Resuming a get".
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dds.client.discovery.upkeep import resumed
from dds.client.read.dag_host import Answer
from dds.client.read.early_blocks import early_receiver
from dds.client.results import LeftOut
from dds.content.events import KeptFile, Missing
from dds.content.expand import Part, SubShard, Whole
from dds.content.names import looks_like_file
from dds.content.reader import Request
from dds.content.unixfs import NO_METADATA
from dds.platforms.shielding import shielded
from dds.primitives.cid import DAG_PB, RAW, codec_of
from dds.primitives.errors import IntegrityError, NotEnoughFragments, NotFoundError
from dds.primitives.units import CHUNK_BYTES, MIB
from dds.runtime.tasks import finished
from dds.storage.trees.scratch import FAT_FILE_BYTES_MAX
from dds.storage.trees.screening import NOT_FETCHED

if TYPE_CHECKING:
    from dds.storage.trees.local_blocks import LocalBlocks

A = TypeVar("A")
T = TypeVar("T")

NAMING_BYTES_MAX: Final = 16 * MIB  # fetched by a failed get to see whether names such as a.jpg are directories


class Supply:
    """`local` is empty unless an earlier run or the destination has files."""

    def __init__(
        self,
        fetch: Callable[[Sequence[Request]], Coroutine[Any, Any, list[bytes]]],
        local: Sequence[LocalBlocks],
        *,
        keep_going: bool,
        overwrite: bool,
        is_refused: Callable[[], bool],
        is_skipped: Callable[[tuple[bytes, ...]], bool] = lambda path: False,
    ) -> None:
        """`is_refused`: whether the get has failed, and only goes on to name entries. `is_skipped`: whether one is left out."""
        self.unrestored_files = 0  # kept with another date or mode than the stored one
        self.replaced_bytes: dict[tuple[bytes, ...], int] = {}  # the sizes of differing files that could be corrected in place
        self._overwrite = overwrite
        self._is_refused = is_refused
        self._is_skipped = is_skipped
        self._fetch = resumed(fetch) if any(each.is_staged for each in local) else fetch
        self._local = local
        self._keep_going = keep_going
        self._disk = asyncio.Lock()  # concurrent batches would make a hard disk seek
        self._lost_files: dict[tuple[bytes, ...], Missing] = {}
        self._naming_bytes = 0

    async def answer(self, requests: Sequence[Request]) -> list[Answer]:
        is_refused = self._is_refused()
        needless = (each for each in requests if self._is_skipped(each.path) or (is_refused and isinstance(each.role, Part)))
        found: dict[Request, Answer] = {each: _not_fetched(each) for each in needless}
        for local in self._local:
            found |= await self._on_disk(local.find, [each for each in requests if each not in found])
        entries = [
            each
            for each in requests
            if isinstance(each.role, Whole) and not each.role.file_only and not isinstance(found.get(each), KeptFile | Missing)
        ]
        there: dict[Request, os.stat_result] = {}
        for local in self._local:
            if entries and not local.is_staged:
                there = await self._on_disk(local.statuses, entries)
                found |= await self._compare(local, there, found)
        if is_refused:
            found |= {each: _not_fetched(each) for each in entries if each not in found and self._is_file(each, each in there)}
        with _withholding(found):
            found |= await self._from_network([request for request in requests if request not in found])
        return [found[request] for request in requests]

    async def _compare(
        self, destination: LocalBlocks, there: Mapping[Request, os.stat_result], found: Mapping[Request, Answer]
    ) -> dict[Request, Answer]:
        """A file with another CID may still have the same bytes. Only its root block tells."""
        files = {each: status for each, status in there.items() if stat.S_ISREG(status.st_mode)}
        wrapped = [each for each in files if codec_of(each.ref.cid) == DAG_PB]
        token = early_receiver.set(None)  # the writer would write a file that reaches it before the comparison
        try:
            answers = await self._from_network([each for each in wrapped if each not in found])
        finally:
            early_receiver.reset(token)
        answers |= {each: found[each] for each in wrapped if each in found}
        roots = {each: block for each, block in answers.items() if not isinstance(block, Missing | KeptFile)}
        kept = await self._on_disk(destination.with_same_bytes, roots) if roots else {}
        if self._overwrite:
            self.replaced_bytes |= {
                each.path: status.st_size for each, status in files.items() if each not in kept and status.st_nlink == 1
            }
        else:
            self.unrestored_files += sum(each.metadata != NO_METADATA for each in kept.values())
        return answers | kept

    def _is_file(self, entry: Request, is_there: bool) -> bool:
        """Whether an entry of a failed get may be taken for a file. To know costs a chunk, if dates or modes are stored."""
        size_bytes = entry.ref.tsize or 0
        if codec_of(entry.ref.cid) == RAW:
            return True
        if is_there or not entry.path or not looks_like_file(entry.path[-1]) or size_bytes > FAT_FILE_BYTES_MAX:
            return False
        self._naming_bytes += min(size_bytes, CHUNK_BYTES)
        return self._naming_bytes > NAMING_BYTES_MAX

    async def _on_disk(self, look: Callable[[A], T], wanted: A) -> T:
        async with self._disk:
            finding = asyncio.ensure_future(asyncio.to_thread(look, wanted))
            try:
                return await shielded(finding)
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
            return found | dict(zip(requests, await self._fetch(requests), strict=True))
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


def _not_fetched(request: Request) -> Missing:
    return Missing(request.path, NOT_FETCHED, isinstance(request.role, Part))


@contextmanager
def _withholding(answered: Iterable[Request]) -> Iterator[None]:
    """An early block goes to every request of its CID, and would have an intact file written again for its missing twin."""
    receiver = early_receiver.get()
    cids = {each.ref.cid for each in answered}
    if receiver is None or not cids:
        yield
        return
    token = early_receiver.set(lambda blocks: receiver({cid: block for cid, block in blocks.items() if cid not in cids}))
    try:
        yield
    finally:
        early_receiver.reset(token)


def missing_in_both(one: Sequence[LeftOut], other: Sequence[LeftOut]) -> list[LeftOut]:
    """What neither of two sources had. A missing directory stands for everything in it."""

    def covered(entries: Sequence[LeftOut], by: Sequence[LeftOut]) -> dict[str, LeftOut]:
        paths = {PurePosixPath(each.path) for each in by}
        return {each.path: each for each in entries if paths & {PurePosixPath(each.path), *PurePosixPath(each.path).parents}}

    return list((covered(other, one) | covered(one, other)).values())
