"""Finds out whose data a request concerns, and whether that data is in danger. The traffic cap decides what follows."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from dds.ledger.records import CONTRACTS, NODES, SEGMENTS, STANDINGS, number_key
from dds.ledger_client.watch import LedgerPort
from dds.node.reads.repairs import LEDGER_TIMEOUT_S, RANGES_MAX
from dds.primitives.errors import CorruptError, DDSError, FormatError
from dds.primitives.ids import FragmentRoot, SegmentID
from dds.protocol.neighbours import NOBODY, row_of
from dds.protocol.repair.policy import Urgency, urgency
from dds.storage.fragments.fragment_store import FragmentStore
from dds.transport.routes import Request, Route
from dds.wire.api import READ_PATH, LeavesRequest, ReadRequest
from dds.wire.codec import decode
from dds.wire.signed import Signed

LEAVES_PATH: Final = "/v1/leaves"
KEPT_S: Final = 60.0
PAYERS_KEPT_S: Final = 86_400.0  # strangers cause these lookups, which are traffic too
LOOKUPS_MAX: Final = 4096  # remembered


class Share(NamedTuple):
    segment: SegmentID
    size_bytes: int
    encoders: Collection[bytes]  # its publisher, unless holders have moved it


class Registered(NamedTuple):
    holders: Collection[bytes] = ()
    is_urgent: bool = False


class Interests:
    def __init__(self, store: FragmentStore, ledger: LedgerPort | None) -> None:
        self._store = store
        self._ledger = ledger
        self._known: dict[SegmentID, Registered] = {}
        self._until_s = 0.0
        self._payers: dict[SegmentID, set[bytes]] = {}
        self._payers_until_s = 0.0

    def share_read(self, route: Route, request: Request) -> Share | None:
        """Return the one share that a request reads, if there is one. Blocks."""
        shares = {self._store.share_of(FragmentRoot(root)) for root in _roots(route, request)}
        if len(shares) != 1 or (share := shares.pop()) is None:
            return None
        records = []
        with suppress(CorruptError):  # its fragments may still be good
            records = self._store.segment(share[0])
        return Share(*share, encoders_of(raw for raw, _ in records))

    async def payers(self, segment: SegmentID) -> set[bytes]:
        """Return the accounts that pay for a segment; none if the ledger does not answer, or after the day's LOOKUPS_MAX."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._payers_until_s:
            self._payers.clear()
            self._payers_until_s = now_s + PAYERS_KEPT_S
        if self._ledger is not None and segment not in self._payers and len(self._payers) < LOOKUPS_MAX:
            with suppress(DDSError, TimeoutError):
                async with asyncio.timeout(LEDGER_TIMEOUT_S):
                    (entry,) = await self._ledger.find_many([(SEGMENTS, segment)])
                    sponsors = () if entry is None else entry.sponsors
                    contracts = await self._ledger.find_many([(CONTRACTS, each.contract) for each in sponsors])
                    self._payers[segment] = {each.publisher for each in contracts if each is not None}
        return self._payers.get(segment, set())

    async def registered(self, segment: SegmentID) -> Registered:
        """Without an answer from a ledger, nothing shows that a repair can wait."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._until_s or len(self._known) >= LOOKUPS_MAX:
            self._known.clear()
            self._until_s = now_s + KEPT_S
        if (found := self._known.get(segment)) is None:
            found = Registered(is_urgent=True)
            if self._ledger is not None:
                with suppress(DDSError, TimeoutError):
                    async with asyncio.timeout(LEDGER_TIMEOUT_S):
                        found = await _look_up(self._ledger, segment)
            self._known[segment] = found
        return found


def encoders_of(records: Iterable[bytes]) -> set[bytes]:
    """Who signed these encoding records, which the node has verified before it stored them."""
    return {decode(raw, Signed, max_bytes=len(raw)).key for raw in records}


async def _look_up(ledger: LedgerPort, segment: SegmentID) -> Registered:
    (entry,) = await ledger.find_many([(SEGMENTS, segment)])
    if (row := row_of(segment, entry)) is None:
        return Registered()
    keys = [number_key(number) for number in row.holders if number != NOBODY]
    found = await ledger.find_many([(table, key) for key in keys for table in (NODES, STANDINGS)])
    left = sum(standing is None or not standing.missed_in_row for standing in found[1::2])
    return Registered(
        {node.node_id for node in found[::2] if node is not None},
        urgency(row.k, len(row.holders) - row.k, left) >= Urgency.URGENT,
    )


def _roots(route: Route, request: Request) -> set[bytes]:
    """The route's own handler reports a malformed request."""
    with suppress(FormatError, ValueError):
        if route.path == READ_PATH:
            roots = {item.root for item in decode(request.body, ReadRequest, max_bytes=route.max_body_bytes).items}
            return roots if len(roots) <= RANGES_MAX else set()
        if route.path == LEAVES_PATH:
            return {decode(request.body, LeavesRequest, max_bytes=route.max_body_bytes).root}
        if "root" in request.params:
            return {bytes.fromhex(request.params["root"])}
    return set()
