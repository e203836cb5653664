"""Finds the copies of the ledger that nodes keep. Source: docs/spec/hosts.md, "Copies"."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.ledger_client.following import ASK_TIMEOUT_S, HostFollower, known_to
from dds.ledger_client.roots import is_keeper
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.host_chain import Signers
from dds.runtime.tasks import gather_all
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger_api import SIGNED_HEAD_BYTES_MAX, Head, head_signers
from dds.wire.ledger_hosts import COPY_PATH, ROOTS_PATH, CopyReply

NODES_ASKED_MAX: Final = 4096
AT_ONCE: Final = 64
COPIES_WANTED: Final = 16


@dataclass(frozen=True, slots=True)
class NodeCopy:
    node: NodeID
    base: int  # the height of its checkpoint
    head: Head
    signed: bytes
    addresses: tuple[tuple[str, int], ...] = ()


async def find_copies(follower: HostFollower, peers: PeerClient) -> list[NodeCopy]:
    """Ask the known nodes, and the nodes that they know. Returns the copies with a head that hosts have signed, newest first.

    Those of the hosts before the last change come last: they are all that exists if the present hosts never made a block.
    """
    trust, nodes, asked = follower.trust, follower.nodes(), set[NodeID]()
    generations = [trust.signers, *(Signers.of(each.hosts) for each in trust.changes[-2:-1])]
    found: list[tuple[int, NodeCopy]] = []

    async def ask(node: NodeID) -> None:
        with suppress(DDSError):
            peers.learn(node, nodes[node])
            nodes.update(await known_to(peers, node, trust.network) | nodes)
            raw = await peers.get(node, COPY_PATH, max_bytes=2 * SIGNED_HEAD_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
            reply = decode(raw, CopyReply)
            head, signers = head_signers(reply.head, trust.network)
            age = next((age for age, each in enumerate(generations) if each.accept(signers)), None)
            if age is not None and trust.genesis in (None, head.genesis_hash):
                found.append((age, NodeCopy(node, reply.base, head, reply.head, tuple(nodes[node]))))

    while (wave := [node for node in nodes if node not in asked][:AT_ONCE]) and len(asked) < NODES_ASKED_MAX:
        asked.update(wave)
        await gather_all([ask(node) for node in wave])
        if len(found) >= COPIES_WANTED:
            break
    return [copy for _, copy in sorted(found, key=lambda each: (each[0], -each[1].head.time_ms, -each[1].head.height))]


async def update_copies(follower: HostFollower, height: int, registered: int) -> None:
    """Have the known keepers copy the blocks up to `height` now, as they do when asked for its root. `registered`: nodes."""
    nodes = follower.nodes()

    async def ask(node: NodeID) -> None:
        with suppress(DDSError):
            peers.learn(node, nodes[node])
            await peers.get(node, f"{ROOTS_PATH}/{height}", max_bytes=KIB, timeout_s=ASK_TIMEOUT_S)

    keepers = [node for node in nodes if is_keeper(node, registered)]
    async with PeerClient(None, network=follower.trust.network) as peers:
        await gather_all([ask(node) for node in keepers[:AT_ONCE]])
