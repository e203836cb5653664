"""Witnesses: each epoch's committee, how its votes become verdicts, and the beacon that it generates.

Records the committee, validates reports, counts quorums and derives the next beacon. `standing.py` applies a verdict to a node;
the witnesses themselves verify the leaves (`proofs/audit.py`).
Source: docs/spec/ledger.md, "Witnesses, audits, the beacon".

    epoch e        challenges are derived from its beacon and answered; reports may already be sent
    epoch e + 1    reports are sent; each may carry a commitment for round e
    end of e + 1   the epoch is closed, with its passes and misses
    epoch e + 2    the secrets of round e are revealed
    end of e + 2   the reveals change the mix from which beacons are derived
"""

from __future__ import annotations

from functools import cache
from itertools import compress, zip_longest
from typing import Final

from msgspec.structs import replace

from dds.ledger.facts import was_audited
from dds.ledger.faults import Refused, require
from dds.ledger.inventory import all_leaves
from dds.ledger.outages import after_verdict
from dds.ledger.params import Params
from dds.ledger.quorums import are_quorum, can_pass, has_most_votes, is_judged, passes_needed, quorum, voters_of
from dds.ledger.records import (
    EPOCHS,
    EXCUSED,
    PASSED,
    SEGMENTS,
    VERDICTS,
    EpochRecord,
    Holding,
    LossVotes,
    NodeStatus,
    NumberOf,
    Page,
    number_key,
)
from dds.ledger.rules.absence import review_returns
from dds.ledger.rules.committee import draw_committee
from dds.ledger.rules.fines import fine
from dds.ledger.rules.holding import end_due, release, release_unrebuilt
from dds.ledger.rules.presence import count_silence
from dds.ledger.rules.rates import note_pause, tick
from dds.ledger.rules.seats import cancel_lapse, count_absence, pay, reporters_of
from dds.ledger.rules.serving import close_refusals, judge_reading
from dds.ledger.rules.slashing import Cause
from dds.ledger.rules.standing import is_rebuilding, record_miss, record_passes, standing_of
from dds.ledger.state import State
from dds.primitives.hashing import tagged_hash
from dds.wire.ledger import LossFound, Tx, WitnessReport

SECRET_BYTES: Final = 32
REVEAL_DELAY: Final = 2  # epochs from the audited one to the one in which its round is revealed
EXCUSES_SAVED_MAX: Final = 16  # unrevealed secrets; an outage costs one or two
_BEACON_TAG: Final = b"dds/beacon/v1"
_MIX_TAG: Final = b"dds/beacon-mix/v1"
_COMMIT_TAG: Final = b"dds/beacon-commit/v1"
_ONE_BYTE_A_BIT: Final = tuple(bytes(byte >> bit & 1 for bit in range(8)) for byte in range(256))


# -- reading ----------------------------------------------------------------------------------------------------------------


def committee_of(state: State, epoch: int) -> tuple[int, ...]:
    """The node numbers of the witnesses of `epoch`, in selection order; empty if the epoch is not recorded."""
    record = _record(state, epoch)
    return record.committee if record else ()


def beacon_of(state: State, epoch: int) -> bytes:
    """32 bytes that nobody knew before the previous epoch's reveals.

    Raises:
        Refused: the epoch is past, and has been pruned or had no reports.
    """
    record = _record(state, epoch)
    if record is not None:
        return record.beacon
    require(epoch >= state.epoch, "beacon-gone", f"the beacon of epoch {epoch} is not kept")
    return tagged_hash(_BEACON_TAG, state.chain.beacon_mix, number_key(epoch))


def beacon_commitment(witness: bytes, secret: bytes) -> bytes:
    """The commitment of a witness (node id) to its secret."""
    return tagged_hash(_COMMIT_TAG, witness, secret)


