"""`dds status` and the safeguards that `dds doctor` finds, on the real programs in virtual time."""

import asyncio
import re
from random import Random

from dds.apps.cli import main as cli
from dds.ledger_client.client import open_ledger
from dds.ledger_client.node_standing import read_standing
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.primitives.units import GIB, MIB
from dds.storage.homes.home import load_node_config
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import DAY_S
from tests.sim.test_space_warnings import said
from tests.support.virtual_time import play

SECONDS_MAX = 12  # with machines that do not answer


class Member:
    async def begin(self, world, *, is_backed_up=True, nodes=4, **params):
        self.world = world
        self.users = Users(world)
        world.network.distance_s = 0.001
        await world.found(nodes, **params)
        world.connect(home := world.new_host("owner"))
        self.home = home
        self.user = await self.users.add("owner", home, is_backed_up=is_backed_up)
        await asyncio.sleep(1)
        require(await world.pay(self.user.account))
        return self

    async def dds(self, *words, home=None):
        return require(await self.world.dds(home or self.home, *words)).results[0]

    async def put(self, *options, size=1_200_000):
        source = self.users.write({"": Random(size).randbytes(size)}, "archive")
        return await self.dds("put", source, "--private", "--yes", *options)

    async def status(self, home=None, exit_status=0):
        began_s = self.world.scheduler.now_s
        answer = await self.world.dds(home or self.home, "status")
        assert answer.status == exit_status, answer
        assert self.world.scheduler.now_s - began_s < SECONDS_MAX, self.world.scheduler.now_s - began_s
        await self.screen(home)
        return answer.results[0]

    async def screen(self, home=None):
        host = home or self.home
        program = self.world.begin(host, "dds", ["status"], lambda ready: cli.run(["status", "--home", str(host.home.root)]))
        await program.exited
        text = program.process.stdout.getvalue()
        assert len(text.splitlines()) <= 22 and all(len(line) <= 80 or "dds " in line for line in text.splitlines()), text
        return text

    async def safeguards(self, home=None):
        answer = await self.world.dds(home or self.home, "doctor")
        return [each["detail"]["code"] for each in answer.results[0]["checks"] if each["name"] == "safeguard"]


def steps(status):
    return [each["code"] or each["name"] for each in status["next"]]


def id_of(host):
    return id_text(load_key(host.home.node.key_file).public)


async def following_the_steps_makes_a_home_safe(world):
    it = await Member().begin(world, is_backed_up=False)
    await it.dds("renew --auto off")
    world.connect(reader := world.new_host("reader"))
    status = await it.status(reader)
    assert (status["data"]["state"], status["next"], status["nodes"]["asked"]) == ("empty", [], 4)
    assert await it.safeguards(reader) == [] and not reader.home.identity_file.exists()

    await it.put("--term", "1y")
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and status["until"]["state"] == "ends"
    assert steps(status) == ["no-key-backup", "renewal", "no-alerts"]
    assert await it.safeguards() == ["no-alerts", "no-key-backup"]
    assert (await it.dds("doctor"))["ok"], "a missing safeguard changes no exit status"

    it.user.backup.unlink()  # the tester's, of which the home knows nothing
    _, _, *passphrase = it.users.backup_options(it.user)
    await it.dds("key backup", it.user.backup, *passphrase)
    uncopied = await it.status()
    assert "may exist only on this machine" in uncopied["data"]["text"] and steps(uncopied)[0] == "key-backup-not-moved"
    await it.dds(uncopied["next"][0]["todo"].partition("dds ")[2])
    await it.dds(*status["next"][1]["todo"].partition("dds ")[2].split(), "--yes")
    await it.dds("node alerts", "--url", "http://127.0.0.1:1/")
    status = await it.status()
    assert (status["data"]["state"], status["until"]["state"], steps(status)) == ("safe", "renewed", ["root-key"])

    await it.dds("publish", it.users.write({"index.html": b"hello"}, "site"), "--name", "blog", "--yes")
    assert (await it.status())["data"]["objects"] == 2, "the archive and the site, without its address"

    await it.dds("wallet new", "--wallet", "savings")
    assert steps(await it.status()) == await it.safeguards() == ["old-key-backup"]
    assert "your keys are" in status["data"]["text"] and "your keys are" not in (await it.status())["data"]["text"]
    await it.dds("key protect", *it.users.backup_options(it.user), "--yes")
    assert (await it.status())["next"] == []
    assert "Nothing needs your attention" in await it.screen()


