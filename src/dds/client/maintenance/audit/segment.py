"""Audits one segment: each holder sends a possession proof under one nonce and one leaf; doubtful shares are then read.

Decides when a share counts as proven and when it must be read. A possession proof alone never blames a node; only bytes that do
not match their root do. proofs/possession.py decides which proofs agree.
Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.maintenance.audit.room import RoomQuestions
from dds.client.maintenance.repair.holdings import look_at
from dds.client.maintenance.repair.places import assigned
from dds.client.transfer.fragment import Downloader
from dds.client.transfer.possession import by_geometry, request_proof
from dds.erasure.fragment_tree import matches_record
from dds.ledger import rent
from dds.ledger.records import Segment, room_of
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, FormatError, LinkDown, PeerRefused
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID
from dds.proofs.possession import agreeing
from dds.protocol.room_audit import Shown
from dds.runtime.tasks import gather_all
from dds.wire.fold import FoldRequest, fold_seed
from dds.wire.segment import EncodingRecord

READ_TIMEOUT_S: Final = 20.0
READ_SHARES_AT_ONCE: Final = 4


class Found(StrEnum):
    """The audit result for a share, from best to worst."""

    PROVEN = "proven"  # its possession proof agrees with the others
    READ = "read"  # it was read in full and matches its root
    SILENT = "silent"  # its holder is offline, busy or refusing
    MISSING = "missing"  # no node has it, or its holder reports it damaged
    WRONG = "wrong"  # its holder sent corrupt data

    @property
    def is_there(self) -> bool:
        return self in (Found.PROVEN, Found.READ)


@dataclass(frozen=True, slots=True)
class Share:
    index: int
    node: NodeID | None
    found: Found
    size: int  # bytes


@dataclass(frozen=True, slots=True)
class AuditedSegment:
    shares: tuple[Share, ...]
    to_spare: int  # fragments of its worst stripe beyond the k needed
    liars_needed: int | None  # holders that must collude to fake the proofs; None if no result rests on proofs
    is_misencoded: bool  # the fragments are as the publisher sent them, but inconsistent with each other
    is_room: bool = False  # its holders showed a sample of a head or log


async def audit_segment(
    network: Network, ledger: LedgerClient | None, segment_id: SegmentID, named: Sequence[NodeID], *, read: bool = False
) -> AuditedSegment:
    """Audit a segment. `named`: its holders, unless a ledger lists them. `read`: download the shares instead of proofs.

    Raises:
        NotFoundError: no node has its encoding record. UnavailableError: it is not paid for.
        RemoteError: the ledger is unreachable.
    """
    if ledger is None:
        holdings, released = await look_at(network, segment_id, named), 0
        holders = dict(enumerate(named)) if len(named) == holdings.record.width else {}
        holders |= {index: nodes[0] for index, nodes in holdings.holders.items()}
    else:
        paid = await assigned(ledger, segment_id)
        holders, released = paid.away | paid.active, paid.entry.released
        if (room := room_of(paid.entry)) is not None:
            return await _audit_room(RoomQuestions(network.client, network.name, segment_id, room), paid.entry, holders)
        holdings = await look_at(network, segment_id, holders.values(), encoding_hash=paid.entry.encoding_hash, wide=False)
    paid_stripes = (stripe for stripe in range(len(holdings.record.stripes)) if not released >> stripe & 1)
    rounds = []
    for (k, m), stripes in by_geometry(holdings.record, paid_stripes).items():
        there = {index: node for index, node in holders.items() if index < k + m and holdings.has(index, node)}
        found = {index: Found.SILENT if holders.get(index) in holdings.silent else Found.MISSING for index in range(k + m)}
        rounds.append(_Round(network, holdings.record, stripes, there, found))
        await rounds[-1].run(read=read)
    return _together(rounds, holders)


async def _audit_room(questions: RoomQuestions, entry: Segment, holders: dict[int, NodeID]) -> AuditedSegment:
    """Each holder shows its record, or its marks and a random batch. One that shows nothing while others do lacks a copy."""

    async def sample(index: int) -> Shown | Found:
        try:
            return await questions.sample(holders[index]) if index in holders else Found.MISSING
        except LinkDown:
            raise
        except DDSError as error:
            return (
                Found.WRONG
                if isinstance(error, FormatError)
                else Found.MISSING
                if _refusal(error) == "not-found"
                else Found.SILENT
            )

    answers = await gather_all([sample(index) for index in range(len(entry.assignments))])
    is_written = any(isinstance(each, Shown) and each != Shown() for each in answers)
    found = [
        each if isinstance(each, Found) else Found.MISSING if is_written and each == Shown() else Found.PROVEN
        for each in answers
    ]
    shares = (
        Share(index, holders.get(index), each, rent.stripes_bytes(entry.stripes, index)) for index, each in enumerate(found)
    )
    return AuditedSegment(tuple(shares), found.count(Found.PROVEN) - max(run.k for run in entry.stripes), None, False, True)


def _together(rounds: Sequence[_Round], holders: dict[int, NodeID]) -> AuditedSegment:
    shares = []
    for index in sorted({index for each in rounds for index in each.found}):
        own = [each for each in rounds if index in each.found]
        worst = max((each.found[index] for each in own), key=list(Found).index)
        shares.append(Share(index, holders.get(index), worst, sum(each.share_bytes for each in own)))
    return AuditedSegment(
        tuple(shares),
        min((sum(found.is_there for found in each.found.values()) - each.k for each in rounds), default=0),
        min((each.liars_needed for each in rounds if each.liars_needed is not None), default=None),
        any(each.is_misencoded for each in rounds),
    )


class _Round:
    """Audits the stripes of one geometry under one nonce. Updates `found`, by index, for the indices in `holders`."""

    def __init__(
        self,
        network: Network,
        record: EncodingRecord,
        stripes: tuple[int, ...],
        holders: dict[int, NodeID],
        found: dict[int, Found],
    ) -> None:
        self._network, self._record, self._stripes, self._holders, self.found = network, record, stripes, holders, found
        self.k, self._m = record.stripes[stripes[0]].k, record.stripes[stripes[0]].m
        self.share_bytes = sum(record.stripes[stripe].slot_bytes for stripe in stripes)
        self.liars_needed: int | None = None
        self.is_misencoded = False
        self._root, self._nonce = record.root(), secrets.token_bytes(ID_BYTES)
        self._downloader = Downloader(network)
        self._claimed: dict[int, bytes] = {}  # possession proofs as the holders sent them
        self._computed: dict[int, bytes] = {}  # possession proofs computed from downloaded shares
        self._open = set(holders)  # indices whose holder has not failed

    async def run(self, *, read: bool) -> None:
        if not read:
            await gather_all([self._ask(index) for index in self._holders])
        agreed = {index: self._claimed[index] for index in agreeing(self.k, self._m, self._claimed)}
        await self._read_all(self._open - agreed.keys())
        if agreed and self._fit(agreed | self._computed):
            self.found |= dict.fromkeys(agreed, Found.PROVEN)
            self.liars_needed = len(agreed | self._computed) - self.k + 1
        else:
            await self._read_all(agreed)
            self.is_misencoded = not self._fit(self._computed)

    def _fit(self, folds: dict[int, bytes]) -> bool:
        return len(folds) <= self.k or len(agreeing(self.k, self._m, folds)) == len(folds)

    async def _ask(self, index: int) -> None:
        """Request a proof and a leaf. The leaf binds the holder to the root: empty holders could all send zero, a valid
        codeword.
        """
        row = self._record.records[secrets.choice(self._stripes)][index]
        leaf = secrets.randbelow(row.leaf_count)
        request = FoldRequest(self._record.segment_id, self._root, index, self._stripes, self._nonce)
        try:
            fold = await request_proof(self._network.client, self._holders[index], request)
            shown = await leaves_of(self._network.client, self._holders[index], row.root, leaf, 1, timeout_s=READ_TIMEOUT_S)
        except DDSError as error:
            if _refusal(error) != "not-found":  # otherwise reading the share decides
                self._failed(index, error)
        else:
            if are_proven(shown, row, leaf, 1):
                self._claimed[index] = fold

    async def _read_all(self, indices: Iterable[int]) -> None:
        room = asyncio.Semaphore(READ_SHARES_AT_ONCE)

        async def one(index: int) -> None:
            async with room:
                try:
                    self.found[index] = await self._read(index)
                except DDSError as error:
                    self._failed(index, error)

        await gather_all([one(index) for index in indices])

    async def _read(self, index: int) -> Found:
        from dds.proofs.fold import Fold

        fold, node = Fold(fold_seed(self._network.key.public, self._nonce)), self._holders[index]
        for stripe in self._stripes:
            row = self._record.records[stripe][index]
            data = await self._downloader.read(self._downloader.transfer(node, row.size), row.root)
            if not await asyncio.to_thread(matches_record, row, data):
                return Found.WRONG
            fold.add(stripe, data)
        self._computed[index] = fold.digest()
        return Found.READ

    def _failed(self, index: int, error: DDSError) -> None:
        if isinstance(error, LinkDown):
            raise error
        self._open.discard(index)
        self.found[index] = Found.MISSING if _refusal(error) in ("not-found", "corrupt") else Found.SILENT


def _refusal(error: DDSError) -> str | None:
    return error.remote_code if isinstance(error, PeerRefused) else None
