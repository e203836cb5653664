"""What the ledger remembers: one struct a kind of entry, and the table that each lies in.

A key is one byte for the table and the entry's identifier; a value is the struct's msgpack array. Records are immutable: a rule
puts a new one in its place. Nodes are numbered in the order of their registration, because segments name them often.
The records of a segment are in segment_records.py. Source: docs/spec/ledger.md, "State".
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple

from dds.ledger.params import Params
from dds.ledger.read_records import ReadFund, ReadOffers
from dds.ledger.segment_records import *  # noqa: F403 - one import path for all records
from dds.ledger.segment_records import Ended, HolderAsk, Segment, segment_fields
from dds.placement.roles import ASN, SSN
from dds.primitives.hashing import tagged_hash
from dds.wire.codec import Message

V = TypeVar("V", bound=Message)


class Account(Message, frozen=True):
    balance: int = 0
    nonce: int = 0


class Unbonding(Message, frozen=True):
    amount: int
    release_epoch: int


class Operator(Message, frozen=True):
    """A bonded account. Its regions are declarations: nothing proves them."""

    bond: int = 0
    unbonding: tuple[Unbonding, ...] = ()  # slashable until it is released
    regions: tuple[str, ...] = ()
    jailed_until: int = 0  # epoch; it is in no draw and no committee before
    joined_epoch: int = 0
    nodes: tuple[int, ...] = ()


class NodeStatus(IntEnum):
    ACTIVE = 0
    RETIRING = 1  # takes nothing new
    FAULTED = 2  # caught; its assignments are being freed


class Node(Message, frozen=True):
    number: int
    node_id: bytes
    operator: bytes
    payout: bytes
    roles: tuple[str, ...]
    region: str
    subnet: str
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
    fault_ppm: int = 0  # what its assignments' collateral loses when each is freed, at the next touch of its segment
    fault_reason: str = ""


class Standing(Message, frozen=True):
    """A node's record of audits: small, and changed every epoch."""

    runs: tuple[Run, ...] = ()  # epochs passed, ascending; the oldest are dropped beyond RUNS_MAX
    passed: int = 0  # epochs in all (G)
    judged: int = 0  # epochs with a verdict
    missed_in_row: int = 0
    good: int = 0  # reputation counters; 0, 0: not judged yet
    bad: int = 0
    windows: int = 0  # downtime: bit i says that in the i-th last window something was passed
    window_epoch: int = 0  # the first of the window that bit 0 stands for
    windows_judged: int = 0  # bit i: there was a verdict in that window
    silent: int = 0  # rules 7: judged epochs since its last sign of life
    refusing_ppm: int = 0  # rules 7: what its serving score lacks (ledger/rules/serving.py)


class Seat(Message, frozen=True):
    """Rules 7: a witness that has not reported lately. Its next report deletes the entry."""

    unheard: int = 0  # since its last sign of life, in 1/72 of an epoch (ledger/rules/seats.py)
    has_skipped: bool = False  # it was in a committee meanwhile
    losses: int = 0  # how often it has lost its seat for that
    barred_until: int = 0  # epoch; a heartbeat before it does not give the seat back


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
    reservations: int = 0  # ever made: the counter of their ids
    segments: int = 0  # sponsored now
    rent_bytes: int = 0  # that it sponsors now, over all nodes: what an endowment's spending goes by
    reserved: int = 0  # of the escrow: earmarked for its open reservations
    swept: int = 0  # of its reservations the first so many are gone
    endowed: int = 0  # of the escrow: came from its endowment, so it pays rent and nothing else
    renews: bool = False  # rules 2: what it sponsors goes on by itself as long as the escrow pays for it

    @property
    def withdrawable(self) -> int:
        """What its publisher can take out of the escrow."""
        return self.escrow - max(self.reserved, self.endowed)


class Reservation(Message, frozen=True):
    contract: bytes
    price: int  # per MiB-epoch, fixed for the segment that comes of it
    expires_epoch: int
    fragment_bytes_max: int
    chosen: tuple[int, ...]  # node numbers by index
    spares: tuple[int, ...]  # in the order they are to be asked
    bends: tuple[str, ...] = ()  # rules that the draw had to bend
    loss_tolerance: int = 0
    earmarked: int = 0  # of the contract's escrow, until it is used or gone
    asks: tuple[HolderAsk, ...] = ()  # rules 8, class wide: of the selected nodes that ask more than `price`


