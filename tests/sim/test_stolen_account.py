"""What the ledger holds for an identity outlasts its move to a working key, and that key's theft."""

import shutil
from typing import get_args

from dds.client.payment.books import read_books
from dds.client.session import open_client
from dds.primitives.cid import parse_cid
from dds.protocol.keeping import running
from dds.wire import ledger as wire
from harness.sim.tester.theft.ledger import attack
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_own_terms import contracts, fund
from tests.sim.test_restore import data, now
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


async def steal(world, host):
    async def script():
        async with open_client(host.home) as client:
            return await attack(client)

    return await world.embed(host, "thief").call(script())


async def ends(world, host, stored):
    """Of the object's unreleased sponsorships, by the rent clock."""

    async def script():
        async with open_client(host.home) as client:
            (needs,) = client.catalog.terms.needs([parse_cid(stored["content"])]).values()
            books = await read_books(client.ledger(), client.network.key.public, needs, client.network.now_ms)
            return [each.end_epoch - books.epoch + books.clock for at in needs for each in running(books, at)]

    return await world.embed(host, "script").call(script())


async def every_kind_is_sent(world):
    it, me = await begin(world)
    photo = await me.put("photo", data(1), "--term", "10y")
    await fund(it)
    backup = await protect(it)
    (terms,) = await contracts(it)
    before = await ends(world, it.home, photo)
    since = await now(world)
    stolen = it.home
    accepted = await steal(world, stolen)
    assert set(accepted) == set(get_args(wire.AnyBody))
    assert all(accepted[each] for each in (wire.Pay, wire.EraseSegments, wire.WithdrawEscrow, wire.SetContract, wire.Transfer))
    await world.pass_epochs(4)  # an erasure without a notice would be over
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--renewal", "--yes")
    assert not any((await steal(world, stolen)).values())
    (inherited,) = [each for each in await contracts(it) if each["escrow"] >= terms["escrow"]]
    assert all(inherited[name] == terms[name] for name in ("term_epochs", "price_max", "renews"))
    assert await me.get("photo") == data(1)
    assert await ends(world, it.home, photo) == before != []
    assert (await it.dds(it.home, "wallet notice"))["notice_ms"] == 14 * DAY_S * 1000


def test_no_transaction_of_a_copied_key_costs_data_or_prepaid_time(tmp_path):
    play(every_kind_is_sent, tmp_path)


async def an_operator_protects_its_home(world):
    it, me = await begin(world)
    world.connect(home := world.new_host("operator"))
    it.home = me.home = home
    shutil.copy(world.founder.home.wallets_dir / f"{world.operator_of(1)}.key", home.home.identity_file)
    photo = await me.put("photo", data(1))
    await it.dds(home, "sponsor", photo["content"], "0.001", "--yes")
    before = await it.dds(home, "stake show")
    backup = await protect(it)
    assert (await it.dds(home, "stake bond 0.001 --yes"))["bond"] > before["bond"]
    assert (await it.dds(home, "stake show"))["account"] == before["account"]
    assert (await it.dds(home, "sponsor", photo["content"], "--stop", "--yes"))["state"] == "stopped"
    assert "--backup" in (await world.dds(home, "wallet notice 2d --yes")).error
    assert (await it.dds(home, "wallet notice 2d --yes", *backup))["next_notice_ms"] == 2 * DAY_S * 1000
    await it.dds(home, "stake ask 1 --term 400d")
    await it.dds(home, "explain 1")
    await it.dds(home, "rm", photo["content"], "--erase", "--yes")


def test_a_protected_home_manages_its_stake_and_its_sponsored_reads(tmp_path):
    play(an_operator_protects_its_home, tmp_path)
