"""A segment's sponsors: joining, pinning, leaving, extending and settling.

Decides what a sponsor pays and for which epochs. A stripe's rent is split among its sponsors epoch by epoch (rates.py),
but each prepays as if it were alone and is refunded the others' share at its end. So no assignment goes unpaid because another
sponsor left. Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.heirs import working_key
from dds.ledger.notice import draft_notice_epochs, notice_epochs, staying, with_notice
from dds.ledger.pins import pins_of, with_pins
from dds.ledger.records import CONTRACTS, ENDOWMENTS, NOTICES, SEGMENTS, Contract, Course, Segment, SponsorEntry
from dds.ledger.rules.funding import (
    Buyer,
    count_sponsored,
    find_contract,
    living_contract,
    own_contract,
    pay_rent,
    require_end,
    require_price,
)
from dds.ledger.rules.holding import touch, touch_living
from dds.ledger.rules.rates import keep, missing_rent
from dds.ledger.rules.renewal import ends_with_term
from dds.ledger.rules.replaced import require_owner
from dds.ledger.state import State
from dds.primitives.money import format_tokens
from dds.wire.ledger import (
    ContentPart,
    ExtendSegments,
    KnownPins,
    PinDrafts,
    PinSegments,
    ReleaseSegments,
    Settle,
    Sponsor,
    Tx,
    Unsponsor,
)


def sponsor(state: State, tx: Tx, body: Sponsor) -> None:
    """Join for the contract's term from the next epoch on. An existing sponsor adds stripes and restarts its term."""
    join(state, own_contract(state, body.contract, tx.sender), body)


def join(state: State, contract: Contract, body: Sponsor, buyer: Buyer | None = None) -> None:
    """Like `sponsor`, with the term and price limit of `contract`."""
    segment = touch_living(state, body.segment_id)
    stripes, begins = int.from_bytes(body.stripes, "little"), segment.charged + 1
    check_stripes(segment, stripes)
    today = state.chain.lane(segment.role).price
    segment = replace(segment, price=today)
    at = _find(segment, body.contract)
    end = begins + contract.term_epochs
    if buyer is not None:
        end = max(end, buyer.terms.end_epoch)
        require_end(end)
        if at is not None and _covers(segment.sponsors[at], stripes, end):
            return  # a repetition is free, whatever the price has become
    if buyer is None or at is None or not rent.is_prepaid(segment.sponsors[at], stripes, end):
        require_price(contract, segment.price, buyer)
    if at is None:
        require_place(state, segment)
        require_owner(state, body.segment_id, contract.publisher)
        if contract.publisher not in (sponsoring := publishers_of(state, segment)):
            segment = with_pins(segment, contract.publisher, (), sponsoring)
        new = SponsorEntry(body.contract, stripes, segment.price, begins, begins, prepaid=0, reserve=0)
        segment, at = replace(segment, sponsors=(*segment.sponsors, new)), len(segment.sponsors)
        count_sponsored(state, body.contract, 1, rent.sponsored_bytes(segment.stripes, stripes))
    else:
        more = stripes & ~segment.sponsors[at].stripes
        count_sponsored(state, body.contract, 0, rent.sponsored_bytes(segment.stripes, more))
    entry = segment.sponsors[at]
    end = max(entry.end_epoch, begins + contract.term_epochs if buyer is None else max(end, entry.start_epoch + 1))
    paid = _more_time(state, body.segment_id, segment, entry, entry.stripes | stripes, end, buyer)
    _keep(state, body.segment_id, segment, at, paid)
    about = {"contract": body.contract, "segment": body.segment_id}
    if buyer is not None and entry.end_epoch > entry.start_epoch and paid.stripes == entry.stripes:
        state.emit("extended", detail=f"for {end - entry.end_epoch} more epochs, at {today} a MiB-epoch", **about)
    else:
        state.emit("sponsored", detail=f"for {end - begins} epochs", **about)


def _covers(entry: SponsorEntry, stripes: int, end: int) -> bool:
    return entry.course != Course.LEAVING and not stripes & ~entry.stripes and entry.end_epoch >= end


