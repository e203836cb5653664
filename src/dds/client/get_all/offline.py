"""A network of stopped nodes: answers a client's read requests in its own process, from their directories.

No socket is opened. The client verifies every answer as it does a live node's, so it runs the same code either way. The
nodes' real IDs are unknown, and their shares are found like those of a repaired segment.
Source: docs/spec/fragment-store.md, "Reading without the node".
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from dds.client.discovery.connections import Connections
from dds.client.discovery.network import ContentProviders, Network
from dds.client.discovery.segments import open_segment
from dds.primitives.cid import CID, parse_cid
from dds.primitives.errors import CorruptError, DDSError, FormatError, NotFoundError, PeerRefused, PeerUnreachable
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot, NodeID, SegmentID, parse_id
from dds.primitives.keys import SigningKey
from dds.runtime.tasks import finished
from dds.storage.fragments.heirs import heirs_of
from dds.storage.fragments.read_only_store import DAMAGE, ReadOnlyStore
from dds.storage.fragments.served_manifests import served_manifests
from dds.storage.homes.home import ClientConfig
from dds.storage.node_state.stopped_node import NodeFiles, StoppedNode
from dds.transport.client import PeerClient, Received, _Peer
from dds.transport.dialling import Address
from dds.transport.flow import Flow
from dds.transport.payload import Payload
from dds.transport.routes import error_response, requested_span
from dds.wire import api
from dds.wire.codec import decode, encode
from dds.wire.heads import HEADS_PATH, FullHeadReply, HeadRequest
from dds.wire.log import (
    BODY_BYTES_MAX,
    LOG_PATH,
    Batch,
    FullLogReply,
    LogRequest,
    Report,
    charged_bytes,
    pack_ids,
    unpack_ids,
    verify_batch,
)
from dds.wire.manifest import Manifest
from dds.wire.standing import Standing

S = TypeVar("S")
T = TypeVar("T")
DISK_WAIT_S: Final = 120.0  # for the other stores, once enough have answered
ANCHORS_SAMPLED: Final = 32  # of each node, for the least width of a head
_ROUTE: Final = re.compile(r"(/v1/\w+)/?([^?]*)")


class _Share(NamedTuple):
    """Of an anchor."""

    width: int
    indices: bytes
    copies: int  # of each batch, if it is a log's


class _Responder:
    """One node's answers. It ignores what a request offers, such as a newer record. Its methods block."""

    def __init__(self, node: StoppedNode, network: str, others: Sequence[StoppedNode]) -> None:
        self.node = node
        self._network = network
        self._others = others

    @property
    def _store(self) -> ReadOnlyStore:
        if self.node.store is None:
            raise NotFoundError("its store is not there")
        return self.node.store

    def answer(self, path: str, headers: Mapping[str, str], body: bytes) -> bytes:
        """Raises NotFoundError for a route that no read depends on."""
        route = _ROUTE.match(path)
        match route.groups() if route else None:
            case "/v1/content", content:
                return encode(self._content(parse_cid(content)))
            case "/v1/segments", "":
                segments = decode(body, api.HoldingRequest).segments
                return encode(api.HoldingReply([self.indices(SegmentID(each)) for each in segments]))
            case "/v1/segments", name if held := self._store.encodings(segment := SegmentID(parse_id(name, "segment"))):
                return encode(
                    api.SegmentReply([raw for raw, _ in held[: api.ENCODINGS_PER_SEGMENT_MAX]], self.indices(segment))
                )
            case "/v1/fragments", root:
                return self._range(FragmentRoot(bytes.fromhex(root)), headers)
            case "/v1/read", "":
                return api.encode_frames([self._item(each) for each in decode(body, api.ReadRequest).items])
            case "/v1/leaves", "":
                asked = decode(body, api.LeavesRequest)
                return encode(api.LeavesReply(*self._store.read_leaves(FragmentRoot(asked.root), asked.first, asked.count)))
            case name, "" if name == HEADS_PATH:
                return encode(self._head(SegmentID(decode(body, HeadRequest).anchor)))
            case name, "" if name == LOG_PATH:
                return encode(self._log(decode(body, LogRequest)))
        raise NotFoundError("this store does not have it")

    def indices(self, segment: SegmentID) -> list[int]:
        with suppress(*DAMAGE):
            return sorted({index for _, indices in self._store.encodings(segment) for index in indices})
        return []

    def _content(self, content: CID) -> api.ContentReply:
        posts = _from_each([self.node.logs], lambda logs: (post for _, post in logs.posts(content, 1)))
        manifests = [] if self.node.store is None else served_manifests(self.node.store, content, b"")
        if not (manifests or posts):
            raise NotFoundError("this store has no manifest of it")
        return api.ContentReply(
            [*(each.manifest for each in posts), *manifests],
            [each.encoding for each in posts],
            [api.InlineFragment(each.root, each.fragment) for each in posts],
        )

    def _range(self, root: FragmentRoot, headers: Mapping[str, str]) -> bytes:
        return self._store.read_chosen(root, lambda size: (span := requested_span(headers, size)) and span[:2])[1]

    def _item(self, item: api.ReadItem) -> bytes | None:
        with suppress(*DAMAGE):
            return self._store.read(FragmentRoot(item.root), item.offset, item.length)
        return None

    def share_of(self, anchor: SegmentID) -> _Share | None:
        """A replica outlasts its share, and is of use without the store."""
        for raw, indices in [] if self.node.store is None else self.node.store.encodings(anchor):
            if (segment := open_segment(raw, anchor, self._network)) is not None:
                return _Share(segment.record.width, bytes(indices), segment.record.stripes[0].m + 1)
        seat = self._standing(anchor).seat
        return _Share(seat.width, bytes([seat.share]), seat.width - seat.quorum + 1) if seat and seat.width else None

    def head_widths(self) -> list[int]:
        shares = (self.share_of(each.anchor) for each in self.node.heads.first_due(ANCHORS_SAMPLED))
        return [each.width for each in shares if each]

    def _head(self, anchor: SegmentID) -> FullHeadReply:
        """A former holder shows its record, but claims the anchor only if nobody else does, as after its term."""
        key, replica = self.node.heads.get(anchor)
        width, indices, _ = self.share_of(anchor) or _Share(1 if key else 0, b"", 0)
        if not _holds(self.node, anchor) and any(_holds(each, anchor) for each in self._others):
            indices = b""
        promise, record = replica.promise.raw, replica.record.raw
        return FullHeadReply(width, indices, replica.joined, key, promise, record, self._standing(anchor))

    def _standing(self, anchor: SegmentID) -> Standing:
        """Only a holder that had caught up counts towards a quorum."""
        seat = self.node.heads.standing(anchor).seat or self.node.logs.standing(anchor).seat
        return Standing(is_sure=seat is not None and _holds(self.node, anchor), seat=seat)

    def _log(self, asked: LogRequest) -> FullLogReply:
        anchor = SegmentID(asked.anchor)
        if (share := self.share_of(anchor)) is None:
            return FullLogReply()
        logs = self.node.logs
        held = logs.held(anchor)
        variants = logs.variants(anchor) if asked.report == Report.LISTING else {}
        batches = list[Batch]()
        room = BODY_BYTES_MAX
        for batch in filter(None, (logs.batch(anchor, each) for each in unpack_ids(asked.fetch))):
            if batches and charged_bytes(batch.body) > room:
                break
            with suppress(FormatError):  # a reader stops at a damaged batch
                batches.append(verify_batch(held.key, self._network, batch).raw)
                room -= charged_bytes(batch.body)
        return FullLogReply(
            share.copies,
            held.joined,
            held.key,
            held.fence.raw,
            held.marks.raw,
            logs.tail(anchor),
            pack_ids(variants),
            tuple(batches),
            self._standing(anchor),
            variants=b"".join(variants.values()),
        )


