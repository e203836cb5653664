"""Rules 11: a limit that the publisher never chose ends no content, and one that it chose holds."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.ledger.months import month_epochs
from dds.ledger.price_limit import NO_LIMIT, TIB, in_force
from dds.ledger.records import UPGRADE
from dds.ledger.versions import Rules
from dds.primitives.money import TOKEN
from dds.primitives.units import GIB, MIB
from dds.wire.ledger import AcceptRules, SetContract
from tests.support.ledger.ledger_storage import PRICE, TERM
from tests.support.ledger.rated_ledger import is_stored
from tests.support.ledger.unequal_market import UnequalMarket

DEAR = 2 * PRICE + 1_000  # above every limit here, and within the ceiling


def upgrade(market: UnequalMarket) -> None:
    for operator in market.operators:
        market.ok(operator, AcceptRules(Rules.V11))
    while market.state.rules < Rules.V11:
        market.pass_until(market.epoch + 1)


def stored(rules: int, limit: int) -> UnequalMarket:
    market = UnequalMarket([GIB] * 3, rules)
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
    assert outlives_a_rise(stored(Rules.V11, limit)) == is_kept


def test_earlier_rules_keep_the_default_limit() -> None:
    assert not outlives_a_rise(stored(Rules.V10, 2 * PRICE))


@pytest.mark.parametrize(
    ("limit", "is_kept"),
    [(2 * PRICE, True), (2 * 1_467, True), (3_000, False), (2_935, False), (1_590, False)],
    ids=["the default", "the default during a peak", "round", "odd", "below any default"],
)
def test_the_upgrade_lifts_only_default_limits(limit: int, is_kept: bool) -> None:
    market = stored(Rules.V10, limit)
    upgrade(market)
    assert outlives_a_rise(market) == is_kept


@pytest.mark.parametrize("rules", [Rules.V10, Rules.V11])
def test_a_limit_that_is_set_under_rules_11_holds_although_it_equals_the_default(rules: int) -> None:
    market = stored(rules, 2 * PRICE)
    if rules < Rules.V11:
        upgrade(market)
    market.ok(market.anna, SetContract(market.contract_id(), TERM, 2 * PRICE))
    assert not outlives_a_rise(market)


def test_a_round_amount_of_tokens_counts_as_chosen() -> None:
    market = stored(Rules.V10, 2 * PRICE)
    upgrade(market)
    params, per_unit = market.params, TIB // MIB * month_epochs(market.params)
    tokens = 9_100 * TOKEN  # a month has many of these short epochs
    limit = tokens // per_unit
    assert limit % 2 == 0 and limit % 100 and 2 * PRICE < limit < 4 * PRICE
    for each, applied in ((limit, limit), (limit + 2, NO_LIMIT)):
        old = replace(market.contract(), price_max=each)
        assert in_force(old, params, market.state.find(UPGRADE)).price_max == applied
