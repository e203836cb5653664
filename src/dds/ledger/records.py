"""The ledger's state: one struct for each kind of entry, and the table that stores it.

A key is one byte for the table, then the entry's identifier; a value is the struct's msgpack array. Records are immutable: a
rule replaces them. Nodes are numbered in order of registration, because segments refer to them often. A segment's records are
in segment_records.py. Source: docs/spec/ledger.md, "State".
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple

from dds.ledger.host_records import Ballot, Hosting, Payouts, Voters
from dds.ledger.key_records import HeldRefunds, KeyRing, Predecessors, WorkingKey
from dds.ledger.location_records import LocationVotes, Survey
from dds.ledger.params import Params
from dds.ledger.point_records import Pauses, PointSeries, RestorePoint
from dds.ledger.read_records import ReadFund, ReadOffers
from dds.ledger.replaced_records import Replaced
from dds.ledger.segment_records import *  # noqa: F403 - one import path for all records
from dds.ledger.segment_records import Ended, HolderAsk, Notice, Segment, segment_fields, whole_fields
from dds.placement.roles import ASN, SSN
from dds.placement.selection import RULES, Bend
from dds.primitives.hashing import tagged_hash
from dds.wire.bodies.hosts import HostChange
from dds.wire.codec import Message

V = TypeVar("V", bound=Message)


class Account(Message, frozen=True):
    balance: int = 0
    nonce: int = 0


class Unbonding(Message, frozen=True):
    amount: int
    release_epoch: int


class Operator(Message, frozen=True):
    """A bonded account. Its regions are unverified declarations."""

    bond: int = 0
    unbonding: tuple[Unbonding, ...] = ()  # slashable until it is released
    regions: tuple[str, ...] = ()
    jailed_until: int = 0  # epoch; until then it is excluded from node selection and committees
    joined_epoch: int = 0
    nodes: tuple[int, ...] = ()


class NodeStatus(IntEnum):
    ACTIVE = 0
    RETIRING = 1  # gets no new assignments
    FAULTED = 2  # penalized; its assignments are being freed


class Node(Message, frozen=True):
    number: int
    node_id: bytes
    operator: bytes
    payout: bytes
    roles: tuple[str, ...]
    region: str
    subnet: str  # declared, until witnesses observe locations (ledger/rules/locations.py)
    registered_epoch: int
    capacity_bytes: int
    promised_bytes: int = 0  # of its pending, active and draining assignments
    ask_price: int = 0
    term_epochs_max: int = 0
    pool_free: int = 0
    pool_locked: int = 0  # the sum of its assignments' collateral
    assignments: int = 0  # how many are not freed
    status: int = NodeStatus.ACTIVE
    genesis: bool = False  # vetted from the start
    fault_epoch: int = -1  # FAULTED: since when
    fault_ppm: int = 0  # the collateral that each assignment loses when freed, at the next touch of its segment
    fault_reason: str = ""


class NodeName(Message, frozen=True):
    """It is apart from `Node`, so that a name does not change that record's bytes."""

    name: str


class Standing(Message, frozen=True):
    """A node's audit history: small, and updated every epoch."""

    runs: tuple[Run, ...] = ()  # epochs passed, ascending; the oldest are dropped beyond RUNS_MAX
    passed: int = 0  # total epochs passed (G)
    judged: int = 0  # epochs with a verdict
    missed_in_row: int = 0
    good: int = 0  # reputation counters; 0, 0: not judged yet
    bad: int = 0
    windows: int = 0  # downtime: bit i is set if an audit was passed in the i-th last window
    window_epoch: int = 0  # the first epoch of bit 0's window
    windows_judged: int = 0  # bit i: there was a verdict in that window
    silent: int = 0  # judged epochs since its last sign of life
    refusing_ppm: int = 0  # the deficit of its serving score (ledger/rules/serving.py)
    steady: int = 0  # judged epochs since it returned, until its downtime is forgotten (ledger/rules/absence.py)
    is_paused: bool = False  # it has asked for no new shares
    absence: Absence | None = None  # the announced one, until the node is back or overdue
    past_absences: tuple[tuple[int, int], ...] = ()  # the first and the end epochs of those in the year before it
    unreadable: int = 0  # judged epochs in a row in which it ran, but most witnesses could not read from it


