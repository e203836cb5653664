"""What a command pays for when others' data or another command is in its way."""

import asyncio
from random import Random

import pytest

from dds.client.lifecycle import Lifecycle
from dds.client.payment.put_payment import PutPayment
from dds.primitives.errors import InsufficientBalance
from dds.wire.ledger import SetContract
from harness.sim.tester.changes import Changes
from harness.sim.tester.objects import Objects
from tests.sim.test_erasure import put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def removed_during_a_renewal(world):
    async def late(*args, **options):
        states.append("waiting")
        while "removed" not in states:
            await asyncio.sleep(1)
        return await renew(*args, **options)

    it, states, renew = await village(world, 4, with_content=False, renews=False), [], Lifecycle.renew
    content, Lifecycle.renew = await put(it, 1, size=300_000), late  # each play has a process of its own
    renewing = asyncio.create_task(it.dds(it.home, "renew", "--all", "--yes"))
    while not states:
        await asyncio.sleep(1)
    await it.dds(it.home, "rm", content, "--yes")
    states.append("removed")
    await renewing
    assert content not in str(await it.dds(it.home, "list", "--no-health"))


def test_renewing_everything_does_not_bring_back_what_is_removed_meanwhile(tmp_path):
    play(removed_during_a_renewal, tmp_path)


async def small_part_of_a_stranger_s_segment(world):
    it, shared = await village(world, 4, with_content=False, renews=False), Random(0).randbytes(70_000)
    for home, size in (world.founder, 3_000_000), (it.home, 1_100_000):
        told = await it.dds(home, "put", it.users.write({"a": shared, "b": Random(size).randbytes(size)}, "folder"), "--yes")
        await asyncio.sleep(60)
    assert "stored again, because that is cheaper" in str(told), told


def test_blocks_found_on_the_network_are_copied_where_sharing_would_exceed_the_quote(tmp_path):
    play(small_part_of_a_stranger_s_segment, tmp_path)


async def payments_that_a_restore_forgets(world):
    it = await village(world, 4, with_content=False, renews=False)
    theirs = (await it.dds(world.founder, "put", it.users.write({"": bytes(range(256))}, "theirs"), "--yes"))["content"]
    own = await put(it, 1, size=300_000)
    await it.faults.ledger_restored()
    await it.dds(it.home, "renew", own, theirs, "--term", "3y", "--yes")
    await it.faults.end()
    ends = {row["content"]: row["paid_until_ms"] for row in (await it.dds(it.home, "list", "--no-health"))["contents"]}
    assert min(ends[own], ends[theirs]) - world.now_ms() > 1090 * 86_400_000
    assert not (await it.dds(it.home, "recover", "--yes"))["contents"]


def test_recover_pays_again_for_a_lost_renewal_and_a_lost_sponsorship(tmp_path):
    play(payments_that_a_restore_forgets, tmp_path)


async def money_runs_out_after_a_fast_put(world, is_removed):
    async def register(*args):
        if not funds:
            await asyncio.sleep(1)
            raise InsufficientBalance("insufficient balance")
        return await paid(*args)

    it, funds, paid = await village(world, 5, with_content=False, renews=False), [], PutPayment.register
    PutPayment.register = register
    await Objects(it.users).start_daemon(it.home)
    told = await it.dds(it.home, "put", it.users.write({"": Random(0).randbytes(300_000)}, "photo"), "--ack", "fast", "--yes")
    assert "dds daemon send" in str(told["notes"])
    assert "insufficient balance" in (await world.dds(it.home, "daemon send")).error
    assert [row["content"] for row in (await it.dds(it.home, "list"))["on_this_machine_only"]] == [told["content"]]
    if is_removed:
        await it.dds(it.home, "rm", told["content"], "--yes")
    funds.append(True)
    await it.dds(it.home, "daemon send")
    listed = await it.dds(it.home, "list")
    assert [row["term"] for row in listed["contents"]] == ["paid"] * (not is_removed) and not listed["on_this_machine_only"]


@pytest.mark.parametrize("is_removed", [False, True])
def test_an_acknowledged_fast_put_waits_for_money_and_can_be_awaited_or_removed(tmp_path, is_removed):
    play(money_runs_out_after_a_fast_put, tmp_path, is_removed)


async def term_shortened_by_another_put(world):
    async def close(payment, *args):
        if payment.term != "30d":
            return await close_at_once(payment, *args)
        terms = payment.terms
        await payment.ledger.submit(payment.key, SetContract(terms.contract, 24, terms.limit))
        await close_at_once(payment, *args)
        states.append("registered")
        while "spent" not in states:
            await asyncio.sleep(1)
        return None

    def putting(seed, term):
        return it.dds(it.home, "put", it.users.write({"": Random(seed).randbytes(300_000)}, f"{seed}"), "--term", term, "--yes")

    it, states, close_at_once = await village(world, 5, with_content=False, renews=False), [], PutPayment._close
    PutPayment._close = close
    slow = asyncio.create_task(putting(0, "30d"))
    while not states:
        await asyncio.sleep(1)
    await putting(1, "20d")
    states.append("spent")
    assert (await slow)["payment"]["until_ms"] - world.now_ms() > 29 * 86_400_000


