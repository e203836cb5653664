"""A wide segment is placed on 70 nodes in five regions whose asks differ, and the dearer nodes cannot set its price."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.genesis import GenesisNode
from dds.ledger.params import Params
from dds.ledger.records import CONTRACTS, RESERVATIONS, Reservation, Segment, contract_id
from dds.ledger.rules.rates import earned
from dds.placement.roles import SSN
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.wire.ledger import OpenContract, RegisterSegments, Reserve, SegmentEntry, SetAsk, StripeRun, stripes_hash
from dds.wire.receipts import RECEIPT_VERSION, Receipt, sign_receipt
from tests.support.ledger.ledger_arena import NETWORK, ROOT, Arena, key_of

ANNA = key_of("publisher 0")
PRICE = Params().price_start  # an index has 1 MiB, so a price is also what its holder earns an epoch
NODES, REGIONS, K, M, TERM = 70, 5, 30, 20, 12
STRIPES = (StripeRun(2, K, M, MIB // 2),)
EVEN = [PRICE + PRICE * at // (NODES - 1) for at in range(NODES)]
SPREADS = {
    "from empty to full": EVEN,
    "a third empty, the rest full": [PRICE] * 24 + [2 * PRICE] * 46,
    "two regions full": [2 * PRICE if at % REGIONS < 2 else PRICE for at in range(NODES)],
}


class Network(Arena):
    def __init__(self, asks: Sequence[int], *, class_name: str = f"wide-{K}-{M}") -> None:
        self.asks, self.wide = dict(enumerate([PRICE, *asks])), contract_id(ANNA.public, class_name)
        super().__init__(NODES, params=Params(), witnesses=1)
        self.tick()
        self.ok(ANNA, OpenContract(class_name, K, M, TERM, 2 * self.price, TOKEN))

    def _node(self, number: int) -> GenesisNode:
        return replace(super()._node(number), region=f"r{number % REGIONS}", ask_price=self.asks[number])

    @property
    def price(self) -> int:
        return self.state.chain.lane(SSN).price

    def passed(self) -> bytes:
        return (
            sum(1 << each.number for each in self.state.nodes() if each.assignments).to_bytes(9, "little").rstrip(b"\0")
            or b"\0"
        )

    def reserve(self) -> tuple[bytes, Reservation]:
        done = self.ok(ANNA, Reserve(self.wide, 1, K + M, M, MIB))
        name = next(event.evidence for event in done.events if event.name == "reserved")
        return name, self.state.get(RESERVATIONS, name, "", "")

    def register(self, name: bytes, reservation: Reservation) -> Segment:
        segment_id, due, receipts = sha256(name), name + stripes_hash(STRIPES), []
        for index, key in enumerate(map(self.node_key, reservation.chosen)):
            said = Receipt(
                RECEIPT_VERSION, NETWORK, due, segment_id, ROOT, index, key.public, MIB, rent.leaf_count(STRIPES, 0), 0
            )
            receipts.append(sign_receipt(key, said))
        self.ok(ANNA, RegisterSegments([SegmentEntry(name, segment_id, ROOT, ROOT, list(STRIPES), receipts)]))
        segment = self.segment(segment_id)
        assert segment is not None
        return segment

    def pay_of_a_term(self) -> dict[int, int]:
        """By holder, an epoch's share of what it earned until just before the renewal."""
        self.turn(TERM)
        self.assert_sound()
        pay = {number: amount for number in self.storing if (amount := earned(self.state, number))}
        epochs = min(pay.values()) // self.price
        return {number: amount // epochs for number, amount in pay.items()}


@pytest.mark.parametrize("spread", SPREADS)
def test_a_wide_segment_is_placed_for_its_quote_at_the_markets_price_wherever_asks_differ_twofold(spread: str) -> None:
    network = Network(SPREADS[spread])
    assert sum(ask <= network.price for ask in SPREADS[spread]) < K + M
    name, reservation = network.reserve()
    network.register(name, reservation)
    assert not reservation.bends and len(reservation.spares) == NODES - K - M
    assert max(Counter(number % REGIONS for number in reservation.chosen).values()) <= 12
    pay, quote = network.pay_of_a_term(), rent.quote(network.params, [MIB] * (K + M), network.price, TERM)
    assert network.state.get(CONTRACTS, network.wide, "", "").escrow == TOKEN - quote.total
    assert len(pay) == K + M and sum(pay.values()) * TERM <= quote.rent + quote.reserve
    assert all((paid > network.price) == (network.asks[number] > network.price) for number, paid in pay.items())


def test_the_cheapest_fill_in_and_each_earns_the_ask_it_was_selected_at() -> None:
    asks = [PRICE + 2 * at for at in range(NODES)]  # half of the reserve covers these gaps
    network = Network(asks)
    name, reservation = network.reserve()
    assert sorted(reservation.chosen) == list(range(1, 51))
    for number in (1, 40):  # too late
        network.ok(network.node_key(number), SetAsk(number, 2 * PRICE, 1 << 34, 10_000))
    network.register(name, reservation)
    price = reservation.price
    network.turn(TERM)
    epochs = earned(network.state, 2) // price
    assert [earned(network.state, number) for number in range(1, 51)] == [max(price, ask) * epochs for ask in asks[:50]]


@pytest.mark.parametrize("class_name", ["wide-30-20", "custom-30-20"])
@pytest.mark.parametrize(("ask", "code"), [(2 * PRICE + 1, ""), (4 * PRICE, "not-enough-nodes")])
def test_nodes_fill_in_up_to_the_ceiling_in_every_class(ask: int, code: str, class_name: str) -> None:
    network = Network([PRICE] * 49 + [ask] * 21, class_name=class_name)
    assert network.do(ANNA, Reserve(network.wide, 1, K + M, M, MIB)).code == code


def test_a_cartel_of_two_fifths_that_wide_segments_need_sets_no_price_and_gains_nothing() -> None:
    def income(percent: int) -> int:
        network = Network([PRICE * percent // 100] * 28 + [PRICE] * 42)
        for _ in range(4):
            network.register(*network.reserve())
        network.turn(4)
        assert network.price == PRICE
        return sum(earned(network.state, number) for number in range(1, 29))

    honest = income(100)
    assert all(0 < income(percent) < honest for percent in (105, 130, 200))