class Absence(Message, frozen=True):
    first_epoch: int
    end_epoch: int
    collateral: int  # locked when it was announced
    has_left: bool = False  # the node has counted as offline since
    rebuild_limit: int = 0  # the latest end of a declared rebuild; 0 for any other absence


class Seat(Message, frozen=True):
    """A witness that has not reported lately. Its next report deletes the entry."""

    unheard: int = 0  # since its last sign of life, in 1/72 of an epoch (ledger/rules/seats.py)
    has_skipped: bool = False  # it was in a committee meanwhile
    losses: int = 0  # how often it has lost its seat by skipping
    barred_until: int = 0  # epoch; an earlier heartbeat does not restore the seat


class Fines(Message, frozen=True):
    """What a node has cost its operator's bond (ledger/rules/fines.py)."""

    total: int = 0
    term_end: int = 0  # the epoch in which its last jail term ends; 0: it had none
    term_part: int = 0  # its part of the bond when that term began
    term_ppm: int = 0  # how much of that was taken


class Run(Message, frozen=True):
    """Epochs first .. first + count - 1 were passed, each subsidised at `scale_ppm` of what is due."""

    first: int
    count: int
    scale_ppm: int


RUNS_MAX: Final = 256


class Contract(Message, frozen=True):
    publisher: bytes
    class_name: str
    k: int
    m: int
    term_epochs: int
    price_max: int
    escrow: int = 0
    opened_epoch: int = 0
    cancelled_epoch: int = -1
    reservations: int = 0  # ever made: the counter for their ids
    segments: int = 0  # sponsored now
    rent_bytes: int = 0  # sponsored now, over all nodes; determines an endowment's spending
    reserved: int = 0  # of the escrow: earmarked for its open reservations
    swept: int = 0  # the number of its oldest reservations that are gone
    endowed: int = 0  # the part of the escrow from its endowment, which may only pay rent
    renews: bool = False  # its sponsorships renew automatically while the escrow lasts
    widest_m: int = 0  # the most losses that a segment stored under it survives, if that is more than m
    leaving_bytes: int = 0  # of `rent_bytes`, this much is under notice and will not be renewed
    leaving_segments: int = 0  # the same, of `segments`
    has_own_limit: bool = False  # only in an unconverted ledger (migrations/price_limits.py)

    @property
    def staying_bytes(self) -> int:
        return self.rent_bytes - self.leaving_bytes

    @property
    def staying_segments(self) -> int:
        return self.segments - self.leaving_segments

    @property
    def withdrawable(self) -> int:
        """The amount that its publisher can withdraw from the escrow."""
        return self.escrow - max(self.reserved, self.endowed)


class Reservation(Message, frozen=True):
    contract: bytes
    price: int  # per MiB-epoch, fixed for the resulting segment
    expires_epoch: int
    fragment_bytes_max: int
    chosen: tuple[int, ...]  # node numbers by index
    spares: tuple[int, ...]  # in order of preference
    bends: tuple[str, ...] = ()  # only in an unconverted ledger: `relaxed` as sentences
    loss_tolerance: int = 0
    earmarked: int = 0  # in the contract's escrow, until used or expired
    asks: tuple[HolderAsk, ...] = ()  # class wide: the selected nodes that ask more than `price`
    relaxed: tuple[tuple[int, int, int], ...] = ()  # a spread rule's number, its limit, and the fullest label's count
    role: str = ""  # of its nodes. Set by Pay alone, so it also says that the earmark returns to the account

    def relaxed_rules(self) -> tuple[Bend, ...]:
        return tuple(Bend(RULES[rule], limit, worst) for rule, limit, worst in self.relaxed)


class Endowment(Message, frozen=True):
    pool: int = 0
    spent_through: int = 0  # the first epoch not yet paid for
    given: int = 0
    spent: int = 0
    content: bytes = b""  # the endowed ContentID; its contract then has no key and is its own publisher
    manifest_key: bytes = b""  # the signer of the manifest that nodes keep


class MoveBudget(Message, frozen=True):
    """The budget for the moves that a publisher has allowed."""

    pool: int = 0
    archive_rent_ppm: int = 0  # the most that archive rent may be, relative to current rent
    spent: int = 0  # in total
    moves: int = 0  # segment moves in total