class Endowment(Message, frozen=True):
    pool: int = 0
    spent_through: int = 0  # the first epoch that was not spent for
    given: int = 0
    spent: int = 0
    content: bytes = b""  # rules 7: the ContentID that it is for; its contract is then its own publisher, and has no key
    manifest_key: bytes = b""  # whose manifest of that content nodes keep


class MoveBudget(Message, frozen=True):
    """Rules 7: what pays for the moves that a publisher has allowed."""

    pool: int = 0
    archive_rent_ppm: int = 0  # of a segment's rent: the most that it may cost in the archive
    spent: int = 0  # ever
    moves: int = 0  # of a segment, ever


class RenewalBudget(Message, frozen=True):
    """Rules 8: how much the ledger may take from an account in any 30 days, to renew what its contracts sponsor."""

    limit: int = 0  # 0: its owner has turned it off
    paid: tuple[tuple[int, int], ...] = ()  # by day: the epoch of the last payment, and the sum of all


class DepositEntry(Message, frozen=True):
    """What a payer's vouchers are paid from."""

    amount: int = 0
    leaving: int = 0  # asked back; redeemable like the rest until it is withdrawn
    release_epoch: int = 0  # the first that it can be withdrawn in


class Paid(Message, frozen=True):
    """What was paid on a payer's cumulative vouchers to one node; on a grant's to one node, or to all of them."""

    amount: int = 0


class EpochRecord(Message, frozen=True):
    """One epoch's committee and its votes; dropped when it is closed and its evidence window is over."""

    committee: tuple[int, ...]  # node numbers of witnesses, as drawn
    node_count: int  # nodes registered when the epoch began
    reported: int = 0  # bit i: committee[i] has reported
    passes: bytes = b""  # votes a node: one byte each, by number
    losses: tuple[LossVotes, ...] = ()
    commits: tuple[bytes, ...] = ()  # by place in the committee; empty: none; the secret itself once it is revealed
    revealed: int = 0  # bit i
    beacon: bytes = b""  # what its audits are challenged with
    audited: bytes = b""  # bitmap of the node numbers that had something to prove


class LossVotes(Message, frozen=True):
    node: int
    segment_id: bytes
    index: int
    votes: int  # bit i: committee[i]


class Refusals(Message, frozen=True):
    """Rules 7: which nodes the witnesses of an open epoch could not read from."""

    reported: int = 0  # bit i: committee[i] has reported
    votes: tuple[tuple[int, int], ...] = ()  # node number, witnesses; ascending


class Lane(Message, frozen=True):
    """What is bought and sold among the nodes of one storing role, apart from the others."""

    price: int = 0  # the last clearing price, per MiB-epoch
    reference: int = 0
    demand_bytes: int = 0  # reserved in the present epoch, all fragments
    demand_price_max: int = 0  # the highest limit among those who reserved


LANES: Final = (SSN, ASN)  # by the role that sells in it, in the order of `Chain.lanes`


class Chain(Message, frozen=True):
    """What there is one of. Money that no account, contract or node holds is here."""

    epoch: int = 0
    nodes: int = 0  # registered ever: the next number
    genesis_supply: int = 0
    minted: int = 0
    burned: int = 0
    burned_for_subsidy: int = 0  # the part of burned that subsidies are bounded by
    treasury: int = 0
    repair_reserve: int = 0
    emission_budget: int = 0  # may be minted, not minted yet
    subsidy_due: int = 0  # by all active assignments, an epoch
    subsidy_scale_ppm: int = 1_000_000  # of it, in the present epoch
    lanes: tuple[Lane, ...] = (Lane(),) * len(LANES)  # prices, in the order of LANES
    beacon_mix: bytes = bytes(32)
    network: str = ""  # in everything that is signed: the network's name, from rules 2 on sealed (wire/seal.py)

    def lane(self, role: str) -> Lane:
        """What the nodes of this storing role sell in."""
        return self.lanes[LANES.index(role)]


class Rent(Message, frozen=True):
    """Rules 2: the rent's clock, and the money between those who pay and those who earn."""

    clock: int = 0  # epochs that a quorum of witnesses judged: others count for nobody
    between: int = 0  # charged to sponsors and not yet earned, or earned and not yet charged where it is negative
    rounded: int = 0  # of it: what sponsors that left owed less than they were charged, in 1/(840 x 2^20) of a base unit
    calm: tuple[int, ...] = ()  # by lane, a price that follows the market's slowly, in 10^-6: the most that endowments pay


