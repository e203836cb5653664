"""An account chooses its notice period, and an erasure limits it.

sponsors.py starts a notice, and holding.py ends it. Source: docs/spec/ledger.md, "The notice period".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger import dated
from dds.ledger.faults import require, require_ascending
from dds.ledger.heirs import is_frozen, working_key
from dds.ledger.notice import LATE_EPOCHS, default_notice_epochs, notice_epochs, notice_epochs_max, unpaid_epochs
from dds.ledger.records import ENDED, KEY_RINGS, NOTICES, SEGMENTS, Course, Notice, Segment, SponsorEntry
from dds.ledger.rules.funding import find_contract
from dds.ledger.rules.holding import end_erased, touch
from dds.ledger.rules.rates import keep
from dds.ledger.state import State
from dds.wire.ledger import EraseSegments, SetNotice, Tx


def set_notice(state: State, tx: Tx, body: SetNotice) -> None:
    """A shorter period waits for the present one, or whoever can release could also skip the notice."""
    most = notice_epochs_max(state.params)
    require(body.epochs <= most, "notice-too-long", f"a notice period lasts at most {most} epochs")
    if working_key(state, tx.sender):
        chosen = state.find(NOTICES, tx.sender)
        least = default_notice_epochs(state.params) if chosen is None else chosen.epochs
        require(body.epochs >= least, "needs-the-root", "only the root can shorten the notice period: pass --backup FILE")
    ring = state.find(KEY_RINGS, tx.sender)
    for account in (tx.sender, *(ring.keys if ring else ())):
        if not is_frozen(state, account):
            _set_notice(state, account, body)


def _set_notice(state: State, account: bytes, body: SetNotice) -> None:
    before = state.find(NOTICES, account)
    present = notice_epochs(state.params, before, state.epoch)
    if body.epochs >= present:
        since = state.epoch
    elif before is not None and body.epochs >= before.epochs:  # one at least as short is already waiting
        since = before.since_epoch
    else:
        since = state.epoch + 1 + present
    state.put(NOTICES, account, Notice(body.epochs, since, present))
    state.emit("notice-set", account=account, detail=f"{body.epochs} epochs, from epoch {since} on")


def erase_segments(state: State, tx: Tx, body: EraseSegments) -> None:
    """It releases nothing, and skips whatever is not the sender's, so it is safe to repeat."""
    require_ascending(body.segments, "segments")
    left = 1 + min(body.epochs_max, default_notice_epochs(state.params))
    if working_key(state, tx.sender):
        left = max(left, 1 + notice_epochs(state.params, state.find(NOTICES, tx.sender), state.epoch))
    for segment_id in body.segments:
        if state.find(SEGMENTS, segment_id) is not None:
            before = touch(state, segment_id)
            after = keep(state, segment_id, _erased(state, tx.sender, before, left))
            for epoch in {each.erased_by for each in after.sponsors} - {each.erased_by for each in before.sponsors}:
                dated.append(state, dated.ERASURES, epoch, segment_id)
        if (ended := state.find(ENDED, segment_id)) is not None:
            state.put(ENDED, segment_id, replace(ended, segment=_erased(state, tx.sender, ended.segment, left)))


def end_overdue(state: State, ending: int, beginning: int) -> None:
    """Epoch step: an erasure keeps its date without verdicts, because its publisher has signed it."""
    for epoch, segment_id in dated.take(state, dated.ERASURES, ending, beginning):
        if state.find(SEGMENTS, segment_id) is not None:
            end_erased(state, segment_id, epoch)


def _erased(state: State, publisher: bytes, segment: Segment, left: int) -> Segment:
    sponsors = tuple(
        _limited(state, each, max(each.start_epoch, segment.charged) + left, state.epoch + left + LATE_EPOCHS)
        if each.course == Course.LEAVING and find_contract(state, each.contract).publisher == publisher
        else each
        for each in segment.sponsors
    )
    lapses = tuple(
        replace(each, until_epoch=min(each.until_epoch, state.epoch + left), is_final=True)
        if each.publisher == publisher
        else each
        for each in segment.lapses
    )
    return replace(segment, sponsors=sponsors, lapses=lapses)


def _limited(state: State, entry: SponsorEntry, last: int, epoch: int) -> SponsorEntry:
    """A released sponsorship whose stripes are kept, paid or not, at most until the rent clock is `last`, or `epoch`."""
    end = min(entry.end_epoch, last)
    kept = min(unpaid_epochs(state.params, entry), last - end)
    dated = replace(entry, erased_by=min(epoch, entry.erased_by or epoch))
    return replace(dated, end_epoch=end, cut_epochs=entry.prepaid_end - end, has_notice=True, is_final=True, kept_epochs=kept)
