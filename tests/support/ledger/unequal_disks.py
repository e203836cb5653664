"""A seeded network of unequal disks on the real ledger rules, which puts fill. Shares have no bytes.

The ledger sees a scale model: one share of the largest size stands for `scale` of them, and the parameters that are measured
in bytes shrink alike. An epoch stands for some days of a fill that takes months, so vetting takes fewer of them.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from dds.erasure.geometry import contract_class, stripe_shapes
from dds.ledger.genesis import GenesisAccount, GenesisNode, GenesisOperator, new_genesis
from dds.ledger.headroom import CONTENT_HEADROOM_PPM
from dds.ledger.params import Params
from dds.ledger.records import (
    CONTRACTS,
    NODES,
    RESERVATIONS,
    SEGMENTS,
    STANDINGS,
    Holding,
    Node,
    Segment,
    Standing,
    contract_id,
    number_key,
    receipt_contract,
    reservation_id,
)
from dds.ledger.rules.reservations import INDEX_BYTES_MAX as SHARE_BYTES
from dds.ledger.rules.weights import TIB
from dds.ledger_client.disks import disk_of
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.primitives.money import MILLION, TOKEN
from dds.protocol.ask_price import FULL_MULTIPLE, next_price
from dds.protocol.space import Disk, Layout, layout
from dds.wire.ledger import (
    CONSENT_TAG,
    AddReceipts,
    AnyBody,
    Heartbeat,
    OpenContract,
    Pay,
    Redraw,
    RegisterNode,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    SetAsk,
    stripe_runs,
)
from harness.sim.ledger import Ledger, key_of

LARGEST_BYTES = 16 * TIB
TERM_EPOCHS = 8_000
LINE_DAYS = 81  # that it takes to fill at 20 Mbit/s
VETTED_DAYS = Params().vetted_epochs // 24
VETTED_EPOCHS = 4
DOWN_EPOCHS = 3
PRICE = Params().price_start
PRICE_MAX = FULL_MULTIPLE * PRICE  # a put's default limit
PUBLISHER, WITNESS = key_of("publisher"), key_of("witness")


@dataclass(frozen=True)
class Offer:
    key: SigningKey
    operator: SigningKey
    region: str
    subnet: str
    shares: int  # that its disk holds

    @property
    def capacity_bytes(self) -> int:
        """With the headroom on top, since a fraction of a share would stand for gigabytes here."""
        return self.shares * SHARE_BYTES * MILLION // (MILLION - CONTENT_HEADROOM_PPM) + 1


def mix(seed: int, shares_max: int) -> list[Offer]:
    """4 to 30 disks, by the seed. A quarter of them belong to an earlier one's operator, and half of those to its household."""
    rng, offers = Random(seed), list[Offer]()
    count, spread, regions = 4 + seed % 20 * 26 // 19, (100, 10, 100, 30)[seed % 4], rng.randint(1, 6)
    exponents = [0.0, 1.0, *(rng.random() for _ in range(count - 2))]
    rng.shuffle(exponents)
    for at, exponent in enumerate(exponents):
        operator, region, subnet = key_of(f"operator {at}"), f"region-{rng.randrange(regions)}", f"subnet-{at}"
        if offers and rng.random() < 1 / 4:
            other = rng.choice(offers)
            operator, region, subnet = other.operator, other.region, rng.choice((other.subnet, subnet))
        offers.append(Offer(key_of(f"node {at}"), operator, region, subnet, round(shares_max / spread**exponent)))
    return offers


def apart(shares: list[int]) -> list[Offer]:
    """Nodes that share no label."""
    return [Offer(key_of(f"node {at}"), key_of(f"operator {at}"), f"r{at}", f"s{at}", each) for at, each in enumerate(shares)]


