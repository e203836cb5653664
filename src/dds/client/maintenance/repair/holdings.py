"""Determines which nodes currently hold a segment's fragments, by asking the nodes instead of trusting a manifest.

The listed holders are asked first. Only if a fragment is still missing are the DHT's providers and all known nodes asked. In a
small network the lookup, which takes a second once a node is dead, is left out if the answers explain the loss.
A segment may exist in several encodings (after a move on an unpaid network, or when two publishers encoded it separately). The
one that the ledger pays for is chosen, otherwise the healthiest.

The caller decides what to do about missing fragments.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.holders import ASKED_AT_ONCE, NODES_ASKED_MAX
from dds.client.discovery.network import Network
from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.discovery.rooms import room_at
from dds.client.discovery.segments import Segment, open_segment
from dds.primitives.errors import CorruptError, DDSError, NotFoundError, PeerRefused
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.lookup import Presence, after_failure
from dds.protocol.repair.policy import Urgency, urgency
from dds.runtime.tasks import gather_all
from dds.wire.api import ENCODINGS_PER_SEGMENT_MAX, SEGMENT_REPLY_BYTES_MAX, SegmentReply
from dds.wire.segment import EncodingRecord

ASK_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Worst:
    """The state of a segment's most endangered stripe."""

    urgency: Urgency
    k: int
    there: int  # available fragments

    @property
    def to_spare(self) -> int:
        return self.there - self.k


def worst_stripe(record: EncodingRecord, there: Collection[int]) -> Worst:
    """`there`: the available fragment indices. Stripes of the same geometry are equally healthy."""
    kinds = {(shape.k, shape.m) for shape in record.stripes}
    found = [(k, m, sum(index < k + m for index in there)) for k, m in kinds]
    return max(
        (Worst(urgency(k, m, count), k, count) for k, m, count in found), key=lambda each: (each.urgency, -each.to_spare)
    )


@dataclass(slots=True)
class Holdings:
    """One encoding of a segment, and the holders of its fragments."""

    record: EncodingRecord
    encoding: bytes  # the signed record, as received
    holders: dict[int, list[NodeID]] = field(default_factory=dict)  # by fragment index
    silent: set[NodeID] = field(default_factory=set)  # nodes that gave no answer, or refused to
    asked: int = 0  # nodes queried
    unproven: set[NodeID] = field(default_factory=set)  # nodes that claimed a fragment but could not prove it

    @property
    def there(self) -> set[int]:
        return {index for index, nodes in self.holders.items() if nodes}

    @property
    def nodes(self) -> set[NodeID]:
        return {node for nodes in self.holders.values() for node in nodes}

    def has(self, index: int, node: NodeID) -> bool:
        return node in self.holders.get(index, ())

    def lack_of(self, node: NodeID) -> str:
        """Describe why a node does not count as a holder."""
        return (
            "does not answer" if node in self.silent else "failed to prove it" if node in self.unproven else "does not have it"
        )

    def drop(self, index: int, node: NodeID) -> None:
        """Remove a holder that turned out not to have the fragment."""
        if self.has(index, node):
            self.holders[index].remove(node)


class _Answers:
    """The nodes' answers about one segment."""

    def __init__(self, network: Network, segment_id: SegmentID) -> None:
        self._network, self._segment_id = network, segment_id
        self._room = asyncio.Semaphore(ASKED_AT_ONCE)
        self.silent: set[NodeID] = set()
        self.asked: set[NodeID] = set()
        self.encodings: dict[bytes, Segment] = {}  # by payload hash
        self._hashes: dict[bytes, bytes | None] = {}  # payload hash by signed record hash; most nodes send the same one
        self._said: dict[NodeID, tuple[list[bytes], list[int]]] = {}  # each node's payload hashes and indices

    async def ask(self, nodes: Iterable[NodeID]) -> None:
        """Query the nodes that have not been asked yet."""
        new = [node for node in dict.fromkeys(nodes) if node not in self.asked]
        self.asked.update(new)
        await gather_all([self._ask(node) for node in new])

    async def _ask(self, node: NodeID) -> None:
        path = f"/v1/segments/{id_text(self._segment_id)}"
        try:
            async with self._room:
                reply = await self._network.fetch(
                    node, path, SegmentReply, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S
                )
        except DDSError as error:
            needs_repair = isinstance(error, PeerRefused) and error.remote_code == CorruptError.code
            if after_failure(error) is Presence.UNKNOWN and not needs_repair:
                self.silent.add(node)
            return
        hashes = [self.opened(raw) for raw in reply.encodings[:ENCODINGS_PER_SEGMENT_MAX]]
        self._said[node] = [each for each in hashes if each is not None], reply.indices

    def opened(self, raw: bytes) -> bytes | None:
        """Parse a signed encoding record into `encodings` and return its payload hash, or None if it is invalid."""
        sent = sha256(raw)
        if sent not in self._hashes:
            found = open_segment(raw, self._segment_id, self._network.name)
            payload = self._hashes[sent] = None if found is None else sha256(found.record.encode())
            if found is not None and payload is not None:
                self.encodings.setdefault(payload, found)
        return self._hashes[sent]

    async def holdings(self, encoding_hash: bytes) -> Holdings:
        """Return the holders of one encoding. A node with several encodings must prove that its indices belong to this one."""
        segment = self.encodings[encoding_hash]
        found = Holdings(segment.record, segment.encoding, silent=set(self.silent), asked=len(self.asked))
        # A move between the lanes may keep the fragments, and a node that held them before keeps its earlier record.
        alike = {each for each, other in self.encodings.items() if other.record.root() == segment.record.root()}
        named = [
            (index, node, len(hashes) > 1 or encoding_hash not in hashes)
            for node, (hashes, indices) in self._said.items()
            if not alike.isdisjoint(hashes)
            for index in dict.fromkeys(indices)
            if 0 <= index < segment.record.width
        ]
        doubtful = [(index, node) for index, node, is_doubtful in named if is_doubtful]
        proven = await gather_all([self._has_proven(segment.record, index, node) for index, node in doubtful])
        wrong = {each for each, holds in zip(doubtful, proven, strict=True) if not holds}
        for index, node, _ in named:
            if (index, node) not in wrong:
                found.holders.setdefault(index, []).append(node)
        return found

    async def _has_proven(self, record: EncodingRecord, index: int, node: NodeID) -> bool:
        async with self._room:
            return await _has_proven(self._network, record, index, node)


