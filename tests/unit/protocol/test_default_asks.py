"""What a member's gift buys on four nodes of 500 GiB, with fixed asks and with those that new nodes have."""

import pytest
from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.price_limit import PRICE_HEADROOM
from dds.ledger.records import Node
from dds.ledger.rules.supply_price import Seller, margin
from dds.primitives.money import MILLION, TOKEN
from dds.primitives.units import GIB
from dds.protocol.ask_price import default_range, joining_range, next_price, own_rise_ppm, price_for

PARAMS, NODES, CAPACITY = Params(), 4, 500 * GIB
FOUR_MONTHS, STEP = 4 * 720, 10 * GIB  # epochs; what each node takes in an epoch


def fill(tokens: int, lowest: int, highest: int) -> tuple[float, int]:
    """The share of the space that is bought for four months, and the market's price then."""
    money, used, ask, price = tokens * TOKEN, 0, lowest, PARAMS.price_start
    while used < CAPACITY and (money := money - rent.quote(PARAMS, [STEP] * NODES, price, FOUR_MONTHS).total) >= 0:
        used += STEP
        ask = next_price(ask, lowest, highest, used, CAPACITY)
        sellers = [
            Seller(ask, replace(node, ask_price=ask, pool_free=100 * TOKEN), 1) for node in peers((CAPACITY, used)) * NODES
        ]
        price = margin(sellers, price, PARAMS)
    return used / CAPACITY, price


def test_a_gift_fills_nodes_with_fixed_asks_but_not_new_ones():
    assert fill(10, PARAMS.price_start, PARAMS.price_start) == (1, PARAMS.price_start)
    assert fill(10, *default_range(PARAMS.price_start, 0, 0))[0] < 0.85


def test_a_mostly_empty_network_keeps_its_price_and_a_full_one_renews_within_the_default_limit():
    asks = default_range(PARAMS.price_start, 0, 0)
    assert next_price(PARAMS.price_start, *asks, CAPACITY // 11, CAPACITY) == PARAMS.price_start
    share, price = fill(100, *asks)
    assert share == 1 and PARAMS.price_start < price <= PRICE_HEADROOM * PARAMS.price_start


def test_joining_a_full_network_does_not_raise_the_range():
    lowest, highest = default_range(PARAMS.price_start, 0, 0)
    assert default_range(highest, CAPACITY, CAPACITY) == (lowest, highest)


def peers(*disks: tuple[int, int]) -> list[Node]:
    """Nodes of (capacity, used bytes) that follow the first default range."""
    asks = default_range(PARAMS.price_start, 0, 0)
    empty = Node(0, b"n" * 32, b"o" * 32, b"p" * 32, ("ssn",), "r", "s", 0, 0)
    return [
        replace(empty, capacity_bytes=size, promised_bytes=used, ask_price=price_for(*asks, used, size)) for size, used in disks
    ]


def test_a_newcomer_gets_its_peers_range_although_the_emptiest_of_them_set_the_price():
    unequal = peers((CAPACITY, 0), (CAPACITY, 0), *[(CAPACITY, CAPACITY)] * 3)
    assert joining_range(PARAMS.price_start, unequal) == default_range(PARAMS.price_start, 0, 0)


@pytest.mark.parametrize("ask", [1, 10**9])
def test_a_peers_extreme_ask_does_not_move_a_newcomers_range(ask):
    assert joining_range(1000, [replace(each, ask_price=ask) for each in peers((CAPACITY, 0))]) == (1000, 2000)


def test_a_small_disk_does_not_inflate_a_quote():
    sizes = [CAPACITY] * 4 + [GIB]
    assert own_rise_ppm(5 * GIB, 5, sizes) == 0
    assert own_rise_ppm(2 * CAPACITY, 5, sizes) == MILLION