class Traffic(Message, frozen=True):
    """Rules 2: what this epoch's transactions take in blocks."""

    epoch: int = 0
    bytes: int = 0


class Earning(Message, frozen=True):
    """Rules 2: what a node earns. Parts are in 1/(840 x 2^20) of a base unit."""

    rate: int = 0  # an epoch, for all its assignments together
    rate_part: int = 0
    due: int = 0  # proven, and not collected
    due_part: int = 0
    missed_part: int = 0  # not proven; the whole units of it are in the repair reserve
    clock: int = 0  # the rent's, when this was counted last
    passed: int = 0  # the node's epochs passed, then
    missed: int = 0  # base units not earned since the last collection
    since_clock: int = 0  # when that was
    since_passed: int = 0


class Upgrade(Message, frozen=True, forbid_unknown_fields=False):
    """Which rules hold, and which are to come. Where there is none, rules 1 do. Every release reads these fields, whatever
    later ones put behind them."""

    version: int = 1
    since_epoch: int = 0
    former_network: str = ""  # what was signed with that name
    former_until: int = 0  # holds still, before this epoch
    next_version: int = 0  # 0: nothing is decided
    next_epoch: int = 0  # the first under those


def signed_networks(chain: Chain, upgrade: Upgrade | None) -> tuple[str, ...]:
    """The names that a promise (a voucher, a grant, a consent) may be signed for: first the one to sign for, and for a while
    after it changed the one before."""
    is_former = upgrade is not None and chain.epoch < upgrade.former_until
    return (chain.network, upgrade.former_network) if upgrade is not None and is_former else (chain.network,)


class Page(Message, frozen=True):
    """Opaque bytes of a node's inventory (ledger/inventory.py)."""

    data: bytes


class Roster(Message, frozen=True):
    """Who can be drawn in an epoch, each as long as its weight; or a page of it (ledger/rules/roster.py)."""

    sums: tuple[int, ...]  # of the weights up to and with each entry
    entries: tuple[int, ...] = ()  # node numbers; none: the entries are pages
    rooms: tuple[tuple[int, ...], ...] = ()  # of the whole: how many can be drawn, by rule and limit
    regions: tuple[tuple[str, int, bool], ...] = ()  # the heaviest: name, weight, whether it has several operators


class NumberOf(Message, frozen=True):
    number: int


@dataclass(frozen=True, slots=True)
class Table(Generic[V]):
    """`key_of(id)` gives the entry's key; `hot` entries are few and read often: they stay decoded."""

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
CONTRACTS: Final = Table(b"c", Contract)  # contract id
RESERVATIONS: Final = Table(b"r", Reservation)  # reservation id
SEGMENTS: Final = Table(b"s", Segment)  # segment id
ENDED: Final = Table(b"E", Ended)  # segment id
ENDOWMENTS: Final = Table(b"e", Endowment)  # contract id
DEPOSITS: Final = Table(b"d", DepositEntry)  # account
PAID: Final = Table(b"v", Paid)  # payer || node id (64 bytes); of a grant a tagged hash (rules/retrieval.py)
EPOCHS: Final = Table(b"t", EpochRecord)  # number_key
PAGES: Final = Table(b"l", Page)  # number_key of the node, then what inventory.py says
HEADS: Final = Table(PAGES.prefix, Page, hot=True)  # number_key: those of PAGES that stand for a whole inventory
SPENT_EVIDENCE: Final = Table(b"x", NumberOf)  # hash of what was punished already -> epoch
UPGRADE: Final = Table(b"u", Upgrade, hot=True)  # identifier: empty
RENT: Final = Table(b"m", Rent, hot=True)  # identifier: empty
TRAFFIC: Final = Table(b"f", Traffic, hot=True)  # identifier: empty
CONVERTED: Final = Table(b"F", Traffic)  # identifier: empty; bytes of the filler that ConvertAnchor had derived
EARNINGS: Final = Table(b"p", Earning)  # number_key
ROSTERS: Final = Table(b"w", Roster, hot=True)  # storing role; with a page's number (u32) behind it that page
SEATS: Final = Table(b"h", Seat, hot=True)  # number_key
EXCUSED: Final = Table(b"y", NumberOf)  # operator -> the epoch by which it has earned back every excuse it used
KNOWN_RULES: Final = Table(b"k", NumberOf)  # operator -> the newest rules that its programs know
ROLLBACKS: Final = Table(b"z", NumberOf)  # operator -> epoch of its last report; empty -> first epoch without recovery
MOVE_BUDGETS: Final = Table(b"B", MoveBudget)  # publisher
RENEWAL_BUDGETS: Final = Table(b"R", RenewalBudget)  # publisher
REFUSALS: Final = Table(b"J", Refusals)  # number_key of the epoch
READ_FUNDS: Final = Table(b"b", ReadFund)  # read_fund_id
READ_OFFERS: Final = Table(b"j", ReadOffers)  # segment id, or edge_subject

