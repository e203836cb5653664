"""A volunteer's node with production parameters, on the real programs in virtual time."""

import asyncio

import pytest

from dds.client.alerts import channels
from dds.node.monitor import monitor
from dds.primitives.ids import id_text, short_id
from dds.storage.disk.fileops import FileOps
from harness.sim.tester.volunteers import CHORES
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S
from tests.sim.test_erasure import put
from tests.sim.test_fault_tester import sim
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play

SEEN = {"add_disk": "fragments on added disks", "rebalance": "rebalanced", "shrink_node": "killed during a handover"}


@pytest.mark.parametrize("story", [each for each in CHORES["objects"] if each != "short_absence"])
def test_a_chore_with_kills_loses_nothing(story):
    seed = "2" if story == "long_absence" else "1"  # in which an unannounced absence is fined
    done = sim("--seed", seed, "--nodes", "4", "--steps", "1", "--story", story, "--log", "warning")
    assert done.returncode == 0 and SEEN.get(story, f"chore: {story}") in done.stdout, done.stdout + done.stderr


async def listen(it, host):
    """Virtual machines have no sockets, so the delivery itself is tested elsewhere."""
    told = []
    channels.call_webhook = lambda url, alert: told.append((alert.state, alert.code))
    await it.dds(host, "node alerts", "--url", "http://127.0.0.1/hook")
    return told


