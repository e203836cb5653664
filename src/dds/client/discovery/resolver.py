"""Resolves a ContentID to manifests, and a segment ID to its encoding record and holders.

manifest_search.py chooses the nodes to ask. A manifest is checked by its signature and ContentID, an encoding record by its
signature and segment ID. The ContentID binds neither, so the reader must be able to fall back to another: manifests are yielded
one at a time, and a record passed to `refuse` is not returned again or requested from the same node.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.holders import holders_among_known, registered_encodings, registered_holders
from dds.client.discovery.manifest_search import ASK_PATIENCE_S, ASK_TIMEOUT_S, ManifestSearch
from dds.client.discovery.network import ContentProviders, Network
from dds.client.discovery.segments import Segment, read_segment
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotEnoughFragments, NotFoundError, UnsupportedVersion
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot, NodeID, SegmentID, id_text
from dds.protocol.lookup import Presence, after_failure, after_search
from dds.storage.client_state.catalog import ContentNote
from dds.wire.api import (
    ENCODINGS_PER_SEGMENT_MAX,
    MANIFESTS_PER_REPLY_MAX,
    SEGMENT_REPLY_BYTES_MAX,
    ContentReply,
    SegmentReply,
)
from dds.wire.manifest import Manifest, SegmentRow, open_manifest

log = logging.getLogger(__name__)

MANIFESTS_LOOKED_AT_MAX: Final = 16  # per object, while searching for this home's own
EARLY_PER_PUBLISHER_MAX: Final = 4  # a copied key can give each holder another forgery


@dataclass(frozen=True, slots=True)
class Found:
    """A verified manifest, and the reply that carried it."""

    manifest: Manifest
    raw: bytes
    source: NodeID
    reply: ContentReply


class Resolver:
    def __init__(self, network: Network) -> None:
        self._network = network
        self._lookups: dict[CID, asyncio.Task[ContentProviders]] = {}
        self._loading: set[asyncio.Task[Segment]] = set()
        self._refused: set[bytes] = set()  # hashes of encoding records that did not work
        self._refused_sources: set[tuple[SegmentID, NodeID | None]] = set()  # the nodes that sent them
        self._unknown: dict[bytes, UnsupportedVersion] = {}  # by object or segment: records that need a newer release

    def providers(self, content: CID) -> asyncio.Task[ContentProviders]:
        """Return the DHT lookup for an object, which all callers share. `close` cancels it."""
        if content not in self._lookups:
            self._lookups[content] = asyncio.create_task(self._network.providers_in_dht(content))
        return self._lookups[content]

    def ask_anew(self, content: CID) -> None:
        """Discard a finished DHT lookup, so that the next caller starts a new one."""
        if content in self._lookups and self._lookups[content].done():
            del self._lookups[content]

    def start(self, row: SegmentRow, found: Found) -> asyncio.Task[Segment]:
        """Run `segment` in a task that outlives its waiters. `close` cancels it."""
        task = asyncio.create_task(self.segment(row, found))
        self._loading.add(task)
        task.add_done_callback(self._loading.discard)
        task.add_done_callback(lambda done: done.cancelled() or done.exception())  # waiters still get the error
        return task

    def close(self) -> None:
        """Cancel all DHT lookups and segment loads."""
        for task in self._loading:
            task.cancel()
        for lookup in self._lookups.values():
            lookup.cancel()
        self._lookups.clear()

    async def manifests(self, content: CID, hints: Sequence[NodeID] = (), *, exhaustive: bool = False) -> AsyncGenerator[Found]:
        """Yield the verified manifests of `content`, best first, each at most once.

        A node lists first the manifests that came with a segment. Only one new manifest is taken from each reply at first, so
        that nobody can hide another's behind many of their own. The rest follow after all nodes have been asked, ordered by
        their position in the reply.

        Raises:
            NotFoundError: no queried node has one.
            UnavailableError: the same, but nodes that may have one gave no answer. With `exhaustive`, also after the last one.
        """
        seen: set[bytes] = set()
        search = ManifestSearch(self._network, content, hints, lambda: self.providers(content))
        rest: list[tuple[int, Found]] = []  # with its position in the reply
        early = Counter[bytes]()  # by publisher
        nothing = True

        def is_spent(found: Found) -> bool:
            return early[found.manifest.publisher] >= EARLY_PER_PUBLISHER_MAX

        async with contextlib.aclosing(search.replies()) as replies:
            async for node, reply in replies:
                fresh = [Found(manifest, raw, node, reply) for raw, manifest in self._manifests_in(reply, content, seen)]
                first = [each for each in fresh if not is_spent(each)][:1]
                rest += [(at, each) for at, each in enumerate(fresh) if each not in first]
                for found in first:
                    early[found.manifest.publisher] += 1
                    nothing = False
                    yield found
        for _, found in sorted(rest, key=lambda each: (is_spent(each[1]), each[0])):
            yield found
        if nothing and content in self._unknown:
            raise _unsupported_error(f"{cid_text(content)} cannot be read", self._unknown[content])
        if nothing or exhaustive:
            search.require_answers()
        if nothing:
            raise _not_found_error(content, search.asked, search.answered)

    def _manifests_in(self, reply: ContentReply, content: CID, seen: set[bytes]) -> list[tuple[bytes, Manifest]]:
        """Return the reply's valid manifests of `content` that are not in `seen`, and add them to it."""
        fresh: list[tuple[bytes, Manifest]] = []
        for raw in reply.manifests[:MANIFESTS_PER_REPLY_MAX]:
            if raw in seen:
                continue
            seen.add(raw)
            try:
                manifest = open_manifest(raw, self._network.name)
            except UnsupportedVersion as error:
                self._unknown[content] = error
            except FormatError:
                pass
            else:
                if manifest.content == content:
                    fresh.append((raw, manifest))
        return fresh

    async def segment(self, row: SegmentRow, found: Found | None = None, *, encoder: bytes = b"") -> Segment:
        """Load a segment for reading, with its verified encoding record and its holders.

        The same blocks may have been encoded twice, by different publishers or in another geometry. A record with as many
        fragments as the row has holders is preferred, and among those the one signed by `encoder`.

        Raises:
            NotFoundError: no holder has a valid encoding record. NotEnoughFragments: some gave no answer.
        """
        is_contested = sum(each == row.segment_id for each, _ in self._refused_sources) > 1
        if is_contested and (registered := await self._registered_record(row)) is not None:
            return registered
        if found is not None:
            encoder = encoder or found.manifest.publisher
            ready = self._from_reply(row, found)
            if ready is not None:
                return ready
        tried: dict[NodeID, Presence] = {}
        for whom in (self._named, self._announced, self._known, self._registered):
            wave = await whom(row)
            nodes = [node for node in wave if node not in tried and (row.segment_id, node) not in self._refused_sources]
            tried |= dict.fromkeys(nodes, Presence.ABSENT)
            segment = await self._first_record(row, encoder, nodes, tried)
            if segment is not None:
                _learn_named(segment, row)
                return segment
        if row.segment_id in self._unknown:
            raise _unsupported_error(f"segment {id_text(row.segment_id)} cannot be read", self._unknown[row.segment_id])
        is_absent = after_search(tried, (), tried, ()) is Presence.ABSENT
        raise (NotFoundError if is_absent else NotEnoughFragments)(
            f"none of the {len(tried)} nodes queried has the encoding record of segment {id_text(row.segment_id)}",
            hint="its holders may be offline; try again later",
        )

    async def _registered_record(self, row: SegmentRow) -> Segment | None:
        """A copied key can leave false records on every honest holder. The ledger knows the few that are worth trying."""
        for encoding_hash, holders in await registered_encodings(self._network, row.segment_id):
            if segment := await self._first_record(row, b"", holders.values(), {}, encoding_hash):
                for index, node in holders.items():
                    segment.learn_holder(index, node)
                return segment
        return None

    def refuse(self, segment: Segment) -> None:
        """Reject an encoding record whose fragments are unavailable or wrong. Later lookups use another, from another node."""
        self._refused.add(sha256(segment.encoding))
        self._refused_sources.add((segment.segment_id, segment.source))

    def _open(self, raw: bytes, segment_id: SegmentID, source: NodeID) -> Segment | None:
        if sha256(raw) in self._refused:
            return None
        try:
            segment = read_segment(raw, segment_id, self._network.name)
        except UnsupportedVersion as error:
            self._unknown[segment_id] = error
            return None
        except FormatError:
            return None
        if segment is not None:
            segment.source = source
        return segment

    def _from_reply(self, row: SegmentRow, found: Found) -> Segment | None:
        if (row.segment_id, found.source) in self._refused_sources:
            return None
        encodings = found.reply.encodings[: MANIFESTS_PER_REPLY_MAX * ENCODINGS_PER_SEGMENT_MAX]
        encodings = [raw for raw in encodings if bytes(row.segment_id) in raw]  # skips slow parsing of other segments
        segment = self._best(encodings, row, found.manifest.publisher, found.source)
        if segment is not None:
            _learn_named(segment, row)
            for fragment in found.reply.inline:
                segment.inline[FragmentRoot(fragment.root)] = (found.source, fragment.data)
        return segment

    async def _named(self, row: SegmentRow) -> list[NodeID]:
        now = asyncio.get_running_loop().time()
        ranking = self._network.ranking
        return sorted(row.holders, key=lambda node: (ranking.avoided(node, now), ranking.expected_s(node)))

    async def _announced(self, row: SegmentRow) -> list[NodeID]:
        return [node for _, node in await self._network.segment_holders(row.segment_id)]

    async def _known(self, row: SegmentRow) -> list[NodeID]:
        """Return known nodes that claim to hold part of it. After a move, the new holders are not announced everywhere yet."""
        return [node for _, node in await holders_among_known(self._network, row.segment_id)]

    async def _registered(self, row: SegmentRow) -> list[NodeID]:
        return [node for _, node in await registered_holders(self._network, row.segment_id)]

    async def _first_record(
        self, row: SegmentRow, encoder: bytes, nodes: Iterable[NodeID], answers: dict[NodeID, Presence], only: bytes = b""
    ) -> Segment | None:
        """Return the first valid record. The next holder is asked after a failure, or a short wait without progress."""
        queue, asked, connections = list(nodes), list[NodeID](), self._network.connections
        running: set[asyncio.Task[Segment | None]] = set()
        is_arriving = False
        try:
            while queue or running:
                if queue and not is_arriving:
                    asked.append(queue.pop(0))
                    running.add(asyncio.create_task(self._ask_record(row, encoder, asked[-1], answers, only)))
                wait_s, progress = connections.wait_s(ASK_PATIENCE_S) if queue else None, connections.progress(asked)
                done, running = await asyncio.wait(running, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                is_arriving = not done and progress()
                for task in done:
                    segment = task.result()
                    if segment is not None:
                        return segment
            return None
        finally:
            for task in running:
                task.cancel()

    async def _ask_record(
        self, row: SegmentRow, encoder: bytes, node: NodeID, answers: dict[NodeID, Presence], only: bytes
    ) -> Segment | None:
        segment_id = row.segment_id
        path = f"/v1/segments/{id_text(segment_id)}"
        try:
            reply = await self._network.fetch(
                node,
                path,
                SegmentReply,
                max_bytes=SEGMENT_REPLY_BYTES_MAX,
                timeout_s=self._network.connections.wait_s(ASK_TIMEOUT_S),
            )
        except DDSError as error:
            log.debug("no record of %s from %s: %s", id_text(segment_id), id_text(node), error)
            answers[node] = after_failure(error)
            return None
        segment = self._best(reply.encodings[:ENCODINGS_PER_SEGMENT_MAX], row, encoder, node, only)
        if segment is not None:
            for index in reply.indices:
                segment.learn_holder(index, node)
        return segment

    def _best(
        self, encodings: Iterable[bytes], row: SegmentRow, encoder: bytes, source: NodeID, only: bytes = b""
    ) -> Segment | None:
        """`only`: the hash of the one record that counts."""
        valid = [segment for raw in encodings if (segment := self._open(raw, row.segment_id, source)) is not None]
        valid = [each for each in valid if not only or sha256(each.record.encode()) == only]
        return max(valid, key=lambda each: (each.record.width == len(row.holders), each.publisher == encoder), default=None)


def _learn_named(segment: Segment, row: SegmentRow) -> None:
    """A row lists the holders of one encoding by index, so it is ignored for an encoding of another width."""
    if segment.record.width == len(row.holders):
        segment.learn_holders(row.holders)


def _unsupported_error(what: str, error: UnsupportedVersion) -> NotFoundError:
    """Build the error for data that exists only in a format that this release cannot read."""
    return NotFoundError(f"{what}: {error.message}", hint=error.hint)


def _not_found_error(content: CID, asked: set[NodeID], answered: set[NodeID]) -> NotFoundError:
    """Build the error for a search in which none of `asked` returned a manifest."""
    silent = len(asked - answered)
    more = f"; {silent} could not be reached" if silent else ""
    return NotFoundError(
        f"none of {len(asked)} nodes queried has {cid_text(content)}{more}",
        hint="it may have been removed, or its term may have ended. For an entry in a directory, use the directory's "
        "CONTENTID/PATH. Otherwise check the ContentID, and that this home is on the right network (dds doctor)",
    )


async def own_manifest(network: Network, resolver: Resolver, note: ContentNote, noted: bytes | None = None) -> Found:
    """Find the manifest that this home signed. `noted`, from its catalog, overrides a node's copy from before a compaction,
    and another home's later manifest while the node still serves both.

    Raises:
        NotFoundError: no queried node has it. UnavailableError: nodes that may have it gave no answer.
    """
    seen = 0
    async with contextlib.aclosing(resolver.manifests(note.cid, note.holders, exhaustive=True)) as manifests:
        async for found in manifests:
            if found.manifest.publisher == network.key.public:
                own = found.manifest if noted is None else open_manifest(noted, network.name)
                is_current = own.created_ms > found.manifest.created_ms or noted in found.reply.manifests
                overrides = is_current and own.dag_bytes == found.manifest.dag_bytes
                return replace(found, manifest=own, raw=noted) if noted is not None and overrides else found
            seen += 1
            if seen == MANIFESTS_LOOKED_AT_MAX:
                break
    raise NotFoundError(f"no node has this home's manifest of {cid_text(note.cid)}", hint="put the content again")
