"""Applies blocks: dispatches each transaction to its rule, and orders the steps at an epoch's end.

A transaction is parsed, its signature and nonce are checked, and its rule (in `rules/`) is applied or rolled back. A valid
nonce is consumed even if the rule refuses, so that nobody can replay the transaction later. A bug in a rule is an outcome too,
the same on every machine. Time comes from the block, and nothing depends on block boundaries: an idle epoch has the same result
with or without empty blocks.
Source: docs/spec/ledger.md, "Blocks".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from dds.ledger import inventory, refunds, rules_11
from dds.ledger.events import Event
from dds.ledger.faults import Refused
from dds.ledger.heirs import is_frozen
from dds.ledger.records import ACCOUNTS
from dds.ledger.rules import (
    absence,
    content_endowments,
    contracts,
    emission,
    endowments,
    evidence,
    fund,
    hosts,
    key_powers,
    locations,
    market,
    nodes,
    notices,
    operators,
    paying,
    presence,
    rates,
    rebalancing,
    recovery,
    reencoding,
    reinstating,
    renewal_budget,
    reservations,
    restore_points,
    retrieval,
    room_moves,
    rooms,
    roster,
    sealing,
    segments,
    serving,
    sponsored_reads,
    sponsors,
    succession,
    tiering,
    traffic,
    transfer,
    upgrade,
    voters,
    witnesses,
    working_keys,
)
from dds.ledger.state import State
from dds.primitives.errors import FormatError
from dds.wire.ledger import (
    ENGINE_BODIES,
    AcceptRules,
    AddKey,
    AddReceipts,
    AllowMoves,
    AllowWidening,
    AnnounceAbsence,
    AppointHost,
    BeginMove,
    Bond,
    BoostSegment,
    CancelContract,
    CancelReservations,
    ClaimReads,
    ClaimShare,
    CollectPay,
    ConvertAnchor,
    DeclareRebuild,
    Deposit,
    DrainPool,
    Endow,
    EndowContent,
    EraseSegments,
    ExpelHost,
    ExtendSegments,
    FinishMove,
    ForbidMoves,
    FundPool,
    HandOver,
    HandOverHosts,
    Heartbeat,
    HostReady,
    MarkRestorePoint,
    MoveSegments,
    NameNode,
    OpenContract,
    OpposeHosts,
    PauseIntake,
    Pay,
    PinDrafts,
    PinSegments,
    ProposeHosts,
    ProposePayout,
    Rebalance,
    RedeemVouchers,
    Redraw,
    Reencode,
    RefundReads,
    RegisterHeld,
    RegisterNode,
    RegisterSegments,
    ReleaseBond,
    ReleaseSegments,
    ReportLocations,
    ReportLoss,
    ReportRefusals,
    ReportRollback,
    RequestWithdrawal,
    Reserve,
    RestoreEncoding,
    RetireNode,
    ReviveSegment,
    RevokeKey,
    SealStripes,
    SetAsk,
    SetContract,
    SetMoveBudget,
    SetNotice,
    SetRenewalBudget,
    SetRenewing,
    SetRoles,
    Settle,
    SpendEndowment,
    Sponsor,
    SponsorReads,
    StopReads,
    SubmitEvidence,
    TakeUp,
    TopUp,
    Transfer,
    Tx,
    Unbond,
    Unsponsor,
    VoteHosts,
    VoteMoves,
    VotePayout,
    WidenRoom,
    Withdraw,
    WithdrawEscrow,
    WitnessReport,
    open_tx,
)

Rule = Callable[[State, Tx, Any], None]  # (state, transaction, its body)
EpochStep = Callable[
    [State, int, int], None
]  # (state, the ending epoch, the beginning epoch; they are further apart after a pause)

RULES: Final[dict[type, Rule]] = {
    Transfer: transfer.transfer,
    AddKey: working_keys.add_key,
    RevokeKey: working_keys.revoke_key,
    MoveSegments: working_keys.move_segments,
    RestoreEncoding: reinstating.restore_encoding,
    Bond: operators.bond,
    Unbond: operators.unbond,
    ReleaseBond: operators.release_bond,
    FundPool: operators.fund_pool,
    DrainPool: operators.drain_pool,
    RegisterNode: nodes.register_node,
    SetAsk: nodes.set_ask,
    AnnounceAbsence: absence.announce_absence,
    DeclareRebuild: absence.declare_rebuild,
    PauseIntake: absence.pause_intake,
    Rebalance: rebalancing.rebalance,
    RetireNode: nodes.retire_node,
    SetRoles: nodes.set_roles,
    NameNode: nodes.name_node,
    CollectPay: rates.collect_pay,
    OpenContract: contracts.open_contract,
    SetContract: contracts.set_contract,
    TopUp: contracts.top_up,
    WithdrawEscrow: contracts.withdraw_escrow,
    CancelContract: contracts.cancel_contract,
    SetRenewing: contracts.set_renewing,
    SetRenewalBudget: renewal_budget.set_renewal_budget,
    Pay: paying.pay,
    Reserve: reservations.reserve,
    CancelReservations: reservations.cancel_reservations,
    RegisterSegments: segments.register_segments,
    AddReceipts: segments.add_receipts,
    Sponsor: sponsors.sponsor,
    Unsponsor: sponsors.unsponsor,
    PinSegments: sponsors.pin_segments,
    PinDrafts: sponsors.pin_segments,
    ReleaseSegments: sponsors.release_segments,
    SetNotice: notices.set_notice,
    EraseSegments: notices.erase_segments,
    ExtendSegments: sponsors.extend_segments,
    Settle: sponsors.settle_segments,
    Redraw: reservations.redraw,
    ReportLoss: segments.report_loss,
    Reencode: reencoding.reencode,
    HandOver: succession.hand_over,
    TakeUp: succession.take_up,
    SealStripes: sealing.seal_stripes,
    ReportRollback: recovery.report_rollback,
    RegisterHeld: recovery.register_held,
    ReviveSegment: recovery.revive_segment,
    ConvertAnchor: rooms.convert_anchor,
    MarkRestorePoint: restore_points.mark_restore_point,
    Deposit: retrieval.deposit,
    RequestWithdrawal: retrieval.request_withdrawal,
    Withdraw: retrieval.withdraw,
    RedeemVouchers: retrieval.redeem_vouchers,
    SponsorReads: sponsored_reads.sponsor_reads,
    ClaimReads: sponsored_reads.claim_reads,
    StopReads: sponsored_reads.stop_reads,
    RefundReads: sponsored_reads.refund_reads,
    Endow: endowments.endow,
    EndowContent: content_endowments.endow_content,
    SpendEndowment: endowments.spend_endowment,
    WitnessReport: witnesses.witness_report,
    SubmitEvidence: evidence.submit_evidence,
    Heartbeat: presence.heartbeat,
    ReportRefusals: serving.report_refusals,
    ReportLocations: locations.report_locations,
    SetMoveBudget: tiering.set_move_budget,
    AllowMoves: tiering.allow_moves,
    AllowWidening: tiering.allow_widening,
    BoostSegment: tiering.boost_segment,
    ForbidMoves: tiering.forbid_moves,
    VoteMoves: tiering.vote_moves,
    BeginMove: tiering.begin_move,
    FinishMove: room_moves.finish_move,
    WidenRoom: room_moves.widen_room,
    ClaimShare: recovery.claim_share,
    AcceptRules: upgrade.accept_rules,
    ProposeHosts: hosts.propose_hosts,
    VoteHosts: hosts.vote_hosts,
    HostReady: hosts.host_ready,
    HandOverHosts: hosts.hand_over_hosts,
    AppointHost: hosts.appoint_host,
    ExpelHost: hosts.expel_host,
    OpposeHosts: hosts.oppose_hosts,
    ProposePayout: fund.propose_payout,
    VotePayout: fund.vote_payout,
}


EPOCH_STEPS: Final[tuple[EpochStep, ...]] = (
    witnesses.close_epoch,
    notices.end_overdue,
    refunds.pay_due,
    inventory.freeze,
    locations.count_subnets,
    market.clear,
    emission.grow,
    voters.count,
    hosts.review,
    fund.review,
    witnesses.open_epoch,
    roster.prepare,
)

OK: Final = ""
INTERNAL: Final = "internal"
MISTAKES: Final = (ArithmeticError, AssertionError, LookupError, TypeError, ValueError)  # deterministic bugs in rules


@dataclass(frozen=True, slots=True)
class Context:
    """A block's context. Only its time matters to the rules."""

    height: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class TxResult:
    code: str  # OK, or why it was refused
    message: str
    events: tuple[Event, ...] = ()

    @property
    def ok(self) -> bool:
        return self.code == OK


