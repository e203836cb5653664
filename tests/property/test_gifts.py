"""A gift is divided so that an object's dependencies outlast it."""

from hypothesis import given
from hypothesis import strategies as st

from dds.protocol.gifts import Pool, divide

pools = st.builds(Pool, st.integers(1, 10**12), st.just(0) | st.integers(0, 10**15))


@given(st.integers(1, 10**15), pools, st.lists(pools, max_size=4))
def test_shares_stay_within_the_amount_and_outlast_what_the_object_gains(amount, main, dependencies):
    shares = divide(amount, main, dependencies)
    rest, rounding = amount - sum(shares), len(shares) + 1
    assert rest >= 1 and min(shares, default=0) >= 0
    for share, (cost, left) in zip(shares, dependencies, strict=True):
        assert rest <= rounding or (left + share + 1) * main.cost >= (main.left + rest - rounding) * cost


def test_a_dependency_that_lasts_longer_already_gets_nothing():
    assert divide(1700, Pool(1, 0), [Pool(1, 10_000), Pool(1, 0)]) == [0, 899]