class RenewalBudget(Message, frozen=True):
    """How much the ledger may take from an account in any 30 days, to renew what its contracts sponsor."""

    limit: int = 0  # 0: its owner has turned it off
    paid: tuple[tuple[int, int], ...] = ()  # by day: the epoch of the last payment, and the day's total


class DepositEntry(Message, frozen=True):
    """The money that backs a payer's vouchers."""

    amount: int = 0
    leaving: int = 0  # being withdrawn; still redeemable until then
    release_epoch: int = 0  # the first epoch in which it can be withdrawn


class Paid(Message, frozen=True):
    """The total paid on a payer's or grant's vouchers to one node, or on a grant's to all nodes."""

    amount: int = 0


class EpochRecord(Message, frozen=True):
    """One epoch's committee and its votes; dropped when it is closed and its evidence window is over."""

    committee: tuple[int, ...]  # node numbers of witnesses, in selection order
    node_count: int  # nodes registered when the epoch began
    reported: int = 0  # bit i: committee[i] has reported
    passes: bytes = b""  # votes per node: one byte each, by number
    losses: tuple[LossVotes, ...] = ()
    commits: tuple[bytes, ...] = ()  # by committee position; empty: none; replaced by the secret once revealed
    revealed: int = 0  # bit i
    beacon: bytes = b""  # the seed of the epoch's challenges
    audited: bytes = b""  # bitmap of the node numbers that had something to prove
    weights: tuple[int, ...] = ()  # by committee position, its operator's earned votes
    panel_weight: int = 0  # those of all drawn operators, seated or not
    abstained: int = 0  # bit i: committee[i] has reported that the nodes could not reach it
    unread: tuple[tuple[int, int], ...] = ()  # node number, the positions that could not read from it; ascending


class LossVotes(Message, frozen=True):
    node: int
    segment_id: bytes
    index: int
    votes: int  # bit i: committee[i]


class Refusals(Message, frozen=True):
    """Which nodes the witnesses of an open epoch could not read from."""

    reported: int = 0  # bit i: committee[i] has reported
    votes: tuple[tuple[int, int], ...] = ()  # node number, witnesses; ascending


class Lane(Message, frozen=True):
    """The market of one storage role."""

    price: int = 0  # the last clearing price, per MiB-epoch
    reference: int = 0
    demand_bytes: int = 0  # reserved in the present epoch, all fragments
    demand_price_max: int = 0  # the highest limit among those who reserved


LANES: Final = (SSN, ASN)  # the storage roles, in the order of `Chain.lanes`


class Chain(Message, frozen=True):
    """The ledger's global state, including the money that no account, contract or node holds."""

    epoch: int = 0
    nodes: int = 0  # registered ever: the next number
    genesis_supply: int = 0
    minted: int = 0
    burned: int = 0
    burned_for_subsidy: int = 0  # the part of `burned` that bounds subsidies
    treasury: int = 0
    repair_reserve: int = 0
    emission_budget: int = 0  # may be minted, not minted yet
    subsidy_due: int = 0  # for all active assignments, per epoch
    subsidy_scale_ppm: int = 1_000_000  # the share of it that is paid in the present epoch
    lanes: tuple[Lane, ...] = (Lane(),) * len(LANES)  # prices, in the order of LANES
    beacon_mix: bytes = bytes(32)
    network: str = ""  # the signing domain: the network's name with the genesis hash (wire/seal.py)

    def lane(self, role: str) -> Lane:
        """The market of this storage role."""
        return self.lanes[LANES.index(role)]


class Rent(Message, frozen=True):
    """The rent clock, and the money in transit from sponsors to nodes."""

    clock: int = 0  # epochs judged by a quorum of witnesses; the others are neither charged nor paid
    between: int = 0  # charged to sponsors but not yet earned; negative if earned but not yet charged
    rounded: int = 0  # the part overcharged to departed sponsors by rounding, in 1/(840 x 2^20) of a base unit
    calm: tuple[int, ...] = ()  # by lane, the most that endowments pay: a slow average of the market price, in 10^-6


class Verdicts(Message, frozen=True):
    """When witnesses last reached a verdict."""

    last_epoch: int
    resumed_epoch: int = -1  # the first judged epoch after the last outage; -1: there was none


class Traffic(Message, frozen=True):
    """The bytes of this epoch's transactions."""

    epoch: int = 0
    bytes: int = 0


