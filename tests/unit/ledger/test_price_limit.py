"""A limit that the publisher never chose ends no content, and one that it chose holds."""

from __future__ import annotations

import pytest

from dds.ledger.price_limit import NO_LIMIT
from dds.primitives.money import TOKEN
from dds.primitives.units import GIB
from dds.wire.ledger import SetContract
from tests.support.ledger.ledger_storage import PRICE, TERM
from tests.support.ledger.rated_ledger import is_stored
from tests.support.ledger.unequal_market import UnequalMarket

DEAR = 2 * PRICE + 1_000  # above every limit here, and within the ceiling


def stored(limit: int) -> UnequalMarket:
    market = UnequalMarket([GIB] * 3)
    market.open(price_max=limit)
    market.store()
    return market


def outlives_a_rise(market: UnequalMarket) -> bool:
    market.all_ask(DEAR)
    market.pass_until(market.epoch + 3 * TERM)
    assert market.price == DEAR and market.contract().escrow > TOKEN // 2
    market.assert_sound()
    return is_stored(market)


@pytest.mark.parametrize(("limit", "is_kept"), [(NO_LIMIT, True), (2 * PRICE, True), (2 * PRICE + 2, False), (PRICE, False)])
def test_a_new_contract_is_limited_only_by_what_its_publisher_chose(limit: int, is_kept: bool) -> None:
    assert outlives_a_rise(stored(limit)) == is_kept


def test_a_limit_that_is_set_later_holds_although_it_is_twice_the_price() -> None:
    market = stored(2 * PRICE)
    market.ok(market.anna, SetContract(market.contract_id(), TERM, 2 * PRICE))
    assert not outlives_a_rise(market)
