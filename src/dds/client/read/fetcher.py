"""Reads blocks from segments: plans and decodes stripe reads, checks each block's CID, and traces corrupt data to a node.

A block that matches its CID is correct, whoever sent it (docs/spec/reading.md). Otherwise each node that contributed is asked
for the leaves and Merkle paths of what it sent. A node is at fault if its leaves do not match the segment's record or differ
from what it sent before. If all proofs are valid, the encoding record is wrong and no node is blamed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from dds.client.discovery.holders import search_holders
from dds.client.discovery.network import Network
from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.discovery.retry import NONE, Retry, is_transient
from dds.client.discovery.rooms import find_room
from dds.client.discovery.segments import Segment
from dds.client.discovery.upkeep import is_resuming, metadata
from dds.client.read.early_blocks import EarlyBlocks
from dds.client.read.paid_before import PaidBefore
from dds.client.read.unpacking import StripeBytes, all_pieces, joined, pieces_of, take_blocks
from dds.client.results import Culprit
from dds.client.transfer.fragment import Downloader
from dds.client.transfer.ranges import read_together
from dds.client.transfer.stripe import Piece, StripeDownload
from dds.content.anchors import derive_block, find_anchor
from dds.erasure.layout import Layout, SlotRange
from dds.erasure.reed_solomon import decode
from dds.platforms.shielding import shielded
from dds.primitives.cid import cid_text
from dds.primitives.errors import DDSError, FormatError, IntegrityError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.units import LEAF_BYTES
from dds.protocol.download import SPLIT_BYTES_MIN, Ready, StripeRead, Stuck, Wanted, widen_for_decoding
from dds.protocol.lookup import Presence, after_failure
from dds.runtime.tasks import gather_all
from dds.transport.link import Operation
from dds.wire.rooms import Room
from dds.wire.segment import IndexEntry

log = logging.getLogger(__name__)
T = TypeVar("T")

LEAVES_TIMEOUT_S: Final = 5.0
PIECE_CACHE_BYTES_MAX: Final = 64 << 20
BATCH_ENDS_KEPT: Final = 2  # stripes; two batches run at once, and may end in either order
REREADS_MAX: Final = 8  # rereads after corrupt data, plus one for each parity fragment
INDEX_LEAD_BYTES: Final = 8 << 10  # read with the index on a distant link: the root block is stored just before it
GAPS_BYTES_MAX: Final = 4 << 20
SPARSE_GAP_BYTES_MAX: Final = 8 << 10
SPARSE_READS_AT_ONCE: Final = 8
RETRY_AFTER_FAILURE_S: Final = 1.0  # the unreachable nodes have been waited for; an outage of our own link still is
DECODE_IN_THREAD_BYTES: Final = 1 << 20
VERIFY_IN_THREAD_BYTES: Final = 2 << 20


class PieceCache:
    """Pieces fetched for decoding, by stripe, with LRU eviction. A sequential read returns to the same columns slot by slot, so
    without this each lost slot would cost k slots of traffic again. Segments are keyed by their encoding record, because the
    same indices mean other bytes under another record.
    """

    def __init__(self, bytes_max: int = PIECE_CACHE_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._stripes: dict[tuple[bytes, int], dict[tuple[int, int], Piece]] = {}
        self._turns: WeakValueDictionary[tuple[bytes, int], asyncio.Lock] = WeakValueDictionary()

    def turn(self, encoding: bytes, stripe: int) -> asyncio.Lock:
        """Reads that must decode the same stripe take turns."""
        return self._turns.setdefault((encoding, stripe), asyncio.Lock())

    def of(self, encoding: bytes, stripe: int) -> Iterable[Piece]:
        return self._stripes.get((encoding, stripe), {}).values()

    def keep(self, encoding: bytes, stripe: int, pieces: Iterable[Piece]) -> None:
        kept = self._stripes.pop((encoding, stripe), {})
        for piece in pieces:
            same = [each for each in kept.values() if each.index == piece.index]
            if not any(each.lo <= piece.lo and piece.hi <= each.hi for each in same):
                for each in same:
                    if piece.lo <= each.lo and each.hi <= piece.hi:
                        self._bytes -= len(kept.pop((each.index, each.lo)).data)
                kept[piece.index, piece.lo] = piece
                self._bytes += len(piece.data)
        self._stripes[encoding, stripe] = kept
        while self._bytes > self._bytes_max and len(self._stripes) > 1:
            self.drop(*next(iter(self._stripes)))

    def drop(self, encoding: bytes, stripe: int) -> None:
        for piece in self._stripes.pop((encoding, stripe), {}).values():
            self._bytes -= len(piece.data)


@dataclass(slots=True)
class Fetcher:
    """Reads blocks from segments, and counts decoded stripes and corrupt nodes."""

    network: Network
    patience: Retry = NONE
    decoded_stripes: int = 0
    stripe_bytes: int = field(init=False, default=0)  # of data in the first stripe of the segment that was read last
    pieces: PieceCache = field(default_factory=PieceCache)
    culprits: list[Culprit] = field(default_factory=list)
    downloader: Downloader = field(init=False)
    is_sequential: bool = field(init=False, default=False)  # the rest of a stripe will probably be read soon
    is_sparse: bool = field(init=False, default=False)  # what lies between the wanted blocks is probably on disk already
    failures: dict[Hashable, DDSError] | None = field(init=False, default=None)  # if set, see `unless_failed`
    _paid_before: PaidBefore = field(init=False)
    _early: list[EarlyBlocks] = field(init=False, default_factory=list)
    _decoded: dict[bytes, int] = field(init=False, default_factory=dict)  # by segment, a bit for each stripe
    _batch_ends: list[tuple[bytes, int]] = field(init=False, default_factory=list)
    _unpacking: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)  # unpacking needs memory beyond the window

    def __post_init__(self) -> None:
        self.downloader = Downloader(self.network, Operation(waiting=self.patience.tell))
        self._paid_before = PaidBefore(self.network)
        if self.patience.limit_s:
            self.patience = replace(self.patience, link=self.network.client.link)

    async def unless_failed(self, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        """Run `read`. A get that goes on after failures tries each only once: it may take minutes, and concern many files."""
        if self.failures is None:
            return await read()
        if key in self.failures:
            raise copy(self.failures[key])
        try:
            return await read()
        except (NotFoundError, NotEnoughFragments, IntegrityError) as error:
            self.failures[key] = copy(error)  # without the traceback, which refers to downloaded data
            self.patience = replace(self.patience, limit_s=min(self.patience.limit_s, RETRY_AFTER_FAILURE_S))
            raise

    async def blocks(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[bytes]:
        """Return the verified blocks of `entries`, in order.

        Raises:
            NotEnoughFragments: fewer than k fragments of some stripe are available.
            IntegrityError: the nodes are honest, but the encoding record or index is wrong.
        """
        return [block for block, _ in await self._both(segment, entries)]

    async def stored(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[bytes | memoryview]:
        """Like `blocks`, but return the verified blocks in their stored, possibly compressed, form."""
        return [stored for _, stored in await self._both(segment, entries)]

    async def _both(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[tuple[bytes, bytes | memoryview]]:
        def derive(room: Room) -> list[tuple[bytes, bytes | memoryview]]:
            return [(block, block) for block in (derive_block(room, entry) for entry in entries)]

        return await self._read_or_derive(segment, lambda: self._read_both(segment, entries), derive)

    async def _read_or_derive(self, segment: Segment, read: Callable[[], Awaitable[T]], derive: Callable[[Room], T]) -> T:
        """Read from fragments, or derive the data if the segment is a room. A failed read may find new holders that name a
        room.
        """
        if (room := await find_room(self.network, segment)) is None:
            try:
                return await read()
            except NotEnoughFragments:
                if (room := await find_room(self.network, segment)) is None:
                    raise
        return await asyncio.to_thread(derive, room)

    async def _read_both(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[tuple[bytes, bytes | memoryview]]:
        self.stripe_bytes = segment.record.stripes[0].data_bytes
        found: dict[int, tuple[bytes, bytes | memoryview]] = {}
        slot_bytes = max(shape.slot_bytes for shape in segment.record.stripes)
        groups = iter(neighbours(entries, slot_bytes, SPARSE_GAP_BYTES_MAX if self.is_sparse else GAPS_BYTES_MAX))

        async def read() -> None:
            for group in groups:
                found.update(zip(group, await self._neighbours(segment, [entries[at] for at in group]), strict=True))

        await (gather_all([read() for _ in entries[:SPARSE_READS_AT_ONCE]]) if self.is_sparse else read())
        return [found[at] for at in range(len(entries))]

    async def _neighbours(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[tuple[bytes, bytes | memoryview]]:
        """`entries` must be in offset order."""
        plans = list(map(Layout.of(segment.record).locate_entry, entries))
        verified: list[tuple[bytes, bytes | memoryview]] = []
        for attempt in range(_reads_max(segment)):
            stripes = await self._watched_stripes(segment, entries, plans)
            if sum(entry.raw_bytes for entry in entries) >= VERIFY_IN_THREAD_BYTES:
                async with self._unpacking:
                    found = await asyncio.to_thread(take_blocks, stripes, entries, plans)
            else:
                found = take_blocks(stripes, entries, plans)
            verified += found
            if len(found) == len(entries):
                return verified
            entries, plans = entries[len(found) :], plans[len(found) :]
            # A proof is as large as its data, so check only the bad block at first. A second failure means more bad nodes.
            suspects = all_pieces(stripes) if attempt else pieces_of(stripes, plans[0])
            await self._convict(segment, stripes, suspects, f"block {cid_text(entries[0].cid)}")
        raise IntegrityError(f"segment {id_text(segment.segment_id)} returned corrupt data {_reads_max(segment)} times")

    @metadata
    async def index(self, segment: Segment, lead_bytes: int = 0) -> bytes:
        """Load the segment's index, verified against its ID, and return its bytes. The `lead_bytes` before it are cached."""
        raw = await self._read_or_derive(
            segment, lambda: self._read_index(segment, lead_bytes), lambda room: find_anchor(room).index_raw
        )
        if segment.room is not None:
            segment.accepts_index(raw)
        return raw

    async def _read_index(self, segment: Segment, lead_bytes: int) -> bytes:
        record = segment.record
        lead = lead_bytes or (INDEX_LEAD_BYTES if self.network.connections.is_distant else 0)
        if lead:  # within the same slot, so that no other node is asked
            lead = min(lead, Layout.of(record).locate(record.index_offset, record.data_bytes)[0].lo)
        plan = Layout.of(record).locate(record.index_offset - lead, record.data_bytes)
        for _ in range(_reads_max(segment)):
            stripes = await self._stripes(segment, [plan])
            raw = joined(stripes, plan)
            if segment.accepts_index(raw[lead:]):
                if lead:
                    self.pieces.keep(segment.encoding, min(stripes), stripes[min(stripes)].pieces)
                return bytes(raw[lead:])
            await self._convict(segment, stripes, all_pieces(stripes), "the segment index")
        raise IntegrityError(f"segment {id_text(segment.segment_id)} returned a corrupt index {_reads_max(segment)} times")

    # -- stripes ----------------------------------------------------------------------------------------------------------

    async def stripe_data(self, segment: Segment, number: int) -> bytes:
        """Return all the data of one stripe, unverified. Raises NotEnoughFragments."""
        layout = Layout.of(segment.record)
        plan = layout.locate(*layout.stripe_range(number))
        return bytes(joined(await self._stripes(segment, [plan]), plan))

    async def _watched_stripes(
        self, segment: Segment, entries: Sequence[IndexEntry], plans: Sequence[Sequence[SlotRange]]
    ) -> dict[int, StripeBytes]:
        early = EarlyBlocks(segment.encoding, entries, plans)
        self._early.append(early)
        try:
            return await self._stripes(segment, plans)
        finally:
            self._early.remove(early)

    def _arrived(self, encoding: bytes, stripe: int, piece: Piece) -> None:
        for early in () if self.downloader.is_bulk() else self._early:
            early.arrived(encoding, stripe, piece)

    async def _stripes(self, segment: Segment, plans: Sequence[Sequence[SlotRange]]) -> dict[int, StripeBytes]:
        """Fetch the columns that contain these ranges, by stripe."""
        wanted: dict[int, dict[int, tuple[int, int]]] = {}
        for plan in plans:
            for part in plan:
                lo, hi = wanted.setdefault(part.stripe, {}).get(part.slot, (part.lo, part.hi))
                wanted[part.stripe][part.slot] = (min(lo, part.lo), max(hi, part.hi))
        wants = {number: [Wanted(slot, lo, hi) for slot, (lo, hi) in sorted(slots.items())] for number, slots in wanted.items()}
        ahead = await self._ahead(segment, wants) if len(wants) > 1 and self.downloader.is_bulk() else {}
        reads = [self._stripe(segment, number, slots, ahead.get(number, ())) for number, slots in wants.items()]
        stripes = dict(zip(wants, await gather_all(reads), strict=True))
        if wants and self.downloader.is_bulk():
            self._drop_passed([(segment.encoding, number) for number in sorted(wants)])
        return stripes

    def _drop_passed(self, stripes: list[tuple[bytes, int]]) -> None:
        """A bulk read never returns to a stripe. Only a batch's last stripe is kept briefly, for the next batch."""
        self._batch_ends.append(stripes.pop())
        passed, self._batch_ends = self._batch_ends[:-BATCH_ENDS_KEPT], self._batch_ends[-BATCH_ENDS_KEPT:]
        for stripe in {*stripes, *passed} - {*self._batch_ends[-1:]}:
            self.pieces.drop(*stripe)

    async def _ahead(self, segment: Segment, wants: dict[int, list[Wanted]]) -> dict[int, list[Piece]]:
        """Prefetch pieces of several stripes with one request per node. Skips partial stripes that must be decoded, because
        reads of their other parts need the same pieces and take turns.
        """
        plans = {}
        for number, wanted in wants.items():
            plan = self._plan(segment, number, wanted)
            is_direct = plan.doubtful.isdisjoint(want.slot for want in wanted)
            if plan.k > 1 and (is_direct or len(wanted) == plan.k) and not self._at_hand(segment, number):
                plans[number] = plan
        return await read_together(self.downloader, segment.record, plans)

    async def _stripe(self, segment: Segment, number: int, wanted: list[Wanted], ahead: Sequence[Piece]) -> StripeBytes:
        """Read columns of a stripe, retrying if unreachable nodes would make up k fragments."""
        read = partial(self._any_stripe, segment, number, wanted, ahead)
        key = segment.segment_id, hash(segment.encoding), number, *(want.slot for want in wanted)
        return await self.unless_failed(key, lambda: self.patience.run(read, _silence))

    async def _any_stripe(self, segment: Segment, number: int, wanted: list[Wanted], ahead: Sequence[Piece]) -> StripeBytes:
        """Read from the known holders and, if they are too few, search for others."""
        try:
            return await self._known_stripe(segment, number, wanted, ahead)
        except NotEnoughFragments:
            if not await self._search(segment):
                raise
            return await self._known_stripe(segment, number, wanted, ahead)

    async def _search(self, segment: Segment) -> bool:
        """Search for more holders, once per segment, and return whether any was found."""
        if segment.search is None:
            segment.search = asyncio.create_task(search_holders(self.network, segment))
        return await shielded(segment.search)

    async def _known_stripe(self, segment: Segment, number: int, wanted: list[Wanted], ahead: Sequence[Piece]) -> StripeBytes:
        machine = self._plan(segment, number, wanted)
        if is_resuming() and (machine.k == 1 or not machine.doubtful.isdisjoint(range(machine.k))):  # there is a choice
            indices = (each.index for each in segment.record.records[number] if each.index not in machine.doubtful)
            await self._paid_before.ask(node for index in indices for node in segment.holders_of(index))
            machine = self._plan(segment, number, wanted)
        if machine.doubtful.isdisjoint(want.slot for want in wanted) and not self._decodes_soon(segment, machine):
            return await self._read(segment, number, machine, ahead)
        turn = self.pieces.turn(segment.encoding, number)
        waits = turn.locked()
        async with turn:  # the previous read may have fetched these pieces, or found hung nodes
            return await self._read(segment, number, self._plan(segment, number, wanted) if waits else machine, ahead)

    def _plan(self, segment: Segment, number: int, wanted: list[Wanted]) -> StripeRead:
        """Plan a stripe read from the current holders and their ranking."""
        shape = segment.record.stripes[number]
        ranking, now = self.network.ranking, asyncio.get_running_loop().time()
        width = shape.k + shape.m
        holders = {i: segment.holders_of(i) for i in range(width)}
        for nodes in holders.values():
            if len(nodes) > 1:
                nodes.sort(key=lambda node: ranking.avoided(node, now))
        doubtful = frozenset(i for i, nodes in holders.items() if not nodes or ranking.avoided(nodes[0], now))
        ranked = range(shape.k if shape.k > 1 else 0, width)
        speed = {i: ranking.expected_s(holders[i][0]) if holders[i] else 0.0 for i in ranked}
        preference = sorted(ranked, key=speed.__getitem__) if shape.k > 1 else self._copies(width, speed)
        if is_resuming():
            rows = segment.record.records[number]
            preference.sort(key=lambda i: not (holders[i] and self._paid_before.has(holders[i][0], rows[i].root)))
        if self.is_sequential:  # the data slots are needed anyway, and a begun fragment only has to be completed
            begun = {piece.index for piece in self.pieces.of(segment.encoding, number)}
            preference = [*range(ranked.start), *sorted(preference, key=lambda index: index not in begun)]
            wanted = widen_for_decoding(wanted, doubtful)
        return StripeRead(shape.k, shape.m, wanted, holders, doubtful, preference)

    def _decodes_soon(self, segment: Segment, machine: StripeRead) -> bool:
        if not self.is_sequential or machine.k == 1:
            return False
        # A dead holder is not doubtful while it gets another chance.
        return segment.segment_id in self._decoded or not machine.doubtful.isdisjoint(range(machine.k))

    def _keep_direct(self, segment: Segment, number: int, machine: StripeRead, pieces: list[Piece]) -> None:
        """Cache what a later batch would download again: the input of its decoding, or a large block inside its range.

        A file's root is read before its leaves, and in private content that takes a whole chunk.
        """
        if not self._decodes_soon(segment, machine):
            if not self.is_sequential or self.downloader.is_bulk():
                return
            slot_bytes = segment.record.stripes[number].slot_bytes
            pieces = [each for each in pieces if each.lo and each.hi < slot_bytes and len(each.data) >= SPLIT_BYTES_MIN]
        if pieces:
            self.pieces.keep(segment.encoding, number, pieces)

    async def _read(self, segment: Segment, number: int, machine: StripeRead, ahead: Sequence[Piece]) -> StripeBytes:
        at_hand = self._at_hand(segment, number, ahead)
        download = StripeDownload(self.downloader, segment.record.records[number], machine, at_hand)
        download.on_piece = partial(self._arrived, segment.encoding, number)
        outcome = await download.run()
        pieces, download.pieces = download.pieces, {}  # the traceback of a failure refers to the download: a reference cycle
        if isinstance(outcome, Stuck):
            silent = {index for (index, _), error in download.failures.items() if is_transient(error)}
            unknown = {index for (index, _), error in download.failures.items() if after_failure(error) is Presence.UNKNOWN}
            raise self._stuck(segment, number, outcome, len(silent), len(unknown))
        self._keep_direct(segment, number, machine, [pieces[ticket] for ticket in outcome.direct.values()])
        stripe = await self._decode(segment, number, outcome, pieces)
        if self.is_sequential:  # slots that were decoded, cached or read from another copy have not arrived as such
            for slot, (lo, data) in stripe.slots.items():
                download.on_piece(Piece(slot, stripe.pieces[0].node, lo, data))
        return stripe

    async def _decode(self, segment: Segment, number: int, ready: Ready, pieces: dict[int, Piece]) -> StripeBytes:
        out = StripeBytes(pieces=[pieces[ticket] for ticket in {*ready.direct.values(), *ready.sources.values()}])
        for slot, ticket in ready.direct.items():
            out.slots[slot] = (pieces[ticket].lo, pieces[ticket].data)
        if not ready.missing:
            return out
        self.pieces.keep(segment.encoding, number, [pieces[t] for t in ready.sources.values()])
        have = {}
        for index, ticket in ready.sources.items():
            piece = pieces[ticket]
            have[index] = memoryview(piece.data)[ready.lo - piece.lo : ready.hi - piece.lo]
        k, m = segment.record.stripes[number].k, segment.record.stripes[number].m
        if k * (ready.hi - ready.lo) >= DECODE_IN_THREAD_BYTES:
            columns = await asyncio.to_thread(decode, k, m, have, ready.missing)
        else:
            columns = decode(k, m, have, ready.missing)
        for slot in ready.missing:
            out.slots[slot] = (ready.lo, columns[slot])
        out.decoded = k > 1
        if out.decoded:
            before = self._decoded.get(segment.segment_id, 0)
            self._decoded[segment.segment_id] = before | 1 << number
            self.decoded_stripes += not before >> number & 1  # a stripe may be decoded in several parts
        return out

    def _stuck(self, segment: Segment, number: int, stuck: Stuck, silent: int, unknown: int) -> NotEnoughFragments:
        names = self.network.describe
        where = []
        for index in range(len(segment.record.records[number])):
            rows = stuck.tried.get(index)
            if rows is not None:
                seen = [f"{names(node)} ({why})" for node, why in dict(rows).items()]  # the last reason per node
                where.append(f"{index} at " + (", ".join(seen) or "no known node"))
        short = stuck.need - stuck.have
        return NotEnoughFragments(
            f"too few nodes answer to read this now: only {stuck.have} of the {stuck.need} required fragments are available, "
            f"{short} too few (segment {id_text(segment.segment_id)[:16]}, stripe {number}). Missing: " + "; ".join(where),
            hint="restart some of these nodes or wait for them, then run the same command again",
            have=stuck.have,
            need=stuck.need,
            missing=short,
            silent=silent,
            unknown=unknown,
        )

    def _at_hand(self, segment: Segment, number: int, ahead: Sequence[Piece] = ()) -> list[Piece]:
        """Return `ahead`, pieces cached by earlier decodes of the stripe, and small fragments that came with the manifest."""
        pieces = [*ahead, *self.pieces.of(segment.encoding, number)]
        for record in segment.record.records[number] if segment.inline else ():
            if record.root in segment.inline:
                pieces.append(Piece(record.index, segment.inline[record.root][0], 0, segment.inline[record.root][1]))
        return [piece for piece in pieces if piece.node not in segment.shunned]

    def _copies(self, width: int, speed: dict[int, float]) -> list[int]:
        """Order full copies fastest first, rotating among equals so that one node does not serve every small read."""
        self.network.turn += 1
        turn = self.network.turn
        return sorted(range(width), key=lambda index: (round(speed[index], 3), (index + turn) % width))

    # -- tracing corrupt data ---------------------------------------------------------------------------------------------

    async def _convict(self, segment: Segment, stripes: Iterable[int], pieces: Sequence[tuple[int, Piece]], what: str) -> None:
        """Find and shun the nodes that sent corrupt `pieces` (by stripe). Returns if a new read may succeed.

        Raises:
            IntegrityError: every piece matches the record, so the record is wrong.
        """
        verdicts = await gather_all([self._check(segment, number, piece) for number, piece in pieces])
        unproven = False
        for number in stripes:
            self.pieces.drop(segment.encoding, number)
        for (_, piece), verdict in zip(pieces, verdicts, strict=True):
            if verdict is None:
                continue
            unproven = True
            if verdict:
                self.network.lied(piece.node)
                if all(culprit.node != piece.node for culprit in self.culprits):
                    self.culprits.append(Culprit(piece.node, verdict))
                    log.warning("node %s sent wrong bytes: %s", id_text(piece.node), verdict)
            segment.shun(piece.node)
        if not unproven:
            raise IntegrityError(
                f"{what} does not match the record of segment {id_text(segment.segment_id)}: the segment was encoded "
                "incorrectly, the nodes are not at fault"
            )

    async def _check(self, segment: Segment, number: int, piece: Piece) -> str | None:
        """Return None if the piece is correct, the reason if the node is at fault, or "" if it gave no proof."""
        record = segment.record.records[number][piece.index]
        first, last = piece.lo // LEAF_BYTES, (piece.lo + len(piece.data) - 1) // LEAF_BYTES
        client, count = self.network.client, last - first + 1
        try:
            reply = await leaves_of(client, piece.node, record.root, first, count, timeout_s=LEAVES_TIMEOUT_S)
        except FormatError:
            return "sent a malformed proof"
        except DDSError:
            return ""
        if not are_proven(reply, record, first, count):
            return f"leaves of fragment {record.root.hex()[:16]} do not match its root"
        offset = piece.lo - first * LEAF_BYTES
        if b"".join(reply.leaves)[offset : offset + len(piece.data)] != piece.data:
            return f"sent data for fragment {record.root.hex()[:16]} that does not match its proof"
        return None


