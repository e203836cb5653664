"""The owner's payments for a site whose live version a build server has published."""

from random import Random

import pytest

from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

DAY_MS = 86_400_000


async def built_site(world, owners_term, builders_term):
    it, builder = await village(world, 4, with_content=False), world.new_host("builder")
    await it.dds(it.home, "publish", it.users.write({"a": b"one"}, "v1"), "--name", "blog", "--term", owners_term, "--yes")
    await it.dds(it.home, "site key", "blog", "--out", builder.home.root, "--budget", 5)
    live = await it.dds(builder, "publish", it.users.write({"a": b"two"}, "v2"), "--name", "blog", "--term", builders_term)
    return it, builder, live


async def renewal(world, command, terms):
    it, _, live = await built_site(world, *terms)
    words = [live["address"] if each == "ADDRESS" else each for each in command]
    rows = (await it.dds(it.home, *words, "--term", "100d", "--yes"))["contents"]
    until_ms = live["stored"]["payment"]["until_ms"] + 100 * DAY_MS
    needed = [row for row in rows if row["content"] == live["content"] or row["name"] == "blog.site.head"]
    assert sorted(row["name"] for row in needed) == ["blog.site.head", "blog.site.head", "site/blog"]
    assert all(0 <= row["after_ms"] - until_ms < 40 * DAY_MS for row in needed), needed
    await it.dds(it.home, "site revoke", "blog", "--yes")
    assert (await it.dds(it.home, "stat", "blog"))["paid_until_ms"] >= until_ms
    await it.dds(it.home, "rm", "blog", "--force", "--yes")
    assert not (await it.dds(it.home, "list"))["contents"]


@pytest.mark.parametrize("terms", [("5y", "30d"), ("30d", "5y")])
@pytest.mark.parametrize("command", [("site renew", "blog"), ("renew", "--all"), ("renew", "ADDRESS")])
def test_a_renewal_adds_to_the_sites_date(tmp_path, command, terms):
    play(renewal, tmp_path, command, terms)


async def revocation(world):
    async def escrows():
        return [each["escrow"] for each in (await it.dds(builder, "contract list"))["contracts"]]

    it, builder, live = await built_site(world, "5y", "30d")
    await it.dds(builder, "contract topup", live["stored"]["payment"]["contract"], 1, "--yes")
    assert any(await escrows())
    await it.dds(it.home, "site revoke", "blog", "--yes")
    assert not any(await escrows())
    assert (await it.dds(builder, "wallet show"))["balance"] == 0
    assert (await it.dds(it.home, "stat", "blog"))["paid_until_ms"] >= live["stored"]["payment"]["until_ms"]


def test_a_revoked_key_keeps_no_escrow_to_renew_from(tmp_path):
    play(revocation, tmp_path)


async def shorter_copy_of_the_live_version(world):
    it, builder, _ = await built_site(world, "2y", "30d")
    files = {"a": Random(0).randbytes(200_000)}
    await it.dds(builder, "publish", it.users.write(files, "v3"), "--name", "blog")
    live = await it.dds(builder, "publish", path := it.users.write({**files, "b": b"more"}, "v4"), "--name", "blog")
    assert (await it.dds(it.home, "put", path, "--dedup", "off", "--term", "45d", "--yes"))["content"] == live["content"]
    following = await it.dds(it.home, "publish", it.users.write({"a": b"five"}, "v5"), "--name", "blog", "--yes")
    assert following["stored"]["payment"]["until_ms"] >= live["stored"]["payment"]["until_ms"]


def test_a_shorter_put_of_the_live_version_does_not_shorten_the_next(tmp_path):
    play(shorter_copy_of_the_live_version, tmp_path)


async def owners_longer_copy(world):
    it, builder, _ = await built_site(world, "1y", "30d")
    files = {"a": Random(0).randbytes(200_000)}
    await it.dds(builder, "publish", it.users.write(files, "v3"), "--name", "blog")
    await it.dds(builder, "publish", path := it.users.write({**files, "b": b"more"}, "v4"), "--name", "blog")
    await it.dds(it.home, "put", path, "--dedup", "off", "--yes")
    rows = (await it.dds(it.home, "site renew", "blog", "--term", "2y", "--yes"))["contents"]
    following = await it.dds(builder, "publish", it.users.write({"a": b"five"}, "v5"), "--name", "blog")
    assert following["stored"]["payment"]["until_ms"] >= min(row["after_ms"] for row in rows)


def test_a_build_server_keeps_the_date_of_the_owners_copy_of_its_version(tmp_path):
    play(owners_longer_copy, tmp_path)


async def rollback_that_no_node_notices(world, is_restored):
    it = await village(world, 18, with_content=False)
    await it.dds(it.home, "put", it.users.write({"": b"diary"}, "diary"), "--term", "2y", "--yes")
    snapshot = world.snapshot(world.ledger)
    site = await it.dds(it.home, "publish", it.users.write({"a": b"one"}, "v1"), "--name", "blog", "--term", "2y", "--yes")
    await it.dds(it.home, "site key", "blog", "--out", world.root / "builder", "--budget", 5)
    for host in world.nodes:
        await host.daemon.stop()
    world.restore_ledger(world.ledger, snapshot)
    for host in (world.ledger, *world.nodes):
        await world.start(host).started()
    await world.leap(3600)
    home = await it.users.restore(it.owner) if is_restored else it.home
    rows = (await it.dds(home, "recover", "--upload", "--yes"))["contents"]
    assert sorted(row["name"] for row in rows) == ["blog.site.head", "blog.site.head", "site/blog"]
    assert min(row["after_ms"] for row in rows) >= site["stored"]["payment"]["until_ms"]
    await world.leap(30 * 86_400)
    await it.dds(world.founder, "get", site["address"] + "/a", "-o", world.root / "out")
    assert (world.root / "out").read_bytes() == b"one"


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_sites_address_is_stored_again_after_a_ledger_restore(tmp_path, is_restored):
    play(rollback_that_no_node_notices, tmp_path, is_restored)