def test_a_put_keeps_its_term_when_the_contracts_is_shortened_meanwhile(tmp_path):
    play(term_shortened_by_another_put, tmp_path)


async def growth_between_a_post_and_its_packing(world, nodes):
    async def stat():
        return await it.dds(it.home, "stat", post["content"])

    it = await village(world, 3, with_content=False, renews=False)
    post = await it.dds(it.home, "put", it.users.write({"": Random(0).randbytes(3000)}, "post"), "--append-log", "--yes")
    for _ in range(nodes - 3):
        await Changes(it.users, None)._join()
    await world.pass_epochs(2)
    assert (await it.dds(it.home, "compact", "--yes"))["packed"] == 1
    assert (await stat())["paid_until_ms"] >= post["payment"]["until_ms"]
    assert [each["n"] - each["k"] for each in (await stat())["segments"]] == [2]
    await world.pass_epochs(1)
    told = await it.dds(it.home, "tier upgrade", "--yes")
    assert min(each["n"] - each["k"] for each in (await stat())["segments"]) > 2, told


@pytest.mark.parametrize("nodes", [6, 20])
def test_posts_are_packed_as_quoted_after_the_network_has_grown(tmp_path, nodes):
    play(growth_between_a_post_and_its_packing, tmp_path, nodes)


async def posts_from_before_and_after_growth(world):
    async def post(number):
        path = it.users.write({"": Random(number).randbytes(3000)}, f"post-{number}")
        return await it.dds(it.home, "put", path, "--append-log", "--yes")

    it = await village(world, 3, with_content=False, renews=False)
    early = await post(0)
    for _ in range(17):
        await Changes(it.users, None)._join()
    await world.pass_epochs(2)
    late = await post(1)
    assert (await it.dds(it.home, "compact", "--yes"))["packed"] == 2
    for each in (early, late):
        stat = await it.dds(it.home, "stat", each["content"])
        assert stat["paid_until_ms"] >= each["payment"]["until_ms"]
        assert [segment["n"] - segment["k"] for segment in stat["segments"]] == [6 if each is late else 2]


def test_a_post_keeps_its_parity_when_packed_with_narrower_ones(tmp_path):
    play(posts_from_before_and_after_growth, tmp_path)


async def post_put_briefly_by_an_unaware_home(world):
    async def check():
        for home in (it.home, other):
            (row,) = [each for each in (await it.dds(home, "list"))["contents"] if each["content"] == post["content"]]
            stat = await it.dds(home, "stat", post["content"])
            assert min(row["paid_until_ms"], row["stored_until_ms"], stat["paid_until_ms"]) >= post["payment"]["until_ms"]
            assert (row["term"], row["health"]) == ("paid", "healthy"), row
        await it.dds(world.founder, "get", post["content"], "-o", it.users.write({}, "out"))

    it = await village(world, 5, with_content=False, renews=False)
    other, path = await it.users.restore(it.owner), it.users.write({"": Random(0).randbytes(3000)}, "post")
    post = await it.dds(it.home, "put", path, "--append-log", "--yes")
    await it.dds(other, "put", path, "--term", "2d", "--yes")
    await it.dds(other, "contract withdraw", post["payment"]["contract"], "all")
    await check()
    await world.leap(4 * 86_400)
    await check()
    await world.leap(20 * 86_400)
    await check()
    await it.dds(it.home, "compact", "--yes")
    await check()


def test_a_post_keeps_its_date_when_another_home_puts_it_for_less(tmp_path):
    play(post_put_briefly_by_an_unaware_home, tmp_path)


async def post_packed_and_replaced_by_an_unshared_home(world):
    async def listed_until():
        rows = (await it.dds(other, "list", "--no-health"))["contents"]
        return next(row["paid_until_ms"] for row in rows if row["content"] == post["content"])

    it = await village(world, 5, with_content=False, renews=False)
    other = await it.users.restore(it.owner)
    for home in (it.home, other):
        await it.dds(home, "catalog off")
    path = it.users.write({"": Random(0).randbytes(3000)}, "post")
    await it.dds(it.home, "put", path, "--class", "custom", "-k", 1, "-m", 3, "--term", "45d", "--yes")
    post = await it.dds(other, "put", path, "--append-log", "--yes")
    await it.dds(it.home, "put", it.users.write({"": b"opens the log"}, "note"), "--append-log", "--yes")
    await it.dds(it.home, "compact", "--yes")
    await it.dds(other, "compact", "--yes")
    assert await listed_until() >= post["payment"]["until_ms"]
    await it.dds(it.home, "put", path, "--class", "custom", "-k", 1, "-m", 4, "--term", "60d", "--yes")
    assert await listed_until() - world.now_ms() > 59 * 86_400_000


def test_a_post_follows_the_new_copy_of_the_home_that_packed_it(tmp_path):
    play(post_packed_and_replaced_by_an_unshared_home, tmp_path)
