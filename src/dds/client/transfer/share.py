"""Uploads one share of a segment to one node: shows the ticket, stages fragments, commits, and checks the receipt.

The caller chooses the node and handles failures.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeVar

from dds.client.discovery.network import Network
from dds.primitives.errors import IntegrityError, PeerProtocolError, PeerRefused
from dds.primitives.ids import FragmentRoot, NodeID, SegmentRoot, UploadID
from dds.primitives.units import KIB
from dds.transport.flow import Flow
from dds.transport.link import Operation, Transfer
from dds.transport.payload import Parts
from dds.wire.api import (
    FULL_ANSWER,
    CommitAnswer,
    CommitRequest,
    PaidCommitRequest,
    StagedReply,
    StageManyReply,
    TicketReply,
    TicketRequest,
    frames_head,
)
from dds.wire.codec import Message, decode
from dds.wire.receipts import open_receipt
from dds.wire.segment import EncodingRecord

T = TypeVar("T")
M = TypeVar("M", bound=Message)

WRITE_TIMEOUT_S: Final = 30.0  # without progress; includes the node's fsync
CONTROL_TIMEOUT_S: Final = 5.0
REPLY_BYTES_MAX: Final = 64 * KIB


class Source(NamedTuple):
    """Regenerates a request's fragments for a retry."""

    again: Callable[[], Awaitable[list[bytes]]]
    on_sent: Callable[[int], None]  # the connection took the fragment at this position; the node may not have it yet


@dataclass(slots=True)
class ShareUpload:
    """Methods raise RemoteError or FormatError for the node's faults, and LinkDown for ours."""

    network: Network
    node: NodeID
    upload: UploadID
    operation: Operation | None = None
    _transfers: set[Transfer] = field(default_factory=set)

    @property
    def is_lagging(self) -> bool:
        return any(transfer.is_lagging for transfer in self._transfers)

    async def show_ticket(self, paid_by: bytes, ticket: bytes) -> None:
        """Claim the staging space that a node keeps for paying writers. A refusal is ignored, since the commit decides."""
        with suppress(PeerRefused, PeerProtocolError):
            await self._call("/v1/tickets", TicketRequest(paid_by, ticket), TicketReply, 0, CONTROL_TIMEOUT_S)

    async def staged(self) -> set[bytes]:
        """Return the roots of the fragments that an interrupted run staged under this upload."""
        return set(decode(await self._get(f"/v1/uploads/{self.upload.hex()}"), StagedReply, max_bytes=REPLY_BYTES_MAX).roots)

    async def holds(self, root: FragmentRoot) -> bool:
        """Whether the node serves the fragment. Fragments that an interrupted run committed are no longer listed as staged."""
        with suppress(PeerRefused):
            return bool(await self._get(f"/v1/fragments/{root.hex()}", (0, 1)))
        return False

    async def stage(self, root: FragmentRoot, fragment: bytes) -> None:
        put, path = self.network.client.put, f"/v1/uploads/{self.upload.hex()}/{root.hex()}"
        await self._run(len(fragment), lambda flow: put(self.node, path, fragment, timeout_s=WRITE_TIMEOUT_S, flow=flow))

    async def stage_many(self, roots: Sequence[FragmentRoot], fragments: list[bytes], source: Source | None = None) -> None:
        """Stage up to FRAME_BODY_BYTES_MAX in one request, all or none. With `source`, several fragments are not kept for a
        retry: the list is emptied."""
        if len(fragments) == 1:
            await self.stage(roots[0], fragments[0])
            return
        post, path = self.network.client.post, f"/v1/uploads/{self.upload.hex()}"

        def on_taken(position: int) -> None:
            if source is not None and position:  # position 0 is the header
                source.on_sent(position - 1)

        async def attempt(flow: Flow) -> bytes:
            if source is not None and not fragments:
                fragments.extend(await source.again())
            body = Parts(frames_head(fragments), *fragments, on_taken=on_taken)
            if source is not None:
                fragments.clear()
            return await post(self.node, path, body, max_bytes=REPLY_BYTES_MAX, timeout_s=WRITE_TIMEOUT_S, flow=flow)

        reply = await self._run(sum(map(len, fragments)), attempt)
        if decode(reply, StageManyReply, max_bytes=REPLY_BYTES_MAX).roots != list(roots):
            raise IntegrityError("the node staged other fragments than were sent")

    async def commit(self, request: CommitRequest, ticket: bytes, record: EncodingRecord, root: SegmentRoot) -> CommitAnswer:
        """Commit, and return the node's answer with a verified receipt. `ticket` proves payment, and is empty if unpaid."""
        path = ("/v1/commit/paid" if ticket else "/v1/commit") + FULL_ANSWER
        message = PaidCommitRequest(request, ticket) if ticket else request
        size = sum(map(len, (*request.inline, request.encoding, request.manifest or b"")))
        answer = await self._call(path, message, CommitAnswer, size, WRITE_TIMEOUT_S)
        _check_receipt(self.network, answer.receipt, self.node, request, record, root)
        return answer

    async def _get(self, path: str, span: tuple[int, int] | None = None) -> bytes:
        get = self.network.client.get
        return await self._run(
            0, lambda flow: get(self.node, path, range=span, max_bytes=REPLY_BYTES_MAX, timeout_s=CONTROL_TIMEOUT_S, flow=flow)
        )

    async def _call(self, path: str, message: Message, kind: type[M], size_bytes: int, timeout_s: float) -> M:
        call = self.network.client.call
        return await self._run(
            size_bytes,
            lambda flow: call(self.node, path, message, kind, max_bytes=REPLY_BYTES_MAX, timeout_s=timeout_s, flow=flow),
        )

    async def _run(self, size_bytes: int, attempt: Callable[[Flow], Awaitable[T]]) -> T:
        transfer = self.network.client.upload(self.node, size_bytes, self.operation)
        self._transfers.add(transfer)
        try:
            return await self.network.client.link.run(transfer, attempt)
        finally:
            self._transfers.remove(transfer)


def _check_receipt(
    network: Network, raw: bytes, node: NodeID, request: CommitRequest, record: EncodingRecord, root: SegmentRoot
) -> None:
    receipt = open_receipt(raw, network.name)
    held = [each for _, each in record.fragments_of(request.index)]
    claim = (
        *(receipt.node_id, receipt.segment_id, receipt.segment_root, receipt.index),
        *(receipt.fragment_bytes, receipt.leaf_count),
    )
    due = (
        *(node, record.segment_id, root, request.index),
        *(sum(each.size for each in held), sum(each.leaf_count for each in held)),
    )
    if claim != due:
        raise IntegrityError("the receipt does not match the data that was sent", expected=str(due), actual=str(claim))
    if receipt.contract != request.contract or 0 < receipt.expires_ms <= network.now_ms():
        raise IntegrityError("the receipt has expired or is for a different contract")