class Earning(Message, frozen=True):
    """A node's earnings. Parts are in 1/(840 x 2^20) of a base unit."""

    rate: int = 0  # per epoch, for all its assignments
    rate_part: int = 0
    due: int = 0  # proven, and not collected
    due_part: int = 0
    missed_part: int = 0  # not proven; its whole units went to the repair reserve
    clock: int = 0  # the rent clock at the last update
    passed: int = 0  # the node's passed epochs at that time
    missed: int = 0  # base units not earned since the last collection
    since_clock: int = 0  # the rent clock at that collection
    since_passed: int = 0


class Upgrade(Message, frozen=True, forbid_unknown_fields=False):
    """The current and the scheduled rules. Only an unconverted ledger may lack this entry.

    Every release reads these fields, whatever later ones append.
    """

    version: int = 1
    since_epoch: int = 0  # the first epoch of rules 11; later votes leave it
    former_network: str = ""  # signatures under this name
    former_until: int = 0  # stay valid before this epoch
    next_version: int = 0  # 0: nothing is scheduled
    next_epoch: int = 0  # when they take effect
    former_prices: tuple[tuple[int, ...], ...] = ()  # only in an unconverted ledger: by lane, the prices known at its vote


def signed_networks(chain: Chain, upgrade: Upgrade | None) -> tuple[str, ...]:
    """The names under which a voucher, grant or consent may be signed: the current one, and for a while the previous one."""
    is_former = upgrade is not None and chain.epoch < upgrade.former_until
    return (chain.network, upgrade.former_network) if upgrade is not None and is_former else (chain.network,)


class Page(Message, frozen=True):
    """Opaque bytes, such as those of a node's inventory (ledger/inventory.py)."""

    data: bytes


class Roster(Message, frozen=True):
    """An epoch's selectable nodes with their weights, or one page of them (ledger/rules/roster.py)."""

    sums: tuple[int, ...]  # cumulative weights, including each entry's own
    entries: tuple[int, ...] = ()  # node numbers; empty if the entries are pages
    rooms: tuple[tuple[int, ...], ...] = ()  # top level only: how many can be selected, by rule and limit
    regions: tuple[tuple[str, int, bool], ...] = ()  # the heaviest: name, weight, whether it has several operators


class NumberOf(Message, frozen=True):
    number: int


@dataclass(frozen=True, slots=True)
class Table(Generic[V]):
    """A table of the state. `key(id)` gives an entry's key; `hot` entries are few and often read, so they stay decoded."""

    prefix: bytes
    kind: type[V]
    hot: bool = False

    def key(self, identifier: bytes = b"") -> bytes:
        return self.prefix + identifier


def number_key(number: int) -> bytes:
    """A node number, or an epoch, in keys: 8 bytes, big endian."""
    return number.to_bytes(8, "big")


