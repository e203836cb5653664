"""The simulated publishers: owners who fund their segments for the entire run and then vanish, and a customer who keeps putting
for one term.

The owners of a site, a catalog and a bucket set a renewal budget, and a fourth publisher endows. All use the default geometry
and price limit. The customer is the market's demand, without which prices do not fall, and shows whether puts still work.
It puts until a quote names a weaker geometry or needs the room for repair.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.client.stores.posts.choice import ROOM_BYTES as POSTS_LOG_BYTES
from dds.content.anchors import anchor_bytes, find_anchor
from dds.erasure.geometry import STANDARD, Geometry, contract_class, stored_bytes, stripe_shapes
from dds.erasure.rooms import blank_segment
from dds.ledger import rent
from dds.ledger.genesis import GenesisAccount
from dds.ledger.params import EPOCHS_PER_YEAR
from dds.ledger.records import ACCOUNTS, CONTRACTS, ENDOWMENTS, RESERVATIONS, SEGMENTS, contract_id, reservation_id
from dds.placement.sizing import DefaultClass
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION, TOKEN
from dds.primitives.units import KIB
from dds.protocol.store_logs import ROOM_BYTES as BUCKET_LOG_BYTES
from dds.protocol.upload import enough_receipts
from dds.wire.ledger import (
    CancelReservations,
    Endow,
    OpenContract,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    SetContract,
    SetRenewalBudget,
    SetRenewing,
    Transfer,
    stripe_runs,
)
from dds.wire.rooms import Room
from harness.sim.decade.disks import quote
from harness.sim.decade.network import Network, Stored
from harness.sim.decade.scenario import LEDGER_RESTORED, MONTH_EPOCHS
from harness.sim.ledger import key_of
from harness.sim.rollback import register_held

SITE, CATALOG, BUCKET, ENDOWMENT, CUSTOMER = "site", "catalog", "bucket", "endowment", "customer"
OWNERS: Final = (SITE, CATALOG, BUCKET)
KEYS: Final = {name: key_of(f"publisher {name}") for name in (*OWNERS, ENDOWMENT, CUSTOMER)}
BALANCE: Final = 10_000 * TOKEN
DEFAULT_LIMIT: Final = 2  # times the price of the day, as `dds put` sets it
OPEN_EPOCHS: Final = 2  # how far the rent's clock lags behind the epoch
BUDGET_LEVEL: Final = 10  # times the first month's cost: the limit of an owner's budget
FUNDS_LEVEL: Final = 2  # times the first price: what an owner leaves behind, for the whole run
INDEX_BYTES: Final = 256 * KIB  # size of a catalog part or a bucket's index
PAGE_BYTES: Final = 8 * KIB  # size of a site's last change


class Part(NamedTuple):
    """A segment to put."""

    publisher: str
    data_bytes: int | None = None  # None: as large as its geometry allows
    room: Room | None = None


def genesis_accounts() -> list[GenesisAccount]:
    return [GenesisAccount(key.public, BALANCE) for key in KEYS.values()]


def _anchor(publisher: str, log_bytes: int = 0) -> Part:
    return Part(publisher, anchor_bytes(log_bytes), Room(key_of(f"{publisher} {log_bytes}").public, log_bytes))


def _funded_parts(segments: int) -> list[Part]:
    return [
        *(_anchor(SITE), Part(SITE, PAGE_BYTES)),
        *(_anchor(CATALOG), _anchor(CATALOG, POSTS_LOG_BYTES), Part(CATALOG, INDEX_BYTES)),
        *(_anchor(BUCKET, BUCKET_LOG_BYTES), Part(BUCKET, INDEX_BYTES)),
        *(Part((BUCKET, ENDOWMENT, SITE, ENDOWMENT)[number % 4]) for number in range(segments)),
    ]


class Publishers:
    def __init__(self, network: Network) -> None:
        self.network = network
        self._wanted = _funded_parts(network.scenario.segments)  # puts that are still to be made
        self._classes = {part: self._first_class(part) for part in {*self._wanted, Part(CUSTOMER)}}
        self._owned = [self._contract(part) for part in self._wanted if part.publisher in OWNERS]
        self._made = 0

    def _first_class(self, part: Part) -> DefaultClass:
        """The default on the first day."""
        found = quote(self.network, object_bytes=0 if part.room else part.data_bytes)
        return DefaultClass(found.class_name, found.geometry) if found else DefaultClass("standard", STANDARD)

    def _class(self, part: Part) -> DefaultClass:
        return self._classes[part]

    def _contract(self, part: Part) -> bytes:
        name, geometry = self._class(part)
        return contract_id(KEYS[part.publisher].public, contract_class(name, *geometry))

    def _stored_bytes(self, parts: list[Part]) -> int:
        geometries = [self._class(part).geometry for part in parts]
        sizes = [part.data_bytes or geometry.segment_bytes for part, geometry in zip(parts, geometries, strict=True)]
        return sum(stored_bytes(stripe_shapes(*each)) for each in zip(geometries, sizes, strict=True))

    def _cost(self, parts: list[Part], epochs: int, level: int) -> int:
        params = self.network.ledger.params
        return rent.quote(params, [self._stored_bytes(parts)], level * params.price_start, epochs).total

    def open_contracts(self) -> None:
        network, term, price = self.network, self.network.scenario.term_epochs, self.network.ledger.params.price_start
        lifetime = network.scenario.epochs + 2 * term
        for contract, first in {self._contract(part): part for part in self._wanted}.items():
            parts = [part for part in self._wanted if self._contract(part) == contract]
            self._open(first, DEFAULT_LIMIT * price, self._cost(parts, term, DEFAULT_LIMIT))
        for owner in OWNERS:
            parts, key = [part for part in self._wanted if part.publisher == owner], KEYS[owner]
            network.send(key, SetRenewalBudget(self._cost(parts, MONTH_EPOCHS, BUDGET_LEVEL)))
            left = self._cost(parts, lifetime, FUNDS_LEVEL)
            network.send(key, Transfer(KEYS[CUSTOMER].public, self._balance(owner) - left))
        self._open(Part(CUSTOMER), DEFAULT_LIMIT * price, BALANCE // 2)
        network.send(KEYS[CUSTOMER], SetRenewing(self._contract(Part(CUSTOMER)), False))
        endowed = self._stored_bytes([part for part in self._wanted if part.publisher == ENDOWMENT])
        pool = rent.rent(endowed, price, EPOCHS_PER_YEAR) * MILLION // network.ledger.params.cost_decline_ppm
        network.send(KEYS[ENDOWMENT], Endow(self._contract(Part(ENDOWMENT)), pool))

    def _open(self, part: Part, limit: int, deposit: int) -> None:
        (name, geometry), term = self._class(part), self.network.scenario.term_epochs
        self.network.send(KEYS[part.publisher], OpenContract(contract_class(name, *geometry), *geometry, term, limit, deposit))

    def put_funded(self) -> None:
        """A put that fails is tried again in the next epoch."""
        self._wanted = [part for part in self._wanted if not self._put(part, self.network.scenario.epochs + 1)]

    @property
    def unstored(self) -> int:
        return len(self._wanted)

    def put_for_a_term(self) -> bool:
        self._set_limit()
        return self._put(Part(CUSTOMER), self.network.epoch + self.network.scenario.term_epochs - OPEN_EPOCHS)

    def fill(self) -> None:
        """The customer's puts of one round."""
        scenario = self.network.scenario
        if not scenario.is_filled:
            self.put_for_a_term()
            return
        # Room remains for the put that the restore undoes, and for registering it again.
        is_near_restore = abs(self.network.epoch - scenario.epoch_of(LEDGER_RESTORED)) <= scenario.term_epochs
        geometry = self._class(Part(CUSTOMER)).geometry
        while (found := quote(self.network, geometry.segment_bytes)) and found.fits and found.geometry == geometry:
            if found.needs_repair_room or not self.put_for_a_term() or is_near_restore:
                break

    def register_lost(self) -> None:
        """The customer learns of the restore, and registers what the ledger has lost without uploading it again."""
        network, contract = self.network, self._contract(Part(CUSTOMER))
        self._set_limit()
        for stored in network.stored.values():
            name = stored.segment_id
            if network.epoch < stored.funded_until and network.ledger.find(SEGMENTS, name) is None:
                holders = {index: host.key for host, index in stored.shares if host.is_online}
                body = register_held(network.ledger, contract, name, stored.root, stored.stripes, holders)
                network.counts["segments registered again"] += network.send(KEYS[CUSTOMER], body).ok

    def _set_limit(self) -> None:
        network = self.network
        limit = DEFAULT_LIMIT * network.ledger.chain.lane("ssn").price
        network.send(KEYS[CUSTOMER], SetContract(self._contract(Part(CUSTOMER)), network.scenario.term_epochs, limit))

    def funds(self) -> tuple[int, int]:
        """What the owners have left in their accounts and escrows, and what is left in the endowment."""
        ledger = self.network.ledger
        escrows = sum(found.escrow for each in set(self._owned) if (found := ledger.find(CONTRACTS, each)))
        endowment = ledger.find(ENDOWMENTS, self._contract(Part(ENDOWMENT)))
        return escrows + sum(map(self._balance, OWNERS)), endowment.pool if endowment else 0

    def _balance(self, publisher: str) -> int:
        account = self.network.ledger.find(ACCOUNTS, KEYS[publisher].public)
        return 0 if account is None else account.balance

    def _put(self, part: Part, funded_until: int) -> bool:
        self._made += 1
        stored = self._segment(part, *self._class(part), funded_until)
        is_stored = self._register(stored, self._contract(part))
        if is_stored:
            self.network.stored[stored.segment_id] = stored
        self.network.counts["puts" if is_stored else "puts failed"] += 1
        return is_stored

    def _segment(self, part: Part, class_name: str, geometry: Geometry, funded_until: int) -> Stored:
        if part.room is not None:
            record = blank_segment(part.room.key, find_anchor(part.room).entries, class_name, geometry).record
            return Stored(
                record.segment_id, part.publisher, funded_until, stripe_runs(record.stripes), record.root(), part.room
            )
        name = SegmentID(sha256(f"segment {self._made}".encode()))
        stripes = stripe_runs(stripe_shapes(geometry, part.data_bytes or geometry.segment_bytes))
        return Stored(name, part.publisher, funded_until, stripes, name)

    def _register(self, stored: Stored, contract: bytes) -> bool:
        network, key, width = self.network, KEYS[stored.publisher], stored.k + stored.m
        if not network.send(key, Reserve(contract, 1, width, stored.m, stored.share_bytes)).ok:
            return False
        known = network.ledger.find(CONTRACTS, contract)
        assert known is not None
        name = reservation_id(contract, known.reservations - 1)
        reservation = network.ledger.find(RESERVATIONS, name)
        assert reservation is not None
        spares = (host for number in reservation.spares if (host := network.hosts[number]).is_online)
        hosts = [host if (host := network.hosts[number]).is_online else next(spares, None) for number in reservation.chosen]
        stored.first_holders = [(host, index) for index, host in enumerate(hosts) if host is not None]
        receipts = [network.receipt(stored, host, index, name) for host, index in stored.first_holders]
        if len(receipts) < enough_receipts(width, stored.m):
            network.send(key, CancelReservations([name]))
            return False
        entry = SegmentEntry(name, stored.segment_id, stored.root, stored.root, stored.stripes, receipts)
        return network.send(key, RegisterSegments([entry])).ok
