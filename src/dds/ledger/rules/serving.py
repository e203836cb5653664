"""Whether a node serves readers: the witnesses' reports of refusals, and what follows from them.

Witnesses read as ordinary readers do (node/audit/probing.py). A refusal counts only if a majority of the committee reports it
in one epoch, and the node cannot contest it. It lowers the node's weight in selections. If that majority
also has most of the earned votes, the node misses the epoch as if it were off.
Source: docs/spec/ledger.md, "Serving readers".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger.facts import was_audited
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.quorums import are_majority, seat_majority, unreadable_in
from dds.ledger.records import EPOCHS, REFUSALS, STANDINGS, EpochRecord, Refusals, Standing, number_key
from dds.ledger.rules.standing import is_gone, is_unreadable
from dds.ledger.state import State
from dds.primitives.money import MILLION, mul_div_ceil
from dds.wire.ledger import ReportRefusals, Tx

FALL_PART: Final = 8  # a refusal takes an eighth of the serving score: half of it in 5 epochs
RISE_PART: Final = 64  # any other judged epoch restores 1/64 of the deficit: half of it in 44 epochs


def serving_ppm(standing: Standing) -> int:
    """The serving score: 10^6 for a node that no majority has recently seen refuse."""
    return MILLION - standing.refusing_ppm


def report_refusals(state: State, tx: Tx, body: ReportRefusals) -> None:
    """Sent once by a member of the epoch's committee, in that epoch or the next."""
    require_ascending(body.nodes, "nodes")
    now, key = state.epoch, number_key(body.epoch)
    require(body.epoch <= now, "report-too-early", f"it is epoch {now}, the report is about {body.epoch}")
    require(body.epoch + 1 >= now, "report-too-late", f"it is epoch {now}; reporting for epoch {body.epoch} has closed")
    record, number = state.get(EPOCHS, key, "no-such-epoch", "record of epoch"), state.node_number(tx.sender)
    if number is None or number not in record.committee:
        raise Refused("not-a-witness", f"the sender is not in the committee of epoch {body.epoch}")
    require(body.nodes[-1] < record.node_count, "no-such-node", f"epoch {body.epoch} began with {record.node_count} nodes")
    before, bit = state.find(REFUSALS, key) or Refusals(), 1 << record.committee.index(number)
    require(not before.reported & bit, "already-reported", f"node {number} has already reported refusals in epoch {body.epoch}")
    votes = dict(before.votes)
    votes |= {node: votes.get(node, 0) + 1 for node in body.nodes}
    state.put(REFUSALS, key, Refusals(before.reported | bit, tuple(sorted(votes.items()))))
    unread = dict(record.unread)
    unread |= {node: unread.get(node, 0) | bit for node in body.nodes}
    state.put(EPOCHS, key, replace(record, unread=tuple(sorted(unread.items()))))


def judge_reading(state: State, epoch: int, record: EpochRecord) -> tuple[set[int], set[int]]:
    """Count a judged epoch. Returns the nodes that were unreadable, and those whose recovery is disputed.

    It takes a majority to end a finding, too. Otherwise one witness's restart could reset the wait for a replacement.
    """
    named, found, doubted = dict(record.unread), unreadable_in(record), set()
    for node, _, standing in [each for each in state.members() if each[2].unreadable or each[0].number in found]:
        number, count = node.number, 0
        if number in found:
            is_known = is_unreadable(standing) or (standing.unreadable > 0 and not was_audited(record, number))
            is_running = was_audited(record, number) and not standing.silent
            if is_running or (is_known and not is_gone(standing, state.params)):  # or else it is just off
                count = standing.unreadable + 1
                detail = f"epoch {epoch}: {named[number].bit_count()} of {len(record.committee)} witnesses, {count} in a row"
                state.emit("unreadable", node=number, detail=detail)
        elif is_unreadable(standing) and number in named and not are_majority(record, record.reported & ~named[number]):
            count = standing.unreadable
            doubted.add(number)
        if count != standing.unreadable:
            state.put(STANDINGS, number_key(number), replace(standing, unreadable=count))
    return found, doubted


def close_refusals(state: State, epoch: int, record: EpochRecord, *, is_judged: bool) -> None:
    """Update the serving scores for a closed epoch, unless it lacked a quorum of audit reports."""
    said = state.find(REFUSALS, number_key(epoch))
    if said is not None:
        state.delete(REFUSALS, number_key(epoch))
    if not is_judged:
        return
    needed = seat_majority(record)
    refusing = {node: count for node, count in (said.votes if said else ()) if count >= needed}
    changing = [(node.number, each) for node, _, each in state.members() if each.refusing_ppm or node.number in refusing]
    for number, standing in changing:
        is_off = standing.missed_in_row > 0 and not standing.unreadable
        is_down = is_off or standing.absence is not None
        if number in refusing and not is_down:
            after = standing.refusing_ppm + serving_ppm(standing) // FALL_PART
            detail = f"epoch {epoch}: {refusing[number]} of {len(record.committee)} witnesses could not read from it"
            state.emit("not-serving", node=number, detail=detail)
        else:
            after = standing.refusing_ppm - mul_div_ceil(standing.refusing_ppm, 1, RISE_PART)
        state.put(STANDINGS, number_key(number), replace(standing, refusing_ppm=after))
