"""Small networks with production parameters, on the real programs in virtual time."""

import asyncio
from collections import Counter
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dds.ledger.danger import needed_shape
from dds.ledger.records import Holding
from dds.node.keep.admission import Admission
from dds.primitives.cid import parse_cid
from dds.primitives.errors import PaymentRequired
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.storage.homes.keyfile import load_key
from dds.wire.codec import decode, encode
from dds.wire.ledger_api import EntriesReply
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.changes import Changes
from harness.sim.tester.disasters import CLAIM_EPOCHS, Disasters
from harness.sim.tester.faults import Faults
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.reading import Reading
from harness.sim.tester.sites import Sites
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import DAY_S, HOUR_S, PORT, WITNESSES
from tests.support.virtual_time import play

PHOTO = Random(1).randbytes(1_200_000)


async def village(world, nodes, *, with_content=True, renews=True, **params):
    """A funded owner and, with `with_content`, its photo, site and bucket. Without `renews`, it turns automatic renewal off."""

    async def dds(home, *words):
        answer = await world.dds(home, *words)
        assert answer.ok, answer
        return answer.results[0]

    async def read_everything():
        await reading.check(owner, must_succeed=True)
        await buckets.stop()
        await dds(owner.homes[-1], "get", made.photo, "-o", out := users.write({}, "out"))
        assert out.read_bytes() == PHOTO

    world.network.distance_s = 0.001
    await world.found(nodes, **params)
    users = Users(world)
    world.connect(home := world.new_host("owner"))
    owner = await users.add("owner", home)
    buckets, users.terms = Buckets(users, owner, "1y"), ("1y",)
    faults, reading = Faults(users, buckets), Reading(users, buckets, Uploads(users, owner))
    ledger = Invariants(world, faults)
    made = SimpleNamespace(**locals(), disasters=Disasters(users, faults, reading, ledger))
    await asyncio.sleep(1)
    require(await world.pay(owner.account))
    if not renews:
        await dds(home, "renew --auto off")
    if with_content:
        await buckets.put((1_500_000,))
        await buckets.put_small()
        await buckets.stop()
        await Sites(users).publish()
        made.photo = (await dds(home, "put", users.write({"": PHOTO}, "photo"), "--term", "1y", "--yes"))["content"]
        await read_everything()
        assert all(world.history.counts[f"{each} read back"] for each in ("sites", "buckets"))
    return made


def node_id(host):
    return id_text(load_key(host.home.node.key_file).public)


async def eight_holders_die_after_the_ledger(world):
    v = await village(world, 20)
    (segment,) = (await v.dds(v.home, "stat", v.photo))["segments"]
    assert (segment["k"], segment["n"]) == (10, 16)
    holders = {each["node"] for each in segment["holders"]}
    await v.disasters.stop_ledger()
    for host in [each for each in world.nodes[WITNESSES - 1 :] if node_id(each) in holders][:8]:
        await v.disasters.lose(host)
    await v.read_everything()

    survivors = {number: host for number, host in enumerate(world.nodes) if host.is_up}
    world.connect(volunteer := world.new_host("volunteer"))
    volunteer.ledger_dir = volunteer.home.root / "ledger"
    offer = await v.dds(volunteer, "ledger appoint", "--self", "--advertise", f"{volunteer.machine.ip}:{PORT}", "--no-start")
    await world.start(volunteer).started()
    go_on = "ledger appoint", offer["ledger"], "--without-majority"
    for number in survivors:
        assert not (await v.dds(world.founder, *go_on[:2], "--wallet", f"operator-{number}"))["appointed"]
    assert "must run this command first" in (await world.dds(v.home, *go_on, "--yes")).stderr
    unconfirmed = await world.dds(volunteer, *go_on)
    assert not unconfirmed.ok and "60.0 % of the votes" in unconfirmed.stderr and "splits in two" in unconfirmed.stderr
    v.faults.rollbacks += 1
    for host in (volunteer, *survivors.values()):
        await v.dds(host, *go_on, "--yes")
    await asyncio.sleep(90)
    unasked = await world.dds(v.home, "ledger hosts")
    assert not unasked.ok and "--without-majority" in unasked.stderr
    await v.dds(v.home, *go_on, "--yes")

    await world.pass_epochs(CLAIM_EPOCHS + 3)
    for each in v.ledger.segments():
        paid = sum(one.state == Holding.ACTIVE and one.node in survivors for one in each.assignments)
        assert paid == min(len(survivors), len(each.assignments)), each
    assert world.history.counts["ledger: taken-up"]
    for host in survivors.values():
        assert (await v.dds(host, "node earnings", "--collect"))["storing"]["pay"] > 0
    v.ledger.check_sums()
    assert (await v.buckets.start(v.home)).hosted.store.is_writer
    assert not await v.buckets.check(v.buckets.server)
    newcomer = world.new_host("newcomer")
    joined = await v.dds(newcomer, "network join", (await v.dds(v.home, "network invite", "--gift", 1, "--yes"))["invitation"])
    assert joined["balance"] == TOKEN


