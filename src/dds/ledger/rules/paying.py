"""A purchase of storage from the account, on the transaction's own terms.

It neither spends a contract's escrow nor depends on its term or price limit, so it cannot change how other content is renewed.
Each purchase follows the rule of the same name. Source: docs/spec/ledger.md, "Payments".
"""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from dds.ledger.faults import require_ascending
from dds.ledger.rules import recovery, reencoding, reservations, sealing, segments, sponsors
from dds.ledger.rules.funding import Buyer, own_contract
from dds.ledger.state import State
from dds.wire.ledger import (
    Pay,
    Prepay,
    Reencode,
    RegisterHeld,
    RegisterSegments,
    Reserve,
    ReviveSegment,
    SealStripes,
    Sponsor,
    Tx,
)


def pay(state: State, tx: Tx, body: Pay) -> None:
    buyer = Buyer(tx.sender, body)
    purchase = body.purchase
    match purchase:
        case Reserve():
            reservations.reservations_drawn(state, tx, purchase, buyer=buyer)
        case RegisterSegments():
            segments.register_segments(state, tx, purchase, buyer)
        case Reencode():
            reencoding.reencode(state, tx, purchase, buyer)
        case Prepay():
            _prepay(state, purchase, buyer)
        case SealStripes():
            sealing.seal_stripes(state, tx, purchase, buyer)
        case RegisterHeld():
            recovery.register_held(state, tx, purchase, buyer)
        case ReviveSegment():
            recovery.revive_segment(state, tx, purchase, buyer)
        case _:
            assert_never(purchase)


def _prepay(state: State, purchase: Prepay, buyer: Buyer) -> None:
    require_ascending([part.segment_id for part in purchase.parts], "segments")
    contract = own_contract(state, purchase.contract, buyer.account)
    terms = replace(contract, term_epochs=buyer.terms.term_epochs)
    for part in purchase.parts:
        sponsors.check_encoding(state, part)
        sponsors.join(state, terms, Sponsor(purchase.contract, part.segment_id, part.stripes), buyer)
