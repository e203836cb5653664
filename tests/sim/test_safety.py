"""Safe means that a new machine with the key backup can get everything now, and could after the stated losses."""

import asyncio
import re
from collections import Counter
from random import Random

import pytest

from harness.sim.tester.mishaps import NOTICED_S, SPENT_CAP
from tests.sim.test_space_warnings import said
from tests.sim.test_status import Member, steps
from tests.support.virtual_time import play


async def gets_everything(it, data):
    new = await it.users.restore(it.user)
    answer = await it.world.dds(new, "get", "--all", out := it.world.root / f"{new.name}.out")
    return answer.ok and data in {path.read_bytes() for path in out.rglob("*") if path.is_file()}


async def the_catalog_is_unsent(world):
    it = await Member().begin(world)
    await it.put("--term", "1y")
    source = it.users.write({"": (data := Random(1).randbytes(300_000))}, "photo")
    program = world.launch(it.home, "put", source, "--private", "--yes")
    while not program.process.stdout.getvalue():
        await asyncio.sleep(0.001)
    world.power_off(it.home)
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and steps(status)[0] == "catalog-unsent"
    assert await gets_everything(it, data), "it has lost only its name"

    await it.dds("catalog sync")
    assert (await it.status())["data"]["state"] == "safe" and await gets_everything(it, data)

    other = await it.users.restore(it.user)
    await it.dds("put", it.users.write({"": data[::-1]}, "letter"), "--private", "--yes", home=other)
    await it.dds("put", it.users.write({"": b"hello"}, "post"), "--append-log", "--yes", home=other)
    assert (await it.status())["data"]["objects"] == 4, "with the other home's"

    await it.dds("catalog off")
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and steps(status)[0] == "catalog-off"


def test_nothing_is_safe_that_the_catalog_on_the_network_lacks(tmp_path):
    play(the_catalog_is_unsent, tmp_path)


async def stated(it, content):
    """The losses in `stat`, `list` and `status`, with the verdicts of the last two."""
    stat = await it.dds("stat", content)
    (row,) = (each for each in (await it.dds("list"))["contents"] if each["content"] == content)
    data = (await it.world.dds(it.home, "status")).results[0]["data"]
    assert stat["links_losses_survived"] == row["losses_survived"] == data["losses_survived"], (stat, row, data)
    assert row["verdict"] == data["state"], (row, data)
    return data["state"], data["losses_survived"]


async def few_ports_are_open(world, ports):
    world.witnesses = 5
    it = await Member().begin(world, nodes=5)
    for node in world.nodes[ports:]:
        await world.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(120)
    put = await it.put("--term", "1y")
    stat = await it.dds("stat", put["content"])
    assert (put["parity"], put["losses_survived"], stat["losses_survived"]) == (3, ports - 1, ports - 1)
    assert max(put["nines"], stat["nines"]) < 2 * ports - 1 and "relays" in stat["weakest_link"]
    assert any("open port 4001" in each for each in put["notes"]) and "any 3" not in str(put["notes"])
    assert await stated(it, put["content"]) == (("at-risk", 0), ("safe", 1))[ports - 1]
    preview = await it.dds("put", it.users.write({"": bytes(1_200_000)}, "other"), "--private", "--explain")
    assert preview["links_losses_survived"] == put["links_losses_survived"] == ports - 1
    post = await it.dds("put", it.users.write({"": b"hello"}, "post"), "--private", "--append-log", "--yes")
    assert (post["class_name"], post["losses_survived"]) == ("log", ports - 1)

    world.power_off(world.nodes[ports - 1])
    assert ports == 1 or await gets_everything(it, Random(1_200_000).randbytes(1_200_000))


@pytest.mark.parametrize("ports", [1, 2])
def test_no_more_losses_are_stated_than_the_relays_survive(tmp_path, ports):
    play(few_ports_are_open, tmp_path, ports)


async def holders_reach_their_caps(world):
    it = await Member().begin(world, nodes=5)
    content = (await it.put("--term", "1y"))["content"]
    assert await stated(it, content) == ("safe", 3)
    for node, expected in zip(world.nodes[1:], (("safe", 2), ("at-risk", 1), ("at-risk", 0), ("unreadable", -1)), strict=True):
        await world.dds(node, "node set", "--traffic", SPENT_CAP)
        await world.leap(NOTICED_S)
        assert await stated(it, content) == expected
    assert not (await world.dds(it.home, "get", content, "-o", world.root / "out")).ok
    assert "traffic cap" in (await it.status(exit_status=1))["next"][0]["found"]