def unsponsor(state: State, tx: Tx, body: Unsponsor) -> None:
    """End a sponsorship with the present epoch, or with its first one if that is still to come: every sponsor pays something.

    The notice period follows, and the remainder is refunded at its end.
    """
    require_ascending(body.segments, "segments")
    own_contract(state, body.contract, tx.sender)
    for segment_id in body.segments:
        _leave(state, body.contract, segment_id)


def _leave(state: State, contract_id: bytes, segment_id: bytes) -> None:
    segment, at = sponsored(state, contract_id, segment_id)
    entry = segment.sponsors[at]
    if entry.course != Course.LEAVING:  # a repetition changes nothing, even if the account's period has changed
        _keep(state, segment_id, segment, at, entry := _released(state, segment, entry))
    detail = f"ends in {entry.end_epoch - segment.charged} epochs"
    state.emit("unsponsored", contract=contract_id, segment=segment_id, detail=detail)


def _released(state: State, segment: Segment, entry: SponsorEntry) -> SponsorEntry:
    contract = find_contract(state, entry.contract)
    period = notice_epochs(state.params, state.find(NOTICES, contract.publisher), state.epoch)
    if segment.draft_of == contract.publisher:
        period = min(period, draft_notice_epochs(state.params))
    leaving = with_notice(entry, segment.charged, period)
    return replace(leaving, is_final=True) if ends_with_term(state, contract, segment) else leaving


def pin_segments(state: State, tx: Tx, body: PinSegments) -> None:
    """A pin ends a draft for good. Only PinDrafts leaves it one."""
    require_ascending([each.segment_id for each in body.segments], "segments")
    for known in body.segments:
        segment = _replace_pins(state, tx.sender, known, body.pin)
        if segment.draft_of == tx.sender and not isinstance(body, PinDrafts):
            keep(state, known.segment_id, replace(segment, draft_of=b""))


def release_segments(state: State, tx: Tx, body: ReleaseSegments) -> None:
    """A cancelled contract is left alone: only its endowment can still be paying."""
    require_ascending([each.segment_id for each in body.segments], "segments")
    for known in body.segments:
        segment = _replace_pins(state, tx.sender, known)
        for entry in () if pins_of(segment, tx.sender) else segment.sponsors:
            contract = find_contract(state, entry.contract)
            if contract.publisher == tx.sender and contract.cancelled_epoch < 0:
                _leave(state, entry.contract, known.segment_id)


def _replace_pins(state: State, publisher: bytes, known: KnownPins, *new: bytes) -> Segment:
    segment = touch_living(state, known.segment_id)
    sponsoring = publishers_of(state, segment)
    require(publisher in sponsoring, "not-sponsored", f"the sender does not sponsor segment {known.segment_id.hex()[:16]}")
    unknown = [pin for pin in pins_of(segment, publisher) if pin not in known.pins]
    return keep(state, known.segment_id, with_pins(segment, publisher, [*unknown, *new], sponsoring))


def publishers_of(state: State, segment: Segment) -> set[bytes]:
    return {each.publisher for each in state.find_all(CONTRACTS, [entry.contract for entry in segment.sponsors]) if each}


def extend_segments(state: State, tx: Tx, body: ExtendSegments) -> None:
    """Extend at the last clearing price, so that no old price lasts forever."""
    require_ascending(body.segments, "segments")
    contract = living_contract(state, body.contract)
    endowed = state.find(ENDOWMENTS, body.contract) is not None
    require(
        endowed or contract.publisher == tx.sender,
        "not-the-publisher",
        "only the publisher can extend a contract that has no endowment",
    )
    for segment_id in body.segments:
        segment, at = sponsored(state, body.contract, segment_id)
        entry = segment.sponsors[at]
        require(  # its prepaid rent would make this free, and the escrow would then renew it
            entry.course != Course.LEAVING or contract.publisher == tx.sender,
            "not-the-publisher",
            "only the publisher can extend a sponsorship that it has ended",
        )
        price = state.chain.lane(segment.role).price
        require_price(contract, price)
        end = entry.end_epoch + body.epochs
        require_end(end)
        longer = _more_time(state, segment_id, segment, entry, entry.stripes, end)
        _keep(state, segment_id, replace(segment, price=max(segment.price, price)), at, longer)
        detail = f"for {body.epochs} more epochs, at {price} a MiB-epoch"
        state.emit("extended", contract=body.contract, segment=segment_id, detail=detail)
    if contract.publisher != tx.sender:
        _require_endowed(contract, contract.escrow - find_contract(state, body.contract).escrow)


