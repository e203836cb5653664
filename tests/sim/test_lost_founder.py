"""What a founder is told after losing the machine with the ledger, in virtual time."""

import shutil
from dataclasses import replace

from dds.apps.cli.common import exits
from dds.storage.homes.home import private_directory, write_client_config
from dds.storage.homes.key_backup import key_files
from dds.storage.homes.known_nodes import save_known_nodes
from dds.storage.ledger_state.ledger_home import LedgerHome
from harness.sim.tester.world import DAY_S
from tests.sim.test_setup import Laptop
from tests.sim.test_space_warnings import said
from tests.sim.test_status import Member, id_of, steps
from tests.support.virtual_time import play


async def the_backup_knows_only_the_lost_machine(world):
    it = await Member().begin(world, is_backed_up=False, nodes=3)
    old = it.home.home
    lost = world.nodes[0]
    ledger = LedgerHome(world.ledger.machine.disk)
    for key in ledger.key_file, lost.home.node.key_file:
        shutil.copy(key, private_directory(old.root / key.stem))
    config = old.client_config()
    write_client_config(
        old.config_file, replace(config, bootstrap=config.bootstrap[:1], dht_bootstrap=config.dht_bootstrap[:1])
    )
    save_known_nodes(old.known_nodes_file, [])
    it.user.backup.unlink()  # the tester's
    _, file, *passphrase = it.users.backup_options(it.user)
    await it.dds("key backup", file, "--copied", *passphrase)
    await it.dds("key protect", *it.users.backup_options(it.user), "--yes")
    for size in 1_200_000, 1_300_000:
        await it.put("--term", "1y", size=size)
    await it.dds("catalog sync")
    await world.pass_epochs(2)
    invitation = (await it.dds("network invite", "--gift", 1, "--yes"))["invitation"]
    for host in lost, world.ledger:
        world.power_off(host)

    revoke = f"dds key revoke main --unused --yes --backup {file} {' '.join(map(str, passphrase))}"
    assert "dds network join INVITATION" in await Laptop(it, "borrowed").type(revoke, status=exits.UNAVAILABLE)

    new = Laptop(it, "new")
    restore = f"dds key restore {file} {' '.join(map(str, passphrase))}"
    shown = await new.type(restore, status=exits.UNAVAILABLE)
    assert "unfinished" in shown and "dds network join INVITATION" in shown and "later" not in shown
    for line, status in ("dds list", exits.BAD_INPUT), ("dds status", exits.FAILED):
        shown = " ".join((await new.type(line, status=status)).split())
        assert "restore is unfinished" in shown and "dds network join INVITATION" in shown and "dds key restore" in shown
        assert "nothing" not in shown and "offline" not in shown
    assert "dds key restore" in await new.type(f"dds network join {invitation} --node", status=exits.BAD_INPUT)
    assert "dds key restore" in await new.type(f"dds network join {invitation}") and not new.questions
    assert "unfinished" in await new.type("dds list", status=exits.BAD_INPUT)

    shown = await new.type(restore)
    assert "node keys are not restored" not in shown
    assert [each.read_bytes() for each in key_files(new.host.home.root)[:3]] == [
        each.read_bytes() for each in key_files(old.root)[:3]
    ]
    assert (await new.type("dds list")).count("(private)") == 2
    shown = await new.type("dds repair --all", status=exits.UNAVAILABLE)
    assert shown.count("not checked") == shown.count("dds ledger appoint") == 1

    for _ in "without ledger.toml", "with it":
        status = await it.status(new.host, exit_status=1)
        todos = {each["code"] or each["name"]: each["todo"] for each in status["next"]}
        assert steps(status)[0] == "ledger-lost" and "dds ledger appoint --self" in todos["ledger-lost"]
        assert "old-key-backup" not in todos and todos["nodes"].endswith("dds network join INVITATION --node")
        assert not any(each.startswith("dds repair") or "service start" in each for each in todos.values())
        shutil.copy(ledger.config_file, new.host.home.root / "ledger")
    assert "dds ledger appoint --help" in (await it.status(world.nodes[1], exit_status=1))["next"][0]["todo"]


