"""Who stores: two publishers who fund their segments for good and then vanish, and a customer who keeps putting for one term.

The customer is the market's demand, without which prices do not fall, and shows whether puts still work.
"""

from __future__ import annotations

from typing import Final

from dds.erasure.geometry import STANDARD
from dds.harness.sim.decade.network import SHARE_BYTES, STRIPES, Network, Stored
from dds.harness.sim.ledger import key_of
from dds.harness.sim.rollback import register_held
from dds.ledger import rent
from dds.ledger.genesis import GenesisAccount
from dds.ledger.params import EPOCHS_PER_YEAR
from dds.ledger.records import CONTRACTS, ENDOWMENTS, RESERVATIONS, SEGMENTS, contract_id, reservation_id
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION, TOKEN
from dds.protocol.upload import enough_receipts
from dds.wire.ledger import (
    CancelReservations,
    Endow,
    OpenContract,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    SetContract,
    SetRenewing,
)

ESCROW, ENDOWMENT, CUSTOMER = "escrow", "endowment", "customer"
KEYS: Final = {name: key_of(f"publisher {name}") for name in (ESCROW, ENDOWMENT, CUSTOMER)}
CLASS: Final = "standard"
BALANCE: Final = 10_000 * TOKEN
DEFAULT_LIMIT: Final = 2  # times the price of the day, as `dds put` sets it
OPEN_EPOCHS: Final = 2  # that the rent's clock is behind the epoch
ESCROW_LIMIT: Final = 5  # times the first price: the escrow's publisher agrees to pay through the peak
ESCROW_LEVEL: Final = 2  # times the first price: what the escrow is filled for, over the whole run


def genesis_accounts() -> list[GenesisAccount]:
    return [GenesisAccount(key.public, BALANCE) for key in KEYS.values()]


def contract_of(publisher: str) -> bytes:
    return contract_id(KEYS[publisher].public, CLASS)


class Publishers:
    def __init__(self, network: Network) -> None:
        self.network = network
        self._half = network.scenario.segments // 2
        self._wanted = [ESCROW, ENDOWMENT] * self._half  # puts that are still to be made
        self._made = 0

    def open_contracts(self) -> None:
        network, scenario, params = self.network, self.network.scenario, self.network.ledger.params
        price, term = params.price_start, scenario.term_epochs

        def cost(epochs: int, level: int = 1) -> int:
            return self._half * rent.quote(params, [SHARE_BYTES] * STANDARD.n, level * price, epochs).total

        offers = {
            ESCROW: (ESCROW_LIMIT * price, cost(scenario.epochs + 2 * term, ESCROW_LEVEL)),
            ENDOWMENT: (DEFAULT_LIMIT * price, cost(term, DEFAULT_LIMIT)),
            CUSTOMER: (DEFAULT_LIMIT * price, BALANCE // 2),
        }
        for name, (limit, deposit) in offers.items():
            network.send(KEYS[name], OpenContract(CLASS, STANDARD.k, STANDARD.m, term, limit, deposit))
        network.send(KEYS[CUSTOMER], SetRenewing(contract_of(CUSTOMER), False))
        yearly = rent.rent(self._half * STANDARD.n * SHARE_BYTES, price, EPOCHS_PER_YEAR)
        network.send(KEYS[ENDOWMENT], Endow(contract_of(ENDOWMENT), yearly * MILLION // params.cost_decline_ppm))

    def put_funded(self) -> None:
        """A put that fails is tried again in the next epoch."""
        self._wanted = [name for name in self._wanted if not self._put(name, self.network.scenario.epochs + 1)]

    @property
    def unstored(self) -> int:
        return len(self._wanted)

    def put_for_a_term(self) -> None:
        self._set_limit()
        self._put(CUSTOMER, self.network.epoch + self.network.scenario.term_epochs - OPEN_EPOCHS)

    def register_lost(self) -> None:
        """The customer learns of the restore, and registers what the ledger has lost without uploading it again."""
        network = self.network
        self._set_limit()
        for stored in network.stored.values():
            name = stored.segment_id
            if network.epoch < stored.funded_until and network.ledger.find(SEGMENTS, name) is None:
                holders = {index: host.key for host, index in stored.shares if host.is_online}
                body = register_held(network.ledger, contract_of(CUSTOMER), name, name, STRIPES, holders)
                network.counts["segments registered again"] += network.send(KEYS[CUSTOMER], body).ok

    def _set_limit(self) -> None:
        network = self.network
        limit = DEFAULT_LIMIT * network.ledger.chain.lane("ssn").price
        network.send(KEYS[CUSTOMER], SetContract(contract_of(CUSTOMER), network.scenario.term_epochs, limit))

    def funds(self) -> tuple[int, int]:
        """What is left in the escrow, and in the endowment."""
        ledger = self.network.ledger
        contract, endowment = ledger.find(CONTRACTS, contract_of(ESCROW)), ledger.find(ENDOWMENTS, contract_of(ENDOWMENT))
        return contract.escrow if contract else 0, endowment.pool if endowment else 0

    def _put(self, publisher: str, funded_until: int) -> bool:
        self._made += 1
        stored = Stored(SegmentID(sha256(f"segment {self._made}".encode())), publisher, funded_until)
        is_stored = self._register(stored)
        if is_stored:
            self.network.stored[stored.segment_id] = stored
        self.network.counts["puts" if is_stored else "puts failed"] += 1
        return is_stored

    def _register(self, stored: Stored) -> bool:
        network, key, contract = self.network, KEYS[stored.publisher], contract_of(stored.publisher)
        if not network.send(key, Reserve(contract, 1, STANDARD.n, STANDARD.m, SHARE_BYTES)).ok:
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
        if len(receipts) < enough_receipts(STANDARD.n, STANDARD.m):
            network.send(key, CancelReservations([name]))
            return False
        root = stored.segment_id
        return network.send(key, RegisterSegments([SegmentEntry(name, root, root, root, STRIPES, receipts)])).ok
