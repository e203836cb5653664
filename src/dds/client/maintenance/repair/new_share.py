"""Uploads one repaired share to its new holder: presents the ticket, stages each fragment, and commits.

The upload ID is derived from the repairer and the share, so fragments staged by an interrupted repair are not sent again. A
failed request abandons the share, and the repairer finds another holder.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.places import Place
from dds.client.transfer.share import ShareUpload
from dds.primitives.errors import DDSError, LinkDown
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import UPLOAD_ID_BYTES, SegmentRoot, UploadID, id_text
from dds.wire.api import INLINE_BYTES_MAX, CommitRequest
from dds.wire.rooms import room_named
from dds.wire.segment import EncodingRecord

log = logging.getLogger(__name__)


def upload_of(network: Network, root: SegmentRoot) -> UploadID:
    """Derive the upload ID for this key's repair of one encoding."""
    return UploadID(tagged_hash(b"dds/mend-upload/v1", network.key.public, root)[:UPLOAD_ID_BYTES])


@dataclass(slots=True)
class NewShare:
    """The upload of one share. Call `begin`, then `add` for every stripe, then `commit`."""

    network: Network
    place: Place
    record: EncodingRecord
    encoding: bytes  # signed
    is_there: bool = False  # the node already has the share; only its receipt is missing
    sent_bytes: int = 0
    problem: str = ""
    receipt: bytes = b""
    kept_manifest: bool = False
    _root: SegmentRoot = field(init=False)
    _upload: ShareUpload = field(init=False)
    _staged: set[bytes] = field(default_factory=set)
    _inline: dict[int, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._root = self.record.root()
        self._upload = ShareUpload(self.network, self.place.node, upload_of(self.network, self._root))

    @property
    def _is_small(self) -> bool:
        """Whether the whole share fits inline in the commit."""
        return sum(each.size for _, each in self.record.fragments_of(self.place.index)) <= INLINE_BYTES_MAX

    async def begin(self) -> bool:
        """Start the upload, and return whether the node accepts it."""
        try:
            if self.place.ticket:
                await self._upload.show_ticket(self.record.segment_id, self.place.ticket)
            self._staged = await self._upload.staged()
        except DDSError as error:
            self._fail(error)
        return not self.problem

    def needs(self, stripe: int) -> bool:
        """Whether the node still needs its fragment of this stripe."""
        row = self.record.records[stripe]
        has_one = self.place.index < len(row) and room_named(self.place.contract) is None
        return has_one and not (self.is_there or self.problem or row[self.place.index].root in self._staged)

    async def add(self, fragments: Mapping[int, bytes]) -> None:
        """Send fragments, by stripe, in one request of up to FRAME_BODY_BYTES_MAX. A failure is recorded in `problem`."""
        if self.problem:
            return
        if self._is_small:
            self._inline |= fragments
            return
        roots = [self.record.records[stripe][self.place.index].root for stripe in fragments]
        try:
            await self._upload.stage_many(roots, list(fragments.values()))
        except DDSError as error:
            self._fail(error)
        else:
            self.sent_bytes += sum(map(len, fragments.values()))

    async def commit(self, manifest: bytes | None, ticket: bytes) -> bool:
        """Commit, and return whether the share is stored durably. `ticket` must be fresh, however long the upload took."""
        if self.problem:
            return False
        inline = [self._inline[stripe] for stripe in sorted(self._inline)]
        request = CommitRequest(self._upload.upload, self.place.index, self.encoding, inline, manifest, self.place.contract)
        try:
            answer = await self._upload.commit(request, ticket, self.record, self._root)
        except DDSError as error:
            self._fail(error)
            return False
        self.sent_bytes += sum(map(len, inline))
        self.receipt, self.kept_manifest = answer.receipt, bool(answer.kept)
        return True

    def _fail(self, error: DDSError) -> None:
        if isinstance(error, LinkDown):
            raise error
        log.info("fragment %d not accepted by %s: %s", self.place.index, id_text(self.place.node), error.message)
        self.problem = error.message
