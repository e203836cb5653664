"""Transaction fees: transactions are free unless an epoch is congested.

The fee grows with the bytes already in this epoch's blocks, which every host and archive must store. Occasional publishers
never pay, while a flood costs more with each transaction. Transactions that nodes need in order to be paid, and evidence, are
always free, because their number per epoch is bounded.
Source: docs/spec/ledger.md, "Transactions".
"""

from __future__ import annotations

from typing import Final

from dds.ledger import money
from dds.ledger.faults import require
from dds.ledger.params import Params
from dds.ledger.records import TRAFFIC, Traffic
from dds.ledger.state import State
from dds.primitives.money import format_tokens, mul_div_ceil
from dds.primitives.units import KIB
from dds.wire.ledger import (
    AcceptRules,
    AddKey,
    CollectPay,
    HandOverHosts,
    Heartbeat,
    HostReady,
    MoveSegments,
    ReportLoss,
    RestoreEncoding,
    RevokeKey,
    SubmitEvidence,
    Tx,
    WitnessReport,
)

CROWDED: Final = "crowded"
FEE_ABOVE_LIMIT: Final = "fee-above-limit"
FREE: Final = (
    *(AcceptRules, CollectPay, HandOverHosts, Heartbeat, HostReady, ReportLoss, SubmitEvidence, WitnessReport),
    *(AddKey, RevokeKey, MoveSegments, RestoreEncoding),  # or a thief could congest the ledger until the notice ends
)


def price_of(state: State, tx: Tx) -> int:
    """The transaction's fee, in base units."""
    if isinstance(tx.body, FREE):
        return 0
    return fee_after(state.params, _used(state), tx.size)


def fee_after(params: Params, used_bytes: int, size_bytes: int) -> int:
    """The fee of `size_bytes` in an epoch that holds `used_bytes`."""
    crowded = used_bytes - params.traffic_free_bytes
    if crowded <= 0:
        return 0
    each = mul_div_ceil(params.traffic_price, crowded, max(1, params.traffic_free_bytes))
    return mul_div_ceil(size_bytes, each, KIB)


def is_covered(state: State, tx: Tx) -> bool:
    """Whether the sender can pay the fee and accepts it; otherwise the transaction belongs in no block."""
    price = price_of(state, tx)
    return money.balance(state, tx.sender) >= price and _accepts(tx, price)


def _accepts(tx: Tx, price: int) -> bool:
    return tx.fee_rate_max is None or price <= -(-tx.size * tx.fee_rate_max // KIB)


def pay_for(state: State, tx: Tx) -> None:
    """Charge the fee; raises Refused if the account has too little, or the transaction names a lower limit."""
    price = price_of(state, tx)
    has = money.balance(state, tx.sender)
    costs = (
        f"the ledger is congested: this transaction costs {format_tokens(price)} now, but the account has {format_tokens(has)}"
    )
    require(has >= price, CROWDED, f"{costs}; it is free again in the next epoch")
    require(_accepts(tx, price), FEE_ABOVE_LIMIT, "the ledger is congested: the fee is above this transaction's limit")
    if price:
        money.debit(state, tx.sender, price, "traffic", detail=f"{tx.size} bytes in a crowded epoch")
        money.burn(state, price, "traffic-burned")
    state.put(TRAFFIC, b"", Traffic(state.epoch, _used(state) + tx.size))


def _used(state: State) -> int:
    found = state.find(TRAFFIC)
    return found.bytes if found is not None and found.epoch == state.epoch else 0
