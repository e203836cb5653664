"""A network that lacks half of its votes, on the real programs in virtual time."""

import asyncio

from dds.ledger.events import Event
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, RENT, STANDINGS, number_key
from dds.ledger.rules.standing import is_suspended
from dds.node.keep.ledger_copy import LedgerKeeper
from dds.wire.codec import decode
from harness.sim.tester.world import PORT
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play

DAY = 24  # epochs


async def split_in_half_for_three_days(world):
    v = await village(world, 4, with_content=False)
    put = await v.dds(v.home, "put", v.users.write({"": PHOTO}, "photo"), "--term", "2d", "--yes")
    await world.pass_epochs(3)
    world.network.split([each.machine for each in world.nodes[2:]])
    await world.pass_epochs(2)
    clock = v.ledger._replica.find(RENT).clock
    standings = {number: v.ledger._replica.find(STANDINGS, number_key(number)) for number in range(4)}
    passed = {number: each.passed for number, each in standings.items() if each is not None}
    assert passed.keys() & {2, 3}, "the far half holds shares"
    await world.pass_epochs(3 * DAY - 2)
    assert v.ledger._replica.find(RENT).clock == clock
    for host, command in (v.home, "doctor"), (world.nodes[0], "node status"):
        said = str((await world.dds(host, command)).results)
        assert all(each in said for each in ("50 % of the earned votes", "node 2, node 3", "--without-majority")), said

    world.network.split([])
    await world.pass_epochs(5)
    assert v.ledger._replica.find(RENT).clock > clock
    for number, before in passed.items():
        standing = v.ledger._replica.find(STANDINGS, number_key(number))
        assert standing.judged == standing.passed > before, standing
        assert not is_suspended(standing, Params(), v.ledger._replica.find(CHAIN).epoch)
    happened = {decode(each.event, Event).name for each in v.ledger._replica.events(after=0, limit=10_000)}
    assert "epoch-unknown" in happened and not happened & {"slash", "slash-bond", "unseated", "node-offline"}, happened
    assert (await v.dds(v.home, "stat", put["content"]))["term"] == "paid"
    await v.dds(v.home, "get", put["content"], "-o", out := v.users.write({}, "out"))
    assert out.read_bytes() == PHOTO


async def the_larger_owner_is_gone_for_good(world):
    async def noting(keeper):
        keepers[world.scheduler.current.machine.name] = keeper
        await start(keeper)

    async def may_delete():
        await asyncio.sleep(90)
        return [await each.daemon.call(keepers[each.name].is_verified()) for each in world.nodes[1::2]]

    keepers = {}
    start = LedgerKeeper.start
    LedgerKeeper.start = noting
    world.operators = 2
    host = world.ledger
    v = await village(world, 5, with_content=False)
    await v.dds(v.home, "put", v.users.write({"": PHOTO}, "photo"), "--yes")
    await asyncio.sleep(60)
    for each in world.nodes[::2]:
        world.power_off(each)
    await world.pass_epochs(6)
    assert (await v.dds(v.home, "ledger status"))["witnesses"]["lacks_votes"]

    world.power_off(host)  # the volunteer is the present host, as the ledger of a home
    files = list(host.ledger_dir.iterdir())
    world.connect(host)
    host.ledger_dir = host.home.root / "ledger"
    host.ledger_dir.mkdir(mode=0o700)
    for each in files:
        each.rename(host.ledger_dir / each.name)
    for generation in 1, 2:  # the second time, members know this host as an appointed one
        world.power_off(host)
        offer = await v.dds(host, "ledger appoint", "--self", "--advertise", f"{host.machine.ip}:{PORT}", "--no-start")
        await world.start(host).started()
        v.faults.rollbacks += 1
        go_on = "ledger appoint", offer["ledger"], "--without-majority", "--yes"
        await v.dds(host, *go_on)
        assert await may_delete() == [False, False], "a host's own word is not enough"
        for each in (*world.nodes[1::2], v.home):
            await v.dds(each, *go_on)
        assert await may_delete() == [True, True]
        assert (await v.dds(v.home, "ledger hosts"))["generation"] == generation
    await world.pass_epochs(DAY)
    assert not (await v.dds(v.home, "ledger status"))["witnesses"]["is_stalled"]
    assert (await v.dds(world.nodes[1], "node earnings", "--collect"))["storing"]["pay"] > 0


def test_a_split_of_three_days_costs_the_half_without_the_ledger_nothing(tmp_path):
    play(split_in_half_for_three_days, tmp_path)


def test_the_smaller_owner_goes_on_by_an_appointment_without_a_majority(tmp_path):
    play(the_larger_owner_is_gone_for_good, tmp_path)