TABLES: Final[tuple[Table[Any], ...]] = (
    CHAIN, PARAMS, ACCOUNTS, OPERATORS, NODES, STANDINGS, NUMBERS, CONTRACTS, RESERVATIONS, SEGMENTS, ENDOWMENTS, DEPOSITS,
    PAID, EPOCHS, PAGES, SPENT_EVIDENCE, UPGRADE, KNOWN_RULES,
    RENT, EARNINGS, TRAFFIC, CONVERTED, ENDED,
    ROLLBACKS, MOVE_BUDGETS, RENEWAL_BUDGETS, REFUSALS,
    ROSTERS, SEATS, EXCUSED, READ_FUNDS, READ_OFFERS,
)  # fmt: skip
BY_PREFIX: Final[dict[bytes, Table[Any]]] = {table.prefix: table for table in TABLES}


def known_params(params: Params, rules: int) -> Params:
    """Those that these rules know; what came later is what it is where nobody says otherwise."""
    return Params(*params_fields(params, rules))


def params_fields(params: Params, rules: int) -> tuple[Any, ...]:
    """As they are spelled under these rules."""
    return astuple(params)[: _PARAMS_SINCE.get(rules)]


def encoded(record: Message) -> bytes:
    """A record's canonical bytes. What older rules wrote has no place for the fields that came later, and keeps its bytes as
    long as it has nothing in them."""
    if type(record) is Segment:
        return _encoder.encode(segment_fields(record))
    if type(record) is Standing and not record.refusing_ppm:
        return _encoder.encode(astuple(record)[: -1 if record.silent else -2])
    if type(record) is Reservation and not record.asks:
        return _encoder.encode(astuple(record)[:-1])
    if type(record) is Endowment and not record.content:
        return _encoder.encode(astuple(record)[:-2])
    if type(record) is Params:
        known = next((rules for rules in _PARAMS_SINCE if record == known_params(record, rules)), None)
        return _encoder.encode(record if known is None else params_fields(record, known))
    if type(record) is Contract and not record.renews:
        return _encoder.encode(astuple(record)[:_FIRST_CONTRACT_FIELDS])
    return _encoder.encode(record)


_encoder: Final = msgspec.msgpack.Encoder()
_FIRST_CONTRACT_FIELDS: Final = 15  # that rules 1 know
_PARAMS_SINCE: Final = {1: 52, 2: 56, 3: 57, 4: 57, 5: 60, 6: 60}  # by rules, how many there were; the newest know all


def contract_id(publisher: bytes, class_name: str) -> bytes:
    return tagged_hash(b"dds/contract/v1", publisher, class_name.encode())


def reservation_id(contract: bytes, counter: int) -> bytes:
    """Also what receipts name as their contract, so that a receipt holds for one reservation only."""
    return tagged_hash(b"dds/reservation/v1", contract, counter.to_bytes(8, "big"))


def recovery_id(network: str, contract: bytes, epoch: int, segment_id: bytes, encoding_hash: bytes) -> bytes:
    """Stands for the reservation of a segment that is registered again. `network`: the sealed name, `Chain.network`."""
    return tagged_hash(b"dds/recovery/v1", contract, epoch.to_bytes(8, "big"), segment_id, encoding_hash, network.encode())


def receipt_contract(reservation: bytes, draw: int) -> bytes:
    """What a receipt for an assignment of that draw names as its contract: an old receipt does not serve a node drawn again."""
    return reservation if draw == 0 else tagged_hash(b"dds/redraw/v1", reservation, draw.to_bytes(8, "big"))
