"""Admission control on a paid node: it stores only shares that the ledger assigned to it.

A commit carries a ticket: ledger entries with proofs that lead to a head signed by a ledger host. The node therefore needs no
ledger request during a write. This module decides whether a ticket is valid for this node, writer, size and time.

- New segment: the ticket has the reservation and the paying contract. Anyone can obtain that proof, so only the contract's
publisher may use it. It stays valid for over an epoch even if the reservation is used or cancelled, but admits only one share
of one segment here.
- Repair: the ticket has the segment's entry, which assigns the index to this node. Anyone may present it, because the entry
names the encoding and the bytes can be verified. A few repairers get the quota of paying peers.
- Move: the same entry, with a lease that names this node. Only the mover may use it, for one share of the encoding record that
the publisher signed, or for a room the one that the ledger derived.
- Repair during an outage: the segment's last entry, and two that show the writer to be a node. `provisional` decides the rest.

Source: docs/spec/wire.md, "Tickets".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

import msgspec
from cachetools import FIFOCache

from dds.erasure.geometry import built_in_contracts
from dds.ledger import rent
from dds.ledger.awaited import awaited
from dds.ledger.outages import provisional_contract
from dds.ledger.records import (
    CONTRACTS,
    NODES,
    NUMBERS,
    RESERVATIONS,
    SEGMENTS,
    Assignment,
    Holding,
    Lease,
    NodeStatus,
    Reservation,
    Segment,
    Table,
    V,
    contract_id,
    number_key,
    receipt_contract,
    room_of,
)
from dds.ledger.rules.room_widening import is_widening
from dds.ledger.tiering import open_lease
from dds.ledger.tree import verify_proof
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, FormatError, PaymentRequired, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID
from dds.primitives.units import KIB, RECORD_BYTES_MAX
from dds.wire.api import CommitRequest
from dds.wire.codec import decode
from dds.wire.ledger_api import EntriesReply, Head, ProvenEntry
from dds.wire.receipts import CONTRACT_BYTES_MAX
from dds.wire.rooms import is_blank, room_named, room_terms
from dds.wire.segment import ENCODING_TAG, ENCODING_VERSION, EncodingRecord, decode_encoding
from dds.wire.signed import Signed, open_signed

TICKET_BYTES_MAX: Final = 64 * KIB
TICKET_MS_MAX: Final = 10 * 60_000  # the maximum age of its head, beyond one epoch
RESERVATIONS_REMEMBERED_MAX: Final = 4096
ASK_AGAIN_MS: Final = 60_000
KEYS_REMEMBERED_MAX: Final = 16_384
PROVISIONAL_ENTRIES: Final = 3  # in a ticket for a repair during an outage
REPAIRERS_MAX: Final = 4  # per share, with a payer's quota; anyone can claim to be a repairer
REPAIRS_REMEMBERED_MAX: Final = 4096


class Admitted(NamedTuple):
    """`pays`: the writer gets the staging quota of paying peers."""

    bytes_max: int  # the most that may be committed
    pays: bool = True


class Provisional(Protocol):
    """Both methods raise PaymentRequired to refuse."""

    def require_outage(self, head: Head) -> None: ...

    async def admit(self, segment_id: SegmentID, entry: Segment, index: int) -> None: ...


class Admission:
    """Checks each commit on the event loop, before the store sees it."""

    def __init__(self, ledger: LedgerClient, node_id: NodeID, now_ms: Callable[[], int]) -> None:
        self._ledger, self._node_id, self._now_ms = ledger, node_id, now_ms
        self.provisional: Provisional | None = None
        self._number: int | None = None
        self._rollbacks = 0  # the ledger's rollback count when the node's number was fetched
        self._asking = asyncio.Lock()
        self._without = FIFOCache[NodeID, int](KEYS_REMEMBERED_MAX)  # keys without a reservation, and when they were checked
        self._used = FIFOCache[tuple[bytes, bytes, int], bytes](RESERVATIONS_REMEMBERED_MAX)  # reservation -> hash of its share
        self._repairers = FIFOCache[tuple[bytes, int, int], set[NodeID]](REPAIRS_REMEMBERED_MAX)  # by segment, index and draw

    async def check(self, writer: NodeID, commit: CommitRequest, ticket: bytes) -> Admitted:
        """Admit a commit by `writer` under the reservation that prefixes `commit.contract`, or a repair of this node's share.
        Idempotent.

        Raises:
            PaymentRequired: the ticket is missing or invalid; the message says why.
            UnavailableError: the ledger, which is asked once for this node's number, is unreachable.
        """
        if is_for_repair(ticket):
            return await self._check_repair(writer, commit, ticket)
        identifier = commit.contract[:ID_BYTES]
        admitted = await self.show(writer, identifier, ticket)
        self._check_blank(commit)
        entry = decode(ticket, EntriesReply, max_bytes=TICKET_BYTES_MAX).entries[0].value  # a restored ledger uses ids again
        self._use(identifier, sha256(entry or b""), commit)
        return admitted

    def _check_blank(self, commit: CommitRequest) -> None:
        """Require a blank record for a new room, so that an empty share cannot block one with fragments."""
        if (room := room_named(commit.contract)) is not None:
            record, _ = _opened(commit.encoding, self._ledger.network)
            if not is_blank(room.key, record.stripes, record.root()):
                raise PaymentRequired("the encoding record of a new room must be blank")

    def _use(self, identifier: bytes, made: bytes, commit: CommitRequest) -> None:
        """A reservation or lease admits one share here. `made` distinguishes two with the same ID."""
        share = sha256(commit.index.to_bytes(8, "big", signed=True) + commit.encoding)
        if self._used.setdefault((identifier, made, self._ledger.rollbacks), share) != share:
            raise PaymentRequired("the reservation was already used for another share on this node")

    async def show(self, writer: NodeID, identifier: bytes, ticket: bytes) -> Admitted:
        """Whether `writer` may commit here under a reservation, or repair a segment. Raises as `check` does."""
        if is_for_repair(ticket):
            return await self._show_repair(writer, identifier, ticket)
        return Admitted((await self._own_reservation(writer, identifier, ticket)).fragment_bytes_max)

    async def selection(self, writer: NodeID, identifier: bytes, ticket: bytes) -> tuple[Reservation, list[NodeID]]:
        """Return a reservation of `writer` that names this node, and all its nodes. Raises as `check` does."""
        reservation = await self._own_reservation(writer, identifier, ticket)
        return reservation, await self._ledger.node_ids([*reservation.chosen, *reservation.spares])

    async def _own_reservation(self, writer: NodeID, identifier: bytes, ticket: bytes) -> Reservation:
        head, reservation = await self._open(identifier, ticket, writer)
        number = await self._own_number()
        if number not in reservation.chosen and number not in reservation.spares:
            raise PaymentRequired("this node was not selected for the reservation")
        if head.epoch >= reservation.expires_epoch:
            raise PaymentRequired("the reservation has expired", hint="make a new one")
        return reservation

    # -- repairs ----------------------------------------------------------------------------------------------------------

    async def _check_repair(self, writer: NodeID, commit: CommitRequest, ticket: bytes) -> Admitted:
        try:
            record, payload_hash = _opened(commit.encoding, self._ledger.network)
        except FormatError as error:
            raise PaymentRequired(f"invalid encoding record: {error}") from None
        segment_id = record.segment_id
        if _entry_count(ticket) == PROVISIONAL_ENTRIES and self.provisional is not None:
            segment = await self._open_provisional(self.provisional, writer, segment_id, ticket)
            if (payload_hash, commit.contract) != (segment.encoding_hash, provisional_contract(segment)):
                raise PaymentRequired("the commit does not match the ledger's last entry of the segment")
            await self.provisional.admit(segment_id, segment, commit.index)
            return Admitted(rent.stripes_bytes(segment.stripes, commit.index))
        head, segment = await self._open_segment(segment_id, ticket)
        if segment.tiering is not None and segment.encoding_hash != payload_hash == segment.tiering.other.encoding_hash:
            admitted = await self._admit_move(writer, commit.contract[:ID_BYTES], head, segment)
            signature = decode(commit.encoding, Signed, max_bytes=len(commit.encoding)).signature
            if signature != segment.tiering.other.signature and not is_widening(segment):
                raise PaymentRequired("the encoding record is not signed by the publisher")
            self._check_blank(commit)
            self._use(commit.contract[:ID_BYTES], payload_hash, commit)
            return admitted
        index, own = await self._own_share(head, segment)
        if commit.index != index:
            raise PaymentRequired(f"the ledger assigns this node index {index} of the segment, not {commit.index}")
        if payload_hash != segment.encoding_hash:
            raise PaymentRequired("the ledger has a different encoding of the segment")
        if commit.contract[:ID_BYTES] != receipt_contract(segment.reservation, own.draw):
            raise PaymentRequired("the commit does not refer to the selection that assigned the index to this node")
        if commit.contract[CONTRACT_BYTES_MAX:] != room_terms(room_of(segment)):
            raise PaymentRequired("the commit and the ledger disagree on whether the segment is a room")
        return self._admitted(writer, segment_id, segment, index, own)

    async def _show_repair(self, writer: NodeID, identifier: bytes, ticket: bytes) -> Admitted:
        """`identifier` is the ID of the segment or of its lease."""
        if _entry_count(ticket) == PROVISIONAL_ENTRIES and self.provisional is not None:
            segment = await self._open_provisional(self.provisional, writer, identifier, ticket)
            return Admitted(rent.stripes_bytes(segment.stripes, 0))
        if (lease := _claimed_lease(ticket)) is not None and lease.identifier == identifier:
            return await self._admit_move(writer, identifier, *await self._open_segment(lease.segment_id, ticket))
        head, segment = await self._open_segment(identifier, ticket)
        return self._admitted(writer, identifier, segment, *await self._own_share(head, segment))

    async def _open_provisional(self, provisional: Provisional, writer: NodeID, segment_id: bytes, ticket: bytes) -> Segment:
        try:
            head, (entry, number, node) = await self._verify_ticket(ticket)
            segment = _proven(entry, SEGMENTS, segment_id, head)
            member = _proven(node, NODES, number_key(_proven(number, NUMBERS, writer, head).number), head)
        except (FormatError, ValueError, msgspec.MsgspecError) as error:
            raise PaymentRequired(f"invalid ticket: {error}") from None
        if member.status == NodeStatus.FAULTED or not segment.sponsors:
            raise PaymentRequired("the writer is no node in good standing, or the segment was not paid for")
        provisional.require_outage(head)
        return segment

    async def _admit_move(self, writer: NodeID, identifier: bytes, head: Head, segment: Segment) -> Admitted:
        lease = open_lease(segment, head.epoch)
        if segment.tiering is None or lease is None or (lease.identifier, lease.mover) != (identifier, writer):
            raise PaymentRequired("the writer has no open lease to move the segment")
        if await self._own_number() not in (*lease.chosen, *lease.spares):
            raise PaymentRequired("this node was not selected for the move")
        return Admitted(rent.stripes_bytes(segment.tiering.other.stripes, 0))

    def _admitted(self, writer: NodeID, segment_id: bytes, segment: Segment, index: int, own: Assignment) -> Admitted:
        """Admit the bytes of all stripes: a share is stored complete, even if some stripes are no longer paid for."""
        bytes_max = rent.stripes_bytes(segment.stripes, index)
        if own.state != Holding.PENDING:
            return Admitted(bytes_max, pays=False)
        known = self._repairers.setdefault((segment_id, index, own.draw), set())
        if len(known) < REPAIRERS_MAX:
            known.add(writer)
        return Admitted(bytes_max, writer in known)

    async def _own_share(self, head: Head, segment: Segment) -> tuple[int, Assignment]:
        """Return the index that the ledger assigns to this node, with or without a receipt."""
        number = await self._own_number()
        for index, each in awaited(segment).items():
            if each.node == number:
                if head.epoch >= each.expires_epoch:
                    raise PaymentRequired("the node selection has expired", hint="request a new selection")
                return index, each
        for index, each in enumerate(segment.assignments):
            if each.node == number and each.state != Holding.FREED:
                return index, each
        raise PaymentRequired("the ledger assigns no part of the segment to this node")

    async def _open_segment(self, segment_id: bytes, ticket: bytes) -> tuple[Head, Segment]:
        try:
            head, (entry,) = await self._verify_ticket(ticket)
            segment = _proven(entry, SEGMENTS, segment_id, head)
        except (FormatError, ValueError, msgspec.MsgspecError) as error:
            raise PaymentRequired(f"invalid ticket: {error}") from None
        self._check_age(head)
        return head, segment

    # -- parts ------------------------------------------------------------------------------------------------------------

    async def has_reserved(self, key: NodeID) -> bool:
        """Whether this key has an open reservation in a named class. This recognizes clients that show their ticket only at the
        commit. A negative answer is cached for ASK_AGAIN_MS.

        Raises:
            DDSError: the ledger is unreachable.
        """
        now_ms = self._now_ms()
        if now_ms - self._without.get(key, -ASK_AGAIN_MS) < ASK_AGAIN_MS:
            return False
        found = await self._ledger.find_many([(CONTRACTS, contract_id(key, name)) for name in built_in_contracts()])
        if any(contract is not None and contract.reserved > 0 for contract in found):
            return True
        self._without[key] = now_ms
        return False

    async def _open(self, identifier: bytes, ticket: bytes, writer: NodeID) -> tuple[Head, Reservation]:
        if not ticket:
            raise PaymentRequired("this is a paid node: a commit needs a reservation ticket")
        try:
            head, (reserved, paying) = await self._verify_ticket(ticket)
            reservation = _proven(reserved, RESERVATIONS, identifier, head)
            contract = _proven(paying, CONTRACTS, reservation.contract, head)
        except (FormatError, ValueError, msgspec.MsgspecError) as error:
            raise PaymentRequired(f"invalid ticket: {error}") from None
        if contract.publisher != writer:
            raise PaymentRequired("the reservation belongs to another publisher", hint="upload with the key that pays")
        self._check_age(head)
        self._ledger.note_shown(head)
        return head, reservation

    async def _verify_ticket(self, ticket: bytes) -> tuple[Head, list[ProvenEntry]]:
        """Verify that this node's ledger signed the ticket, and return its entries.

        Raises:
            FormatError: the ticket is malformed.
        """
        reply = decode(ticket, EntriesReply, max_bytes=TICKET_BYTES_MAX)
        head = await self._ledger.presented_head(reply.head)
        if head is None:
            hint = "compare what 'dds ledger hosts' shows here and on that node; its ledger_hosts must list every founder"
            raise PaymentRequired("the ticket is not signed by this node's ledger", hint=hint)
        return head, reply.entries

    def _check_age(self, head: Head) -> None:
        if abs(self._now_ms() - head.time_ms) > TICKET_MS_MAX + head.epoch_ms:  # an idle ledger has one block per epoch
            raise PaymentRequired("the ticket is too old", hint="request a new ticket from the ledger, and check both clocks")

    async def _own_number(self) -> int:
        async with self._asking:
            if self._number is None or self._rollbacks != self._ledger.rollbacks:
                try:
                    found = await self._ledger.find(NUMBERS, self._node_id)
                except DDSError as error:
                    raise UnavailableError(f"this node cannot reach its ledger: {error.message}") from None
                if found is None:
                    raise PaymentRequired("this node is not registered on the ledger", hint="dds stake register")
                self._number, self._rollbacks = found.number, self._ledger.rollbacks
            return self._number


def _proven(entry: ProvenEntry, table: Table[V], identifier: bytes, head: Head) -> V:
    if entry.value is None or not verify_proof(entry.proof, table.key(identifier), entry.value, head.root):
        raise PaymentRequired(f"the ticket does not prove the {table.kind.__name__.lower()}")
    return msgspec.msgpack.decode(entry.value, type=table.kind)


def is_for_repair(ticket: bytes) -> bool:
    """A repair ticket has one entry, the segment's, or three during an outage; a reservation's ticket has two."""
    return _entry_count(ticket) in (1, PROVISIONAL_ENTRIES)


def _entry_count(ticket: bytes) -> int:
    try:
        return len(decode(ticket, EntriesReply, max_bytes=TICKET_BYTES_MAX).entries)
    except FormatError:
        return 0


def _claimed_lease(ticket: bytes) -> Lease | None:
    """Return the lease in a ticket's only entry, unverified."""
    try:
        value = decode(ticket, EntriesReply, max_bytes=TICKET_BYTES_MAX).entries[0].value
        consent = msgspec.msgpack.decode(value or b"", type=Segment).tiering
    except ValueError, msgspec.MsgspecError:
        return None
    return None if consent is None else consent.lease


def _opened(encoding: bytes, network: str) -> tuple[EncodingRecord, bytes]:
    """Decode a signed encoding record, and return it with its payload's hash.

    Raises:
        FormatError: it is malformed.
    """
    payload = open_signed(encoding, ENCODING_TAG, network, max_bytes=RECORD_BYTES_MAX, known=ENCODING_VERSION).payload
    return decode_encoding(payload), sha256(payload)