async def outages_are_neither_safe_nor_lost(world):
    it = await Member().begin(world)
    await it.put("--term", "1y", "--class", "custom", "-k", "2", "-m", "2")
    await world.pass_epochs(2)
    assert (await it.status())["data"]["state"] == "safe"
    assert (await it.status(world.nodes[0]))["node"]["state"] == "ok"

    world.network.split([world.ledger.machine])
    status = await it.status(exit_status=1)
    assert [status[each]["state"] for each in ("data", "until", "room", "ledger")] == ["unknown"] * 4
    assert status["data"]["unchecked"] == 0 and status["nodes"]["state"] == "ok" and steps(status)[0] == "hosts"
    assert (await it.status(world.nodes[0], exit_status=1))["node"]["state"] != "stopped"

    for cut_off in [it.home], world.nodes:
        world.network.split([each.machine for each in cut_off])
        status = await it.status(exit_status=1)
        assert (status["data"]["state"], status["data"]["unreadable"]) == ("unknown", 0) and steps(status)[0] == "bootstrap"
    world.network.split([])

    await it.dds("node set", "--name", "attic", home=(down := world.nodes[3]))
    world.power_off(down)
    assert (await it.status(down))["node"]["state"] == "stopped"
    for epochs in 0, 23:  # by then the ledger has marked it offline
        await world.pass_epochs(epochs)
        status = await it.status()
        assert [each["node"] for each in status["nodes"]["down"]] == [id_of(down)] and "nodes" in steps(status)
        assert status["nodes"]["text"] == f'3 of 4 answer. Down: {id_of(down)[:12]} "attic".'

    for each in world.nodes[1:3]:
        world.power_off(each)
    status = await it.status(exit_status=1)
    assert status["data"]["state"] == "unreadable" and steps(status)[0] == "lost"
    world.network.split([it.home.machine])
    status = await it.status(exit_status=1)
    assert status["data"]["state"] == "unknown" and "lost" not in steps(status), "the last check is no longer news"


async def a_term_runs_out(world):
    it = await Member().begin(world)
    await it.dds("renew --auto off")
    await it.put("--term", "30d")
    assert (await it.status())["data"]["state"] == "safe"
    await world.leap(27 * DAY_S)
    await world.pass_epochs(2)
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and "expires soon" in status["data"]["text"]
    assert steps(status)[:2] == ["ends", "money"] and "renewal" not in steps(status)
    await it.dds(*status["next"][0]["todo"].split()[1:], "--term", "1y", "--yes")
    assert (await it.status())["data"]["state"] == "safe"


async def the_network_fills_up(world):
    world.capacities = dict.fromkeys(range(4), 8 * MIB)
    it = await Member().begin(world, capacity_bytes_min=MIB)
    room = (await it.status())["room"]
    assert room["state"] == "ok" and 0 < room["usable_bytes"] < GIB
    for number in range(4):
        await it.put("--term", "1y", size=room["safe_bytes"] // 5 + number)
    status = await it.status()
    assert status["room"]["state"] == "low" and "space" in steps(status)


async def ledger_checks(files):
    """Those of `dds doctor`, whose check of a node's ports needs real sockets."""
    config = load_node_config(files.config_file)
    async with open_ledger(config.ledger_access, network=config.network) as ledger:
        return (await read_standing(ledger, config, load_key(files.key_file).public)).checks


async def a_node_offers_more(world):
    it = await Member().begin(world)
    warned = await said(world, node := world.nodes[0], "node", "set", "--capacity", "900TiB")
    bond, pool = (each.replace(",", "") for each in re.findall(r"add ([\d,.]+) ECHO with", warned))
    todos = {each["code"]: each["todo"].partition(": ")[2] for each in (await it.status(node))["next"]}
    assert (todos["bond"], todos["collateral"]) == (f"dds stake bond {bond}", f"dds stake fund 0 {pool}"), warned

    free = (await it.dds("node set", "--capacity", "10GiB", home=node))["node"]["pool_free"]
    size_gib = free * 1024 // (3 * TOKEN)  # a TiB needs under 2 tokens at today's price, and about 6 at the highest
    warned = await said(world, node, "node", "set", "--capacity", f"{size_gib}GiB")
    (check,) = (each for each in await world.embed(node, "doctor").call(ledger_checks(node.home.node)) if each.name == "pool")
    assert check.is_advice and f"add {check.todo.split()[-1]} ECHO" in warned.replace(",", ""), (check, warned)


def test_following_the_steps_makes_a_home_safe(tmp_path):
    play(following_the_steps_makes_a_home_safe, tmp_path)


def test_an_outage_is_neither_safe_nor_lost(tmp_path):
    play(outages_are_neither_safe_nor_lost, tmp_path)


def test_a_term_that_runs_out_is_the_first_step(tmp_path):
    play(a_term_runs_out, tmp_path)


def test_a_network_is_nearly_full(tmp_path):
    play(the_network_fills_up, tmp_path)


def test_node_set_and_status_name_the_same_stake(tmp_path):
    play(a_node_offers_more, tmp_path)
