"""Every number of the ledger's rules, with its unit and default. Fixed by genesis; a change is a new network.

Source: docs/spec/ledger.md, "Parameters".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from dds.ledger.versions import Rules
from dds.primitives.money import MILLION, TOKEN
from dds.primitives.units import GIB, MIB
from dds.wire.codec import Message
from dds.wire.ledger import Amount
from dds.wire.scan import SCAN_SHARES_MAX

HOUR_MS: Final = 3_600_000
EPOCHS_PER_YEAR: Final = 8766  # of one hour each
RATE_DIVISOR: Final = MIB  # rents are priced per MiB and epoch: bytes x price / 2^20
DEVNET_AWAY_MS: Final = 20_000  # on a network to look at others may take a node's place after so long
DEVNET_AWAY_EPOCHS_MIN: Final = 2
DEVNET_RESERVED_MS: Final = 120_000  # for one segment of a put, or one fragment of a repair
DEVNET_RESERVED_EPOCHS_MIN: Final = 4
DEVNET_OFFLINE_MS: Final = 100_000  # at least: a busy machine is late with heartbeats
DEVNET_UNSEAT_MS: Final = 30_000
DEVNET_UNSEAT_EPOCHS_MIN: Final = 6
GRACE_MS: Final = 7 * 24 * HOUR_MS
DEVNET_GRACE_MS: Final = HOUR_MS
UNATTENDED: Final = Rules.V7  # released name
SHARES: Final = 10**12  # the emission's rate is a share of what may still be minted

Ppm = Annotated[int, Meta(ge=0, le=MILLION)]
Number = Annotated[int, Meta(ge=0, le=1 << 60)]


class Params(Message, frozen=True):
    """Shares are in ppm, times in epochs, money in base units, space in bytes."""

    # time
    genesis_ms: Number = 0  # epoch 0 begins
    epoch_ms: Annotated[int, Meta(ge=100, le=366 * 24 * HOUR_MS)] = HOUR_MS

    # supply
    supply_cap: Amount = 9_000_000 * TOKEN
    emission_rate: Number = 13_179_000  # of (cap - minted), in 10^-12, an epoch: a six-year half-life
    subsidy_ppm: Ppm = 900_000  # of the fee burned for a rent payment: the most that its assignments earn on top

    # rent
    price_start: Amount = 1_325  # per MiB-epoch: one token per TiB and 30 days
    fee_ppm: Ppm = 20_000  # of the rent
    fee_burned_ppm: Ppm = 500_000  # of the fee, before rules 7; the rest goes to the treasury
    repair_reserve_ppm: Ppm = 100_000  # of the rent, on top of it; what is not spent comes back
    collateral_epochs: Number = 1_440  # of its rent, locked for an assignment: 60 days
    reservation_epochs: Number = 24  # then a pending assignment expires
    sponsors_max: Annotated[int, Meta(ge=1, le=8)] = 8  # of one segment, before rules 7
    release_epochs: Annotated[int, Meta(ge=2, le=1 << 40)] = 2  # that a node keeps what was freed: it may be asked for it still

    # operators
    bond_min: Amount = 100 * TOKEN
    bond_need_per_tib: Amount = 10 * TOKEN  # of capacity: below it a node's weight shrinks in proportion
    capacity_bytes_min: Number = 10 * GIB  # that a storing node offers
    bandwidth_bytes_per_s_min: Number = MIB  # each way, of a storing node: for its operator to measure, no rule sees it
    unbonding_epochs: Number = 24 * 21  # bond that leaves stays slashable: the evidence window
    evidence_epochs: Number = 24 * 21  # evidence older than this is refused
    jail_epochs: Number = 24 * 7

    # audits
    audit_leaves: Annotated[int, Meta(ge=1, le=64)] = 20  # a node and epoch
    committee_max: Annotated[int, Meta(ge=1, le=64)] = 48  # who said what is a bit in a 64-bit word
    quorum_ppm: Ppm = 666_666  # of the committee, ceiled: 2 of 3, 32 of 48
    missed_in_row_free: Number = 2  # from the next on an epoch missed costs
    missed_slash_ppm: Ppm = 10_000  # of the assignments' collateral
    down_epochs: Number = 24  # missed in a row: the assignments are freed
    down_slash_ppm: Ppm = 250_000
    self_reported_slash_ppm: Ppm = 250_000
    loss_slash_ppm: Ppm = 500_000
    fraud_bond_ppm: Ppm = 500_000
    equivocation_bond_ppm: Ppm = 50_000
    wrong_vote_bond_ppm: Ppm = 10_000
    no_reveal_bond_ppm: Ppm = 1_000

    # who gets what of a slash of collateral; the rest is burned
    slash_reporter_ppm: Ppm = 200_000
    slash_repair_ppm: Ppm = 300_000
    bond_slash_reporter_ppm: Ppm = 200_000

    # reputation, in ppm
    reputation_start: Number = 10**9
    reputation_keep_ppm: Ppm = 999_000  # of the counters, a verdict
    downtime_window_epochs: Annotated[int, Meta(ge=1)] = 12
    downtime_windows: Annotated[int, Meta(ge=1, le=60)] = 60
    downtime_suspend_ppm: Ppm = 600_000
    vetted_audits: Number = 100
    vetted_epochs: Number = 24 * 21
    unvetted_share_ppm: Ppm = 50_000
    weight_cap_bytes: Number = 1 << 44  # free space beyond 16 TiB draws no more

    # retrieval
    retrieval_price: Amount = 1_862  # per KiB: two tokens per TiB
    withdrawal_epochs: Number = 24

    # endowments
    cost_decline_ppm: Ppm = 5_000  # a year
    spend_multiple: Number = 3  # times the decline: the most of the pool that a year may spend

    # market
    reference_percentile_ppm: Ppm = 666_667  # of bond-weighted asks are at or below it
    reference_step_ppm: Ppm = 20_000  # an epoch
    price_ceiling_multiple: Number = 3  # times the reference: no clearing price above

    # since rules 2
    gone_epochs: Number = 24 * 30  # missed in a row after which a node counts as gone with all that it had
    calm_step_ppm: Ppm = 30  # an epoch: how fast the most that endowments pay follows the price, a third in a year

    traffic_free_bytes: Number = 256 * MIB  # of transactions that an epoch has room for at no price
    traffic_price: Amount = TOKEN // 10_000  # per KiB, when an epoch holds twice as much; in proportion to what is too much

    # since rules 3
    repair_turn_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 4  # that a holder has for a repair before it is the next one's

    # since rules 5
    seal_epochs: Number = 24 * 14  # from a segment's registration until its shares in the archive lane are scanned
    scan_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 24 * 14  # one of so many assignments is drawn for a scan, an epoch
    scan_shares_max: Annotated[int, Meta(ge=0, le=SCAN_SHARES_MAX)] = 32  # 2 GiB: who is behind can seal so much in time

    # since rules 7
    offline_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 20  # without a sign of life, then a node is not selected
    unseat_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 20  # of silence, then a witness is left out of committees
    excused_epochs: Number = 24 * 7  # in so many an operator earns one excuse for a secret that an outage kept back
    witness_pay_ppm: Ppm = 500  # of the treasury, for the committee of one judged epoch: half of it in two months
    recovery_epochs: Number = 24 * 90  # after a reported rollback, in which held segments can be registered again
    grace_ms: Number = GRACE_MS  # that nodes keep ended content, so that it can be paid for again unsent; no rule sees it
    segment_sponsors_max: Annotated[int, Meta(ge=1, le=120)] = 64  # replaces sponsors_max
    endowed_term_epochs: Annotated[int, Meta(ge=1, le=1 << 20)] = 24 * 30  # that a content's endowment pays at a time
    reward_fee_ppm: Ppm = 800_000  # of the fee, burned to back subsidies; replaces fee_burned_ppm

    def sponsors_limit(self, rules: int) -> int:
        """Of one segment."""
        return self.segment_sponsors_max if rules >= Rules.V7 else self.sponsors_max

    def burned_ppm(self, rules: int) -> int:
        """Of a fee."""
        return self.reward_fee_ppm if rules >= Rules.V7 else self.fee_burned_ppm

    def epoch_of(self, time_ms: int) -> int:
        return max(0, time_ms - self.genesis_ms) // self.epoch_ms


def devnet_params(genesis_ms: int, epoch_ms: int = 5_000) -> Params:
    """A network to look at: epochs of seconds, nobody waits for days, everything else as it is."""
    return replace(
        Params(),
        genesis_ms=genesis_ms,
        epoch_ms=epoch_ms,
        capacity_bytes_min=MIB,
        unbonding_epochs=12,
        evidence_epochs=12,
        jail_epochs=12,
        reservation_epochs=max(DEVNET_RESERVED_EPOCHS_MIN, -(-DEVNET_RESERVED_MS // epoch_ms)),  # a dead node may be drawn
        offline_epochs=max(Params().offline_epochs, -(-DEVNET_OFFLINE_MS // epoch_ms)),
        unseat_epochs=max(DEVNET_UNSEAT_EPOCHS_MIN, -(-DEVNET_UNSEAT_MS // epoch_ms)),
        grace_ms=DEVNET_GRACE_MS,
        withdrawal_epochs=4,
        vetted_epochs=10,
        vetted_audits=10,
        downtime_suspend_ppm=0,  # a busy machine is late with everybody's proofs for minutes, and would have no nodes left
        gone_epochs=3_600,
        down_epochs=max(DEVNET_AWAY_EPOCHS_MIN, -(-DEVNET_AWAY_MS // epoch_ms)),  # so that one sees who is gone replaced
    )