@dataclass(frozen=True, slots=True)
class BlockResult:
    results: tuple[TxResult, ...]
    events: tuple[Event, ...]  # of the epoch change, before the first transaction


def apply_block(state: State, txs: Sequence[bytes], context: Context) -> BlockResult:
    """Apply a block on top of `state`; the caller takes `state.changes()`, or abandons it."""
    began = begin_block(state, context)
    return BlockResult(tuple(apply_raw(state, raw) for raw in txs), began)


def begin_block(state: State, context: Context) -> tuple[Event, ...]:
    """End the epochs that are over at the block's time.

    Raises:
        UnsupportedVersion: rules that this release does not know take effect.
    """
    state.time_ms = context.time_ms
    present = state.params.epoch_of(context.time_ms)  # if a block's time goes backwards, the epoch stays
    # After a pause, take the first boundary alone, since it counts earlier votes. Then skip ahead, stopping at rule changes.
    boundary = state.epoch + 1
    while boundary <= present:
        ending = state.epoch
        for step in EPOCH_STEPS:
            step(state, ending, boundary)
        state.set_chain(epoch=boundary)
        upgrade.activate(state, boundary)
        change = upgrade.next_change(state)
        if state.epoch == present:
            break
        boundary = present if change is None else min(present, max(change, state.epoch + 1))
    return tuple(state.keep())


