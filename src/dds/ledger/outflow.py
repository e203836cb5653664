"""The most that a transaction can take from its sender, by its body alone.

Pure. ledger_client/spending.py charges it to the spending limits. Not covered: the fee of a congested epoch (rules/traffic.py),
and what a node's operator forfeits. Source: docs/spec/quotes.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.wire import ledger_bodies as tx


@dataclass(frozen=True, slots=True)
class Outflow:
    """In base units."""

    deposited: int = 0  # from the account into a contract's escrow; negative for a withdrawal
    paid: int = 0  # from the account to anywhere else
    draws_on_escrow: bool = False  # it pays rent, from an escrow or the account; the amount depends on the ledger's state


# Reserve is here because it only earmarks: RegisterSegments or Reencode pays.
_FREE: Final = frozenset(
    {
        *(tx.Unbond, tx.ReleaseBond, tx.DrainPool, tx.SetAsk, tx.RetireNode, tx.SetRoles, tx.CollectPay),
        *(tx.SetContract, tx.CancelContract, tx.SetRenewing, tx.Reserve, tx.CancelReservations, tx.AddReceipts, tx.Unsponsor),
        *(tx.PinSegments, tx.ReleaseSegments, tx.ClaimShare, tx.WidenRoom, tx.OpposeHosts, tx.ProposePayout, tx.VotePayout),
        *(tx.AnnounceAbsence, tx.DeclareRebuild, tx.PauseIntake, tx.Rebalance, tx.SetNotice, tx.EraseSegments),
        tx.SetRenewalBudget,  # its own limit bounds what it takes later
        *(tx.Settle, tx.Redraw, tx.ReportLoss, tx.HandOver, tx.TakeUp, tx.ReportRollback, tx.ConvertAnchor),
        *(tx.RequestWithdrawal, tx.Withdraw, tx.RedeemVouchers, tx.ClaimReads, tx.StopReads, tx.RefundReads, tx.SpendEndowment),
        *(tx.WitnessReport, tx.SubmitEvidence, tx.Heartbeat, tx.ReportRefusals, tx.ReportLocations, tx.AcceptRules),
        *(tx.AllowMoves, tx.AllowWidening, tx.BoostSegment, tx.ForbidMoves, tx.VoteMoves, tx.BeginMove, tx.FinishMove),
        *(tx.ProposeHosts, tx.VoteHosts, tx.HostReady, tx.HandOverHosts, tx.AppointHost, tx.ExpelHost),
        *(tx.MarkRestorePoint, tx.PinDrafts, tx.NameNode),
        *(tx.AddKey, tx.RevokeKey, tx.MoveSegments, tx.RestoreEncoding),  # the money stays with the same owner
    }
)


def outflow(body: tx.AnyBody) -> Outflow:
    """Every type of body must be classified here; tests/e2e/test_spending_limits.py checks that."""
    match body:
        case tx.OpenContract(deposit=amount) | tx.TopUp(amount=amount):
            return Outflow(deposited=amount)
        case tx.WithdrawEscrow():
            return Outflow(deposited=-body.amount)
        case tx.Transfer() | tx.Bond() | tx.FundPool() | tx.Deposit() | tx.SetMoveBudget():
            return Outflow(paid=body.amount)
        case tx.SponsorReads() | tx.Endow() | tx.EndowContent():
            return Outflow(paid=body.amount)
        case tx.RegisterNode():
            return Outflow(paid=body.pool)
        case tx.RegisterSegments() | tx.Reencode() | tx.RegisterHeld() | tx.Sponsor() | tx.ExtendSegments() | tx.SealStripes():
            return Outflow(draws_on_escrow=True)
        case tx.ReviveSegment():
            return Outflow(draws_on_escrow=True)
        case tx.Pay():
            return Outflow(draws_on_escrow=not isinstance(body.purchase, tx.Reserve))
    if type(body) not in _FREE:
        raise NotImplementedError(f"{type(body).__name__} is not classified in ledger/outflow.py")
    return Outflow()