def test_a_holder_at_its_traffic_cap_does_not_count(tmp_path):
    play(holders_reach_their_caps, tmp_path)


async def the_catalog_is_the_weakest_link(world):
    it = await Member().begin(world, nodes=3)
    put = await it.put("--term", "1y")
    assert put["parity"] == 2 and await stated(it, put["content"]) == ("safe", 1), "its head needs two of three holders"
    assert put["links_losses_survived"] == 1
    world.power_off(world.nodes[2])
    assert await stated(it, put["content"]) == ("at-risk", 0)
    assert await gets_everything(it, Random(1_200_000).randbytes(1_200_000))


def test_an_object_survives_no_more_losses_than_the_catalog(tmp_path):
    play(the_catalog_is_the_weakest_link, tmp_path)


async def puts_state_what_status_does(world, nodes, losses):
    it = await Member().begin(world, nodes=nodes)
    for seed in range(2):  # before there is a catalog, and after
        source = it.users.write({"": Random(seed).randbytes(1_200_000)}, f"photo{seed}")
        assert (await it.dds("put", source, "--private", "--explain"))["links_losses_survived"] == losses
        put = await said(world, it.home, "put", str(source), "--private", "--yes")
        assert set(re.findall(r"loss of any (\d+) node", put)) == {str(losses)}, put
        assert (await it.status())["data"]["losses_survived"] == losses
    if nodes > 3:
        world.power_off(world.nodes[-1])
        put = await it.dds("put", it.users.write({"": Random(2).randbytes(1_200_000)}, "later"), "--private", "--yes")
        stated = put["links_losses_survived"], (await it.dds("stat", put["content"]))["links_losses_survived"]
        assert stated == (losses - 1, losses - 1), stated


@pytest.mark.parametrize(("nodes", "losses"), [(3, 1), (7, 3)])
def test_a_put_and_its_preview_state_the_losses_that_status_does(tmp_path, nodes, losses):
    play(puts_state_what_status_does, tmp_path, nodes, losses)


async def most_nodes_are_off(world):
    it = await Member().begin(world, nodes=5)
    await it.put("--term", "1y")
    await it.dds("publish", it.users.write({"index.html": b"hello"}, "site"), "--name", "blog", "--yes")
    for number in range(2):
        await it.dds("put", it.users.write({"": b"post %d" % number}, "post"), "--private", "--append-log", "--yes")
    for node, state in zip(world.nodes[1:], ("safe", "at-risk", "at-risk", "unreadable"), strict=True):
        world.power_off(node)
        data = (await world.dds(it.home, "status")).results[0]["data"]
        rows = [row for row in (await it.dds("list"))["contents"] if row["role"] in ("put", "version")]
        verdicts = Counter(row["verdict"] for row in rows)
        assert (data["state"], data["objects"], data["unreadable"]) == (state, len(rows), verdicts["unreadable"]), (data, rows)
        at_risk = sum(map(int, re.findall(r"(\d+) objects? (?:ha\w+ little|depend)", data["text"])))
        assert state == "unreadable" or at_risk == verdicts["at-risk"], (data, rows)
    assert 0 < data["unreadable"] < data["objects"] == 4, data


def test_status_counts_the_objects_that_the_list_shows(tmp_path):
    play(most_nodes_are_off, tmp_path)


async def a_second_port_is_opened(world):
    it = await Member().begin(world, nodes=3)
    await world.put_behind_nat(world.nodes[2], is_forwarded=False)
    await asyncio.sleep(120)
    assert "open port" not in await said(world, it.home, "network", "invite")
    await world.put_behind_nat(world.nodes[1], is_forwarded=False)
    await asyncio.sleep(120)
    assert "only one node has an open port" in await said(world, it.home, "network", "invite")


def test_invitations_ask_for_a_second_open_port_until_there_is_one(tmp_path):
    play(a_second_port_is_opened, tmp_path)
