"""What each kind of transaction may do when a working key sends it.

Within the notice period, none may destroy stored data, or take or shorten prepaid time, beyond what a revocation repairs.
Source: docs/spec/ledger.md, "Working keys".
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from enum import Enum, auto
from typing import Any, Final

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.heirs import heirs_contract, last_heir
from dds.ledger.read_records import read_fund_id
from dds.ledger.records import OPERATORS, PREDECESSORS, READ_FUNDS, WORKING_KEYS
from dds.ledger.rules.key_settings import remembering
from dds.ledger.state import State
from dds.wire import ledger as wire


class Power(Enum):
    PUBLIC = auto()  # it gives a publisher no power over its data: anybody may send it, or only a node or a host
    SPENDS = auto()  # it risks only the key's balance and its money for reading
    BUYS = auto()  # storage, from the balance; it never shortens what is prepaid
    DELAYED = auto()  # what it gives up stays for the notice period
    SETTING = auto()  # a revocation sets it back
    STAKE = auto()  # an operator's, which its heir sends in its name
    ESCROW = auto()  # refused: it buys with an escrow
    ROOT = auto()  # refused


_KINDS: Final[dict[Power, tuple[type, ...]]] = {
    Power.PUBLIC: (
        *(wire.AddReceipts, wire.Settle, wire.Redraw, wire.ReportLoss, wire.Rebalance, wire.TakeUp, wire.ClaimShare),
        *(wire.ConvertAnchor, wire.RedeemVouchers, wire.ClaimReads, wire.SpendEndowment, wire.SubmitEvidence),
        *(wire.WitnessReport, wire.Heartbeat, wire.ReportRefusals, wire.ReportLocations, wire.VoteMoves, wire.BeginMove),
        *(wire.FinishMove, wire.WidenRoom, wire.HostReady, wire.HandOverHosts, wire.AppointHost, wire.ExpelHost),
    ),
    Power.SPENDS: (
        *(wire.Transfer, wire.TopUp, wire.Endow, wire.EndowContent, wire.CancelReservations, wire.Deposit),
        *(wire.RequestWithdrawal, wire.Withdraw, wire.SponsorReads, wire.StopReads, wire.RefundReads),
    ),
    Power.BUYS: (wire.Pay,),
    Power.DELAYED: (
        *(wire.Unsponsor, wire.PinSegments, wire.ReleaseSegments, wire.EraseSegments, wire.MarkRestorePoint),
        *(wire.AllowMoves, wire.AllowWidening, wire.BoostSegment, wire.ForbidMoves, wire.PinDrafts),
    ),
    Power.SETTING: (
        *(wire.OpenContract, wire.SetContract, wire.SetRenewing, wire.WithdrawEscrow),
        *(wire.SetRenewalBudget, wire.SetMoveBudget, wire.SetNotice),
    ),
    Power.STAKE: (
        *(wire.Bond, wire.Unbond, wire.ReleaseBond, wire.FundPool, wire.DrainPool, wire.RegisterNode, wire.SetAsk),
        *(wire.AnnounceAbsence, wire.DeclareRebuild, wire.PauseIntake, wire.RetireNode, wire.SetRoles, wire.CollectPay),
        *(wire.HandOver, wire.AcceptRules, wire.ReportRollback, wire.ProposeHosts, wire.VoteHosts, wire.OpposeHosts),
        *(wire.ProposePayout, wire.VotePayout, wire.NameNode),
    ),
    Power.ESCROW: (
        *(wire.Reserve, wire.RegisterSegments, wire.Sponsor, wire.ExtendSegments, wire.Reencode, wire.SealStripes),
        *(wire.RegisterHeld, wire.ReviveSegment),
    ),
    Power.ROOT: (wire.AddKey, wire.RevokeKey, wire.MoveSegments, wire.RestoreEncoding, wire.CancelContract),
}
POWERS: Final = {kind: power for power, kinds in _KINDS.items() for kind in kinds}


def apply_limited(state: State, tx: wire.Tx, rule: Callable[[State, wire.Tx, Any], None]) -> None:
    """Apply a transaction's rule within its sender's powers."""
    body = tx.body
    power = POWERS[type(body)]
    key = state.find(WORKING_KEYS, tx.sender)
    if key is not None:
        remedy = "a working key cannot cancel a contract: remove its objects with 'dds rm', and withdraw its escrow"
        require(not isinstance(body, wire.CancelContract), "needs-the-root", remedy)
        require(power != Power.ROOT, "needs-the-root", "only the root can add or revoke keys")
        require(power != Power.ESCROW, "needs-the-root", "a working key pays from its account, not an escrow: use 'dds renew'")
        if key.active_epoch != state.epoch:
            key = replace(key, active_epoch=state.epoch)
            state.put(WORKING_KEYS, tx.sender, key)
    elif power in (Power.BUYS, Power.ESCROW) or isinstance(body, wire.OpenContract):
        remedy = "this identity has moved to a working key: run 'dds key protect' in this home too"
        require(last_heir(state, tx.sender) == tx.sender, "root-moved", remedy)
    if isinstance(body, wire.TopUp | wire.Endow):
        body = replace(body, contract=heirs_contract(state, body.contract))
    with remembering(state, tx, key) if key is not None and power == Power.SETTING else nullcontext():
        rule(state, replace(tx, sender=_acting_as(state, tx)), body)


def _acting_as(state: State, tx: wire.Tx) -> bytes:
    """Stakes and read funds keep their first owner's name, so that votes, fines and the nodes' consents stay."""
    body = tx.body
    is_stake = POWERS[type(body)] == Power.STAKE and not isinstance(body, wire.HandOver)  # which a sponsor may send too
    is_fund = isinstance(body, wire.SponsorReads | wire.StopReads | wire.RefundReads)
    if not (is_stake or is_fund) or (before := state.find(PREDECESSORS, tx.sender)) is None:
        return tx.sender
    names = (tx.sender, *before.accounts)
    if isinstance(body, wire.SponsorReads | wire.StopReads | wire.RefundReads):
        return next((each for each in names if state.find(READ_FUNDS, read_fund_id(each, body.content))), tx.sender)
    if hasattr(body, "node"):
        return operator if (operator := state.node(body.node).operator) in names else tx.sender
    return next((each for each in names if state.find(OPERATORS, each)), tx.sender)
