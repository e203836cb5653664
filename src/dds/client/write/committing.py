"""Having one node keep something for good: its share of a segment, with a receipt that is checked, or a manifest alone.

Decides what a receipt must say to be one for what was sent. Does not decide who gets what, nor what a failure means.
"""

from __future__ import annotations

import logging
from typing import Final

from dds.client.find.network import Network
from dds.client.find.patience import may_pass
from dds.primitives.errors import DDSError, IntegrityError, PeerRefused
from dds.primitives.ids import NodeID, SegmentRoot, id_text
from dds.wire.api import FULL_ANSWER, CommitAnswer, CommitRequest, ManifestReply, ManifestRequest, PaidCommitRequest
from dds.wire.receipts import open_receipt
from dds.wire.segment import EncodingRecord

COMMIT_TIMEOUT_S: Final = 30.0
MANIFEST_TIMEOUT_S: Final = 10.0
REPLY_BYTES_MAX: Final = 64 << 10

log = logging.getLogger(__name__)


async def commit_at(
    network: Network, node: NodeID, request: CommitRequest, ticket: bytes, record: EncodingRecord, root: SegmentRoot
) -> CommitAnswer:
    """The node's answer, its receipt checked. `ticket`: what proves that the commit is paid for; empty: nobody pays. `record`,
    `root`: of the segment.

    Raises:
        RemoteError: the node's refusal or absence.
        FormatError, IntegrityError: what came is no receipt for this.
    """
    path = ("/v1/commit/paid" if ticket else "/v1/commit") + FULL_ANSWER
    message = PaidCommitRequest(request, ticket) if ticket else request
    answer = await network.client.call(node, path, message, CommitAnswer, max_bytes=REPLY_BYTES_MAX, timeout_s=COMMIT_TIMEOUT_S)
    _check_receipt(network, answer.receipt, node, request, record, root)
    return answer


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
        raise IntegrityError("a receipt for something else than was sent", expected=str(due), actual=str(claim))
    if receipt.contract != request.contract or 0 < receipt.expires_ms <= network.now_ms():
        raise IntegrityError("a receipt for another contract than the upload's, or that is over already")


async def takes_manifest(network: Network, node: NodeID, raw: bytes, silent: set[NodeID] | None = None) -> bool:
    """Offer a signed manifest to a holder of a segment that it names; whether the node holds this very one now. One that
    says neither yes nor no is added to `silent`."""
    try:
        reply = await network.client.call(
            node,
            "/v1/manifests",
            ManifestRequest(raw),
            ManifestReply,
            max_bytes=REPLY_BYTES_MAX,
            timeout_s=MANIFEST_TIMEOUT_S,
        )
    except DDSError as error:
        log.info("manifest not taken by %s: %s", id_text(node), error)
        if silent is not None and (may_pass(error) or not isinstance(error, PeerRefused)):
            silent.add(node)
        return False
    return reply.kept