async def one_of_three_nodes_is_down(world):
    it = await Member().begin(world, nodes=3)
    await it.put("--term", "1y")
    assert (await it.status())["room"]["state"] == "ok"
    world.power_off(down := world.nodes[2])
    for epochs in 0, 23:  # by then the ledger has marked it offline
        await world.pass_epochs(epochs)
        refused = await world.dds(it.home, "backup", it.users.write({"a": b"a" * 2_000_000}, "club"), "--yes")
        room = (await it.status())["room"]
        assert refused.status == exits.UNAVAILABLE and room["state"] == "blocked"
        assert room["text"] == "Nothing can be stored now: storing needs 3 nodes, and only 2 answer."
    (todo,) = (each["todo"] for each in (await it.status(down))["next"] if id_of(down)[:12] in each["found"])
    assert "your own node" in todo and "owners" not in todo


async def content_is_at_risk(world):
    it = await Member().begin(world, nodes=3)
    await it.put("--term", "1y", "--class", "custom", "-k", "2", "-m", "1")
    await world.pass_epochs(2)
    for host, first in (world.nodes[2], "bring the nodes back"), (world.ledger, "once the ledger answers again"):
        world.power_off(host)
        status = await it.status(exit_status=int(host is world.ledger))
        (todo,) = (each["todo"] for each in status["next"] if each["code"] == "at-risk")
        assert todo.startswith(first) and "dds repair" in todo
        shown = await said(world, it.home, "list")
        assert "at risk 2/3: 2 of 3 fragments are reachable; it can be read" in shown
        assert ("once the ledger answers again" in shown) == (host is world.ledger)


async def a_home_has_only_tokens(world):
    it = await Member().begin(world, is_backed_up=False, nodes=3)
    assert steps(await it.status())[:1] == await it.safeguards() == ["no-key-backup"]
    assert "dds setup" in await it.screen()


def test_a_founder_is_led_from_an_old_backup_to_the_data_and_a_new_ledger(tmp_path):
    play(the_backup_knows_only_the_lost_machine, tmp_path)


def test_status_says_when_too_few_nodes_answer_to_store(tmp_path):
    play(one_of_three_nodes_is_down, tmp_path)


def test_a_repair_is_advised_only_with_what_it_waits_for(tmp_path):
    play(content_is_at_risk, tmp_path)


def test_tokens_need_a_key_backup(tmp_path):
    play(a_home_has_only_tokens, tmp_path)


async def a_blogger_has_lost_the_ledger_and_a_node(world):
    it = await Member().begin(world, nodes=3)
    await it.dds("renew --auto off")
    await it.dds("key protect", "--name", "laptop", *it.users.backup_options(it.user), "--yes")
    await it.dds("publish", it.users.write({"index.html": b"expired"}, "site"), "--name", "blog", "--term", "10d", "--yes")
    kept = await it.dds("put", it.users.write({"notes.txt": b"hello"}, "notes"), "--term", "1y", "--yes")
    await world.leap(100 * DAY_S)  # nodes have deleted the address
    await world.pass_epochs(2)
    for host in world.nodes[2], world.ledger, it.home:
        world.power_off(host)

    new = world.new_host("new")
    _, file, *passphrase = it.users.backup_options(it.user)
    assert (await world.dds(new, "key restore", file, *passphrase, "--name", "laptop")).ok
    listed = await world.dds(new, "list")
    assert listed.ok and kept["content"] in [row["content"] for row in listed.results[0]["contents"]]
    await world.dds(new, "get", "--all", out := it.users.write({}, "out"))
    assert [each.read_bytes() for each in out.rglob("notes.txt")] == [b"hello"]


def test_a_site_whose_address_cannot_be_found_does_not_hide_other_content(tmp_path):
    play(a_blogger_has_lost_the_ledger_and_a_node, tmp_path)
