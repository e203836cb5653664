"""Serves possession proofs (folds): on request, the node reads a whole share from disk and returns its fold.

Limits the load, because a request is cheap and its response expensive. Folds are computed one at a time in separate threads, so
they never delay reads or audits.
Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from weakref import WeakValueDictionary

from dds.node.keep.offline_segments import OfflineSegments
from dds.node.keep.service import own_encoding
from dds.node.keep.upkeep import Damaged
from dds.node.part import Part
from dds.platforms.shielding import shielded
from dds.primitives.errors import CorruptError, InputError, LimitError, NotFoundError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.possession_round import SEGMENTS_MAX
from dds.runtime.tasks import cancel_all
from dds.storage.fragments.fragment_store import FragmentStore
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.fold import FOLD_MESSAGE_BYTES_MAX, FoldReply, FoldRequest, fold_seed

WAITING_FOLDS_MAX: Final = 4
TIME_PART: Final = 4  # folds get 1/N of the time
SAVED_S_MAX: Final = 60.0  # the most idle time whose budget can be saved up


class Folds(Part):
    """`damaged` receives shares that cannot be read. Witnesses have their own queue, so that nobody can make the node look busy
    to them.
    """

    serves_requests = True

    def __init__(
        self,
        store: FragmentStore,
        damaged: Damaged | None = None,
        is_witness: Callable[[NodeID], bool] = lambda node: False,
        offline: OfflineSegments | None = None,
    ) -> None:
        self._store, self._damaged, self._is_witness = store, damaged, is_witness
        self._offline = offline
        self._anyone, self._witnesses = _Queue(), _Queue()

    def routes(self) -> Sequence[Route]:
        return [rpc_route("/v1/folds", FoldRequest, self._answer, max_body_bytes=FOLD_MESSAGE_BYTES_MAX, peer_required=True)]

    async def stop(self) -> None:
        for queue in (self._anyone, self._witnesses):
            await cancel_all(list(queue.waiting))
            await asyncio.to_thread(queue.thread.shutdown)

    async def _answer(self, request: Request, asked: FoldRequest) -> FoldReply:
        peer = request.peer
        assert peer is not None  # the route requires it
        if self._offline is not None and not self._is_witness(peer):  # folds are linear, so enough of them give the data
            await self._offline.check(SegmentID(asked.segment_id), peer)
        if self._is_witness(peer):
            queue, count, most = self._witnesses, list(self._witnesses.waiting.values()).count(peer), SEGMENTS_MAX
        else:
            queue, count, most = self._anyone, len(self._anyone.waiting), WAITING_FOLDS_MAX
        if count >= most:
            raise LimitError(f"{most} possession proofs are already queued on this node", hint="try again in a moment")
        task = asyncio.create_task(self._fold(queue, peer, asked))
        queue.waiting[task] = peer
        task.add_done_callback(queue.waiting.pop)
        return FoldReply(await shielded(task))  # a client that disconnects is still charged its time

    async def _fold(self, queue: _Queue, peer: NodeID, asked: FoldRequest) -> bytes:
        loop = asyncio.get_running_loop()
        async with queue.place_of(peer), queue.turn:
            await asyncio.sleep(max(0.0, queue.free_at_s - loop.time()))
            began_s = loop.time()
            try:
                return await loop.run_in_executor(queue.thread, fold_share, self._store, asked, fold_seed(peer, asked.nonce))
            except CorruptError:
                if self._damaged is not None:
                    self._damaged([(SegmentID(asked.segment_id), asked.index)])
                raise
            finally:
                queue.free_at_s = max(queue.free_at_s, began_s - SAVED_S_MAX) + TIME_PART * (loop.time() - began_s)


class _Queue:
    """Folds that share one thread and one time budget. Peers take turns."""

    def __init__(self) -> None:
        self.thread = ThreadPoolExecutor(1, thread_name_prefix="fold")
        self.turn = asyncio.Lock()
        self.waiting: dict[asyncio.Task[bytes], NodeID] = {}
        self.free_at_s = float("-inf")
        self._places: WeakValueDictionary[NodeID, asyncio.Lock] = WeakValueDictionary()

    def place_of(self, asker: NodeID) -> asyncio.Lock:
        return self._places.setdefault(asker, asyncio.Lock())


def fold_share(store: FragmentStore, asked: FoldRequest, seed: bytes) -> bytes:
    """Blocks on the disk.

    Raises:
        NotFoundError, CorruptError: the share is missing or damaged. InputError: it has no such stripes.
    """
    held = (own_encoding(raw) for raw, indices in store.segment(SegmentID(asked.segment_id)) if asked.index in indices)
    encoding = next((each for each in held if each.root() == asked.segment_root), None)
    if encoding is None:
        raise NotFoundError(f"index {asked.index} of segment {id_text(asked.segment_id)} is not held here")
    records = dict(encoding.fragments_of(asked.index))
    if list(asked.stripes) != sorted(records.keys() & asked.stripes):
        raise InputError("stripes must be strictly ascending, and each must contain this index")
    from dds.proofs.fold import Fold

    fold = Fold(seed)
    for stripe in asked.stripes:
        fold.add(stripe, store.read(records[stripe].root, 0, records[stripe].size, fresh=True))
    return fold.digest()
