"""Payments carry their own terms: no command changes how another object is renewed, and funding follows content."""

import asyncio
from functools import partial
from random import Random
from unittest import mock

import pytest

from dds.apps.cli.content import tier
from dds.client.maintenance.tiering.move import Move
from dds.client.payment.put_payment import PutPayment
from dds.erasure.segment_builder import SegmentBuilder
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import TERM_OFFERED
from dds.primitives.errors import UnavailableError
from harness.sim.tester.changes import Changes
from harness.sim.tester.world import DAY_S
from tests.sim.test_erasure import is_readable
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

TERMS = ("contract", "term_epochs", "price_max", "escrow", "renews")


def put(it, name, *options, size=300_000):
    return it.dds(it.home, "put", it.users.write({"": Random(name).randbytes(size)}, name), *options, "--yes")


def publish(it, seed, *options):
    folder = it.users.write({"index.html": Random(seed).randbytes(200_000)}, "blog")
    return it.dds(it.home, "publish", folder, "--name", "blog", *options, "--yes")


async def contracts(it):
    return [{name: each[name] for name in TERMS} for each in (await it.dds(it.home, "contract list"))["contracts"]]


async def fund(it, command="contract topup"):
    (contract,) = await contracts(it)
    await it.dds(it.home, command, contract["contract"], "0.0002", "--yes")


async def balance(it):
    return (await it.dds(it.home, "wallet show"))["balance"]


async def row(it, stored):
    return next(
        each for each in (await it.dds(it.home, "list", "--no-health"))["contents"] if each["content"] == stored["content"]
    )


async def days(it, stored):
    return ((await row(it, stored))["stored_until_ms"] - it.world.now_ms()) // (1000 * DAY_S)


async def ask(it, price):
    for number in range(len(it.world.nodes)):
        await it.dds(it.world.founder, "stake ask", number, "--price", price, "--wallet", it.world.operator_of(number))


async def commands_beside_funded_photos(world):
    it = await village(world, 4, with_content=False, renews=False)
    photos = await put(it, "photos", "--term", "2y")  # so that the catalog needs no more
    await fund(it)
    before = await contracts(it)
    date = await days(it, photos)
    money = await balance(it)
    scratch = await put(it, "scratch", "--term", "2d", "--max-price", "1.1")
    video = await put(it, "video", "--term", "2y", size=2_000_000)
    assert "other objects may end earlier" in str(video["notes"])
    await it.dds(it.home, "renew", scratch["content"], "--term", "1y", "--yes")
    assert await contracts(it) == before
    paid = money - await balance(it)
    await it.dds(it.home, "rm", scratch["content"], video["content"], "--yes")
    assert await days(it, photos) >= date - 35  # at once, although the ledger still counts their segments
    await world.leap(14 * DAY_S)  # the notice period
    await world.pass_epochs(6)
    assert await contracts(it) == before
    assert money - await balance(it) < paid / 10
    assert await days(it, photos) >= date - 14 - 1


def test_puts_and_renewals_leave_the_contract_alone_and_are_refunded_to_the_account(tmp_path):
    play(commands_beside_funded_photos, tmp_path)


async def first_put_with_options(world):
    it = await village(world, 4, with_content=False, renews=False)
    await put(it, "scratch", "--term", "2d", "--max-price", "1.1")
    (contract,) = await contracts(it)
    assert (contract["term_epochs"], contract["price_max"], contract["escrow"]) == (720, NO_LIMIT, 0)


def test_the_options_of_a_first_put_do_not_become_the_contracts(tmp_path):
    play(first_put_with_options, tmp_path)


async def new_version_after_growth(world, command, options):
    it = await village(world, 4, with_content=False, renews=False)
    first = await publish(it, 1)
    await fund(it, command)
    await Changes(it.users, None).grow(1)
    await world.pass_epochs(2)
    second = await publish(it, 2, *options)
    assert second["stored"]["parity"] > first["stored"]["parity"]
    assert await days(it, second) > 1000
    for _ in range(3):
        await world.leap(25 * DAY_S)
    assert await is_readable(world, it, first["address"])


@pytest.mark.parametrize(
    ("command", "options"), [("contract topup", ()), ("endow", ()), ("contract topup", ("--class", "custom", "-k", 2, "-m", 3))]
)
def test_a_sites_funding_follows_it_into_another_geometry(tmp_path, command, options):
    play(new_version_after_growth, tmp_path, command, options)


async def re_encoding(world, is_upgrade):
    it = await village(world, 4, with_content=False, renews=False)
    photos = await put(it, "photos", "--term", "1y")
    await fund(it)
    await Changes(it.users, None).grow(1)
    await world.pass_epochs(2)
    before = await contracts(it)
    end = (await row(it, photos))["paid_until_ms"]
    command = ["tier upgrade"] if is_upgrade else ["tier move", photos["content"], "--to", "custom", "-k", 2, "-m", 3]
    await it.dds(it.home, *command, "--yes")
    (segment,) = (await it.dds(it.home, "stat", photos["content"]))["segments"]
    assert (segment["k"], segment["n"]) == (2, 5)
    assert await contracts(it) == before
    assert (await row(it, photos))["paid_until_ms"] >= end and await days(it, photos) > 3000


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_a_re_encoded_object_keeps_its_prepaid_time_and_its_funding(tmp_path, is_upgrade):
    play(re_encoding, tmp_path, is_upgrade)


