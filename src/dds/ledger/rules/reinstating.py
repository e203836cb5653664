"""A root gives a segment back the encoding that its revoked key has replaced, free of charge.

The sponsorships are the revoked key's again, and MoveSegments passes them on. Source: docs/spec/keys.md, "Replaced encodings".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.faults import Refused, require
from dds.ledger.heirs import is_frozen, working_key
from dds.ledger.params import RATE_DIVISOR
from dds.ledger.records import ENDED, REPLACED, SEGMENTS, Segment, SponsorEntry, recovery_id
from dds.ledger.replaced_records import Replaced, prepaid_end
from dds.ledger.rules.funding import count_sponsored
from dds.ledger.rules.holding import FREED, release_holders, touch
from dds.ledger.rules.rates import keep, rent_of
from dds.ledger.rules.recovery import require_readable, willing_holders, with_holders
from dds.ledger.rules.replaced import former_of, pay_out, set_encodings, take_remainder
from dds.ledger.state import State
from dds.wire.ledger import RestoreEncoding, Tx


def restore_encoding(state: State, tx: Tx, body: RestoreEncoding) -> None:
    segment_id = body.segment.segment_id
    key = working_key(state, body.account)
    require(key is not None and key.root == tx.sender, "not-the-root", "the account is no working key of the sender")
    require(is_frozen(state, body.account), "not-revoked", "revoke the key first")
    found = state.find(REPLACED, segment_id) or Replaced()
    if (at := found.first_since(body.account, body.since_ms)) is None:
        raise Refused("not-replaced", "the ledger has no encoding of the segment that the key has replaced since then")
    undone = found.encodings[at:]
    old = undone[0].segment
    due = recovery_id(state.chain.network, body.account, body.epoch, segment_id, body.segment.encoding_hash)
    is_valid = body.segment.reservation == due and 0 <= state.epoch - body.epoch < state.params.reservation_epochs
    require(is_valid, "bad-receipt", "the receipts are for another ledger, account or epoch")
    willing = willing_holders(state, body.segment, old)

    present = replace(old, sponsors=())
    funds = sum(each.held for each in undone)
    if state.find(SEGMENTS, segment_id) is not None:
        present = touch(state, segment_id)
        funds += take_remainder(state, release_holders(state, segment_id, present, "its former encoding was restored"))
    sponsors = _sponsors(state, old, funds, prepaid_end(present))
    paid = replace(old, sponsors=sponsors, assignments=(FREED,) * len(old.assignments), charged=rent_of(state).clock)
    # This epoch's challenges refer to the encoding with which it began.
    former = present.former if present.former and present.registered_epoch == state.epoch else former_of(state, present)
    restored = replace(
        with_holders(state, segment_id, paid, old, willing), former=former, encoding_hash=body.segment.encoding_hash
    )
    require_readable(keep(state, segment_id, restored))
    if state.find(ENDED, segment_id) is not None:
        state.delete(ENDED, segment_id)
    set_encodings(state, segment_id, found.encodings[:at])
    pay_out(state, segment_id, replace(undone[0], held=funds - sum(each.own_money for each in sponsors)))
    state.emit("segment-recovered", contract=sponsors[0].contract, segment=segment_id, detail="with its former encoding")


def _sponsors(state: State, old: Segment, funds: int, present_end: int) -> tuple[SponsorEntry, ...]:
    """The funds buy each sponsor's former end, then its reserve, then time to the present end: the owner may have renewed."""
    begins = rent_of(state).clock + 1
    sponsors = []
    for each in old.sponsors:
        size = rent.sponsored_bytes(old.stripes, each.stripes)
        rate = max(1, size * each.price)
        epochs = max(0, min(each.prepaid_end - begins, funds * RATE_DIVISOR // rate))
        if each is old.sponsors[-1]:
            epochs = max(epochs, min(present_end - begins, (funds - each.reserve) * RATE_DIVISOR // rate))
        prepaid = rent.rent(size, each.price, epochs)
        reserve = min(each.reserve, funds - prepaid)
        funds -= prepaid + reserve
        entry = SponsorEntry(each.contract, each.stripes, each.price, begins, begins + epochs, prepaid, reserve)
        sponsors.append(replace(entry, from_account=prepaid + reserve))
        count_sponsored(state, each.contract, 1, size)
    # They all begin now, so MoveSegments takes each for a thief's copy of those before it: the longest must come first.
    return tuple(sorted(sponsors, key=lambda each: -each.end_epoch))
