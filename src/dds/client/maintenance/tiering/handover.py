"""Finishes an interrupted upgrade that moved a segment to another contract, as recorded in an old journal.

Upgrades now keep the contract. Without this, the segment would lose the end of its term and the escrow that renews it.
"""

from __future__ import annotations

from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.ledger.records import ACCOUNTS, CONTRACTS
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.keeping import running
from dds.protocol.terms import Wish
from dds.storage.client_state.upgrade_journal import Handover
from dds.wire.ledger import SetContract, SetRenewing, TopUp, WithdrawEscrow


async def complete_handover(ledger: LedgerClient, key: SigningKey, plan: Handover) -> bool:
    """If the segment has moved, transfer its term and escrow and return True. Safe to repeat."""
    source, target = await ledger.find_many([(CONTRACTS, plan.source), (CONTRACTS, plan.target)])
    if target is None or target.cancelled_epoch >= 0:
        return False
    if target.term_epochs != plan.term_epochs:  # the move has set it to the rest of the segment's term
        await ledger.submit(key, SetContract(plan.target, plan.term_epochs, target.price_max))
    segment = SegmentID(plan.segment)
    books = await read_books(ledger, key.public, [segment])
    sponsor = next((each for each in running(books, segment) if each.contract == plan.target), None)
    if sponsor is None:
        return False
    if target.renews != plan.renews:
        await ledger.submit(key, SetRenewing(plan.target, plan.renews))
    if source is not None and (surplus := source.withdrawable - plan.source_escrow) > 0:
        await ledger.submit(key, WithdrawEscrow(plan.source, min(surplus, plan.moved_max)))
    executor, asked = Executor(ledger, key), {segment: Wish(sponsor.stripes, plan.end_epoch, plan.target)}
    await executor.pay(books, asked, executor.plan(books, asked))
    if isinstance(refusal := executor.problems.get(segment), LedgerRefused):
        raise refusal
    (account,) = await ledger.find_many([(ACCOUNTS, key.public)])
    if (missing := min(plan.target_escrow - target.withdrawable, plan.moved_max, account.balance)) > 0:
        await ledger.submit(key, TopUp(plan.target, missing))
    return True