class UnequalDisks:
    """The last `newcomers` of the offers join after the genesis, and are not vetted when the puts begin.

    Puts go at a pace that would fill the largest disk in `fill_days`.
    """

    def __init__(self, offers: list[Offer], newcomers: int = 0, fill_days: int = LINE_DAYS) -> None:
        self.offers = dict(enumerate(offers, start=1))  # by node number
        self.scale = LARGEST_BYTES // (max(each.capacity_bytes for each in offers))
        self.stored_bytes = 0  # of content, at full scale
        self.segments: list[bytes] = []
        self._dead: int | None = None
        self._passed = 0  # a bit for each node that passed the last epoch's audit
        self._fill_epochs = fill_days * VETTED_EPOCHS // VETTED_DAYS
        founders = len(offers) - newcomers
        self.ledger = self._found(offers[:founders])
        for each in offers[founders:]:
            account = each.operator.public
            consent = each.key.sign_tagged(CONSENT_TAG, self.ledger.chain.network, account)
            terms = each.capacity_bytes, account, PRICE, TERM_EPOCHS, TOKEN
            self._send(each.operator, RegisterNode(each.key.public, consent, ["ssn"], each.region, each.subnet, *terms))
        self._turn()

    def _found(self, founders: list[Offer]) -> Ledger:
        usual = Params()
        params = Params(
            capacity_bytes_min=usual.capacity_bytes_min // self.scale,
            weight_cap_bytes=usual.weight_cap_bytes // self.scale,
            bond_need_per_tib=usual.bond_need_per_tib * self.scale,
            vetted_epochs=VETTED_EPOCHS,
            vetted_audits=1,
            down_epochs=DOWN_EPOCHS,
        )
        offered = {WITNESS.public: 0}
        for each in self.offers.values():
            offered[each.operator.public] = offered.get(each.operator.public, 0) + each.capacity_bytes
        bonds = {account: max(usual.bond_min, size * params.bond_need_per_tib // TIB + 1) for account, size in offered.items()}
        nodes = [GenesisNode(*[WITNESS.public] * 3, ("witness",), "region-0", "witness", 0, PRICE, TERM_EPOCHS, 0)]
        for each in founders:
            account, terms = each.operator.public, (each.capacity_bytes, PRICE, TERM_EPOCHS, TOKEN)
            nodes.append(GenesisNode(each.key.public, account, account, ("ssn",), each.region, each.subnet, *terms))
        accounts = tuple(GenesisAccount(each, 10_000 * TOKEN) for each in (PUBLISHER.public, *bonds))
        operators = tuple(GenesisOperator(account, bond, ()) for account, bond in bonds.items())
        return Ledger(new_genesis("unequal", params, accounts, operators, tuple(nodes)))

    def _send(self, sender: SigningKey, body: AnyBody) -> None:
        result = self.ledger.send(sender.public, body)
        assert result.ok, result.message

    def node(self, number: int) -> Node:
        found = self.ledger.find(NODES, number_key(number))
        assert found is not None
        return found

    def _segment(self, name: bytes) -> Segment:
        found = self.ledger.find(SEGMENTS, name)
        assert found is not None
        return found

    def _turn(self) -> None:
        """The next epoch: the living nodes pass their audits, and their asks follow their free space."""
        ledger = self.ledger
        ledger.turn((ledger.epoch + 1) * ledger.params.epoch_ms)
        for key, report in ledger.reports(ledger.epoch - 1, {0: WITNESS}, self._passed):
            self._send(key, report)
        living, audited = [number for number in self.offers if number != self._dead], ledger.audited()
        self._passed = audited & sum(1 << number for number in living)
        for number in living:
            node, key = self.node(number), self.offers[number].key
            ask = next_price(node.ask_price, PRICE, PRICE_MAX, node.promised_bytes, node.capacity_bytes)
            if ask != node.ask_price:
                self._send(key, SetAsk(number, ask, node.capacity_bytes, TERM_EPOCHS))
            if ledger.is_heartbeat_time() and ledger.is_heartbeat_due(number, audited):
                self._send(key, Heartbeat())

    # -- puts -----------------------------------------------------------------------------------------------------------------

    def disks(self) -> list[Disk]:
        """What a client reads from the ledger, at full scale."""
        ledger = self.ledger
        standings = {number: ledger.find(STANDINGS, number_key(number)) or Standing() for number in self.offers}
        found = [
            disk_of(self.node(number), standing, ledger.params, epoch=ledger.epoch) for number, standing in standings.items()
        ]
        scale = self.scale
        return [each._replace(size_bytes=each.size_bytes * scale, used_bytes=each.used_bytes * scale) for each in found if each]

    def shown(self, data_bytes: int = 0) -> Layout:
        found = layout(self.disks(), data_bytes)
        assert found is not None
        return found

    def put(self, data_bytes: int) -> bool:
        """Store so much, in whole segments of the geometry that the quote names. False if the ledger runs out of nodes."""
        quote = self.shown(data_bytes)
        return all(self._put_segment(quote) for _ in range(data_bytes // (quote.geometry.segment_bytes * self.scale)))

    def put_segment(self, *, most_bytes: int | None = None) -> bool:
        """Store one segment, unless its quote or the ledger refuses it or it would bring the content above `most_bytes`."""
        quote = self.shown(self.shown().geometry.segment_bytes * self.scale)
        is_within = most_bytes is None or self.stored_bytes + quote.geometry.segment_bytes * self.scale <= most_bytes
        return quote.fits and is_within and self._put_segment(quote)

    def _put_segment(self, quote: Layout) -> bool:
        ledger, geometry = self.ledger, quote.geometry
        name = contract_class(quote.class_name, *geometry)
        contract = contract_id(PUBLISHER.public, name)
        if ledger.find(CONTRACTS, contract) is None:
            self._send(PUBLISHER, OpenContract(name, *geometry, TERM_EPOCHS, PRICE_MAX, 0))
        made = ledger.find(CONTRACTS, contract)
        assert made is not None
        result = ledger.send(PUBLISHER.public, _pay(Reserve(contract, 1, geometry.n, geometry.m, SHARE_BYTES)))
        if result.code == "not-enough-nodes":
            return False
        reserved = reservation_id(contract, made.reservations)
        reservation = ledger.find(RESERVATIONS, reserved)
        assert reservation is not None, result.message
        root, stripes = sha256(reserved), stripe_runs(stripe_shapes(geometry, geometry.segment_bytes))
        holders = [self.offers[number].key for number in reservation.chosen]
        receipts = [ledger.receipt(key, reserved, root, root, stripes, index) for index, key in enumerate(holders)]
        self._send(PUBLISHER, _pay(RegisterSegments([SegmentEntry(reserved, root, root, root, stripes, receipts)])))
        self.segments.append(root)
        self.stored_bytes += geometry.segment_bytes * self.scale
        if len(self.segments) * self._fill_epochs >= ledger.epoch * max(each.shares for each in self.offers.values()):
            self._turn()
        return True

    # -- repair ---------------------------------------------------------------------------------------------------------------

    def unrepaired_without(self, number: int) -> int:
        """Lose this node, repair what can be repaired, and count the incomplete segments. Then undo it all."""
        ledger, before, passed = self.ledger, self.ledger.backup(), self._passed
        held = {
            name: at for name in self.segments for at, each in enumerate(self._segment(name).assignments) if each.node == number
        }
        self._dead = number
        for _ in range(DOWN_EPOCHS + 3):
            self._turn()
        for name, index in held.items():
            self._repair(name, index)
        holders = ([each.node for each in self._segment(name).assignments if each.state == Holding.ACTIVE] for name in held)
        left = sum(
            number in each or len(each) < len(self._segment(name).assignments) for name, each in zip(held, holders, strict=True)
        )
        ledger.restore(before)
        self._dead, self._passed = None, passed
        return left

    def _repair(self, name: bytes, index: int) -> None:
        result = self.ledger.send(PUBLISHER.public, Redraw(name, [index]))
        if result.code != "not-enough-nodes":
            assert result.ok, result.message
            segment = self._segment(name)
            pending = segment.assignments[index]
            about = receipt_contract(segment.reservation, pending.draw)
            receipt = self.ledger.receipt(self.offers[pending.node].key, about, name, name, segment.stripes, index)
            self._send(PUBLISHER, AddReceipts(name, [receipt]))


def _pay(purchase: Reserve | RegisterSegments) -> Pay:
    return Pay(purchase, PRICE_MAX, 100 * TOKEN, term_epochs=TERM_EPOCHS // 2)
