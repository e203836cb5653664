"""Every number of the ledger's rules, with its unit and default. Fixed by genesis; a change is a new network.

Source: docs/spec/ledger.md, "Parameters".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from dds.primitives.money import MILLION, TOKEN
from dds.primitives.units import GIB, MIB
from dds.wire.codec import Message
from dds.wire.ledger import Amount
from dds.wire.scan import SCAN_SHARES_MAX

HOUR_MS: Final = 3_600_000
EPOCHS_PER_YEAR: Final = 8766  # of one hour each
RATE_DIVISOR: Final = MIB  # rents are priced per MiB and epoch: bytes x price / 2^20
DEVNET_AWAY_MS: Final = 20_000  # on a devnet, an offline node can be replaced after this long
DEVNET_AWAY_EPOCHS_MIN: Final = 2
DEVNET_RESERVED_MS: Final = 120_000  # for one segment of a put, or one fragment of a repair
DEVNET_RESERVED_EPOCHS_MIN: Final = 4
DEVNET_OFFLINE_MS: Final = 100_000  # at least: a busy machine is late with heartbeats
DEVNET_UNSEAT_MS: Final = 30_000
DEVNET_UNSEAT_EPOCHS_MIN: Final = 6
GRACE_MS: Final = 7 * 24 * HOUR_MS
DEVNET_GRACE_MS: Final = HOUR_MS
SHARES: Final = 10**12  # the scale of `emission_rate`, a share of what may still be minted

Ppm = Annotated[int, Meta(ge=0, le=MILLION)]
Number = Annotated[int, Meta(ge=0, le=1 << 60)]


class Params(Message, frozen=True):
    """Shares are in ppm, times in epochs, money in base units, space in bytes."""

    # time
    genesis_ms: Number = 0  # the start of epoch 0
    epoch_ms: Annotated[int, Meta(ge=100, le=366 * 24 * HOUR_MS)] = HOUR_MS

    # supply
    supply_cap: Amount = 9_000_000 * TOKEN
    emission_rate: Number = 13_179_000  # of (cap - minted) per epoch, in 10^-12: a six-year half-life
    subsidy_ppm: Ppm = 900_000  # of a rent payment's burned fee: the most subsidy that its assignments earn

    # rent
    price_start: Amount = 1_325  # per MiB-epoch: one token per TiB and 30 days
    fee_ppm: Ppm = 20_000  # of the rent
    fee_burned_ppm: Ppm = 500_000  # only migrations read it
    repair_reserve_ppm: Ppm = 100_000  # of the rent, on top of it; the unspent part is refunded
    collateral_epochs: Number = 1_440  # of its rent, locked for an assignment: 60 days
    reservation_epochs: Number = 24  # until a pending assignment expires
    sponsors_max: Annotated[int, Meta(ge=1, le=8)] = 8  # unused; it keeps its place in the encoding
    release_epochs: Annotated[int, Meta(ge=2, le=1 << 40)] = 2  # a node keeps a freed share, which may still be audited

    # operators
    bond_min: Amount = 100 * TOKEN
    bond_need_per_tib: Amount = 10 * TOKEN  # of capacity: below it a node's weight shrinks in proportion
    capacity_bytes_min: Number = 10 * GIB  # the least that a storage node offers
    bandwidth_bytes_per_s_min: Number = MIB  # each way, for a storage node; advisory, no rule reads it
    unbonding_epochs: Number = 24 * 21  # withdrawn bond stays slashable for the evidence window
    evidence_epochs: Number = 24 * 21  # evidence older than this is refused
    jail_epochs: Number = 24 * 7

    # audits
    audit_leaves: Annotated[int, Meta(ge=1, le=64)] = 20  # per node and epoch
    committee_max: Annotated[int, Meta(ge=1, le=64)] = 48  # each witness's vote is a bit in a 64-bit word
    quorum_ppm: Ppm = 666_666  # of the committee, rounded up: 2 of 3, 32 of 48
    missed_in_row_free: Number = 2  # with more, a node cannot announce an absence
    missed_slash_ppm: Ppm = 10_000  # unused
    down_epochs: Number = 24  # missed in a row: the holder may be replaced
    down_slash_ppm: Ppm = 250_000
    self_reported_slash_ppm: Ppm = 250_000
    loss_slash_ppm: Ppm = 500_000
    fraud_bond_ppm: Ppm = 500_000
    equivocation_bond_ppm: Ppm = 50_000
    wrong_vote_bond_ppm: Ppm = 10_000
    no_reveal_bond_ppm: Ppm = 1_000

    # the split of slashed collateral; the rest is burned
    slash_reporter_ppm: Ppm = 200_000
    slash_repair_ppm: Ppm = 300_000
    bond_slash_reporter_ppm: Ppm = 200_000  # unused

    # reputation, in ppm
    reputation_start: Number = 10**9
    reputation_keep_ppm: Ppm = 999_000  # of the counters, per verdict
    downtime_window_epochs: Annotated[int, Meta(ge=1)] = 12
    downtime_windows: Annotated[int, Meta(ge=1, le=60)] = 60
    downtime_suspend_ppm: Ppm = 600_000
    vetted_audits: Number = 100
    vetted_epochs: Number = 24 * 21
    unvetted_share_ppm: Ppm = 50_000
    weight_cap_bytes: Number = 1 << 44  # free space beyond 16 TiB adds no weight

    # retrieval
    retrieval_price: Amount = 1_862  # per KiB: two tokens per TiB
    withdrawal_epochs: Number = 24

    # endowments
    cost_decline_ppm: Ppm = 5_000  # per year
    spend_multiple: Number = 3  # unused

    # market
    reference_percentile_ppm: Ppm = 666_667  # of bond-weighted asks are at or below it
    reference_step_ppm: Ppm = 20_000  # per epoch
    price_ceiling_multiple: Number = 3  # times the reference: the highest clearing price

    # long absences, endowments' prices, congestion
    gone_epochs: Number = 24 * 30  # missed in a row, after which a node and all its shares count as lost
    calm_step_ppm: Ppm = 30  # per epoch: how fast the endowments' price cap follows the market, a third per year

    traffic_free_bytes: Number = 256 * MIB  # of transactions per epoch without a fee
    traffic_price: Amount = TOKEN // 10_000  # per KiB when an epoch holds twice that; proportional to the excess

    # repair
    repair_turn_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 4  # each holder's turn as repairer

    # scans
    seal_epochs: Number = 24 * 14  # from a segment's registration until its shares in the archive lane are scanned
    scan_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 24 * 14  # each epoch scans one in this many assignments
    scan_shares_max: Annotated[int, Meta(ge=0, le=SCAN_SHARES_MAX)] = 32  # 2 GiB: what a lagging node can seal in time

    # signs of life, witnesses, recovery, sponsors
    offline_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 20  # without a sign of life, then a node is not selected
    unseat_epochs: Annotated[int, Meta(ge=1, le=1 << 40)] = 20  # without reports, then a witness loses its seat
    excused_epochs: Number = 24 * 7  # to earn one excuse for a secret that an outage left unrevealed
    witness_pay_ppm: Ppm = 500  # of the treasury, per judged epoch's committee: a half-life of two months
    recovery_epochs: Number = 24 * 90  # after a reported rollback, in which held segments can be registered again
    grace_ms: Number = GRACE_MS  # nodes keep ended content this long; the notice periods scale with it
    segment_sponsors_max: Annotated[int, Meta(ge=1, le=120)] = 64  # per segment
    endowed_term_epochs: Annotated[int, Meta(ge=1, le=1 << 20)] = 24 * 30  # an object's endowment pays per renewal
    reward_fee_ppm: Ppm = 800_000  # of the fee, burned to back subsidies; the rest goes to the treasury

    def epoch_of(self, time_ms: int) -> int:
        return max(0, time_ms - self.genesis_ms) // self.epoch_ms


def devnet_params(genesis_ms: int, epoch_ms: int = 5_000) -> Params:
    """Parameters for a devnet: epochs of seconds and short waits, otherwise the defaults."""
    return replace(
        Params(),
        genesis_ms=genesis_ms,
        epoch_ms=epoch_ms,
        capacity_bytes_min=MIB,
        unbonding_epochs=12,
        evidence_epochs=12,
        jail_epochs=12,
        reservation_epochs=max(DEVNET_RESERVED_EPOCHS_MIN, -(-DEVNET_RESERVED_MS // epoch_ms)),  # a dead node may be chosen
        offline_epochs=max(Params().offline_epochs, -(-DEVNET_OFFLINE_MS // epoch_ms)),
        unseat_epochs=max(DEVNET_UNSEAT_EPOCHS_MIN, -(-DEVNET_UNSEAT_MS // epoch_ms)),
        grace_ms=DEVNET_GRACE_MS,
        withdrawal_epochs=4,
        vetted_epochs=10,
        vetted_audits=10,
        downtime_suspend_ppm=0,  # a busy machine delays all proofs for minutes, which would suspend every node
        gone_epochs=3_600,
        down_epochs=max(DEVNET_AWAY_EPOCHS_MIN, -(-DEVNET_AWAY_MS // epoch_ms)),  # so that replacements can be watched
    )
