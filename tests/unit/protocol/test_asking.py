"""The asking price that follows free space."""

from itertools import pairwise

from dds.protocol.ask_price import STEPS, next_price, price_for


def prices(usages, start=1000, lowest=1000, highest=3000):
    found = [start]
    for used in usages:
        found.append(next_price(found[-1], lowest, highest, used, 1000))
    return found


def changes(found):
    return sum(before != after for before, after in pairwise(found))


def test_the_price_rises_with_usage_and_stays_in_its_range():
    assert [price_for(1000, 3000, used, 1000) for used in (0, 250, 1000, 5000)] == [1000, 1500, 3000, 3000]
    assert price_for(1000, 3000, 0, 0) == 3000
    assert prices([0], start=999)[-1] == 1000 and prices([1000], start=3001)[-1] == 3000
    assert prices([0, 500, 1000], lowest=7, highest=7)[1:] == [7, 7, 7]


def test_filling_takes_few_transactions_and_wavering_takes_none():
    filling = prices(range(1001))
    assert changes(filling) == STEPS and filling == sorted(filling) and filling[-1] == 3000
    assert prices(reversed(range(1001)), start=3000)[-1] == 1000
    assert changes(prices([450, 549] * 20, start=2000)) == 0
