"""The segments that a key has paid for, and which of them is the best source of each block.

A segment's ID binds its index, and the ledger's history dates it. So an index from before a theft needs no other proof, while
a later one may list blocks that it lacks. Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field

from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment, open_segment, stripes_of
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.maintenance.repair.holdings import look_at
from dds.client.payment.books import find_all
from dds.client.read.fetcher import Fetcher
from dds.erasure.geometry import built_in_contracts
from dds.ledger import records
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, RAW, codec_of, digest_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.wire.labels import CHECK_BYTES, VALUE_BYTES_MAX
from dds.wire.ledger import EPOCH_MAX


@dataclass(slots=True)
class Estate:
    """The methods raise DDSError only if the ledger does not answer."""

    network: Network
    ledger: LedgerClient
    account: bytes
    since_ms: int | None
    restore: Callable[[Collection[SegmentID]], Awaitable[None]]  # the encodings that a thief has replaced
    early: set[SegmentID] = field(default_factory=set)  # paid for before the theft
    late: dict[SegmentID, int] = field(default_factory=dict)  # the others, with the number of their first event
    recovered: set[SegmentID] = field(default_factory=set)  # late ones whose payment the ledger had forgotten
    first_epochs: dict[SegmentID, int] = field(default_factory=dict)
    since: defaultdict[str, set[SegmentID]] = field(default_factory=lambda: defaultdict(set))  # by the events of the theft
    since_epoch: int = EPOCH_MAX
    entries: dict[SegmentID, records.Segment] = field(default_factory=dict)  # also of ended ones
    holders: dict[SegmentID, tuple[NodeID, ...]] = field(default_factory=dict)  # by index; another stands in for a lost one
    indexes: dict[SegmentID, Segment] = field(default_factory=dict)
    unread: dict[SegmentID, DDSError] = field(default_factory=dict)
    unverified_bytes: int = 0  # read for objects that a thief may have named
    _asked: set[SegmentID] = field(default_factory=set)
    given_up: set[SegmentID] = field(default_factory=set)  # by the owner
    _places: dict[CID, list[SegmentID]] = field(default_factory=dict)
    _by_check: dict[bytes, list[CID]] = field(default_factory=dict)  # the blocks that may be labelled values
    _has_history: bool = False

    async def read_history(self) -> None:
        if self._has_history:
            return
        ledger = self.ledger
        (params,) = await ledger.find_many([(records.PARAMS, b"")])
        self.since_epoch = EPOCH_MAX if self.since_ms is None else params.epoch_of(self.since_ms)
        for contract in await self._contracts():
            async for row in ledger.all_events(contract=contract):
                if not (at := SegmentID(row.event.segment)):
                    continue
                self.first_epochs[at] = min(row.event.epoch, self.first_epochs.get(at, EPOCH_MAX))
                if row.event.epoch >= self.since_epoch:
                    self.since[row.event.name].add(at)
                    self.late[at] = min(row.seq, self.late.get(at, row.seq))
                    continue
                self.early.add(at)
                if row.event.name == "unsponsored":
                    self.given_up.add(at)
                elif row.event.name in ("sponsored", "extended"):
                    self.given_up.discard(at)
        self.late = {at: number for at, number in self.late.items() if at not in self.early}
        self._has_history = True

    async def add_recovered(self, segments: set[SegmentID]) -> None:
        """The heir has paid for these again. No event dates them, so they come after all others."""
        await self.read_history()
        added = segments - self.early - self.late.keys()
        self.late |= dict.fromkeys(added, max(self.late.values(), default=0) + 1)
        self.recovered |= added
        self._asked -= segments

    async def _contracts(self) -> list[bytes]:
        """An inherited contract is in none of the account's events, and one that it has only endowed is not its own."""
        named = {row.event.contract async for row in self.ledger.all_events(account=self.account) if row.event.contract}
        names = sorted(named | {records.contract_id(self.account, each) for each in built_in_contracts()})
        found = await find_all(self.ledger, records.CONTRACTS, names)
        return [name for name, each in zip(names, found, strict=True) if each and each.publisher == self.account]

    async def look_up(self, segments: Iterable[SegmentID]) -> None:
        """Fill in `entries` and `holders`, which lack the segments that are gone."""
        wanted = sorted(set(segments) - self._asked)
        await self.restore(wanted)
        found = dict(zip(wanted, await find_all(self.ledger, records.SEGMENTS, wanted), strict=True))
        over = [at for at in wanted if found[at] is None]
        ended = await find_all(self.ledger, records.ENDED, over)
        found |= {at: each.segment for at, each in zip(over, ended, strict=True) if each}
        for at, entry in found.items():
            numbers = [each.node for each in entry.assignments] if entry else []
            if (anybody := max(numbers, default=records.NOBODY)) != records.NOBODY:
                self.holders[at] = tuple(await self.ledger.node_ids([each if each >= 0 else anybody for each in numbers]))
                self.entries[at] = entry
        await find_addresses(self.network, sorted({node for at in wanted for node in self.holders.get(at, ())}))
        self._asked.update(wanted)

    async def load(self, segments: Collection[SegmentID]) -> None:
        """Fill in `indexes` or `unread`."""
        await self.look_up(segments)
        wanted = [at for at in segments if at in self.entries and at not in self.indexes and at not in self.unread]
        await for_each(sorted(wanted), self._load)

    async def _load(self, at: SegmentID) -> None:
        try:
            held = await look_at(self.network, at, self.holders[at], encoding_hash=self.entries[at].encoding_hash, wide=False)
            segment = open_segment(held.encoding, at, self.network.name)
            assert segment is not None, "look_at has verified it"
            segment.learn_holders(self.holders[at])
            await Fetcher(self.network).index(segment)
        except DDSError as error:
            self.unread[at] = error
            return
        self.indexes[at] = segment
        for block in segment.by_cid:
            self._places.setdefault(block, []).append(at)
        for each in segment.entries or ():
            if each.raw_bytes <= VALUE_BYTES_MAX and codec_of(each.cid) == RAW:
                self._by_check.setdefault(digest_of(each.cid)[:CHECK_BYTES], []).append(each.cid)

    def roots_of(self, content: CID) -> list[CID]:
        """The blocks that may be an object's root. The ID of a labelled value has only a part of its block's hash."""
        return [*(self._by_check.get(content[-CHECK_BYTES:], ()) if codec_of(content) == RAW else ()), content]

    def place(
        self, block: CID, allowed: Collection[SegmentID], listed: Collection[SegmentID], used: Collection[SegmentID]
    ) -> SegmentID | None:
        """`listed`: by the object's trusted entry. `used`: for its other blocks."""

        def rank(at: SegmentID) -> tuple[object, ...]:
            entry = self.entries[at]
            stripes = stripes_of(self.indexes[at], {self.indexes[at].by_cid[block]}) if entry.released else ()
            is_released = any(entry.released >> each & 1 for each in stripes)
            end = max((each.prepaid_end for each in entry.sponsors), default=0)
            arrival = 0 if at in listed else self.late.get(at, 0)
            return arrival, is_released, at not in listed, at in self.given_up, at not in used, -end, at

        return min((at for at in self._places.get(block, ()) if at in allowed or at in listed), key=rank, default=None)