def _require_endowed(contract: Contract, spent: int) -> None:
    """Others may extend only with the endowment's money: a gift of one base unit must not open the publisher's own escrow."""
    require(
        spent <= contract.endowed,
        "not-endowed",
        f"this costs {format_tokens(spent)}, but only {format_tokens(contract.endowed)} of the escrow come from the endowment",
    )


def settle_segments(state: State, tx: Tx, body: Settle) -> None:
    """Anyone may send this at any time; segments that no longer exist are skipped."""
    require_ascending(body.segments, "segments")
    for segment_id in body.segments:
        if state.find(SEGMENTS, segment_id) is not None:
            touch(state, segment_id)


# -- one sponsor ------------------------------------------------------------------------------------------------------------


def _more_time(
    state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry, stripes: int, end: int, buyer: Buyer | None = None
) -> SponsorEntry:
    """Extend `entry` to pay for `stripes` until `end`: the addition at today's price, the rest at its old one."""
    if entry.cut_epochs and working_key(state, find_contract(state, entry.contract).publisher):
        end = max(end, entry.prepaid_end)  # or a release and a short renewal would drop the prepaid time
    amount, price = rent.more_time(segment, entry, stripes, end, state.chain.lane(segment.role).price)
    if rent.is_prepaid(entry, stripes, end):
        amount = missing_rent(segment, entry, end)
    paid = pay_rent(state, entry.contract, amount, segment_id, buyer=buyer)
    return replace(
        staying(entry, end),
        stripes=stripes,
        price=price,
        prepaid=entry.prepaid + paid.prepaid,
        reserve=entry.reserve + paid.reserve,
        from_pool=entry.pool_money,
        from_account=entry.account_money + paid.from_account,
    )


def require_place(state: State, segment: Segment) -> None:
    most = state.params.segment_sponsors_max
    require(len(segment.sponsors) < most, "too-many-sponsors", f"a segment may have at most {most} sponsors")


def check_stripes(segment: Segment, stripes: int) -> None:
    count = rent.stripe_count(segment.stripes)
    require(stripes > 0, "no-stripes", "at least one stripe must be sponsored")
    require(stripes >> count == 0, "no-such-stripe", f"the segment has {count} stripes")
    require(not stripes & segment.released, "stripe-released", "an unsponsored stripe was released: store it again")


def check_encoding(state: State, part: ContentPart) -> None:
    """After a move, the same stripe numbers hold other bytes."""
    if part.segment_root is not None and (segment := state.find(SEGMENTS, part.segment_id)) is not None:
        message = "the segment has just moved to another encoding; try again"
        require(segment.segment_root == part.segment_root, "other-encoding", message)


def sponsored(state: State, contract_id: bytes, segment_id: bytes) -> tuple[Segment, int]:
    """Touch the segment; return it with the contract's position among its sponsors."""
    segment = touch_living(state, segment_id)
    at = _find(segment, contract_id)
    if at is None:
        raise Refused("not-sponsored", f"the contract does not sponsor segment {segment_id.hex()[:16]}")
    return segment, at


def _find(segment: Segment, contract_id: bytes) -> int | None:
    return next((at for at, entry in enumerate(segment.sponsors) if entry.contract == contract_id), None)


def _keep(state: State, segment_id: bytes, segment: Segment, at: int, entry: SponsorEntry) -> None:
    sponsors = (*segment.sponsors[:at], entry, *segment.sponsors[at + 1 :])
    keep(state, segment_id, replace(segment, sponsors=sponsors))
