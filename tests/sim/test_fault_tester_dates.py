"""The fault tester's judgement of the dates that `list` shows before and after a command."""

from dataclasses import replace

import pytest

from harness.sim.tester.dates import DAY_MS, Listing, Shown, harms, harms_of_prices, is_announced
from harness.sim.tester.oracle import Object, Promises


def row(content, paid_days, stored_days, rent=100):
    return Shown(content, paid_days * DAY_MS, stored_days * DAY_MS, rent)


def listing(**names):
    return Listing(names, [*names.values()])


PHOTOS = row("p", 30, 7000)
BEFORE = listing(photos=PHOTOS)
VIDEO = row("v", 1000, 1000, rent=500)


@pytest.mark.parametrize(
    ("after", "announced", "harm"),
    [
        (listing(photos=row("p", 30, 2000), video=VIDEO), False, "does not say so"),
        (listing(photos=row("p", 30, 1200), video=VIDEO), True, "would leave 2000"),
        (listing(photos=row("p", 30, 2000)), True, "would leave 7000"),
        (listing(photos=row("p", 29, 29)), True, "30 were prepaid"),
        (listing(photos=replace(PHOTOS, kept_term="1d")), True, "renewal term"),
        (replace(BEFORE, budget=0), True, "renewal budget"),
        (listing(), True, "removes photos"),
    ],
)
def test_harm_to_another_name_is_found(after, announced, harm):
    (found,) = harms(BEFORE, after, (), announced=announced)
    assert harm in found


def test_an_announced_share_of_the_renewals_is_no_harm():
    assert not [*harms(BEFORE, listing(photos=row("p", 30, 2000), video=VIDEO), (), announced=True)]
    assert is_announced([{"stored": {"payment": {"shortens_others": True}}}])
    assert not is_announced([{"payment": {"shortens_others": False}, "notes": ["shortens_others"]}])


def test_a_command_may_change_the_object_that_it_names():
    assert not [*harms(BEFORE, listing(), ("p",), announced=False)]


@pytest.mark.parametrize(("days", "count"), [(3500, 0), (30, 1)])
def test_a_new_version_shares_the_renewals_of_its_site(days, count):
    before, after = (listing(**{"the site blog": each}) for each in (PHOTOS, row("new", 30, days)))
    assert len([*harms(before, after, ("--name", "blog"), announced=False)]) == count


@pytest.mark.parametrize(("days", "count"), [(3500, 0), (30, 1)])
def test_a_rise_of_prices_shortens_a_date_only_in_proportion(days, count):
    assert len([*harms_of_prices(BEFORE, listing(photos=row("p", 30, days)), 2)]) == count


def test_each_name_of_the_same_bytes_has_its_own_date():
    dates = {"wedding": 900, "copy": 7}
    promises = Promises()
    promises.objects = {name: Object(name=name, content="a") for name in dates}
    paid = {"content": "a", "term": "paid", "in_grace": False}
    promises.listed([paid | {"name": name, "paid_until_ms": ms, "stored_until_ms": ms} for name, ms in dates.items()])
    assert {name: each.until_ms for name, each in promises.objects.items()} == dates


def test_a_version_that_a_build_key_pays_for_excuses_no_loss_of_the_owners():
    own = Shown("version-1", 10**9, 10**9, 1)
    before = Listing({"the site blog": own}, [own])
    for rows, count in ([own], 0), ([], 1):
        assert len([*harms(before, Listing({}, rows, unlisted={"the site blog"}), (), announced=False)]) == count
    assert [*harms(before, Listing({}, [own]), (), announced=False)]