CHAIN: Final = Table(b"!", Chain, hot=True)  # identifier: empty
PARAMS: Final = Table(b"?", Params, hot=True)  # identifier: empty
ACCOUNTS: Final = Table(b"a", Account)  # account
OPERATORS: Final = Table(b"o", Operator, hot=True)  # account
NODES: Final = Table(b"n", Node, hot=True)  # number_key
STANDINGS: Final = Table(b"g", Standing, hot=True)  # number_key
NUMBERS: Final = Table(b"i", NumberOf)  # node id
NAMES: Final = Table(b"A", NodeName)  # node id
CONTRACTS: Final = Table(b"c", Contract)  # contract id
RESERVATIONS: Final = Table(b"r", Reservation)  # reservation id
SEGMENTS: Final = Table(b"s", Segment)  # segment id
ENDED: Final = Table(b"E", Ended)  # segment id
REPLACED: Final = Table(b"D", Replaced)  # segment id
ENDOWMENTS: Final = Table(b"e", Endowment)  # contract id
DEPOSITS: Final = Table(b"d", DepositEntry)  # account
PAID: Final = Table(b"v", Paid)  # payer || node id (64 bytes); of a grant a tagged hash (rules/retrieval.py)
EPOCHS: Final = Table(b"t", EpochRecord)  # number_key
PAGES: Final = Table(b"l", Page)  # number_key of the node, then a suffix (inventory.py)
HEADS: Final = Table(PAGES.prefix, Page, hot=True)  # number_key: the inventory heads in PAGES
SPENT_EVIDENCE: Final = Table(b"x", NumberOf)  # hash of a punished offence -> epoch
HOSTING: Final = Table(b"H", Hosting, hot=True)  # identifier: empty
HOST_CHANGES: Final = Table(b"C", HostChange)  # number_key of the generation
BALLOT: Final = Table(b"P", Ballot)  # identifier: empty
PAYOUTS: Final = Table(b"G", Payouts, hot=True)  # identifier: empty
VERDICTS: Final = Table(b"O", Verdicts, hot=True)  # identifier: empty
VOTERS: Final = Table(b"V", Voters, hot=True)  # identifier: empty
UPGRADE: Final = Table(b"u", Upgrade, hot=True)  # identifier: empty
RENT: Final = Table(b"m", Rent, hot=True)  # identifier: empty
TRAFFIC: Final = Table(b"f", Traffic, hot=True)  # identifier: empty
CONVERTED: Final = Table(b"F", Traffic)  # identifier: empty; bytes of filler that ConvertAnchor has derived
EARNINGS: Final = Table(b"p", Earning)  # number_key
ROSTERS: Final = Table(b"w", Roster, hot=True)  # storage role, plus a page number (u32) for a page
SEATS: Final = Table(b"h", Seat, hot=True)  # number_key
EXCUSED: Final = Table(b"y", NumberOf)  # operator -> the epoch by which it has earned back every excuse it used
LAPSES: Final = Table(EXCUSED.prefix, NumberOf)  # number_key of a witness -> the epoch from which panels leave it out
PASSED: Final = Table(b"W", Page)  # number_key of an open epoch, then a committee position (u8): that report's bitmap
FINES: Final = Table(b"X", Fines)  # number_key
KNOWN_RULES: Final = Table(b"k", NumberOf)  # operator -> the newest rules that its software supports
ROLLBACKS: Final = Table(b"z", NumberOf)  # operator -> epoch of its last report; empty -> first epoch without recovery
MOVE_BUDGETS: Final = Table(b"B", MoveBudget)  # publisher
RENEWAL_BUDGETS: Final = Table(b"R", RenewalBudget)  # publisher
NOTICES: Final = Table(b"N", Notice)  # publisher
REFUSALS: Final = Table(b"J", Refusals)  # number_key of the epoch
SURVEY: Final = Table(b"L", Survey, hot=True)  # identifier: empty
LOCATION_VOTES: Final = Table(b"S", LocationVotes)  # number_key
POINT_SERIES: Final = Table(b"T", PointSeries)  # series_id
RESTORE_POINTS: Final = Table(b"U", RestorePoint)  # point_id
PAUSES: Final = Table(b"Z", Pauses, hot=True)  # identifier: empty
WORKING_KEYS: Final = Table(b"K", WorkingKey)  # account
HELD_REFUNDS: Final = Table(b"Y", HeldRefunds)  # working key
KEY_RINGS: Final = Table(b"Q", KeyRing)  # root
PREDECESSORS: Final = Table(b"I", Predecessors)  # heir
READ_FUNDS: Final = Table(b"b", ReadFund)  # read_fund_id
READ_OFFERS: Final = Table(b"j", ReadOffers)  # segment id, or edge_subject

TABLES: Final[tuple[Table[Any], ...]] = (
    CHAIN, PARAMS, ACCOUNTS, OPERATORS, NODES, STANDINGS, NUMBERS, CONTRACTS, RESERVATIONS, SEGMENTS, ENDOWMENTS, DEPOSITS,
    PAID, EPOCHS, PAGES, SPENT_EVIDENCE, UPGRADE, KNOWN_RULES,
    HOSTING, HOST_CHANGES, BALLOT, VOTERS, PAYOUTS, VERDICTS,
    RENT, EARNINGS, TRAFFIC, CONVERTED, ENDED, REPLACED, NOTICES, SURVEY, LOCATION_VOTES,
    ROLLBACKS, MOVE_BUDGETS, RENEWAL_BUDGETS, REFUSALS, PASSED, FINES, WORKING_KEYS, KEY_RINGS, PREDECESSORS,
    ROSTERS, SEATS, EXCUSED, READ_FUNDS, READ_OFFERS, POINT_SERIES, RESTORE_POINTS, PAUSES, NAMES, HELD_REFUNDS,
)  # fmt: skip
BY_PREFIX: Final[dict[bytes, Table[Any]]] = {table.prefix: table for table in TABLES}


