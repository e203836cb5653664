"""What the everyday commands tell a person about money and dates, on the real programs in virtual time."""

import asyncio
import re
from functools import partial
from random import Random

import pytest

from dds.apps.cli import main as cli
from dds.primitives.money import short_tokens
from harness.sim.tester.world import DAY_S
from tests.sim import test_small_networks as small
from tests.support.virtual_time import play

JARGON = re.compile(r"contract|escrow|base.unit|MiB-epoch|(small|custom|wide)-\d|prepaid to|paid until", re.IGNORECASE)
SHORTENS = "other objects may end earlier"
DATE = re.compile(r"stored until (after the year \d+|about [\d-]+|[\d-]+ [\d:]+ \w+( or later)?)")


async def run(v, command, *words, status=0):
    argv = [*command.split(), *map(str, words), "--home", str(v.home.home.root)]
    program = v.world.begin(v.home, f"dds {command}", words, lambda _: cli.run(argv))
    await asyncio.wait([program.exited])
    text = program.process.stdout.getvalue() + program.process.stderr.getvalue()
    assert program.exited.result() == status and not JARGON.search(text), text
    return text


async def everyday_commands(world):
    async def balance():
        return (await v.dds(v.home, "wallet show"))["balance"]

    async def dated(name, text):
        date = DATE.search(text)[1]
        stat = await say("stat", name)
        assert date == DATE.search(stat)[1] and date in await say("list"), (text, stat)

    async def store(*words):
        """Check the amount and the date. Returns the link."""
        before = await balance()
        text = await say(*words, "--yes")
        assert f"\npaid {short_tokens(before - await balance())}" in text, (text, before - await balance())
        await dated(text.split()[0], text)
        return text.split()[0]

    def file(name, size=100_000):
        return v.users.write({"": Random(name).randbytes(size)}, name)

    v = await small.village(world, 4, with_content=False, renews=False)
    say = partial(run, v)
    await v.dds(v.home, "catalog off")  # its cost is reported separately
    assert "quote: at most" in await say("put", file("photo"), status=2)
    await say("put", file("photo"), "--explain")
    photo = await store("put", file("photo"), "--term", "1y")
    for page in b"first", b"second":
        address = await store("publish", v.users.write({"index.html": page}, "site"), "--name", "blog")
    before = await balance()
    group = (await world.dds(v.home, "put", *map(file, "abc"), "--yes")).results
    parts = ["rent", "fee", "reserve"]
    assert sum(each["payment"][part] for each in group for part in parts) == before - await balance(), group
    await store("put", v.users.write({"": bytes(1_000_000)}, "zeros"))  # costs far less than its quote
    draft = await store("put", file("draft"))
    await say("site rollback", "blog", "--yes")
    await say("site renew", "blog", "--yes")
    await dated(address, await say("site list"))
    await say("site history", "blog")
    await dated(photo, await say("renew", photo, "--yes"))
    await v.dds(v.home, "export", draft, "-o", car := world.root / "draft.car")
    before = await balance()
    removal = await say("rm", draft, "--yes")
    await world.leap(15 * DAY_S)  # until the ledger has settled it
    await world.pass_epochs(2)
    assert "refund: about" in removal
    assert "returns to your account" in removal and await balance() > before, removal
    await store("import", car, "--term", "1y")
    await dated(photo, await say("tier move", photo, "--to", "custom", "-k", 1, "-m", 1, "--yes"))
    assert DATE.search(await say("put", file("post", 100), "--append-log", "--yes"))
    assert len(DATE.findall(await say("put", file("one"), file("two"), "--yes"))) == 1
    for command in "compact --yes", "tier status", "tier upgrade --yes", "stat", "catalog sync":
        await say(command)
    text = await say("put", file("will"), "--term", "5y", "--yes")  # outlasts the catalog's present term
    await dated(text.split()[0], text)
    await v.dds(v.home, "contract topup", group[0]["payment"]["contract"], "0.00005", "--yes")
    assert SHORTENS in await say("put", video := file("video"), status=2)
    assert SHORTENS in await say("put", video, "--explain")
    assert (await say("put", video, "--yes")).count(SHORTENS) == 1
    assert SHORTENS in (await v.dds(v.home, "put", file("film"), "--yes"))["payment"]["shortens_others"]
    await say("renew --auto 1")
    text = await say("put", file("kept"), "--yes")
    assert "with renewals at today's price" in text
    await dated(text.split()[0], text)
    await say("renew --auto off")


def test_commands_print_what_left_the_account_and_one_date_in_plain_words(tmp_path):
    play(everyday_commands, tmp_path)


async def five_nodes_of_two_owners(world):
    world.operators = 2
    v = await small.village(world, 5, with_content=False)
    say = partial(run, v)
    await v.dds(v.home, "catalog off")
    world.nodes[3].machine.is_connected = False  # which leaves three and one
    folder = v.users.write({"photo": small.PHOTO}, "album")
    (folder / "link").symlink_to("photo")
    for _ in "new", "reused":
        text = await say("put", folder, "--yes")
        _, size, safety, cost, *more = text.splitlines()
        exception = safety.partition("survives the loss of any 2 nodes")[2]
        assert "operator" in exception and f"any 2 more nodes{exception}\n" in await say("stat", folder.name), text
        assert size.startswith("stored 1 file, ") and "stored until" in cost
        assert len(more) <= 2 and not re.search("survive|los[se]|fragment|nines", str(more)), text
    got = await v.dds(v.home, "get", folder.name, "-o", world.root / "copy")
    assert (got["files"], got["symlinks"]) == (2, 1)
    assert " for 30 days: " in await say("put", folder, "--explain")


async def advice_follows_what_was_done(world):
    v = await small.village(world, 4, with_content=False)
    say = partial(run, v)
    await v.dds(v.home, "catalog off")
    site = v.users.write({"index.html": b"mine"}, "site")
    address = (await say("publish", site, "--name", "blog", "--yes")).split()[0]
    assert "  # blog: a notice\n" in await say("gateway refuse", "blog", "--why", "a notice")
    assert set((await v.dds(v.home, "gateway refuse", "--list"))["comments"].values()) == {"blog: a notice"}
    assert "served again" in await say("gateway refuse", "blog", "--remove")
    await v.dds(v.home, "rm", "blog", "--erase", "--force", "--yes")
    assert await say("list") == "this home has no objects\n"
    await world.pass_epochs(3)
    assert "removed" in await say("get", address, "-o", world.root / "gone", status=3)

    put = partial(say, "put", v.users.write({"a": b"text"}, "diary"), "--private")
    (v.home.home.root / "backed-up").unlink()  # the village has made one
    assert "key backup" in await put("--yes", "--preserve-mtime", "--preserve-mode")
    (phrase := world.root / "phrase").write_text("correct horse battery staple")
    await v.dds(v.home, "key backup", world.root / "keys.age", "--passphrase-file", phrase)
    assert "had --preserve-mode --preserve-mtime." in await put("--explain")
    assert "had --preserve-mode." in await put("--preserve-mtime", status=2)
    assert "had --preserve-mode --preserve-mtime." in await put("--yes")
    text = await put("--yes")
    assert "--preserve" not in text and "key backup" not in text
    link = text[text.index("baf") :].split()[0]
    await world.dds(v.home, "gateway refuse", link.replace("#", "/a#"))
    assert link.partition("#")[2] not in (v.home.home.node.root / "refused").read_text()


@pytest.mark.parametrize("scenario", [five_nodes_of_two_owners, advice_follows_what_was_done])
def test_messages_are_short_and_true(tmp_path, scenario):
    play(scenario, tmp_path)
