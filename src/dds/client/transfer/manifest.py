"""Publishes a signed manifest separately from any commit, and decides how many nodes must keep it.

Callers choose the nodes. Source: docs/spec/manifest.md, "Publishing".
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from http import HTTPStatus
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.retry import is_transient
from dds.client.transfer.share import REPLY_BYTES_MAX
from dds.primitives.errors import DDSError, LinkDown, NotEnoughNodes, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.runtime.tasks import gather_all
from dds.transport.flow import Flow
from dds.transport.link import Transfer
from dds.wire.api import ManifestReply, ManifestRequest

MANIFEST_TIMEOUT_S: Final = 10.0

log = logging.getLogger(__name__)


def are_enough(keepers: Collection[NodeID], m: int, absent: int = 0) -> bool:
    """A manifest belongs on m + 1 nodes. A third of m may be missing, or as many as are `absent` from its data."""
    return len(keepers) > m - max(m // 3, absent)


def require_enough(keepers: Collection[NodeID], m: int, what: str, hint: str = "try again later", absent: int = 0) -> None:
    """
    Raises:
        NotEnoughNodes: too few nodes keep the manifest. `what` names it.
    """
    if not are_enough(keepers, m, absent):
        raise NotEnoughNodes(f"only {len(keepers)} of {m + 1} nodes accepted {what}", hint=hint)


async def spread_manifest(
    network: Network, raw: bytes, nodes: Iterable[NodeID], wanted: int | None = None, silent: set[NodeID] | None = None
) -> list[NodeID]:
    """Send it to all nodes or, in their order, until `wanted` keep it. Returns those that do. As `takes_manifest`."""
    left = sorted(dict.fromkeys(nodes), key=network.connections.silence.has_lasted)
    wanted = len(left) if wanted is None else wanted
    keepers: list[NodeID] = []
    while asked := left[: wanted - len(keepers)]:
        del left[: len(asked)]
        answers = await gather_all([takes_manifest(network, node, raw, silent) for node in asked])
        keepers += [node for node, is_kept in zip(asked, answers, strict=True) if is_kept]
    return keepers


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
            timeout_s=network.connections.silence.timeout_s(node, MANIFEST_TIMEOUT_S),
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
