"""The notice period covers an encoding that a working key replaces, since the new one may have other bytes.

The ledger keeps the old holders and the unused rent. reinstating.py leads back to them.
Source: docs/spec/keys.md, "Replaced encodings".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger import money, queues, rent
from dds.ledger.ended import remains
from dds.ledger.faults import require
from dds.ledger.heirs import heirs_contract, last_heir, working_key
from dds.ledger.notice import expired_epochs, notice_epochs
from dds.ledger.records import ENDED, NOTICES, REPLACED, Former, Holding, Segment, SponsorEntry, room_of
from dds.ledger.refunds import refund
from dds.ledger.replaced_records import OldEncoding, Replaced, prepaid_end
from dds.ledger.rules.endowments import return_gift
from dds.ledger.rules.funding import count_sponsored, find_contract
from dds.ledger.rules.gaps import return_aid
from dds.ledger.rules.rates import due_key, grant, pay_part, rent_of
from dds.ledger.state import State

KEPT_MAX: Final = 2  # a node stores four encodings of a segment: these, the present one and the next
OPEN_EPOCHS: Final = 2  # which holders are paid when they are released
RESTORABLE: Final = "may-be-restored"


def former_of(state: State, old: Segment) -> Former:
    """The parts of an ending encoding that the present epoch's challenges still need."""
    return Former(old.segment_root, old.stripes, old.registered_epoch, old.role, old.seals, old.room)


def old_encodings(state: State, segment_id: bytes) -> tuple[OldEncoding, ...]:
    found = state.find(REPLACED, segment_id)
    return () if found is None else found.encodings


def require_owner(state: State, segment_id: bytes, account: bytes, replacing: Segment | None = None) -> bool:
    """Nobody else may rely on bytes that a root can exchange, or replace those that a working key has just let expire.

    Returns whether the segment has such an owner.
    """
    owners = [each.account for each in old_encodings(state, segment_id)]
    for lapse in replacing.lapses if replacing else ():
        beyond_notice = 0 if lapse.is_final else max(0, expired_epochs(state.params) - _notice(state, lapse.publisher))
        if state.epoch + beyond_notice < lapse.until_epoch and (not lapse.publisher or working_key(state, lapse.publisher)):
            owners.append(lapse.publisher)
    text = (
        f"a working key has re-encoded segment {segment_id.hex()[:16]} or let it expire: wait until its notice period is over"
    )
    require(all(last_heir(state, each) == account for each in owners), RESTORABLE, text)
    return bool(owners)


def _notice(state: State, account: bytes) -> int:
    return notice_epochs(state.params, state.find(NOTICES, account), state.epoch)


def take_remainder(state: State, segment: Segment) -> int:
    """End the sponsorships of a segment without holders. Returns their money, except for what returns to an endowment."""
    total = 0
    for each in segment.sponsors:
        count_sponsored(state, each.contract, -1, -rent.sponsored_bytes(segment.stripes, each.stripes))
        return_aid(state, each.aid)
        entry = pay_part(state, each) if each.part else each
        left = entry.prepaid + entry.reserve
        total += left - return_gift(state, heirs_contract(state, entry.contract), left - entry.account_money)
    return total


def remember_replaced(state: State, segment_id: bytes, old: Segment, new: Segment, held: int = 0) -> None:
    """Call this for a working key, once `new` has taken the place of `old`."""
    (payer,) = new.sponsors
    account = find_contract(state, payer.contract).publisher
    until = rent_of(state).clock + 1 + _notice(state, account)
    bare = replace(remains(old), sponsors=old.sponsors, former=None, lapses=())
    latest = OldEncoding(bare, account, state.time_ms, until, held, min(held, payer.account_money))
    if old.room is not None:  # its holders hand over, so there is no way back, and none is needed if nothing is given up
        is_kept = room_of(new) == room_of(old) and new.loss_tolerance >= old.loss_tolerance
        text = "a working key cannot make a head or log less durable, or shorten its term"
        require(is_kept and prepaid_end(new) >= prepaid_end(old), "needs-the-root", text)
        pay_out(state, segment_id, latest)
        return
    kept = list(old_encodings(state, segment_id))
    if len(kept) >= KEPT_MAX:  # the last one stands in for it: that is older, so it is the owner's if this one is
        last = kept.pop()
        stand_in = _with_terms(last.segment, payer.contract, max(prepaid_end(last.segment), prepaid_end(old)))
        latest = replace(latest, segment=stand_in, held=last.held + held, repaid_max=last.repaid_max + latest.repaid_max)
    set_encodings(state, segment_id, [*kept, latest])
    queues.append(state, due_key(until), segment_id)


def _with_terms(segment: Segment, contract: bytes, end: int) -> Segment:
    model = segment.sponsors[0] if segment.sponsors else SponsorEntry(contract, 0, segment.price, 0, 0, 0, 0)
    stripes = (1 << rent.stripe_count(segment.stripes)) - 1 & ~segment.released
    return replace(segment, sponsors=(replace(model, contract=contract, stripes=stripes, end_epoch=end, cut_epochs=0),))


def after_ended(state: State, segment_id: bytes, new: Segment, sender: bytes) -> Segment:
    """Registering an ID again replaces the encoding with which it ended. Returns the segment to store."""
    ended = state.find(ENDED, segment_id)
    if ended is None or (new.room is not None and room_of(new) == room_of(ended.segment)):
        require_owner(state, segment_id, sender)
        return new
    if not require_owner(state, segment_id, sender, ended.segment):
        return new
    remember_replaced(state, segment_id, _with_terms(ended.segment, new.sponsors[0].contract, 0), new)
    return replace(new, former=former_of(state, ended.segment))


def set_encodings(state: State, segment_id: bytes, kept: Sequence[OldEncoding]) -> None:
    if kept:
        state.put(REPLACED, segment_id, Replaced(tuple(kept)))
    else:
        state.delete(REPLACED, segment_id)


def forget_replaced(state: State, segment_id: bytes, clock: int) -> None:
    """End the notices that are over."""
    found = old_encodings(state, segment_id)
    if over := [each for each in found if each.until_clock <= clock]:
        set_encodings(state, segment_id, [each for each in found if each.until_clock > clock])
    for each in over:
        pay_out(state, segment_id, each)


def pay_out(state: State, segment_id: bytes, old: OldEncoding) -> None:
    """Pay the former holders for their wait, and refund the rest. The key gets no more than it has paid itself."""
    segment = old.segment
    left = old.held
    epochs = min(rent_of(state).clock, prepaid_end(segment)) - segment.charged - OPEN_EPOCHS
    for index, holder in enumerate(segment.assignments):
        if epochs > 0 and left and holder.state == Holding.ACTIVE:
            pay = min(left, rent.rent(rent.stripes_bytes(segment.stripes, index), segment.sponsors[0].price, epochs))
            grant(state, holder.node, pay)
            left -= pay
    about = {"contract": segment.sponsors[0].contract, "segment": segment_id, "detail": "unused rent of a replaced encoding"}
    money.credit(state, old.account, min(left, old.repaid_max), "refund", **about)
    refund(state, old.account, max(0, left - old.repaid_max), **about)