async def _has_proven(network: Network, record: EncodingRecord, index: int, node: NodeID) -> bool:
    """Challenge the node for one random leaf. A room has no leaves; audits ask for its head or log instead."""
    if await room_at(network, node, record) is not None:
        return True
    fragments = record.fragments_of(index)
    _, fragment = fragments[secrets.randbelow(len(fragments))]
    leaf = secrets.randbelow(fragment.leaf_count)
    try:
        reply = await leaves_of(network.client, node, fragment.root, leaf, 1, timeout_s=ASK_TIMEOUT_S)
    except DDSError:
        return False
    return are_proven(reply, fragment, leaf, 1)


async def keep_proven(network: Network, holdings: Holdings, claims: Mapping[int, NodeID]) -> None:
    """Make these nodes prove the indices that they claim, and drop those that fail."""
    said = [(index, node) for index, node in claims.items() if holdings.has(index, node)]
    proven = await gather_all([_has_proven(network, holdings.record, index, node) for index, node in said])
    for (index, node), holds in zip(said, proven, strict=True):
        if not holds:
            holdings.unproven.add(node)
            holdings.drop(index, node)


async def look_at(
    network: Network,
    segment_id: SegmentID,
    named: Iterable[NodeID],
    *,
    encoding_hash: bytes | None = None,
    known: bytes = b"",
    wide: bool = True,
) -> Holdings:
    """Find the segment's current holders.

    Args:
        named: the listed holders.
        encoding_hash: the only encoding that counts, if the ledger names one.
        known: a signed encoding record, in case no node returns one. On an unpaid network it is preferred to others.
        wide: also ask other nodes if the listed ones lack fragments.
    Raises:
        NotFoundError: no node has the encoding record.
    """
    answers = _Answers(network, segment_id)
    preferred = (answers.opened(known) if known else None) or b""
    await answers.ask(named)
    found = await _best(answers, encoding_hash, preferred)
    if wide and network.is_small and not _is_complete(found):
        await answers.ask(network.known_nodes()[:NODES_ASKED_MAX])
        found = await _best(answers, encoding_hash, preferred)
        wide = not _is_explained(found)
    if wide and not _is_complete(found):
        announced = await network.segment_holders(segment_id)
        await answers.ask([*(node for _, node in announced), *network.known_nodes()[:NODES_ASKED_MAX]])
        found = await _best(answers, encoding_hash, preferred)
    if found is None:
        raise NotFoundError(
            f"none of the {len(answers.asked)} nodes queried has the encoding record of segment {id_text(segment_id)}",
            hint="its holders may be offline; try again later",
        )
    return found


def _is_complete(found: Holdings | None) -> bool:
    return found is not None and len(found.there) == found.record.width


def _is_explained(found: Holdings | None) -> bool:
    """Whether the segment is readable, and unreachable nodes account for all that is missing."""
    if found is None or worst_stripe(found.record, found.there).urgency == Urgency.HOPELESS:
        return False
    return len(found.there) + len(found.silent) >= found.record.width


async def _best(answers: _Answers, encoding_hash: bytes | None, preferred: bytes) -> Holdings | None:
    """Return the holdings of `encoding_hash`. Without one, choose a readable encoding: `preferred`, or else the healthiest."""
    hashes = [each for each in answers.encodings if encoding_hash in (None, each)]
    found = [(each == preferred, await answers.holdings(each)) for each in hashes]
    return max(found, key=_rank)[1] if found else None


def _rank(each: tuple[bool, Holdings]) -> tuple[bool, bool, bool, int, int]:
    is_preferred, found = each
    worst = worst_stripe(found.record, found.there)
    is_readable, is_whole = worst.urgency != Urgency.HOPELESS, worst.urgency == Urgency.WHOLE
    return is_readable, is_preferred, is_whole, worst.to_spare, found.record.width