def _holds(node: StoppedNode, anchor: SegmentID) -> bool:
    with suppress(*DAMAGE):
        return node.store is not None and bool(node.store.holds([anchor]))
    return False


def _from_each(sources: Iterable[S], read: Callable[[S], Iterable[T]]) -> list[T]:
    """One damaged node must not hide what the others have."""
    found = list[T]()
    for each in sources:
        with suppress(*DAMAGE):
            found += read(each)
    return found


class _StoreClient(PeerClient):
    def __init__(self, network: str, responders: Mapping[NodeID, _Responder]) -> None:
        super().__init__(None, network=network)
        self._responders = responders

    def known(self, node_id: NodeID) -> tuple[Address, ...]:
        return (("localhost", 0),) if node_id in self._responders else ()  # never dialled

    async def _connect(self, node_id: NodeID) -> None:
        pass

    async def _probe(self, node_id: NodeID, timeout_s: float) -> None:
        pass

    async def _exchange(
        self,
        peer: _Peer,
        method: str,
        path: str,
        headers: Mapping[str, str] | None,
        body: Payload | None,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None,
        cuts: Sequence[int] = (),
    ) -> Received:
        """A disk has no timeout: waiting for a slow one is better than giving up its data."""
        if (responder := self._responders.get(peer.node_id)) is None:
            raise PeerUnreachable("it is not among the given stores", peer=peer.text)
        try:
            reply = await finished(asyncio.to_thread(responder.answer, path, headers or {}, bytes(body or b"")))
        except DAMAGE as error:
            known = error if isinstance(error, DDSError) else CorruptError(f"its files are damaged: {error}")
            status = error_response(known).status
            raise PeerRefused(known.message, peer=peer.text, status=status, remote_code=known.code) from None
        self._presence.heard(peer.node_id)
        peer.traffic.received_bytes += len(reply)
        if flow is not None:
            flow.received_bytes += len(reply)
        return Received(206 if headers else 200, [reply[a:b] for a, b in pairwise([0, *cuts, len(reply)]) if a < len(reply)])


