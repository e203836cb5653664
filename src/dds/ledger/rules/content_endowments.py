"""An endowment for one object.

It is the endowment of a contract without a key. That contract sponsors the listed stripes, and nobody can add others, change it
or cancel it; renewal.py renews it from the pool. Its id commits to the list, so a donor who derives the list from the object's
manifest knows what the gift pays for, whoever gave first.
Source: docs/spec/ledger.md, "Endowments".
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.faults import require, require_ascending
from dds.ledger.money import debit
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Contract, Endowment, SponsorEntry
from dds.ledger.rules.funding import book_rent, cost_of, count_sponsored, find_contract
from dds.ledger.rules.holding import touch_living
from dds.ledger.rules.rates import keep
from dds.ledger.rules.replaced import require_owner
from dds.ledger.rules.sponsors import check_encoding, check_stripes, require_place
from dds.ledger.state import State
from dds.primitives.cid import CID, cid_text
from dds.primitives.hashing import tagged_hash
from dds.primitives.money import format_tokens
from dds.wire.ledger import ContentPart, EndowContent, Tx


def endowed_contract_id(content: bytes, parts: Sequence[ContentPart]) -> bytes:
    return tagged_hash(b"dds/content-endowment/v1", content, *(part.segment_id + part.stripes for part in parts))


def endow_content(state: State, tx: Tx, body: EndowContent) -> None:
    """Add to the pool, and pay the first term of each part that the pool does not sponsor yet."""
    require(body.amount > 0, "nothing-to-move", "an endowment must be at least one base unit")
    require_ascending([part.segment_id for part in body.parts], "segments")
    name = endowed_contract_id(body.content, body.parts)
    if state.find(CONTRACTS, name) is None:
        _open(state, name, body)
    debit(state, tx.sender, body.amount, "endowed", contract=name, detail=f"for {cid_text(CID(body.content))}")
    pool = _pool(state, name)
    key = body.manifest_key if body.amount >= pool.given else pool.manifest_key  # so that a tiny gift cannot fix or change it
    state.put(ENDOWMENTS, name, replace(pool, pool=pool.pool + body.amount, given=pool.given + body.amount, manifest_key=key))
    for part in body.parts:
        _join(state, name, part)


def _open(state: State, name: bytes, body: EndowContent) -> None:
    """The price limit is 0, so that ExtendSegments, which anybody may send for an endowed contract, cannot buy at a peak."""
    model = find_contract(state, touch_living(state, body.parts[0].segment_id).sponsors[0].contract)
    term = state.params.endowed_term_epochs
    state.put(CONTRACTS, name, Contract(name, model.class_name, model.k, model.m, term, price_max=0, opened_epoch=state.epoch))
    state.put(ENDOWMENTS, name, Endowment(spent_through=state.epoch, content=body.content))


def _join(state: State, name: bytes, part: ContentPart) -> None:
    segment = touch_living(state, part.segment_id)
    if any(entry.contract == name for entry in segment.sponsors):
        return
    check_encoding(state, part)
    check_stripes(segment, part.bits)
    require_place(state, segment)
    require_owner(state, part.segment_id, name)
    price, term = state.chain.lane(segment.role).price, state.params.endowed_term_epochs
    size, pool = rent.sponsored_bytes(segment.stripes, part.bits), _pool(state, name)
    cost = cost_of(state, rent.rent(size, price, term))
    missing = format_tokens(max(0, cost.total - pool.pool))
    require(cost.total <= pool.pool, "too-small", f"the endowment cannot pay its first term: at least {missing} are missing")
    state.put(ENDOWMENTS, name, replace(pool, pool=pool.pool - cost.total, spent=pool.spent + cost.total))
    state.emit("endowment", amount=cost.total, contract=name, segment=part.segment_id, detail="for the first term")
    paid, begins = book_rent(state, name, cost, part.segment_id), segment.charged + 1
    count_sponsored(state, name, 1, size)
    entry = SponsorEntry(name, part.bits, price, begins, begins + term, paid.prepaid, paid.reserve)
    keep(state, part.segment_id, replace(segment, price=price, sponsors=(*segment.sponsors, entry)))
    state.emit("sponsored", contract=name, segment=part.segment_id, detail=f"for {term} epochs")


def _pool(state: State, name: bytes) -> Endowment:
    return state.get(ENDOWMENTS, name, "no-endowment", "endowment of contract")
