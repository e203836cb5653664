"""Every body of a ledger transaction, and their union. The bodies are defined by subject in bodies/.

A body is encoded as [tag, fields...]. Bodies have no floats and no maps, and lists that are sets are strictly ascending.
ledger.py signs and opens them, and exports every name here. Source: docs/spec/ledger.md, "Transactions".
"""

# ruff: noqa: F403, F405 - one import path for all bodies

from __future__ import annotations

from dds.wire.bodies.accounts import *
from dds.wire.bodies.base import *
from dds.wire.bodies.funding import *
from dds.wire.bodies.hosts import *
from dds.wire.bodies.keys import *
from dds.wire.bodies.paying import *
from dds.wire.bodies.restoring import *
from dds.wire.bodies.storage import *
from dds.wire.bodies.witnesses import *

AnyBody = (
    Transfer
    | AddKey
    | RevokeKey
    | MoveSegments
    | RestoreEncoding
    | Bond
    | Unbond
    | ReleaseBond
    | FundPool
    | DrainPool
    | RegisterNode
    | SetAsk
    | AnnounceAbsence
    | PauseIntake
    | DeclareRebuild
    | RetireNode
    | SetRoles
    | NameNode
    | CollectPay
    | OpenContract
    | SetContract
    | TopUp
    | WithdrawEscrow
    | CancelContract
    | SetRenewing
    | SetRenewalBudget
    | Pay
    | Reserve
    | CancelReservations
    | RegisterSegments
    | AddReceipts
    | Sponsor
    | Unsponsor
    | ExtendSegments
    | Settle
    | Redraw
    | ReportLoss
    | Reencode
    | HandOver
    | Rebalance
    | TakeUp
    | ClaimShare
    | SealStripes
    | ReportRollback
    | RegisterHeld
    | ReviveSegment
    | PinSegments
    | PinDrafts
    | ReleaseSegments
    | SetNotice
    | EraseSegments
    | ConvertAnchor
    | MarkRestorePoint
    | Deposit
    | RequestWithdrawal
    | Withdraw
    | RedeemVouchers
    | SponsorReads
    | ClaimReads
    | StopReads
    | RefundReads
    | Endow
    | EndowContent
    | SpendEndowment
    | WitnessReport
    | SubmitEvidence
    | Heartbeat
    | ReportRefusals
    | ReportLocations
    | SetMoveBudget
    | AllowMoves
    | AllowWidening
    | BoostSegment
    | ForbidMoves
    | VoteMoves
    | BeginMove
    | FinishMove
    | WidenRoom
    | AcceptRules
    | ProposeHosts
    | VoteHosts
    | HostReady
    | HandOverHosts
    | AppointHost
    | ExpelHost
    | OpposeHosts
    | ProposePayout
    | VotePayout
)
