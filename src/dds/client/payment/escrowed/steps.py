"""Carries out a plan through the contracts' escrows: deposits what they lack, then sponsors and extends."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace as replace_fields

from dds.client.payment.books import read_books
from dds.client.payment.escrowed.puts import COVER_ATTEMPTS_MAX, NO_ESCROW
from dds.client.payment.executor import Executor, Held
from dds.ledger.records import CONTRACTS, Contract
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient, TxDone
from dds.ledger_client.spending import discount_deposit
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.terms import LedgerSnapshot, Step, Wish
from dds.wire.ledger import (
    BATCH_MAX,
    AnyBody,
    ExtendSegments,
    SetContract,
    Sponsor,
    TopUp,
)


def executor_for(books: LedgerSnapshot, ledger: LedgerClient, key: SigningKey, clock_ms: Callable[[], int]) -> Executor:
    return (Executor if books.rules >= Rules.V10 else EscrowExecutor)(ledger, key, clock_ms)


class EscrowExecutor(Executor):
    def from_account(self, books: LedgerSnapshot, costs: Sequence[tuple[bytes, int]]) -> int:
        return sum(_shortfalls(books, costs).values())

    async def register_held(self, books: LedgerSnapshot, held: Sequence[Held]) -> list[TxDone | LedgerRefused]:
        await self._fund(books, [(each.contract, each.cost) for each in held])
        outcomes = await self.ledger.submit_many(
            self.key, [each.purchase() for each in held], escrow_max=[each.cost for each in held]
        )
        for done in outcomes:
            if isinstance(done, TxDone):
                self._count(done)
        return outcomes

    async def _fund(self, books: LedgerSnapshot, costs: Sequence[tuple[bytes, int]]) -> None:
        for contract, amount in _shortfalls(books, costs).items():
            new = self.opening.get(contract)
            deposit = TopUp(contract, amount) if new is None else replace_fields(new, deposit=amount)
            await self.ledger.submit(self.key, deposit)

    async def pay(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish], steps: Sequence[Step]) -> None:
        """Fund the escrows, sponsor missing stripes, and extend. A refusal for one segment does not block the others."""
        await self._fund(books, [(step.contract, step.cost.total) for step in steps])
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


def _shortfalls(books: LedgerSnapshot, costs: Sequence[tuple[bytes, int]]) -> dict[bytes, int]:
    """Return what each contract's escrow lacks for its costs."""
    lacking = {each: books.contracts[each].reserved - books.contracts[each].escrow for each, _ in costs}
    for contract, cost in costs:
        lacking[contract] += cost
    return {contract: amount for contract, amount in lacking.items() if amount > 0}
