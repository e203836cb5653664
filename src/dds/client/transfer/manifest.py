"""Stores a manifest on one node, separately from any commit."""

from __future__ import annotations

import logging
from http import HTTPStatus
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.retry import is_transient
from dds.client.transfer.share import REPLY_BYTES_MAX
from dds.primitives.errors import DDSError, LinkDown, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.transport.flow import Flow
from dds.transport.link import Transfer
from dds.wire.api import ManifestReply, ManifestRequest

MANIFEST_TIMEOUT_S: Final = 10.0

log = logging.getLogger(__name__)


async def takes_manifest(network: Network, node: NodeID, raw: bytes, silent: set[NodeID] | None = None) -> bool:
    """Send a signed manifest to a holder of one of its segments, and return whether the node now keeps this exact one. A node
    that gives no definite answer is added to `silent`.

    Raises:
        LinkDown
    """

    async def offer(flow: Flow) -> ManifestReply:
        return await network.client.call(
            node,
            "/v1/manifests",
            ManifestRequest(raw),
            ManifestReply,
            max_bytes=REPLY_BYTES_MAX,
            timeout_s=MANIFEST_TIMEOUT_S,
            flow=flow,
        )

    try:
        reply = await network.client.link.run(Transfer(node, len(raw), is_upload=True), offer)
    except LinkDown:
        raise
    except DDSError as error:
        log.info("manifest not accepted by %s: %s", id_text(node), error)
        is_rejected = isinstance(error, PeerRefused) and error.status < HTTPStatus.INTERNAL_SERVER_ERROR
        if silent is not None and (is_transient(error) or not is_rejected):
            silent.add(node)
        return False
    return reply.kept