def _reads_max(segment: Segment) -> int:
    return REREADS_MAX + max(shape.m for shape in segment.record.stripes)


def _silence(error: UnavailableError) -> str | None:
    """Describe the unreachable nodes, if the stripe would be readable with them."""
    silent, missing = error.fields.get("silent"), error.fields.get("missing")
    if not isinstance(silent, int) or not isinstance(missing, int) or silent < missing:
        return None
    return f"{silent} unreachable nodes"


def neighbours(entries: Sequence[IndexEntry], slot_bytes: int, gaps_bytes_max: int = GAPS_BYTES_MAX) -> list[list[int]]:
    """Group the entries to fetch together, by position in `entries`. A slot is read from its first wanted byte to its last, so
    the gaps between blocks are downloaded too. A group has at most about `gaps_bytes_max` of gaps.
    """
    groups: list[list[int]] = []
    gaps, end = 0, 0
    for at in sorted(range(len(entries)), key=lambda at: entries[at].offset):
        gap = max(0, entries[at].offset - end)
        gaps += gap if gap < slot_bytes else 0  # a larger gap is in another slot
        if not groups or gaps > gaps_bytes_max:
            groups.append([])
            gaps = 0
        groups[-1].append(at)
        end = entries[at].offset + entries[at].stored_bytes
    return groups