class _PatientConnections(Connections):
    def wait_s(self, local_s: float) -> float:
        """Every store answers in the end, and a slow one may be the only holder."""
        return local_s + DISK_WAIT_S


class StoreNetwork(Network):
    """It has no ledger. Every store is asked for everything, so it needs no provider index either."""

    def __init__(self, key: SigningKey, stores: Stores) -> None:
        super().__init__(key, ClientConfig(stores.network), stores.client)
        self.connections = _PatientConnections(stores.client, dict)
        self._responders = stores.responders

    async def refresh(self) -> None:
        pass

    def known_nodes(self) -> list[NodeID]:
        return list(self._responders)

    def storing_nodes(self) -> list[NodeID]:
        return list(self._responders)

    @property
    def is_small(self) -> bool:
        return True

    async def providers_in_dht(self, content: CID) -> ContentProviders:
        return ContentProviders(list(self._responders), [])

    async def segment_holders(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        def find() -> list[tuple[int, NodeID]]:
            return [(index, node) for node, each in self._responders.items() for index in each.indices(segment_id)]

        return await finished(asyncio.to_thread(find))


class Stores:
    """Create it with `open_stores`."""

    def __init__(self, network: str, nodes: Sequence[StoppedNode]) -> None:
        self.network = network
        self.warnings = [text for each in nodes for text in each.warnings]
        self.responders = {NodeID(sha256(b"%d" % at)): _Responder(each, network, nodes) for at, each in enumerate(nodes)}
        self.client = _StoreClient(network, self.responders)
        self._stores = [each.store for each in nodes if each.store is not None]

    @asynccontextmanager
    async def network_of(self, key: SigningKey) -> AsyncIterator[Network]:
        network = StoreNetwork(key, self)
        try:
            yield network
        finally:
            await network.stop()

    def heirs_of(self, account: bytes) -> set[bytes]:
        """The keys that have succeeded an account, as far as these nodes had learned it from the ledger. Blocks."""
        return {*_from_each(self._stores, lambda store: heirs_of(store, account))}

    def published_by(self, account: bytes) -> list[Manifest]:
        """Blocks."""
        return _from_each(self._stores, lambda store: store.published_by(account))

    def blind_spot(self) -> str:
        """Says why a head or log may exist although no store has it; empty if the absent nodes are too few for one. Blocks."""
        given = len({store.log.salt for store in self._stores})
        named = {*_from_each(self._stores, ReadOnlyStore.named_holders)}
        widths = _from_each(self.responders.values(), _Responder.head_widths)
        if len(named) - given < min(widths, default=1):
            return ""
        return f"these are {given} of at least {len(named)} nodes, so a key, a site or a log may exist that none of them holds"


@asynccontextmanager
async def open_stores(nodes: Sequence[NodeFiles], network: str, scratch: Path) -> AsyncIterator[Stores]:
    """`scratch`: an empty directory, for copies of the nodes' databases. Raises StorageError if that is not writable."""
    with ExitStack() as stack:
        opened = list[StoppedNode]()

        def open_next() -> None:
            opened.append(StoppedNode(nodes[len(opened)], scratch / str(len(opened))))
            stack.callback(opened[-1].close)

        for _ in nodes:
            await finished(asyncio.to_thread(open_next))
        stores = Stores(network, opened)
        async with stores.client:
            yield stores