def known_params(params: Params, rules: int) -> Params:
    """The parameters that these rules know, with later ones reset to their defaults."""
    return Params(*params_fields(params, rules))


def params_fields(params: Params, rules: int) -> tuple[Any, ...]:
    """The parameter fields that these rules encode."""
    return astuple(params)[: _PARAMS_SINCE.get(rules)]


def encoded(record: Message) -> bytes:
    """A record's canonical bytes. Trailing fields are omitted while they are unused."""
    if type(record) is Segment:
        return _encoder.encode(segment_fields(record))
    if type(record) is Ended:  # it has no pins, and is no draft
        return _encoder.encode((astuple(record.segment)[: -1 if record.segment.lapses else -3], *astuple(record)[1:]))
    if type(record) is Replaced:
        return _encoder.encode([[(whole_fields(each.segment), *astuple(each)[1:]) for each in record.encodings]])
    if type(record) is Standing and not record.unreadable:
        return _encoder.encode(_earlier_fields(record))
    if type(record) is Reservation and not record.role:
        return _encoder.encode(astuple(record)[: -1 if record.relaxed else -2 if record.asks else -3])
    if type(record) is EpochRecord and not (record.abstained or record.unread):
        return _encoder.encode(astuple(record)[: -2 if record.panel_weight else -4])
    if type(record) is Voters and not record.signers:
        return _encoder.encode((record.bonds,))
    if type(record) is Ballot:
        return _encoder.encode(
            [[each if each.objections_end or each.against else astuple(each)[:-2] for each in record.proposals]]
        )
    if type(record) is Endowment and not record.content:
        return _encoder.encode(astuple(record)[:-2])
    if type(record) is Params:
        known = next((rules for rules in _PARAMS_SINCE if record == known_params(record, rules)), None)
        return _encoder.encode(record if known is None else params_fields(record, known))
    if type(record) is Contract and not record.has_own_limit:
        is_early = not (record.widest_m or record.leaving_bytes)
        return _encoder.encode(astuple(record)[: _FIRST_CONTRACT_FIELDS + record.renews if is_early else -1])
    if type(record) is Upgrade and not record.former_prices:
        return _encoder.encode(astuple(record)[:-1])
    return _encoder.encode(record)


def _earlier_fields(standing: Standing) -> tuple[Any, ...]:
    """A standing without its unused last fields."""
    fields = astuple(standing)[:-1]
    if not (standing.steady or standing.is_paused or standing.absence or standing.past_absences):
        return fields[: -4 if standing.refusing_ppm else -5 if standing.silent else -6]
    if standing.absence and not standing.absence.rebuild_limit:
        return (*fields[:-2], astuple(standing.absence)[:-1], standing.past_absences)
    return fields


_encoder: Final = msgspec.msgpack.Encoder()
_FIRST_CONTRACT_FIELDS: Final = 15  # always encoded
_PARAMS_SINCE: Final = {1: 52, 2: 56, 3: 57, 4: 57, 5: 60, 6: 60}  # fields by rules; later rules know all


def contract_id(publisher: bytes, class_name: str) -> bytes:
    return tagged_hash(b"dds/contract/v1", publisher, class_name.encode())


def reservation_id(contract: bytes, counter: int) -> bytes:
    """Receipts name this id as their contract, so a receipt is valid for only one reservation."""
    return tagged_hash(b"dds/reservation/v1", contract, counter.to_bytes(8, "big"))


def recovery_id(network: str, contract: bytes, epoch: int, segment_id: bytes, encoding_hash: bytes) -> bytes:
    """Replaces the reservation id when a segment is registered again. `network` is `Chain.network`."""
    return tagged_hash(b"dds/recovery/v1", contract, epoch.to_bytes(8, "big"), segment_id, encoding_hash, network.encode())


def receipt_contract(reservation: bytes, draw: int) -> bytes:
    """The contract field of a receipt for this draw, so that a node that is selected again cannot reuse an old receipt."""
    return reservation if draw == 0 else tagged_hash(b"dds/redraw/v1", reservation, draw.to_bytes(8, "big"))


def is_recovery_open(until: NumberOf | None, epoch: int) -> bool:
    """Whether RegisterHeld is possible. `until`: the entry of ROLLBACKS without an identifier."""
    return until is not None and epoch < until.number