async def asks_rise_during_a_put(world):
    async def reserve(*args):
        prices.append(prices[-1] * 108 // 100)
        while asked[-1] != prices[-1]:
            await asyncio.sleep(1)
        return await reserve_at_once(*args)

    SegmentBuilder.__init__.__kwdefaults__["stripes_max"] = 2  # each play has a process of its own
    world.found = partial(world.found, capacity_bytes_min=1_000_000)
    it = await village(world, 4, with_content=False, renews=False)
    prices = [(await put(it, "first", "--term", "1y"))["payment"]["price"]]
    asked = [*prices]
    reserve_at_once, PutPayment.reserve = PutPayment.reserve, reserve
    for number in range(4):
        await it.dds(world.founder, "stake ask", number, "--capacity", "8MB", "--wallet", world.operator_of(number))
    putting = asyncio.create_task(put(it, "archive", size=2_500_000))
    while not putting.done():
        await asyncio.sleep(1)
        if asked[-1] != (price := prices[-1]):
            await ask(it, price)
            asked.append(price)
    paid = putting.result()["payment"]["price"]
    assert asked[-1] > 1.15 * prices[0] and paid == prices[0]


def test_a_put_that_fills_the_nodes_finishes_although_their_asks_rise_within_an_epoch(tmp_path):
    play(asks_rise_during_a_put, tmp_path)


async def price_above_the_contracts_limit(world):
    it = await village(world, 4, with_content=False, renews=False)
    first = await publish(it, 1)
    await it.dds(it.home, "contract set", (await contracts(it))[0]["contract"], "--price-max", "2 ECHO")
    before = await contracts(it)
    await ask(it, before[0]["price_max"] * 5 // 4)
    await world.pass_epochs(2)
    assert "above your limit" in (await world.dds(it.home, "put", it.users.write({"": bytes(9)}, "note"), "--yes")).error
    second = await publish(it, 2, "--term", "1y", "--max-price", 10)
    assert second["address"] == first["address"] and await days(it, second) >= 364
    assert await contracts(it) == before


def test_a_higher_price_limit_covers_the_address_and_the_catalog_too(tmp_path):
    play(price_above_the_contracts_limit, tmp_path)


async def transactions_of_a_put(world):
    async def counting(ledger, key, bodies, **named):
        if key.public == account:
            sent.extend(type(each.purchase).__name__ for each in bodies)
        return await submit_many(ledger, key, bodies, **named)

    it = await village(world, 4, with_content=False, renews=False)
    await put(it, "first", "--term", "3y")
    account = it.home.home.identity().public
    sent = []
    submit_many, LedgerClient.submit_many = LedgerClient.submit_many, counting
    for term in ("2d", "30d", "2y"):
        await put(it, term, "--term", term)
    assert sent == ["Reserve", "RegisterSegments"] * 3


def test_a_put_of_one_segment_takes_two_transactions_whatever_its_term(tmp_path):
    play(transactions_of_a_put, tmp_path)


async def interrupted_shortening(world):
    async def unanswered(*_):
        raise UnavailableError("no answer")

    it = await village(world, 4, with_content=False, renews=False)
    photos = await put(it, "photos", "--term", "1y")
    await world.pass_epochs(2)
    words = photos["content"], "--to", "custom", "-k", 3, "-m", 1, "--term", "10d", "--yes"
    with mock.patch.object(Move, "_result", unanswered):
        assert not (await world.dds(it.home, "tier move", *words)).ok
    await it.dds(it.home, "tier move", *words)
    await world.dds(it.home, "doctor")
    assert (await it.dds(it.home, "stat", photos["content"]))["paid_until_ms"] < world.now_ms() + 20 * 86_400_000


def test_the_daily_plan_does_not_undo_the_term_of_a_move_that_had_to_be_repeated(tmp_path):
    play(interrupted_shortening, tmp_path)


async def weakening_move(world):
    it = await village(world, 4, with_content=False, renews=False)
    photos = await put(it, "photos", "--term", "1y")
    await world.pass_epochs(2)
    plans = []
    tier._say_plan = lambda session, plan: plans.append(plan)
    await world.dds(it.home, "tier move", photos["content"], "--to", "custom", "-k", 3, "-m", 1, "--term", "10d")
    await world.dds(it.home, "tier move", photos["content"], "--to", "custom", "-k", 2, "-m", 2, "--term", "2y")
    (parity, date), harmless = (each.warnings for each in plans)
    assert "1 node instead of 2" in parity and "may shorten" in date and not harmless


def test_a_move_says_before_its_quote_that_it_lowers_parity_or_the_date(tmp_path):
    play(weakening_move, tmp_path)


async def long_term_on_nodes_with_the_default_offer(world):
    it = await village(world, 4, with_content=False, renews=False)
    for number in range(4):
        await it.dds(world.founder, "stake ask", number, "--term", TERM_OFFERED, "--wallet", world.operator_of(number))
    await it.dds(it.home, "contract open", "--term", "1y", "--yes")
    assert await days(it, await put(it, "usual")) >= 365
    assert await days(it, await put(it, "longer", "--term", "10y")) >= 3650


def test_a_contract_for_a_year_stores_on_nodes_that_offer_365_days(tmp_path):
    play(long_term_on_nodes_with_the_default_offer, tmp_path)
