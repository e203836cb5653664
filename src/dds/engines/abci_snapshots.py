"""CometBFT's state sync: a new validator restores a checkpoint instead of replaying every block.

A snapshot has a checkpoint's index as chunk 0, its entry parts as the following chunks, and its head as metadata. All are
determined by the state, so every validator offers the same ones and a new one fetches from many. A root is trusted because
CometBFT's light client has verified it. An invalid chunk is fetched again from another peer.
Source: CometBFT v0.38, spec/abci/abci++_methods.md and spec/p2p/legacy-docs/messages/state-sync.md.
"""

from __future__ import annotations

import logging
from typing import Final

from dds.engines.abci_pb2 import (
    RequestApplySnapshotChunk,
    RequestLoadSnapshotChunk,
    RequestOfferSnapshot,
    ResponseApplySnapshotChunk,
    ResponseListSnapshots,
    ResponseLoadSnapshotChunk,
    ResponseVerdict,
    Snapshot,
)
from dds.engines.checkpoints import Loading
from dds.engines.replica import Replica
from dds.ledger.checkpoint import open_index
from dds.primitives.errors import FormatError
from dds.primitives.hashing import sha256
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.wire.codec import decode, encode
from dds.wire.ledger_api import HEAD_BYTES_MAX, Head, open_head
from dds.wire.ledger_checkpoint import HEAD_PART, INDEX_PART

SNAPSHOT_FORMAT: Final = 1  # the format of a checkpoint's parts
ACCEPT: Final = 1
REJECT: Final = 3  # offer_snapshot: try another snapshot
REJECT_FORMAT: Final = 4
RETRY: Final = 3  # apply_snapshot_chunk: fetch the chunk again
REJECT_SNAPSHOT: Final = 5

_log: Final = logging.getLogger("dds.ledger.abci")


class Snapshots:
    """Serves and restores one validator's snapshots, on the application's thread."""

    def __init__(self, replica: Replica, shelf: CheckpointDirectory | None) -> None:
        """`shelf` holds the host's checkpoints; None if it offers none."""
        self._replica, self._shelf = replica, shelf
        self._offered: tuple[Head, bytes] | None = None  # a head, and the expected hash of its index
        self._loading: Loading | None = None
        self._next = 0  # the chunk that comes next

    # -- serving ------------------------------------------------------------------------------------------------------------

    def list(self) -> ResponseListSnapshots:
        found = []
        for height in self._shelf.heights() if self._shelf is not None else ():
            file = self._shelf.open(height) if self._shelf is not None else None
            if file is None:
                continue
            head, _ = open_head(file.part(HEAD_PART), self._replica.network)
            index, chunks = sha256(file.part(INDEX_PART)), file.parts - INDEX_PART
            found.append(Snapshot(height=height, format=SNAPSHOT_FORMAT, chunks=chunks, hash=index, metadata=encode(head)))
            file.close()
        return ResponseListSnapshots(snapshots=found)

    def load(self, request: RequestLoadSnapshotChunk) -> ResponseLoadSnapshotChunk:
        raw = None
        if self._shelf is not None and request.format == SNAPSHOT_FORMAT:
            raw = self._shelf.part(request.height, INDEX_PART + request.chunk)
        return ResponseLoadSnapshotChunk(chunk=raw or b"")  # empty: the peer asks another

    # -- restoring ----------------------------------------------------------------------------------------------------------

    def offer(self, request: RequestOfferSnapshot) -> ResponseVerdict:
        """`app_hash` is what CometBFT has verified to be the root at that height."""
        self.abandon()
        snapshot, replica = request.snapshot, self._replica
        if snapshot.format != SNAPSHOT_FORMAT:
            return ResponseVerdict(status=REJECT_FORMAT)
        try:
            head = decode(snapshot.metadata, Head, max_bytes=HEAD_BYTES_MAX)
        except FormatError:
            return ResponseVerdict(status=REJECT)
        is_ours = (head.network, head.genesis_hash) == (replica.network, replica.genesis_hash)
        if not is_ours or (head.height, head.root) != (snapshot.height, request.app_hash) or replica.height:
            return ResponseVerdict(status=REJECT)
        self._offered = head, snapshot.hash
        return ResponseVerdict(status=ACCEPT)

    def apply(self, request: RequestApplySnapshotChunk) -> ResponseApplySnapshotChunk:
        """
        Raises:
            StorageError, DiskFullError: nothing was done.
        """
        if self._offered is None:
            return ResponseApplySnapshotChunk(result=REJECT_SNAPSHOT)
        if request.index != self._next:  # out of order
            return ResponseApplySnapshotChunk(result=RETRY, refetch_chunks=[self._next])
        try:
            self._take(request.chunk)
        except FormatError as error:
            _log.warning("chunk %d of a snapshot from %s is invalid: %s", request.index, request.sender, error.message)
            return ResponseApplySnapshotChunk(result=RETRY, refetch_chunks=[request.index], reject_senders=[request.sender])
        return ResponseApplySnapshotChunk(result=ACCEPT)

    def abandon(self) -> None:
        """Abandon the restore, leaving the ledger unchanged."""
        if self._loading is not None:
            self._loading.close()
        self._offered, self._loading, self._next = None, None, 0

    def _take(self, raw: bytes) -> None:
        assert self._offered is not None
        head, index_hash = self._offered
        if self._loading is None:
            if sha256(raw) != index_hash:
                raise FormatError("the index does not match the offered snapshot")
            self._loading = Loading(self._replica.store, self._replica.genesis, head, open_index(raw, head.root))
        else:
            self._loading.add(self._loading.checkpoint.buckets(self._next - 1, raw))
        self._next += 1
        if self._next > self._loading.checkpoint.parts:
            self._loading.finish()
            self._offered, self._loading, self._next = None, None, 0
            self._replica.start_over()
            _log.info("restored the ledger from the snapshot of block %d", head.height)
