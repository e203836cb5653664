"""A sponsor pays for each holder to keep a sealed, node-specific copy of some stripes.

Decides who may request it and where the money goes. ledger/seals.py computes the cost.
Source: docs/spec/ledger.md, "Sealed stripes".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.heirs import working_key
from dds.ledger.records import Assignment, Holding
from dds.ledger.rules.funding import Buyer, own_contract, pay_rent, require_price
from dds.ledger.rules.rates import grant, keep
from dds.ledger.rules.sponsors import sponsored
from dds.ledger.seals import following_sponsors, seal_cost
from dds.ledger.state import State
from dds.placement.roles import ASN
from dds.wire.ledger import SealStripes, Tx


def seal_stripes(state: State, tx: Tx, body: SealStripes, buyer: Buyer | None = None) -> None:
    """The payment for sealing is not refundable, or a sponsor could request it, leave, and make nodes work for nothing."""
    contract = own_contract(state, body.contract, tx.sender)
    segment, at = sponsored(state, body.contract, body.segment_id)
    entry, stripes = segment.sponsors[at], int.from_bytes(body.stripes, "little")
    require(stripes > 0, "no-stripes", "at least one stripe must be sealed")
    require(not stripes & ~entry.stripes, "not-sponsored", "the contract does not sponsor all of these stripes")
    require(segment.role != ASN and stripes & ~entry.sealed > 0, "sealed-already", "these stripes are already sealed")
    if working_key(state, tx.sender):  # the surcharge would be taken from the time beyond the notice
        require(not entry.cut_epochs, "not-sponsored", "the segment was released: renew it before sealing it")
    today = state.chain.lane(segment.role).price
    require_price(contract, today, buyer)
    cost = seal_cost(segment, entry, stripes, today)
    paid = pay_rent(state, body.contract, cost.total, body.segment_id, buyer=buyer)
    for holder, amount in zip(segment.assignments, cost.work, strict=True):
        _pay_work(state, holder, amount)
    sponsors = list(segment.sponsors)
    sponsors[at] = replace(
        entry,
        sealed=entry.sealed | stripes,
        price=cost.price,
        prepaid=entry.prepaid + cost.rent,
        reserve=entry.reserve + paid.reserve,
        from_pool=entry.pool_money,
        from_account=entry.account_money + (0 if buyer is None else cost.rent + paid.reserve),
    )
    keep(state, body.segment_id, following_sponsors(replace(segment, sponsors=tuple(sponsors)), state.epoch))
    detail = f"{stripes.bit_count()} stripes; {cost.price} a MiB-epoch from now on"
    state.emit("sealed", amount=sum(cost.work), contract=body.contract, segment=body.segment_id, detail=detail)


def _pay_work(state: State, holder: Assignment, amount: int) -> None:
    """An index without a holder costs the same, or a sponsor would request sealing before it sends the receipts."""
    if holder.state == Holding.ACTIVE:
        grant(state, holder.node, amount)
    else:
        state.set_chain(repair_reserve=state.chain.repair_reserve + amount)