async def the_witnesses_die(world):
    v = await village(world, 8)
    world.power_off(v.home)
    for host in world.nodes[1:7]:
        await v.disasters.lose(host)
    assert any(
        sum(world.nodes[one.node].is_up for one in each.assignments) < needed_shape(each)[0] for each in v.ledger.segments()
    )
    await v.read_everything()


async def a_node_checks_a_provisional_share(world):
    """Before the first such commit, the node gets variations of it."""
    check, refusals = Admission.check, []

    async def refusal(*arguments):
        with pytest.raises(PaymentRequired) as raised:
            await check(*arguments)
        refusals.append(raised.value.message)

    async def with_variations(admission, writer, commit, ticket):
        Admission.check, shares, proven = check, admission.provisional, decode(ticket, EntriesReply, max_bytes=len(ticket))
        forged = replace(proven.entries[0], value=proven.entries[0].value[:-1] + b"?")
        await refusal(admission, writer, commit, encode(replace(proven, entries=[forged, *proven.entries[1:]])))
        await refusal(admission, bytes(32), commit, ticket)
        await refusal(admission, writer, replace(commit, contract=bytes(len(commit.contract))), ticket)
        await refusal(admission, writer, replace(commit, index=99), ticket)
        with patch.object(shares, "used_bytes", shares._store.config.capacity_bytes // 4):
            await refusal(admission, writer, commit, ticket)
        with patch.object(shares._watcher, "outage", None):
            await refusal(admission, writer, commit, ticket)
        return await check(admission, writer, commit, ticket)

    v = await village(world, 4, with_content=False)
    put = await v.dds(v.home, "put", v.users.write({"": PHOTO}, "photo"), "--yes")
    holder = (await v.dds(v.home, "stat", put["content"]))["segments"][0]["holders"][0]["node"]
    await v.disasters.stop_ledger()
    Admission.check = with_variations
    await v.disasters.lose(next(each for each in world.nodes if node_id(each) == holder))
    expected = "prove the segment", "prove the number", "does not match", "no index 99", "a quarter", "no outage"
    assert all(part in message for part, message in zip(expected, refusals, strict=True)), refusals


async def a_second_home_puts_after_a_short_term(world):
    v = await village(world, 4, with_content=False)
    for data in b"first", b"second":
        await v.dds(v.home, "put", v.users.write({"": data}, "draft"), "--term", "2", "--yes")
    put = await v.dds(await v.users.restore(v.owner), "put", v.users.write({"": PHOTO}, "photo"), "--yes")
    assert put["payment"]["term_epochs"] == 30 * 24


async def a_post_is_listed_without_the_ledger(world):
    v = await village(world, 4, with_content=False)
    put = await v.dds(v.home, "put", v.users.write({"": b"a post"}, "post"), "--append-log", "--yes")
    await v.disasters.stop_ledger()
    listed = await v.dds(await v.users.restore(v.owner), "list")
    assert {each["content"]: each["class_name"] for each in listed["contents"]}[put["content"]] == "log"


async def a_site_with_a_build_key_expires(world):
    v, options = await village(world, 4, with_content=False, renews=False), ("--name", "blog", "--term", "10d", "--yes")
    await v.dds(v.home, "publish", v.users.write({"index.html": b"old"}, "site"), *options)
    await v.dds(v.home, "site key", "blog", "--out", world.root / "builder", "--budget", 5)
    await world.leap(35 * DAY_S)
    await world.pass_epochs(2)
    new = await v.dds(await v.users.restore(v.owner), "publish", v.users.write({"index.html": b"new"}, "site"), *options)
    assert (await v.dds(v.home, "stat", new["address"]))["content"] == new["content"]


async def the_network_grows(world, is_owner_away):
    v = await village(world, 4)
    before = Counter(sponsor.end_epoch for each in v.ledger.segments() if each.room for sponsor in each.sponsors)
    await v.dds(v.home, "tier upgrade", "--yes")
    for _ in range(3):
        await Changes(v.users, None)._join()
    await world.pass_epochs(2)
    assert {each.loss_tolerance for each in v.ledger.segments()} == {2}, "newcomers alone move nothing"
    if is_owner_away:
        await world.leap(22 * DAY_S)
    else:
        await v.dds(v.home, "tier upgrade", "--yes")
        assert (await v.dds(v.home, "stat", v.photo))["losses_survived"] == 4
    await world.pass_epochs(8)
    assert {each.loss_tolerance for each in v.ledger.segments()} == {4}, [
        (each.room, each.stripes) for each in v.ledger.segments()
    ]
    if is_owner_away:
        assert before == Counter(sponsor.end_epoch for each in v.ledger.segments() if each.room for sponsor in each.sponsors)
    v.ledger.check_sums()
    assert not world.history.counts["ledger: slash"]
    (site,) = v.owner.promises.sites.values()
    assert (await v.dds(v.home, "stat", site.address))["nines"] >= 6
    for host in world.nodes[:4]:
        world.power_off(host)
    await v.read_everything()


async def puts_during_an_outage(world, nodes, down, survived):
    world.operators = 2
    v = await village(world, nodes, with_content=False)
    await v.buckets.put_small()
    await Sites(v.users).publish()
    first = await v.dds(v.home, "put", photo := v.users.write({"": PHOTO}, "photo"), "--yes")
    for host in world.nodes[-down:]:
        host.machine.is_connected = False
    put = await v.dds(v.home, "put", v.users.write({"": PHOTO[::-1]}, "other"), "--yes")
    assert put["losses_survived"] == survived
    assert any(f"survives the loss of any {survived} nodes" in each for each in put["notes"])
    await v.dds(v.home, "put", v.users.write({"": b"a post"}, "post"), "--yes")
    await v.dds(v.home, "publish", v.users.write({"index.html": b"new"}, "site"), "--name", "blog", "--yes")
    await v.buckets.put((1_500_000,))
    assert world.history.counts["acknowledged S3 requests"] == 2
    if down == 1:
        again = await v.dds(v.home, "put", photo, "--yes")
        assert again["sent_bytes"] == 0 and again["payment"]["rent"] < first["payment"]["rent"] / 10, again
    if nodes == 5:
        world.network.reconnect(world.nodes[-1].machine)
        await world.pass_epochs(2)
        await v.dds(v.home, "tier upgrade", "--yes")
        assert (await v.dds(v.home, "stat", put["content"]))["losses_survived"] == 3
        v.ledger.check_sums()


async def the_fund_pays_by_a_vote(world):
    v, founder = await village(world, 5, with_content=False), world.founder

    async def vote(number, proposal, *words):
        await v.dds(founder, "ledger vote", proposal, "--wallet", f"operator-{number}", *words)

    async def propose(amount):
        words = v.owner.account, amount, "--for", "a <new> node", "--wallet", "operator-0", "--yes"
        proposal = (await v.dds(founder, "fund propose", *words))["proposal"]
        await vote(1, proposal)
        await vote(2, proposal[:8].upper())
        return proposal

    await v.dds(founder, "fund give", 1000, "--yes")
    assert "can vote" in (await world.dds(v.home, "fund propose", "identity", 1, "--yes")).error
    _, opposed = await propose(100), await propose(10)
    await vote(4, opposed, "--against")
    assert opposed in (await v.dds(founder, "ledger vote", "--withdraw", "--wallet", "operator-1"))["payouts"]
    assert opposed[:8] in str((await world.dds(v.home, "doctor")).results)
    await world.leap(7 * DAY_S - HOUR_S)
    assert (await v.dds(v.home, "fund show"))["balance"] == 1000 * TOKEN
    await world.leap(2 * HOUR_S)
    assert [each["proposal"] for each in (await v.dds(v.home, "ledger votes"))["proposals"]] == [opposed]
    await vote(3, opposed)
    assert (await v.dds(v.home, "wallet show"))["balance"] == 310 * TOKEN
    v.ledger.check_sums()


def test_content_outlives_the_ledger_and_eight_holders_and_the_survivors_are_paid(tmp_path):
    play(eight_holders_die_after_the_ledger, tmp_path)


def test_holders_repair_without_a_quorum_of_witnesses(tmp_path):
    play(the_witnesses_die, tmp_path)


def test_a_provisional_share_needs_a_proof_a_member_an_outage_and_space(tmp_path):
    play(a_node_checks_a_provisional_share, tmp_path)


def test_a_put_does_not_inherit_the_short_term_of_another_homes_put(tmp_path):
    play(a_second_home_puts_after_a_short_term, tmp_path)


def test_a_restored_home_lists_its_posts_while_the_ledger_is_dead(tmp_path):
    play(a_post_is_listed_without_the_ledger, tmp_path)


def test_the_owner_publishes_an_expired_site_that_has_a_build_key(tmp_path):
    play(a_site_with_a_build_key_expires, tmp_path)


@pytest.mark.parametrize("is_owner_away", [False, True])
def test_data_and_rooms_widen_in_place_and_then_survive_all_first_nodes(tmp_path, is_owner_away):
    play(the_network_grows, tmp_path, is_owner_away)


@pytest.mark.parametrize(("nodes", "down", "survived"), [(5, 1, 2), (7, 1, 4), (10, 2, 5)])
def test_puts_work_while_a_fifth_is_down_and_say_what_they_survive(tmp_path, nodes, down, survived):
    play(puts_during_an_outage, tmp_path, nodes, down, survived)


def test_the_fund_pays_after_a_week_unless_the_proposal_is_opposed(tmp_path):
    play(the_fund_pays_by_a_vote, tmp_path)


async def built_site_after_a_restore(world):
    it = await village(world, 4, with_content=False)
    await it.faults.ledger_restored()
    await Sites(it.users).build_key()
    await it.faults.end()
    (site,) = it.owner.promises.sites.values()
    assert it.faults.rollbacks and len(site.versions) == 2
    assert (await it.dds(it.home, "stat", site.address))["term"] == "paid"


def test_the_owner_recovers_what_a_build_key_published_before_a_ledger_restore(tmp_path):
    play(built_site_after_a_restore, tmp_path)


async def built_site_at_the_owner_s_gateway(world):
    it = await village(world, 4, with_content=False)
    await (sites := Sites(it.users)).build_key()
    (site,) = it.owner.promises.sites.values()
    await sites.publish_files(site, sites._builders[site], {"index.html": b"built"}, "30d")
    live = (await it.dds(it.home, "stat", site.address))["content"]
    gateway = await it.reading._uploads.run_gateway(it.home, "--only-own")

    async def is_served_unlisted():
        async with gateway.hosted.contents.reading(parse_cid(live)) as (held, ref):
            return await held.fetch([ref]) and not gateway.hosted.contents._roles(ref.cid)

    assert await gateway.program.call(is_served_unlisted())


def test_a_build_key_s_version_counts_as_the_gateway_s_own(tmp_path):
    play(built_site_at_the_owner_s_gateway, tmp_path)


async def estimates_agree(world):
    it = await village(world, 4, with_content=False)
    put = await it.dds(it.home, "put", it.users.write({"": bytes(10**7)}, "film"), "--explain")
    estimate = await it.dds(it.home, "market quote", "10MB")
    assert estimate["class_name"] == put["class_name"] == "small"
    assert estimate["stored"] == pytest.approx(put["stored_bytes"], rel=0.02)


def test_an_estimate_is_for_the_geometry_that_a_put_would_take(tmp_path):
    play(estimates_agree, tmp_path)


async def site_by_name(world):
    it = await village(world, 4, with_content=False)
    site = await it.dds(it.home, "publish", it.users.write({"index.html": PHOTO}, "site"), "--name", "blog", "--yes")
    for command in ("audit", "repair explain", "repair"):
        answer = await world.dds(it.home, command, "blog")
        assert answer.ok and (command != "audit" or [each["is_room"] for each in answer.results] == [False, True]), answer
        assert command == "repair explain" or site["content"] in str(answer.results)


def test_a_site_is_audited_and_repaired_by_its_name(tmp_path):
    play(site_by_name, tmp_path)


async def a_post_is_examined(world):
    v = await village(world, 3, with_content=False)
    post = await v.dds(v.home, "put", v.users.write({"": b"hello"}, "post"), "--append-log", "--yes")
    await Changes(v.users, v.faults).grow_unattended()
    own, log = [await v.dds(v.home, "stat", each) for each in (post["content"], "posts.log")]
    assert own["class_name"] == "log" and own["links_losses_survived"] == log["losses_survived"] < own["losses_survived"]


def test_a_post_survives_no_more_losses_than_its_log_although_former_holders_still_have_it(tmp_path):
    play(a_post_is_examined, tmp_path)


async def bootstrap_nodes_die_as_the_ledger_restarts(world):
    v = await village(world, 10, with_content=False)
    content = (await v.dds(v.home, "put", v.users.write({"": PHOTO}, "photo"), "--yes"))["content"]
    await asyncio.sleep(330)  # by now nodes visit the ledger only every five minutes
    for host in (world.ledger, *world.nodes[:3]):
        world.power_off(host)
    await world.start(world.ledger).started()
    world.connect(reader := world.new_host("reader"))
    await v.dds(reader, "get", content, "-o", out := v.users.write({}, "out"))
    assert out.read_bytes() == PHOTO


def test_a_restarted_ledger_host_names_nodes_at_once(tmp_path):
    play(bootstrap_nodes_die_as_the_ledger_restarts, tmp_path)
