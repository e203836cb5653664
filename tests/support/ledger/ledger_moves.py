"""What can be done in a living ledger: one generator a kind of transaction, each looking at the state first.

A move gives a key and a body that the ledger must take as it is now, or None where there is nothing to do. `spoil` breaks a
good one. Decisions come from a `Random`, so a seed is a whole history.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, Final

import msgspec

from dds.ledger.machine import TxResult
from dds.ledger.records import (
    SEGMENTS,
    Holding,
    NodeStatus,
)
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_locations import report_locations
from tests.support.ledger.ledger_moves_money import (
    Attempt,
    accept_rules,
    bond,
    cancel_contract,
    collect_pay,
    deposit,
    drain_pool,
    endow,
    fund_pool,
    mark_restore_point,
    nodes_of,
    open_contract,
    redeem_vouchers,
    register_node,
    release_bond,
    request_withdrawal,
    retire_node,
    set_ask,
    set_contract,
    set_renewal_budget,
    set_renewing,
    set_roles,
    top_up,
    transfer,
    unbond,
    withdraw,
    withdraw_escrow,
)
from tests.support.ledger.ledger_moves_patrons import claim_reads, endow_content, refund_reads, sponsor_reads, stop_reads
from tests.support.ledger.ledger_moves_paying import erase_segments, pay, set_notice
from tests.support.ledger.ledger_moves_recovery import register_held, report_rollback, revive_segment
from tests.support.ledger.ledger_moves_storing import (
    add_receipts,
    cancel_reservations,
    convert_anchor,
    extend_segments,
    hand_over,
    pin_segments,
    redraw,
    reencode,
    register_segments,
    release_segments,
    report_loss,
    reserve,
    seal_stripes,
    settle,
    sponsor,
    take_up,
    unsponsor,
)
from tests.support.ledger.ledger_moves_tiering import (
    allow_moves,
    allow_widening,
    begin_move,
    boost_segment,
    finish_move,
    forbid_moves,
    report_refusals,
    set_move_budget,
    vote_moves,
)
from tests.support.ledger.ledger_moves_watching import heartbeat, report_of, submit_evidence, witness_report
from tests.support.ledger.ledger_world import World

Move = Callable[[World, Random], Attempt | None]


# -- all of them ------------------------------------------------------------------------------------------------------------

MOVES: Final[dict[str, tuple[Move, int]]] = {  # with how often
    "Transfer": (transfer, 2),
    "Bond": (bond, 2),
    "Unbond": (unbond, 2),
    "ReleaseBond": (release_bond, 2),
    "FundPool": (fund_pool, 3),
    "DrainPool": (drain_pool, 1),
    "RegisterNode": (register_node, 1),
    "SetAsk": (set_ask, 4),
    "RetireNode": (retire_node, 1),
    "SetRoles": (set_roles, 1),
    "CollectPay": (collect_pay, 4),
    "OpenContract": (open_contract, 4),
    "SetContract": (set_contract, 2),
    "TopUp": (top_up, 3),
    "WithdrawEscrow": (withdraw_escrow, 1),
    "CancelContract": (cancel_contract, 1),
    "SetRenewing": (set_renewing, 4),
    "SetRenewalBudget": (set_renewal_budget, 2),
    "Reserve": (reserve, 7),
    "MarkRestorePoint": (mark_restore_point, 1),
    "CancelReservations": (cancel_reservations, 1),
    "RegisterSegments": (register_segments, 8),
    "AddReceipts": (add_receipts, 7),
    "Sponsor": (sponsor, 4),
    "Unsponsor": (unsponsor, 2),
    "ExtendSegments": (extend_segments, 4),
    "Settle": (settle, 5),
    "Redraw": (redraw, 4),
    "ReportLoss": (report_loss, 1),
    "Reencode": (reencode, 9),
    "HandOver": (hand_over, 4),
    "TakeUp": (take_up, 4),
    "SealStripes": (seal_stripes, 2),
    "ReportRollback": (report_rollback, 4),
    "RegisterHeld": (register_held, 6),
    "ReviveSegment": (revive_segment, 6),
    "ConvertAnchor": (convert_anchor, 8),
    "Deposit": (deposit, 2),
    "RequestWithdrawal": (request_withdrawal, 1),
    "Withdraw": (withdraw, 3),
    "RedeemVouchers": (redeem_vouchers, 3),
    "SponsorReads": (sponsor_reads, 6),
    "ClaimReads": (claim_reads, 6),
    "StopReads": (stop_reads, 4),
    "RefundReads": (refund_reads, 5),
    "Endow": (endow, 2),
    "EndowContent": (endow_content, 3),
    "WitnessReport": (witness_report, 3),
    "SubmitEvidence": (submit_evidence, 1),
    "Heartbeat": (heartbeat, 4),
    "AcceptRules": (accept_rules, 2),
    "ReportRefusals": (report_refusals, 2),
    "SetMoveBudget": (set_move_budget, 1),
    "AllowMoves": (allow_moves, 2),
    "AllowWidening": (allow_widening, 1),
    "BoostSegment": (boost_segment, 2),
    "ForbidMoves": (forbid_moves, 1),
    "VoteMoves": (vote_moves, 1),
    "BeginMove": (begin_move, 1),
    "FinishMove": (finish_move, 1),
    "ReportLocations": (report_locations, 3),
    "PinSegments": (pin_segments, 1),
    "ReleaseSegments": (release_segments, 1),
    "Pay": (pay, 30),
    "SetNotice": (set_notice, 1),
    "EraseSegments": (erase_segments, 2),
}
TIERING: Final = ("SetMoveBudget", "AllowMoves", "ForbidMoves", "VoteMoves", "BeginMove", "FinishMove")
PATRONS: Final = ("SponsorReads", "ClaimReads", "StopReads", "RefundReads", "EndowContent")
ANCHORS: Final = ("ConvertAnchor",)
RECOVERY: Final = ("ReportRollback", "RegisterHeld", "ReviveSegment")
FOLLOWING: Final = {  # what takes several transactions before an epoch or a lease is over
    "ReportRefusals": ("ReportRefusals", "ReportRefusals"),
    "ReportLocations": ("ReportLocations", "ReportLocations", "ReportLocations", "HandOver"),
    "RegisterHeld": ("RegisterHeld",),
    "ReviveSegment": ("ReviveSegment", "ReviveSegment", "ReviveSegment"),
    "AllowMoves": ("SetMoveBudget",),
    "VoteMoves": ("VoteMoves", "VoteMoves", "BeginMove"),
    "BeginMove": ("AllowMoves", "VoteMoves", "VoteMoves", "BeginMove", "FinishMove"),
    "FinishMove": ("AllowMoves", "VoteMoves", "VoteMoves", "BeginMove", "FinishMove"),
}
SWING_STEPS: Final = 60
MAY_BE_REFUSED: Final = {  # the draw is not foreseen, nor what of an escrow came from an endowment
    "Reserve": {"not-enough-nodes"},
    "ReserveUpkeep": {"not-enough-nodes"},
    "Redraw": {"not-enough-nodes"},
    "HandOver": {"not-enough-nodes"},
    "RegisterHeld": {"too-few-holders"},
    "ReviveSegment": {"too-few-holders", "holders-missing", "no-room", "no-collateral", "too-many-sponsors", "segment-ended"},
    "ExtendSegments": {"not-endowed"},
    "WithdrawEscrow": {"endowed"},
    "EndowContent": {"too-small"},
    "BeginMove": {"not-enough-nodes", "over-budget", "endowed"},
    "FinishMove": {"over-budget", "endowed"},
}


def act(w: World, rng: Random, name: str) -> TxResult | None:
    """A transaction of this kind that must be taken; None where there is nothing to do."""
    attempt = MOVES[name][0](w, rng)
    if attempt is None:
        return None
    result = w.send(*attempt)
    paid = any(event.name == "traffic" for event in result.events)  # so that something may be missing elsewhere
    kind = type(attempt[1].purchase).__name__ if isinstance(attempt[1], wire.Pay) else name
    expected = result.ok or paid or result.code in {"crowded", *MAY_BE_REFUSED.get(kind, ())}
    assert expected, f"{name}: {result.code}: {result.message}: {attempt[1]}"
    return result


def spoil(w: World, rng: Random, name: str) -> TxResult | None:
    """One with something wrong in it, or by somebody else. It may be good all the same."""
    attempt = MOVES[name][0](w, rng)
    if attempt is None:
        return None
    key, body = attempt
    how = rng.randrange(8)
    if how == 0:
        return w.send(key, body, nonce_off=rng.choice((1, 7)))
    if how == 1:
        return w.send(rng.choice([*w.operators, *w.publishers, *w.nodes]), body)
    if how == 2 and w.send(key, body).ok:
        return w.send(key, body)  # the same again
    return w.send(key, _broken(rng, body))


def _broken(rng: Random, body: Any) -> Any:
    fields = [field for field in body.__struct_fields__ if field != "node_id"]
    if not fields:
        return body
    field = rng.choice(fields)
    return msgspec.structs.replace(body, **{field: _other(rng, field, getattr(body, field))})


def _other(rng: Random, field: str, value: Any) -> Any:
    match value:
        case int():
            return _other_number(rng, field, value)
        case bytes():
            return rng.randbytes(len(value)) if value else bytes(32)
        case [bytes() | int() | str(), *_]:
            return rng.choice(([*value, value[-1]], [value[0]] * 2, [_other(rng, field, value[0]), *value[1:]]))
        case _ if field == "purchase":
            return _broken(rng, value)
        case [first, *rest]:
            return rng.choice(([first, first, *rest], [_broken(rng, first), *rest]))
        case _:
            return value


def _other_number(rng: Random, field: str, value: int) -> int:
    match field:
        case "count" | "k":
            return rng.choice((1, 64))
        case "width" | "m" | "loss_tolerance" | "index":
            return rng.choice((1, value + 1, 120))
        case "term_epochs" | "epochs" | "epoch" | "end_epoch":
            return max(1, rng.choice((value + 1, value - 1, value + 3, 1 << 39)))
        case "node":
            return rng.choice((value + 1, 999_999))
        case "slot_bytes":
            return rng.choice((1, value + 1, 1 << 20))
        case _:
            return rng.choice((0, value + 1, 1 << 59))


# -- longer steps -----------------------------------------------------------------------------------------------------------


def audit_round(w: World, rng: Random) -> None:
    """The committee reports: some nodes were absent, some witnesses are silent, some see a loss."""
    record = w.epoch_record(w.epoch)
    if record is None:
        return
    absent = frozenset(number for number in range(record.node_count) if (w.epoch // 6 + number * 7) % 9 == 0)
    silent = set(rng.sample(record.committee, rng.choice((0, 0, 0, 1, 2)) if len(record.committee) > 2 else 0))
    lost = _some_loss(w, rng)
    for number in record.committee:
        place = record.committee.index(number)
        now = w.epoch_record(w.epoch)
        assert now is not None
        if number in silent or now.reported >> place & 1:
            continue
        key, body = report_of(w, rng, number, w.epoch, absent)
        result = w.send(key, msgspec.structs.replace(body, losses=lost) if lost and body.is_vote else body)
        assert result.ok, (result.code, result.message)


def _some_loss(w: World, rng: Random) -> list[wire.LossFound]:
    held = [
        wire.LossFound(each.node, name, index)
        for name, segment in w.all(SEGMENTS)
        for index, each in enumerate(segment.assignments)
        if each.state == Holding.ACTIVE
    ]
    return [rng.choice(held)] if held and rng.random() < 0.15 else []


def next_epoch(w: World, rng: Random) -> None:
    if rng.random() < 0.9:
        audit_round(w, rng)
    w.end_block(1)


def pause(w: World, rng: Random) -> None:
    if rng.random() < 0.5:
        audit_round(w, rng)
    w.end_block(rng.choice((2, 3, 5, 9, 30)))


def settle_in(w: World, rng: Random) -> None:
    """A world in which something is stored already."""
    for name in ("OpenContract", "OpenContract", "OpenContract", "Deposit", "Endow"):
        act(w, rng, name)
    for _ in range(4):
        act(w, rng, "Reserve")
        act(w, rng, "RegisterSegments")
    w.end_block(1)


def play(seed: int, steps: int) -> World:
    """A whole history. What was done least is tried more often, so that nothing is left out.

    Half of them are of a ledger that was rolled back, in half of them patrons pay for single contents, and half have anchors.
    In half of them witnesses observe locations, and in half publishers also pay from their accounts.
    """
    rng, w = Random(seed), World()
    w.has_anchors = bool(seed & 16)
    left_out = (*(() if seed & 4 else RECOVERY), *(() if seed & 2 else PATRONS), *(() if w.has_anchors else ANCHORS))
    left_out += () if seed & 8 else ("ReportLocations",)
    left_out += () if seed & 32 else ("Pay",)
    settle_in(w, rng)
    names = [name for name in MOVES if name not in left_out]
    weights = [MOVES[name][1] for name in names]
    for _ in range(steps):
        least = min(names, key=lambda name: w.done[name])
        step(w, rng, least if rng.random() < 0.15 else rng.choices(names, weights)[0])
    w.end_block()
    return w


def play_price_swings(seed: int, steps: int) -> World:
    """A history in which asks jump up and down while holders are replaced."""
    rng, w = Random(seed), World()
    w.has_anchors = False
    settle_in(w, rng)
    left_out = (*RECOVERY, *PATRONS, *TIERING, *ANCHORS, "AllowWidening", "BoostSegment", "ReportRefusals", "ReportLocations")
    left_out += () if seed & 32 else ("Pay",)
    left_out += ("MarkRestorePoint",)
    names = [name for name in MOVES if name not in (*left_out, "PinSegments", "ReleaseSegments", "SetNotice", "EraseSegments")]
    for at in range(steps):
        if at % SWING_STEPS == 0:
            level = rng.choice((20_000, 60_000, 120_000))
            for node in nodes_of(w, NodeStatus.ACTIVE):
                ask = wire.SetAsk(node.number, level + rng.randrange(9_000), node.capacity_bytes, node.term_epochs_max)
                w.send(w.keys[node.operator], ask)
            next_epoch(w, rng)
        for name in rng.choice((["ReportLoss", "Redraw", "AddReceipts"], ["HandOver", "AddReceipts"])) if at % 12 == 0 else ():
            act(w, rng, name)
        step(w, rng, rng.choices(names, [MOVES[name][1] for name in names])[0])
    w.end_block()
    return w


def step(w: World, rng: Random, name: str) -> None:
    """A transaction, and now and then the end of a block or an epoch before it."""
    chance = rng.random()
    if chance < 0.07:
        next_epoch(w, rng)
    elif chance < 0.075:
        pause(w, rng)
    elif chance < 0.27:
        w.end_block()
    (spoil if rng.random() < 0.3 else act)(w, rng, name)
    for following in FOLLOWING.get(name, ()):
        act(w, rng, following)