def apply_raw(state: State, raw: bytes) -> TxResult:
    """Apply one signed transaction."""
    try:
        tx = open_tx(raw, state.chain.network)
    except FormatError as error:
        return TxResult(error.code, error.message)
    return apply_tx(state, tx)


def apply_tx(state: State, tx: Tx) -> TxResult:
    """Apply one transaction whose signature has been verified."""
    if rules_11.cannot_parse(state, tx.body):
        return TxResult(FormatError.code, "the ledger's rules do not know this form of transaction yet")
    try:
        _use_nonce(state, tx)
    except Refused as refusal:
        state.drop()
        return TxResult(refusal.code, refusal.message)
    paid = state.keep()
    try:
        key_powers.apply_limited(state, tx, RULES[type(tx.body)])
    except Refused as refusal:
        state.drop()
        return TxResult(refusal.code, refusal.message, tuple(paid))
    except MISTAKES as mistake:  # deterministic, so it is an outcome too: one transaction must not halt the chain
        state.drop()
        return TxResult(INTERNAL, f"internal error in the ledger's rules: {type(mistake).__name__}", tuple(paid))
    return TxResult(OK, "", (*paid, *state.keep()))


def is_used(state: State, tx: Tx) -> bool:
    """Whether the transaction would consume its nonce if applied next; otherwise it belongs in no block."""
    if isinstance(tx.body, ENGINE_BODIES):
        return True
    account = state.find(ACCOUNTS, tx.sender)
    fits = account is not None and account.nonce == tx.nonce and not is_frozen(state, tx.sender)
    return fits and traffic.is_covered(state, tx) and not rules_11.cannot_parse(state, tx.body)


def _use_nonce(state: State, tx: Tx) -> None:
    if isinstance(tx.body, ENGINE_BODIES):  # an engine has no account, and takes these from nobody
        return
    account = state.get(ACCOUNTS, tx.sender, "no-such-account", "account")
    if is_frozen(state, tx.sender):
        raise Refused("key-revoked", "this working key was revoked: get its successor from the backup, with 'dds key add'")
    if tx.nonce != account.nonce:
        raise Refused("bad-nonce", f"the account's next nonce is {account.nonce}, not {tx.nonce}")
    traffic.pay_for(state, tx)
    account = state.get(ACCOUNTS, tx.sender, "no-such-account", "account")
    state.put(ACCOUNTS, tx.sender, replace(account, nonce=account.nonce + 1))