async def traffic_runs_out(world):
    it = await village(world, 4, with_content=False, renews=False)
    content = await put(it, 1, size=9_000_000)
    host = next(each for each in reversed(world.nodes) if any(each.home.node.root.rglob("*.frag")))
    told = await listen(it, host)
    on_all_four = it.users.write({"": PHOTO}, "photo"), "--class", "custom", "-k", 2, "-m", 2, "--yes"
    used = (await it.dds(host, "node earnings"))["traffic"]["used_bytes"]
    assert 4_000_000 < used < 10_000_000
    for part, alert in (0.81, ("warning", "traffic-low")), (1.1, ("problem", "traffic-cap")):
        await it.dds(host, "node set", "--traffic", int(used / part))
        await asyncio.sleep(150)
        assert alert in told
        assert not (await world.dds(it.home, "put", *on_all_four)).ok
        await it.dds(it.home, "get", content, "-o", it.users.write({}, "out"))
    await world.pass_epochs(5)
    before = await it.dds(host, "node earnings", "--collect")
    assert before["total"]["audits_passed"] >= 2 and not before["total"]["audits_missed"]
    assert before["estimate"] > before["total"]["storage"] == before["storing"]["pay"] + before["storing"]["subsidy"] > 0
    world.power_off(host)
    await world.start(host).started()
    after = await it.dds(host, "node earnings")
    assert after["total"]["earned"] == before["total"]["earned"] and after["traffic"]["used_bytes"] > used
    await it.dds(host, "node set", "--traffic", 3 * used // 2)
    await world.leap(32 * DAY_S)
    await asyncio.sleep(200)
    assert [state for state, code in told if code == "traffic-cap"] == ["problem", "resolved"]
    await it.dds(it.home, "put", *on_all_four)


def test_a_traffic_cap_stops_new_data_but_no_audits_and_totals_survive_a_kill(tmp_path):
    play(traffic_runs_out, tmp_path)


async def other_news(world):
    it, host, beats = await village(world, 4, with_content=False, renews=False), world.nodes[3], []
    told, monitor.ping = await listen(it, host), lambda url: beats.append(world.scheduler.now_s)
    await it.dds(host, "node set", "--role", "ssn", "--role", "witness", "--role", "origin")
    await world.pay(id_text(host.home.identity().public))
    await it.dds(host, "renew --auto off")
    await it.dds(host, "put", it.users.write({"": b"diary"}, "diary"), "--term", "30d", "--yes")
    await host.daemon.stop()
    await world.start(host).started()
    await world.leap(59 * DAY_S)  # its escrow renews it once
    await it.dds(world.founder, "fund give", 2, "--yes")
    await it.dds(world.founder, "fund propose", "identity", 1, "--wallet", "operator-0", "--yes")
    await world.leap(HOUR_S)
    monitor._installed, host.machine.clock_error_s = lambda: "99.0", 600
    await it.dds(host, "node alerts", "--heartbeat", "http://127.0.0.1/beat")
    await asyncio.sleep(400)
    kinds = sorted(code.partition("-")[0] for _, code in told if code != "witnesses")  # who slept through the leap
    assert kinds == ["clock", "content", "old", "vote"], (told, await it.dds(host, "list"))
    assert len(beats) == 2, beats


def test_terms_votes_a_wrong_clock_and_an_old_release_are_told_and_nothing_else(tmp_path):
    play(other_news, tmp_path)


async def typed_by_a_volunteer(world):
    it, host = await village(world, 4, with_content=False), world.nodes[3]
    node, file = it.ledger.open_hosts()[host], host.home.node.config_file
    for name in short_id(node.node_id), node.number:
        assert id_text(node.node_id) in str(await it.dds(host, "explain", name))
    assert (await it.dds(host, "stake show", short_id(node.operator)))["account"] == id_text(node.operator)
    await it.dds(host, "node set", "--traffic", "500 GB/month", "--upload", "20 Mbit")
    text = file.read_text()
    assert text.count("monthly_traffic_bytes") == 1 and "upload_bytes_per_s = 2500000" in text
    for words in ("node set", "--upload", 20), ("node move", ""), ("node away", 3), ("node alerts", "--url", "chat/s3cret"):
        answer = await world.dds(host, *words)
        assert answer.status == 2 and "s3cret" not in answer.stderr and file.read_text() == text, answer


def test_printed_names_are_accepted_and_slips_change_nothing(tmp_path):
    play(typed_by_a_volunteer, tmp_path)


async def a_disk_goes(world, is_first):
    it, host = await village(world, 3, with_content=False), world.nodes[2]
    told = await listen(it, host)
    channels.call_webhook = lambda url, alert: told.extend([(alert.state, alert.code), alert])
    contents = [await put(it, 1, size=600_000)]
    (second := host.machine.disk / "second").mkdir()
    FileOps.free_bytes = lambda ops, path: 1 << (50 if "-disk-" in str(path.resolve()) else 45)
    await it.dds(host, "node add-disk", second, "--capacity", CAPACITY_BYTES + 1, "--yes")
    await asyncio.sleep(70)
    contents.append(await put(it, 2, size=600_000))
    disk = host.home.node.store_dir if is_first else second

    async def served_alone():
        world.connect(reader := world.new_host(it.users.write({}, "reader").name))
        for each in world.nodes[:2]:
            for file in each.home.node.store_dir.rglob("*.frag"):
                file.unlink()
        return [(await world.dds(reader, "get", each, "-o", it.users.write({}, "out"))).ok for each in contents]

    unmounted = disk.rename(world.root / "unmounted")
    await asyncio.sleep(240)
    assert ("problem", "disk-missing") in told
    assert f"the disk at {disk} is missing" in str(told)
    if is_first:
        assert await served_alone() == [False, True]
        unmounted.rename(disk)
    else:
        await it.dds(host, "node lost", "--rebuild")
    await asyncio.sleep(300)
    assert ("resolved", "disk-missing") in told and await served_alone() == [True, True]


@pytest.mark.parametrize("is_first", [True, False])
def test_a_running_node_names_a_missing_disk_and_serves_the_others(tmp_path, is_first):
    play(a_disk_goes, tmp_path, is_first)


async def a_small_node_joins(world):
    it = await village(world, 4, with_content=False)
    member, host = world.new_node(), world.nodes[-1]
    world.capacities[4] = 1 << 30
    world.configure_node(host, member)
    await world.pay(id_text(host.home.identity().public))
    before = (await it.dds(host, "wallet show"))["balance"]
    assert "at least 10" in (await world.dds(host, "node join", "--yes")).stderr
    assert (await it.dds(host, "wallet show"))["balance"] == before
    await it.dds(host, "node set", "--capacity", "10GiB")
    await it.dds(host, "node join", "--yes")


def test_a_node_that_is_too_small_stakes_nothing(tmp_path):
    play(a_small_node_joins, tmp_path)
