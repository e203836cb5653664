"""Carries a segment's paid term and its share of the renewal escrow over to the contract that an upgrade moves it to.

The ledger re-encodes only into another contract, and refunds the old one. Left at that, content that was funded to renew itself
would end with its term. The move pays for that term; what it left unpaid is paid here.
"""

from __future__ import annotations

from dds.client.payment.escrowed.shares import cost_until
from dds.client.payment.escrowed.steps import EscrowExecutor
from dds.ledger import rent
from dds.ledger.records import ACCOUNTS, CHAIN, CONTRACTS, PARAMS, SEGMENTS, Contract, Segment, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.spending import depositable
from dds.primitives.errors import InputError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.client_state.upgrade_journal import Handover
from dds.wire.ledger import SetContract, SetRenewing, TopUp, WithdrawEscrow


def plan_handover(segment: bytes, entry: Segment, source: Contract, name: str, target: Contract | None, cost: int) -> Handover:
    """`target`: the contract called `name`, if it is open. `cost`: the maximum cost of the new encoding.

    Raises:
        InputError: only one of the two contracts renews its content.
    """
    if target is not None and target.segments and target.renews != source.renews:
        raise InputError(
            f"only one of the contracts {source.class_name} and {name} renews automatically", hint="see: dds contract list"
        )
    (sponsor,) = entry.sponsors
    size = rent.sponsored_bytes(entry.stripes, sponsor.stripes)
    share = 0 if source.class_name == name else source.withdrawable * size // max(size, source.rent_bytes)
    return Handover(
        segment=segment,
        source=sponsor.contract,
        target=contract_id(source.publisher, name),
        end_epoch=sponsor.end_epoch,
        source_escrow=source.withdrawable - share,
        target_escrow=share + (0 if target is None else target.withdrawable),
        moved_max=share + max(cost, sponsor.prepaid + sponsor.reserve),
        term_epochs=(target or source).term_epochs,
        renews=source.renews,
    )


async def complete_handover(ledger: LedgerClient, key: SigningKey, plan: Handover) -> bool:
    """If the segment has moved, transfer its term and escrow and return True. Safe to repeat."""
    params, chain, entry, source, target = await ledger.find_many(
        [(PARAMS, b""), (CHAIN, b""), (SEGMENTS, plan.segment), (CONTRACTS, plan.source), (CONTRACTS, plan.target)]
    )
    if target is None or target.cancelled_epoch >= 0:
        return False
    if target.term_epochs != plan.term_epochs:  # the move has set it to the rest of the segment's term
        await ledger.submit(key, SetContract(plan.target, plan.term_epochs, target.price_max))
    sponsor = next((each for each in (entry.sponsors if entry else ()) if each.contract == plan.target), None)
    if sponsor is None:
        return False
    if target.renews != plan.renews:
        await ledger.submit(key, SetRenewing(plan.target, plan.renews))
    if source is not None and (surplus := source.withdrawable - plan.source_escrow) > 0:
        await ledger.submit(key, WithdrawEscrow(plan.source, min(surplus, plan.moved_max)))
    if (epochs := plan.end_epoch - sponsor.end_epoch) > 0:
        cost = cost_until(params, entry, sponsor, sponsor.stripes, plan.end_epoch, chain.lane(entry.role).price)
        await _fill(ledger, key, plan, cost)
        await EscrowExecutor(ledger, key).extend(plan.target, SegmentID(plan.segment), epochs, cost)
    if excess := await _fill(ledger, key, plan, plan.target_escrow):
        await ledger.submit(key, WithdrawEscrow(plan.target, min(excess, plan.moved_max)))
    return True


async def _fill(ledger: LedgerClient, key: SigningKey, plan: Handover, level: int) -> int:
    """Raise the target's free escrow to `level`, as far as the account and the quote allow. Returns any excess."""
    target, account = await ledger.find_many([(CONTRACTS, plan.target), (ACCOUNTS, key.public)])
    missing: int = level - target.withdrawable
    if (amount := min(missing, plan.moved_max, account.balance, depositable())) > 0:
        await ledger.submit(key, TopUp(plan.target, amount))
    return max(0, -missing)
