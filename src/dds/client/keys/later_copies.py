"""Keeps the date of an object that was repacked, moved, stored again or paid under another contract after the chosen time.

The heir takes the earlier copy, since a thief's index may list blocks that it lacks. So that copy is extended to the later
one's end, and what it does not need of the later one is released. Source: docs/spec/keys.md, "What is kept".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from dds.client.keys.plan import Aspect
from dds.client.keys.ring import balance_of
from dds.client.keys.succession import Succession
from dds.client.objects.settling import keep_promises
from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, PARAMS
from dds.ledger.rent import rent, sponsored_bytes, stripe_count
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import SegmentID, short_id
from dds.protocol.keeping import SLACK_EPOCHS, outlasting
from dds.protocol.replacement import paying
from dds.protocol.terms import paid_until_ms
from dds.runtime.dates import date_text
from dds.storage.client_state.term_records import unpack_needs
from dds.wire.catalog import Entry

REFUND_FACTOR: Final = 16  # the extension may cost this many times the later copies' refund: a forged copy can be tiny
BALANCE_PART: Final = 100  # or 1/N of the heir's money: so can a true one, whose few blocks a large segment has too


@dataclass(slots=True)
class LaterCopies:
    succession: Succession
    _segments: dict[CID, set[SegmentID]] = field(default_factory=dict)  # to release
    _ends_ms: dict[CID, int] = field(default_factory=dict)  # to promise

    async def plan(self, kept: Mapping[CID, Entry]) -> None:
        """`kept`: the inherited objects, with their segments. Also quotes the repack of those that hold erased data."""
        succession = self.succession
        estate = succession.estate
        said = {cid: unpack_needs(succession.later.entries[cid].needs or b"") for cid in kept.keys() & succession.later.entries}
        said = {cid: each for cid, each in said.items() if each and each.keys() != unpack_needs(kept[cid].needs or b"").keys()}
        await estate.read_history()
        await estate.look_up(at for each in said.values() for at in each)
        (params,) = await succession.new.ledger().find_many([(PARAMS, b"")])
        wanted = dict[SegmentID, int]()  # the end of each earlier segment that must be extended
        for content, later in said.items():
            if not all(paying(estate.entries.get(at)) for at in later):
                continue
            self._segments[content] = later.keys() & estate.late.keys()
            end = min(map(self._end, later))
            for at in unpack_needs(kept[content].needs or b""):
                if self._end(at) + SLACK_EPOCHS < end:
                    wanted[at] = max(end, wanted.get(at, 0))
                    self._ends_ms[content] = paid_until_ms(params, end)
        epoch = params.epoch_of(succession.new.network.now_ms())
        cost = sum(self._bytes(at) * (end - max(epoch, self._end(at))) for at, end in wanted.items())
        refund = sum(self._bytes(at) * (self._end(at) - epoch) for at in set[SegmentID]().union(*self._segments.values()))
        if cost > REFUND_FACTOR * refund and not await self._is_affordable(wanted, cost):
            self._leave(kept)
            wanted.clear()
        for content, end_ms in self._ends_ms.items():
            text = f"is kept in an earlier copy; that, with all in the same segments, is extended to {date_text(end_ms)}"
            succession.plan.differ(Aspect.DATE, kept[content].name, text, cid_text(content))
        needed = {at for each in kept.values() for at in unpack_needs(each.needs or b"")}
        repacked = needed & set[SegmentID]().union(*succession.left_erased.values(), *succession.deleted_uploads.values())
        await self._quote(params, [*wanted.items(), *((at, wanted.get(at) or self._end(at)) for at in repacked)])

    async def _is_affordable(self, segments: Iterable[SegmentID], byte_epochs: int) -> bool:
        new = self.succession.new
        (chain,) = await new.ledger().find_many([(CHAIN, b"")])
        price = max(chain.lane(self.succession.estate.entries[at].role).price for at in segments)
        return BALANCE_PART * rent(byte_epochs, price, 1) <= await balance_of(new.ledger(), new.network.key.public)

    async def _quote(self, params: Params, ends: Iterable[tuple[SegmentID, int]]) -> None:
        succession = self.succession
        sizes = Counter[int]()
        for at, end in ends:
            shape = succession.estate.entries[at].stripes[0]
            sizes[end] += self._bytes(at) * shape.k // (shape.k + shape.m)
        for end, size_bytes in sizes.items():
            await succession.plan.add_cost(succession.new, size_bytes, paid_until_ms(params, end))

    def _leave(self, kept: Mapping[CID, Entry]) -> None:
        for content, end_ms in self._ends_ms.items():
            text = f"a later copy is paid until {date_text(end_ms)}, but the kept one is not; extend it with 'dds renew'"
            self.succession.plan.differ(Aspect.DATE, kept[content].name, text, cid_text(content))
            del self._segments[content]
        self._ends_ms.clear()

    def _end(self, at: SegmentID) -> int:
        return max((each.prepaid_end for each in self.succession.estate.entries[at].sponsors), default=0)

    def _bytes(self, at: SegmentID) -> int:
        stripes = self.succession.estate.entries[at].stripes
        return sponsored_bytes(stripes, (1 << stripe_count(stripes)) - 1)

    async def _keep_longest(self) -> None:
        """The ledger lets a further sponsorship from the time of a theft run out, even if it is the one that ends last."""
        succession = self.succession
        new = succession.new
        several = [at for at, each in succession.estate.entries.items() if len(each.sponsors) > 1]
        if succession.since_ms is None or not several:
            return
        needed = await asyncio.to_thread(new.catalog.terms.needed, several)
        books = await read_books(new.ledger(), new.network.key.public, sorted(needed), new.network.now_ms)
        longest = [(at, each) for at in sorted(needed) for each in outlasting(books, at)]
        executor = Executor(new.ledger(), new.network.key)
        await executor.take_back(books, longest)
        for at, refusal in executor.problems.items():
            succession.problems.append(f"segment {short_id(at)} does not have its date back: {refusal.message}")

    async def run(self) -> None:
        """Call it once all is listed. The next synchronization releases the later copies of the objects that are extended."""
        succession = self.succession
        keeping = succession.new.catalog.keeping
        await succession.move({at for each in self._segments.values() for at in each}, take_back=False)
        await self._keep_longest()

        def record() -> None:
            for content, segments in self._segments.items():
                if content in self._ends_ms:
                    succession.new.catalog.wanted.promise({content: self._ends_ms[content]})
                    keeping.doubt(content)
                if not succession.problems:  # otherwise something that is not listed yet may need them
                    keeping.vacate(segments, content)

        await asyncio.to_thread(succession.new.catalog.database.batch, "recording later copies", record)
        new = succession.new
        extended = await keep_promises(new.network, new.catalog, new.ledger(), self._ends_ms.keys())
        succession.notes += [f"{row.name} was not extended: {row.problem}" for row in extended.contents if row.problem]
