"""What the everyday commands tell a person about money and dates, on the real programs in virtual time."""

import asyncio
import re
from random import Random

import pytest

from dds.apps.cli import main as cli
from dds.harness.sim.tester.world import DAY_S
from dds.ledger.versions import Rules
from dds.primitives.money import short_tokens
from tests.sim import test_small_networks as small
from tests.support.virtual_time import play

JARGON = re.compile(r"contract|escrow|base.unit|MiB-epoch|(small|custom|wide)-\d|prepaid to|paid until", re.IGNORECASE)
SHORTENS = "other objects may end earlier"
DATE = re.compile(r"stored until (after the year \d+|about [\d-]+|[\d-]+ [\d:]+ \w+( or later)?)")


async def everyday_commands(world, rules):
    async def say(command, *words, status=0):
        argv = [*command.split(), *map(str, words), "--home", str(v.home.home.root)]
        program = world.begin(v.home, f"dds {command}", words, lambda _: cli.run(argv))
        await asyncio.wait([program.exited])
        text = program.process.stdout.getvalue() + program.process.stderr.getvalue()
        assert program.exited.result() == status and not JARGON.search(text), text
        return text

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

    v = await small.village(world, 4, with_content=False, rules=rules)
    await v.dds(v.home, "catalog off")  # its cost is reported separately
    assert "quote: at most" in await say("put", file("photo"), status=2)
    await say("put", file("photo"), "--explain")
    photo = await store("put", file("photo"), "--term", "1y")
    for page in b"first", b"second":
        address = await store("publish", v.users.write({"index.html": page}, "site"), "--name", "blog")
    before = await balance()
    group = (await world.dds(v.home, "put", *map(file, "abc"), "--yes")).results
    parts = ["deposited"] if rules < Rules.V10 else ["rent", "fee", "reserve"]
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
    await world.leap((15 if rules >= Rules.V10 else 3) * DAY_S)  # until the ledger has settled it
    await world.pass_epochs(2)
    assert "refund: about" in removal
    assert ("returns to your account" in removal) == (await balance() > before) == (rules >= Rules.V10), removal
    await store("import", car, "--term", "1y")
    await dated(photo, await say("tier move", photo, "--to", "custom", "-k", 1, "-m", 1, "--yes"))
    assert DATE.search(await say("put", file("post", 100), "--append-log", "--yes"))
    assert len(DATE.findall(await say("put", file("one"), file("two"), "--yes"))) == 1
    for command in "compact --yes", "tier status", "tier upgrade --yes", "stat", "catalog sync":
        await say(command)
    text = await say("put", file("will"), "--term", "5y", "--yes")  # outlasts the catalog's present term
    await dated(text.split()[0], text)
    if rules >= Rules.V10:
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


@pytest.mark.parametrize("rules", [9, 10])
def test_commands_print_what_left_the_account_and_one_date_in_plain_words(tmp_path, rules):
    play(everyday_commands, tmp_path, rules)
