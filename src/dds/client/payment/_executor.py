"""Makes the ledger follow the catalog: extends, pins and releases a publisher's sponsorships, within the open spending limits.

Decides how that is batched and repeated. protocol/_keeping.py decides what is wanted, and objects/removal.py what is unused. A
put pays for its own first term (put_payment.py). Source: docs/spec/catalog.md, "Promises", "Releasing".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace as replace_fields

from dds.client.payment._holds import Hold
from dds.client.payment.books import find_all, read_books
from dds.client.payment.put_escrow import COVER_ATTEMPTS_MAX, NO_ESCROW
from dds.ledger._pins import pins_of
from dds.ledger.records import CONTRACTS, SEGMENTS, Contract, SponsorEntry
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient, TxDone
from dds.ledger_client.spending import discount_deposit
from dds.primitives.errors import DDSError, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol._keeping import live_pins, running
from dds.protocol.terms import LedgerSnapshot, Step, Wish, plan_segment
from dds.storage.disk.clock import wall_clock_ms
from dds.wire._pins import PIN_BYTES
from dds.wire.ledger import (
    BATCH_MAX,
    AnyBody,
    ExtendSegments,
    KnownPins,
    OpenContract,
    PinSegments,
    ReleaseSegments,
    SetContract,
    Sponsor,
    TopUp,
    Unsponsor,
)

T = TypeVar("T")
FEES: Final = ("fee", "fee-burned")
TOO_LATE: Final = ("segment-ended", "not-sponsored", "no-such-segment", "stripe-released")  # refusal codes
REPLACED_PINS_KEPT: Final = 4  # for a ledger that is restored from a backup


@dataclass(slots=True)
class Executor:
    """All methods raise RemoteError if the ledger is unreachable, and are safe to repeat with a new snapshot."""

    ledger: LedgerClient
    key: SigningKey
    clock_ms: Callable[[], int] = wall_clock_ms
    opening: dict[bytes, OpenContract] = field(default_factory=dict)  # contracts to open, by ID
    spent: dict[str, int] = field(default_factory=lambda: {"rent": 0, "fee": 0, "repair-reserve": 0})
    problems: dict[SegmentID, DDSError] = field(default_factory=dict)  # why segments could not be extended

    # -- extending --------------------------------------------------------------------------------------------------------

    def plan(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish]) -> list[Step]:
        """Return the remaining steps, and record a problem for each segment that cannot be renewed."""
        steps = []
        for segment_id, wish in asked.items():
            try:
                step = plan_segment(books, segment_id, wish)
            except UnavailableError as error:
                self.problems[segment_id] = error
            else:
                steps += [step] if step is not None else []
        return steps

    async def pay(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish], steps: Sequence[Step]) -> None:
        """Fund the escrows, sponsor missing stripes, and extend. A refusal for one segment does not block the others."""
        for contract, amount in shortfalls(books, steps).items():
            new = self.opening.get(contract)
            deposit = TopUp(contract, amount) if new is None else replace_fields(new, deposit=amount)
            await self.ledger.submit(self.key, deposit)
        joins = [step for step in steps if step.join]
        for step in joins:
            body = Sponsor(step.contract, step.segment_id, step.join.to_bytes(8, "little"))
            await self._send(body, [step], books.contracts[step.contract])
        joined = {step.segment_id: asked[step.segment_id] for step in joins if step.segment_id not in self.problems}
        if joined:  # only the ledger knows their new end dates
            fresh = await read_books(self.ledger, self.key.public, joined, self.clock_ms)
            steps = [*steps, *self.plan(fresh, joined)]
        groups: dict[tuple[bytes, int], list[Step]] = {}
        for step in steps:
            if not step.join:
                groups.setdefault((step.contract, step.epochs), []).append(step)
        for (contract, epochs), group in groups.items():
            group.sort(key=lambda step: step.segment_id)
            for at in range(0, len(group), BATCH_MAX):
                await self._extend(contract, epochs, group[at : at + BATCH_MAX])

    async def extend(self, contract: bytes, segment: SegmentID, epochs: int, cost: int) -> None:
        """Extend one sponsorship from an escrow that the caller has funded. Raises LedgerRefused."""
        self._count(await self.ledger.submit(self.key, ExtendSegments(contract, [segment], epochs), escrow_max=cost))

    async def _extend(self, contract: bytes, epochs: int, steps: Sequence[Step]) -> None:
        """Extend all segments in one transaction or, if that is refused, one by one."""
        body = ExtendSegments(contract, [step.segment_id for step in steps], epochs)
        if not await self._send(body, steps):
            for step in steps if len(steps) > 1 else ():
                await self._send(ExtendSegments(contract, [step.segment_id], epochs), [step])

    async def _send(self, body: AnyBody, steps: Sequence[Step], joining: Contract | None = None) -> bool:
        """Return whether the ledger accepted `body`, and record a single step's refusal as its problem.
        `joining`: the contract that joins.
        """
        try:
            done = await self._funded(body, steps, joining)
        except LedgerRefused as refusal:
            if len(steps) == 1:
                self.problems[steps[0].segment_id] = refusal
            return False
        self._count(done)
        return True

    async def _funded(self, body: AnyBody, steps: Sequence[Step], joining: Contract | None) -> TxDone:
        """If another operation has spent the escrow meanwhile, a single step is funded and sent again."""
        for _ in range(COVER_ATTEMPTS_MAX - 1 if len(steps) == 1 else 0):
            try:
                return await self._submit(body, steps, joining)
            except LedgerRefused as refusal:
                if refusal.refusal != NO_ESCROW:
                    raise
            (contract,) = await self.ledger.find_many([(CONTRACTS, steps[0].contract)])
            if contract is not None and (missing := steps[0].cost.total - (contract.escrow - contract.reserved)) > 0:
                discount_deposit(missing)
                await self.ledger.submit(self.key, TopUp(steps[0].contract, missing))
        return await self._submit(body, steps, joining)

    async def _submit(self, body: AnyBody, steps: Sequence[Step], joining: Contract | None) -> TxDone:
        """Send `body`. A contract that joins for less than its usual term gets the shorter term for this transaction only. All
        three transactions go in one request, so that no put of the same contract comes between them.

        Raises:
            LedgerRefused
        """
        cost = sum(step.cost.total for step in steps)
        if joining is None or not steps[0].term:
            return await self.ledger.submit(self.key, body, escrow_max=cost)
        identifier, most = steps[0].contract, joining.price_max
        usual = SetContract(identifier, joining.term_epochs, most)
        _, done, after = await self.ledger.submit_many(
            self.key, [SetContract(identifier, steps[0].term, most), body, usual], escrow_max=[0, cost, 0]
        )
        if isinstance(after, LedgerRefused):
            await self.ledger.submit(self.key, usual)
        if isinstance(done, LedgerRefused):
            raise done
        return done

    def _count(self, done: TxDone) -> None:
        for event in done.events:
            name = "fee" if event.name in FEES else event.name
            if name in self.spent:
                self.spent[name] += event.amount

    # -- pinning and releasing --------------------------------------------------------------------------------------------

    async def pin(self, hold: Hold, segments: Collection[SegmentID], *, only_unpinned: bool = False) -> None:
        """Rules 9: keep other homes from releasing these segments. One may just have done so: look at the ledger afterwards.
        `only_unpinned` skips those with a pin that this catalog knows, which suffices for an object that it already lists.
        """
        catalog, pin, wanted = hold.catalog, os.urandom(PIN_BYTES), sorted(set(segments) - hold.pinned)
        known = await asyncio.to_thread(catalog.keeping.relied_pins, wanted)
        replaced, dead = dict[SegmentID, list[bytes]](), dict[SegmentID, list[bytes]]()
        for at, entry in zip(wanted, await find_all(self.ledger, SEGMENTS, wanted), strict=True):
            if entry is not None and entry.room is None:
                live = [each for each in pins_of(entry, self.key.public) if each in known.get(at, ())]
                if not (only_unpinned and live):
                    replaced[at], dead[at] = live, [each for each in known.get(at, ()) if each not in live][REPLACED_PINS_KEPT:]
        await hold.paying({at: [pin, *each] for at, each in replaced.items()})
        missed = await self._in_batches(partial(PinSegments, pin), [KnownPins(*each) for each in replaced.items()])
        hold.pinned.update(replaced.keys() - {each.segment_id for each in missed})
        await asyncio.to_thread(catalog.keeping.forget_pins, dead)

    async def release(self, books: LedgerSnapshot, known: Mapping[SegmentID, Collection[bytes]]) -> None:
        """End the rent of these segments, except where the ledger has a pin besides the known ones."""
        paid = [(at, entry) for at in sorted(known) for entry in running(books, at)]
        if books.rules < Rules.V9:
            await self.unsponsor(paid)
            return
        live = {at: live_pins(books, self.key.public, at) for at, _ in paid}
        ours = (KnownPins(at, sorted(pins.intersection(known[at]))) for at, pins in live.items())
        await self._in_batches(ReleaseSegments, [each for each in ours if each.pins or not live[SegmentID(each.segment_id)]])

    async def unsponsor(self, paid: Sequence[tuple[SegmentID, SponsorEntry]]) -> None:
        for contract in dict.fromkeys(entry.contract for _, entry in paid):
            segments: list[bytes] = sorted(segment for segment, entry in paid if entry.contract == contract)
            await self._in_batches(partial(Unsponsor, contract), segments)

    async def _in_batches(self, body_of: Callable[[list[T]], AnyBody], items: list[T]) -> list[T]:
        """A refused batch is sent again item by item. Returns the items whose sponsorship has ended."""
        missed = []
        for at in range(0, len(items), BATCH_MAX):
            try:
                await self.ledger.submit(self.key, body_of(part := items[at : at + BATCH_MAX]))
            except LedgerRefused:
                outcomes = await self.ledger.submit_many(self.key, [body_of([item]) for item in part])
                for item, outcome in zip(part, outcomes, strict=True):
                    if isinstance(outcome, LedgerRefused):
                        if outcome.refusal not in TOO_LATE:
                            raise outcome from None
                        missed.append(item)
        return missed


def shortfalls(books: LedgerSnapshot, steps: Sequence[Step]) -> dict[bytes, int]:
    """Return each contract's escrow shortfall for these steps."""
    costs: dict[bytes, int] = {}
    for step in steps:
        costs[step.contract] = costs.get(step.contract, 0) + step.cost.total
    lacking = {each: cost - (books.contracts[each].escrow - books.contracts[each].reserved) for each, cost in costs.items()}
    return {contract: amount for contract, amount in lacking.items() if amount > 0}
