"""A stored segment: for tests of what is earned, charged and renewed."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from dds.ledger.records import SEGMENTS
from dds.primitives.hashing import sha256
from dds.wire.ledger import CollectPay
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import PRICE, SLOT, Storage

EACH = 2 * SLOT * PRICE / (1 << 20)  # base units that an index of two stripes pays an epoch


def stored(**params: Any) -> Storage:
    """One segment of three indices, put in epoch 1."""
    ledger = Storage(params=replace(small_params(), **params) if params else None)
    ledger.to_epoch(1)
    set_price(ledger, PRICE)
    ledger.open()
    ledger.store()
    return ledger


def holders(ledger: Storage) -> list[int]:
    return [each.node for each in ledger.segment().assignments]


def collect(ledger: Storage, number: int, name: str = "pay") -> int:
    """What a node is paid now, or minted where `name` is "subsidy"."""
    return sum(event.delta for event in ledger.ok(ledger.nodes[number], CollectPay(number)) if event.name == name)


def collected(ledger: Storage) -> dict[int, int]:
    """Every node collects its pay; all that each has been paid so far, if anything."""
    for number in ledger.storing:
        assert ledger.send(ledger.nodes[number], CollectPay(number)).code in ("", "nothing-to-pay")
    return {number: amount for number, amount in ledger.earned().items() if amount}


def is_stored(ledger: Storage) -> bool:
    return ledger.state.find(SEGMENTS, sha256(b"one")) is not None


def set_price(ledger: Storage, price: int) -> None:
    """Of the standard lane, until the market moves it."""
    ledger.state.set_lane("ssn", price=price)
    ledger.state.keep()
    ledger.commit()