def abstention(record: EpochRecord) -> bytes:
    """The `passed` of a witness that the nodes could not reach. It is the bit after the epoch's last node."""
    return (1 << record.node_count).to_bytes(record.node_count // 8 + 1, "little")


def _record(state: State, epoch: int) -> EpochRecord | None:
    return state.find(EPOCHS, number_key(epoch)) if epoch >= 0 else None


# -- reports ----------------------------------------------------------------------------------------------------------------


def witness_report(state: State, tx: Tx, body: WitnessReport) -> None:
    """Count the votes and commitment of a member of the committee of `body.epoch`, once, and any reveal of a commitment.

    A report with only a reveal is not a vote, so a witness that is not selected again can still reveal. To vote that no node
    passed, a witness sends a zero byte or a commitment.
    """
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-witness", "the sender is not a node")
    _check_shape(state, body)
    if body.is_vote:
        _count(state, body, number)
    if body.reveal:
        _reveal(state, number, tx.sender, body.reveal)


def _check_shape(state: State, body: WitnessReport) -> None:
    now = state.epoch
    require(body.epoch <= now, "report-too-early", f"it is epoch {now}, the report is about {body.epoch}")
    require(body.epoch + 1 >= now, "report-too-late", f"it is epoch {now}; reporting for epoch {body.epoch} has closed")
    require(len(body.commit) in (0, SECRET_BYTES), "bad-commit", f"a commitment must have {SECRET_BYTES} bytes")
    require(len(body.reveal) in (0, SECRET_BYTES), "bad-reveal", f"a secret must have {SECRET_BYTES} bytes")
    keys = [(loss.node, loss.segment_id, loss.index) for loss in body.losses]
    require(keys == sorted(set(keys)), "not-ascending", "losses must be strictly ascending")


def _count(state: State, body: WitnessReport, number: int) -> None:
    record = state.get(EPOCHS, number_key(body.epoch), "no-such-epoch", "record of epoch")
    require(number in record.committee, "not-a-witness", f"node {number} is not in the committee of epoch {body.epoch}")
    place = record.committee.index(number)
    require(not record.reported >> place & 1, "already-reported", f"node {number} has already reported on epoch {body.epoch}")
    abstains = body.passed == abstention(record)
    passed = b"" if abstains else body.passed
    said = int.from_bytes(passed, "little")
    require(
        said >> record.node_count == 0,
        "no-such-node",
        f"the report passes a node beyond the {record.node_count} that existed when epoch {body.epoch} began",
    )
    losses, found = _with_losses(state, body.epoch, record, body.losses, place)
    commits = record.commits
    if body.commit:
        commits = commits or (b"",) * len(record.committee)
        commits = (*commits[:place], body.commit, *commits[place + 1 :])
    after = replace(
        record,
        reported=record.reported | 1 << place,
        abstained=record.abstained | abstains << place,
        passes=_with_votes(record.passes, passed, record.node_count),
        losses=losses,
        commits=commits,
    )
    state.put(EPOCHS, number_key(body.epoch), after)
    if record.panel_weight and not abstains:
        state.put(PASSED, _report_key(body.epoch, place), Page(passed.rstrip(b"\0")))
    cancel_lapse(state, number)
    vote = "abstained" if abstains else f"{said.bit_count()} passed"
    detail = f"epoch {body.epoch}: {vote}, {len(body.losses)} losses"
    state.emit("witness-report", node=number, detail=detail)
    for votes in found:
        if not is_rebuilding(standing_of(state, votes.node)):  # it has said so itself, and goes without the epoch's pay
            _release_lost(state, body.epoch, record, votes)
        else:
            release_unrebuilt(state, votes.node, votes.segment_id, votes.index)


def _report_key(epoch: int, place: int) -> bytes:
    return number_key(epoch) + bytes([place])


def _with_votes(passes: bytes, bitmap: bytes, nodes: int) -> bytes:
    """Add one vote for each set bit. A node's votes fit in one byte, since a committee has at most 255 members."""
    votes = b"".join(_ONE_BYTE_A_BIT[byte] for byte in bitmap)
    total = int.from_bytes(passes, "little") + int.from_bytes(votes, "little")
    return total.to_bytes(nodes, "little")


def _with_losses(
    state: State, epoch: int, record: EpochRecord, said: list[LossFound], place: int
) -> tuple[tuple[LossVotes, ...], list[LossVotes]]:
    """Add the loss votes of committee position `place`; return all votes, and those that have just reached a quorum.

    A vote is ignored unless its node has held that assignment since `epoch`: it may have been freed meanwhile.
    """
    votes = {(entry.node, entry.segment_id, entry.index): entry for entry in record.losses}
    found = []
    for loss in said:
        if _was_held(state, loss, epoch):
            key = (loss.node, loss.segment_id, loss.index)
            before = votes.get(key) or LossVotes(loss.node, loss.segment_id, loss.index, 0)
            votes[key] = after = replace(before, votes=before.votes | 1 << place)
            if are_quorum(record, after.votes, state.params) and not are_quorum(record, before.votes, state.params):
                found.append(after)
    return tuple(votes.values()), found


def _was_held(state: State, loss: LossFound, epoch: int) -> bool:
    """A node that was released and selected again for the same index is liable only from its new first epoch on."""
    segment = state.find(SEGMENTS, loss.segment_id)
    if segment is None or loss.index >= len(segment.assignments):
        return False
    assignment = segment.assignments[loss.index]
    is_its = assignment.node == loss.node and assignment.state == Holding.ACTIVE
    return is_its and assignment.first_epoch <= epoch


def _release_lost(state: State, epoch: int, record: EpochRecord, votes: LossVotes) -> None:
    """Release and slash the holder; the witnesses whose votes made the quorum share the reward."""
    reporters = [state.node(witness).payout for at, witness in enumerate(record.committee) if votes.votes >> at & 1]
    release(
        state,
        votes.segment_id,
        votes.index,
        reason=f"loss found in epoch {epoch} by {len(reporters)} of {len(record.committee)} witnesses",
        slash_ppm=state.params.loss_slash_ppm,
        reporters=reporters,
    )


# -- the beacon -------------------------------------------------------------------------------------------------------------


def _reveal(state: State, number: int, witness: bytes, secret: bytes) -> None:
    """Replace the witness's commitment by its secret."""
    epoch = state.epoch - REVEAL_DELAY
    record = _record(state, epoch)
    place = record.committee.index(number) if record and number in record.committee else None
    if record is None or place is None or not record.commits or not record.commits[place]:
        raise Refused("nothing-to-reveal", f"node {number} committed to nothing in round {epoch}, the one being revealed")
    require(not record.revealed >> place & 1, "already-revealed", f"node {number} has revealed its secret of round {epoch}")
    require(
        beacon_commitment(witness, secret) == record.commits[place],
        "wrong-reveal",
        f"the secret is not the one that node {number} committed to in round {epoch}",
    )
    commits = (*record.commits[:place], secret, *record.commits[place + 1 :])
    state.put(EPOCHS, number_key(epoch), replace(record, commits=commits, revealed=record.revealed | 1 << place))


def _mix(state: State, epoch: int) -> None:
    """End the round of `epoch`: hash its reveals, in the committee's order, into the mix.

    A witness that withheld its secret is fined if at least half of those that committed revealed theirs. If fewer did, the
    ledger itself may have been down.
    """
    record = _record(state, epoch)
    if record is None or not record.revealed:
        return
    counted = _counted_reveals(state, epoch, record)
    told = [secret for at, secret in enumerate(record.commits) if counted >> at & 1]
    state.set_chain(beacon_mix=tagged_hash(_MIX_TAG, state.chain.beacon_mix, number_key(epoch), *told))
    silent = [witness for at, witness in enumerate(record.committee) if record.commits[at] and not record.revealed >> at & 1]
    if not has_most_votes(record, record.revealed):
        return
    if len(silent) <= record.revealed.bit_count():
        ppm = state.params.no_reveal_bond_ppm
        reason = f"beacon secret of round {epoch} not revealed"
        for number in silent:
            if _excuse(state, number, epoch):
                continue
            fine(state, ppm, Cause(reason, node=number))


def _counted_reveals(state: State, epoch: int, record: EpochRecord) -> int:
    """A witness without an excuse left could withhold its secret for free, so that secret does not count.

    That holds only while the others have most of the votes. Otherwise a few of them alone could choose the beacon.
    """
    steady = sum(
        1 << at
        for at, number in enumerate(record.committee)
        if record.revealed >> at & 1 and _earned_back(state, number, epoch) is not None
    )
    return steady if has_most_votes(record, steady) else record.revealed


def _excuse(state: State, number: int, epoch: int) -> bool:
    """Whether an unrevealed secret is forgiven as an outage; never if the witness reported while it was due.

    An operator earns one excuse per `excused_epochs` and can save `EXCUSES_SAVED_MAX`, because honest outages come in clusters.
    An outage is forgiven without one too.
    """
    following = _record(state, epoch + 1)
    if following is not None and number in reporters_of(following):
        return False
    if (earned_back := _earned_back(state, number, epoch)) is None:
        return True
    state.put(EXCUSED, state.node(number).operator, NumberOf(earned_back))
    return True


def _earned_back(state: State, number: int, epoch: int) -> int | None:
    """When the witness's operator would have all its excuses again if it used one now; None if it has none left."""
    earned, period = state.find(EXCUSED, state.node(number).operator) or NumberOf(0), state.params.excused_epochs
    earned_back = max(epoch, earned.number) + period
    return None if earned_back > epoch + EXCUSES_SAVED_MAX * period else earned_back


# -- epoch steps ------------------------------------------------------------------------------------------------------------


def close_epoch(state: State, ending: int, beginning: int) -> None:
    """Epoch step: judge the epochs that are closed to reports, mix the reveals, and prune beyond the evidence window.

    The epochs skipped by a pause have no reports or reveals, and need no work.
    """
    for epoch in range(ending - 1, min(ending, beginning - REVEAL_DELAY) + 1):
        _close(state, epoch)
    _mix(state, ending - REVEAL_DELAY)
    kept = state.params.evidence_epochs
    for epoch in range(max(0, ending - REVEAL_DELAY - kept), min(ending, beginning - REVEAL_DELAY - kept)):
        if _record(state, epoch) is not None:
            state.delete(EPOCHS, number_key(epoch))


def _close(state: State, epoch: int) -> None:
    record = _record(state, epoch)
    if record is None:
        return
    needed = quorum(state.params, len(record.committee))
    reports = record.reported.bit_count()
    close_refusals(state, epoch, record, is_judged=is_judged(record, state.params))
    if not record.reported:  # no reports: nothing to keep
        state.delete(EPOCHS, number_key(epoch))
        return
    bitmaps = _take_bitmaps(state, epoch, record)
    if reports < needed:
        detail = f"epoch {epoch} is unknown: {reports} of {len(record.committee)} witnesses reported, {needed} are needed"
        state.emit("epoch-unknown", detail=detail)
    elif not has_most_votes(record, record.reported):
        state.emit("epoch-unknown", detail=f"epoch {epoch} is unknown: its reports have at most half of the earned votes")
    elif not is_judged(record, state.params):
        detail = f"epoch {epoch} is unknown: {record.abstained.bit_count()} witnesses abstained, and too few others reported"
        state.emit("epoch-unknown", detail=detail)
    else:
        _judge(state, epoch, record, _outweighed(record, bitmaps, state.params))
        if (verdicts := state.find(VERDICTS)) is not None:
            state.put(VERDICTS, b"", after_verdict(verdicts, epoch))
        note_pause(state, epoch)
        end_due(state, tick(state))
    count_absence(state, record)
    state.put(EPOCHS, number_key(epoch), replace(record, passes=b"", losses=(), unread=()))


def _take_bitmaps(state: State, epoch: int, record: EpochRecord) -> dict[bytes, int]:
    """Delete the epoch's bitmaps of passes. Returns each distinct one, with a bit for each position that sent it."""
    bitmaps: dict[bytes, int] = {}
    for place in range(len(record.weights)):
        if (found := state.find(PASSED, _report_key(epoch, place))) is not None:
            bitmaps[found.data] = bitmaps.get(found.data, 0) | 1 << place
            state.delete(PASSED, _report_key(epoch, place))
    return bitmaps


def _outweighed(record: EpochRecord, bitmaps: dict[bytes, int], params: Params) -> set[int]:
    """The nodes whose verdict by seats, pass or miss, lacks most of the earned votes."""

    @cache
    def is_backed(said: tuple[int, ...]) -> bool:
        passing = sum(compress(bitmaps.values(), said))
        if passing.bit_count() >= passes_needed(record, params):
            return can_pass(record, passing, params)
        return has_most_votes(record, voters_of(record) & ~passing)

    by_node = zip_longest(*(_bits(each, record.node_count) for each in bitmaps), fillvalue=0)
    return {number for number, said in enumerate(by_node) if not is_backed(said)}


def _judge(state: State, epoch: int, record: EpochRecord, outweighed: set[int]) -> None:
    """Record a pass or miss for every audited node, except those that have been faulted meanwhile."""
    scale_ppm = state.chain.subsidy_scale_ppm
    lost = {votes.node for votes in record.losses if are_quorum(record, votes.votes, state.params)}
    unreadable, doubted = judge_reading(state, epoch, record)
    failed = lost | unreadable
    unpaid = failed | outweighed | doubted
    needed = passes_needed(record, state.params)
    passes: list[int] = []
    missed: list[int] = []
    for node, had_leaves, votes in zip(state.nodes(), _bits(record.audited, record.node_count), record.passes, strict=False):
        if had_leaves and node.status != NodeStatus.FAULTED:
            (passes if votes >= needed and node.number not in unpaid else missed).append(node.number)
    record_passes(state, passes, epoch, scale_ppm)
    full_quorum = quorum(state.params, len(record.committee))  # abstentions never make a miss easier
    disputed = _disputed(state, record, [number for number in missed if number not in failed], full_quorum)
    disputed |= outweighed.intersection(missed) - failed
    for number in missed:
        if number in disputed:
            detail = f"audit of epoch {epoch} disputed: {record.passes[number]} of {len(record.committee)} witnesses passed it"
            state.emit("withheld", node=number, detail=detail)
        else:
            record_miss(state, number, epoch)
    reporters = reporters_of(record)
    heard = {*passes, *disputed, *(each for each in reporters if not was_audited(record, each))}
    count_silence(state, heard, record.node_count)
    review_returns(state, epoch, set(missed) - disputed)
    pay(state, epoch, reporters, len(record.committee))


def _disputed(state: State, record: EpochRecord, numbers: list[int], needed: int) -> set[int]:
    """Those of these nodes that no majority of the committee has failed. They are neither paid nor penalized.

    Otherwise a third of the witnesses, cut off from the nodes, could have every node replaced and slashed.
    """
    if not has_most_votes(record, voters_of(record)):
        return set(numbers)
    reports, majority = voters_of(record).bit_count(), min(needed, len(record.committee) // 2 + 1)
    return {number for number in numbers if reports - record.passes[number] < majority}


def open_epoch(state: State, ending: int, beginning: int) -> None:
    """Epoch step: select the new epoch's committee, and after a pause the previous one's, since both accept reports.

    Runs after the inventories are frozen, so that it knows which nodes have something to prove.
    """
    for epoch in range(max(ending + 1, beginning - 1), beginning + 1):
        beacon = tagged_hash(_BEACON_TAG, state.chain.beacon_mix, number_key(epoch))
        committee = draw_committee(state, epoch, beacon)
        record = EpochRecord(
            committee=committee.members,
            weights=committee.weights,
            panel_weight=committee.panel_weight,
            node_count=state.chain.nodes,
            beacon=beacon,
            audited=_audited(state),
        )
        state.put(EPOCHS, number_key(epoch), record)


def _audited(state: State) -> bytes:
    """Bitmap of the nodes that have leaves in their frozen inventory."""
    flags = "".join("1" if leaves else "0" for leaves in reversed(all_leaves(state)))
    return int(flags or "0", 2).to_bytes((len(flags) + 7) // 8, "little")


def _bits(bitmap: bytes, count: int) -> bytes:
    """One byte, 0 or 1, for each of the first `count` bits."""
    return b"".join(_ONE_BYTE_A_BIT[byte] for byte in bitmap)[:count]
