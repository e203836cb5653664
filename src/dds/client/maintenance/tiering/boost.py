"""A publisher's side of boosts: finds its popular objects, and has their holders add parity for a few days.

The class policy says what is popular, and protocol/tiering.py how much parity is added and for how long. The holders move the
segments there and back (node/tiering.py). No state is kept here: a boost that nobody extends ends by itself.
Source: docs/spec/tiering.md, "Boosts".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.repair.segment import open_stored
from dds.client.maintenance.tiering.consent import irreversible, own_consent
from dds.client.maintenance.tiering.read_rates import read_rates
from dds.client.objects.home_terms import HomeNeeds, needs_of_home
from dds.client.payment.books import read_books
from dds.client.payment.registry import count_established
from dds.client.replicated.heads.anchors import is_anchor
from dds.client.transfer.restripe import restripe
from dds.client.write.widening import named_encoding
from dds.erasure.geometry import HOT_CLASS, SIZED_CLASSES, Geometry, stored_bytes, stripe_shapes
from dds.ledger import rent, tiering
from dds.ledger.records import MOVE_BUDGETS, Segment
from dds.ledger_client.client import LedgerClient
from dds.placement.content_type import content_type
from dds.placement.policy import FALLBACK_CLASS, Facts, Rule, is_popular
from dds.placement.roles import ASN
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.money import short_tokens
from dds.primitives.units import N_MAX
from dds.protocol.popularity import DAY_MS
from dds.protocol.terms import LedgerSnapshot
from dds.protocol.tiering import boost_end, boosted_geometry
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.ledger import BoostSegment
from dds.wire.log import LOGGED_CLASS

BOOSTED_CLASSES: Final = (FALLBACK_CLASS, *SIZED_CLASSES, LOGGED_CLASS)  # any other is its creator's choice of redundancy
BEGUN_MAX: Final = 8  # segments per run: each is downloaded once, and read rates can be inflated


@dataclass(slots=True)
class Boosts:
    """The popular objects."""

    boosted: list[CID] = field(default_factory=list)  # those whose segments all have a boost
    left: dict[CID, str] = field(default_factory=dict)  # the others, with the reason


@dataclass(slots=True)
class Booster:
    """One search for popular objects. `pack` moves posts from the log into a segment. Call `run` once."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    rules: Sequence[Rule]
    pack: Callable[[Sequence[CID]], Awaitable[None]]
    _pool: int = 0  # the move budget, less what this run has ordered
    _begun: int = 0

    @upkeep
    async def run(self, notes: Sequence[ContentNote], log_anchors: Sequence[ContentNote] = ()) -> Boosts:
        """Begin or extend the boosts of these objects, the most read first. The holders of `log_anchors` are asked about posts
        in the log. Does nothing without a move budget.

        Raises:
            DDSError: the ledger is unreachable.
        """
        budget = await self.ledger.find(MOVE_BUDGETS, self.network.key.public)
        self._pool = 0 if budget is None else budget.pool
        done, outcomes = Boosts(), dict[SegmentID, str]()
        if not self._pool or not (popular := await self._popular(list(filter(_may_boost, notes)), log_anchors)):
            return done
        if logged := [note.cid for note in popular if note.class_name == LOGGED_CLASS]:
            try:
                await self.pack(logged)
            except DDSError as error:
                done.left |= dict.fromkeys(logged, error.message)
        stored = await asyncio.to_thread(lambda: [each for note in popular if (each := self.catalog.content(note.cid))])
        needs, books = await self._segments(stored)
        for content in (note.cid for note in stored if note.cid in needs):
            for segment_id in (each for each in needs[content] if each not in outcomes):
                try:
                    outcomes[segment_id] = await self._boost(segment_id, books)
                except DDSError as error:
                    outcomes[segment_id] = error.message
            if reason := next(filter(None, map(outcomes.get, needs[content])), ""):
                done.left[content] = reason
            else:
                done.boosted.append(content)
        return done

    async def _segments(self, notes: Sequence[ContentNote]) -> tuple[HomeNeeds, LedgerSnapshot]:
        needs = await needs_of_home(self.network, self.catalog, notes)
        segments = [segment for each in needs.values() for segment in each]
        return needs, await read_books(self.ledger, self.network.key.public, segments, self.network.now_ms)

    async def _popular(self, notes: Sequence[ContentNote], log_anchors: Sequence[ContentNote]) -> list[ContentNote]:
        needs, books = await self._segments([*(note for note in notes if note.class_name != LOGGED_CLASS), *log_anchors])

        async def holders(note: ContentNote) -> set[NodeID]:
            owners = log_anchors if note.class_name == LOGGED_CLASS else [note]
            entries = filter(None, (books.segments[each] for owner in owners for each in needs.get(owner.cid, ())))
            numbers = {each.node for entry in entries for each in entry.assignments if each.node >= 0}
            return {*note.holders, *await self.ledger.node_ids(sorted(numbers))}

        rates, now_ms = await read_rates(self.network, {note.cid: await holders(note) for note in notes}), self.network.now_ms()
        popular = [note for note in notes if is_popular(_facts(note, rates[note.cid], now_ms), self.rules)]
        return sorted(popular, key=lambda note: -rates[note.cid])

    async def _boost(self, segment_id: SegmentID, books: LedgerSnapshot) -> str:
        """Begin or extend one segment's boost. Returns the reason if that is impossible, otherwise an empty string."""
        entry = books.segments[segment_id]
        own = [each for each in entry.sponsors if each.contract in books.contracts] if entry is not None else []
        if entry is None or not own:
            return "this identity does not pay for it"
        if (obstacle := tiering.sponsorship_obstacle(entry, own[0].contract)) is not None:
            return obstacle.message
        if (boost := own_consent(entry, books)) is not None and boost.boost_until:
            if end := boost_end(books.params, books.epoch, own[0].end_epoch, boost.boost_until):
                await self.ledger.submit(
                    self.network.key, BoostSegment(boost.contract, segment_id, boost.present, boost.other, end)
                )
            return ""
        if entry.role == ASN or tiering.open_lease(entry, books.epoch) is not None:
            return "it is archived, or its holders are moving it"
        if (end := boost_end(books.params, books.epoch, own[0].end_epoch)) is None:
            return "its term ends too soon: dds renew"
        if self._begun >= BEGUN_MAX:
            return f"only {BEGUN_MAX} segments are boosted at a time; the next run continues"
        return await self._begin(segment_id, entry, books, end)

    async def _begin(self, segment_id: SegmentID, entry: Segment, books: LedgerSnapshot, end: int) -> str:
        present = Geometry(entry.stripes[0].k, entry.stripes[0].m)
        nodes = await count_established(self.ledger, books.chain, books.params, present.n + N_MAX + 1)
        if (wider := boosted_geometry(present, nodes)) is None:
            return f"more parity than {present} needs {2 * (present.n + 1)} established nodes, but the network has {nodes}"
        if (cost := _cost(entry, wider, books)) > self._pool:
            return f"that costs about {short_tokens(cost, up=True)}, more than is left: dds tier auto --budget AMOUNT"
        stored = await open_stored(self.network, self.ledger, segment_id)
        if why := irreversible(stored.record):
            return why
        self._begun += 1
        now, then = (named_encoding(self.network, each) for each in (stored.record, await restripe(stored, HOT_CLASS, wider)))
        await self.ledger.submit(self.network.key, BoostSegment(entry.sponsors[0].contract, segment_id, now, then, end))
        self._pool -= cost
        return ""


def _may_boost(note: ContentNote) -> bool:
    return note.class_name in BOOSTED_CLASSES and not note.holds_catalog and not is_anchor(note)


def _facts(note: ContentNote, reads_per_day: int, now_ms: int) -> Facts:
    return Facts(note.name, note.kind, content_type(note.name), note.size_bytes, reads_per_day, (now_ms - note.put_ms) / DAY_MS)


def _cost(entry: Segment, wider: Geometry, books: LedgerSnapshot) -> int:
    """Estimate both moves and the additional rent, in base units. The ledger enforces the budget."""
    more_bytes = stored_bytes(stripe_shapes(wider, tiering.data_bytes(entry.stripes))) - tiering.total_bytes(entry.stripes)
    more = rent.quote(books.params, [more_bytes], books.chain.lane(entry.role).price, entry.sponsors[0].end_epoch - books.epoch)
    return 2 * tiering.move_pay(books.params, entry.stripes) + more.total
