"""Reads beyond the free allowance, on the real programs in virtual time. 2 MB a node stand for the daily GiB."""

import asyncio
import json
import random
import shutil
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256

import pytest

from dds import Client, InputError, PaymentRequired
from dds.client.links import parse_link
from dds.client.session import open_client
from dds.client.uploads.store import OPTIONS, _Labelled
from dds.primitives.money import TOKEN
from dds.storage.homes.home import write_client_config
from dds.wire.labels import blob_label, labelled_id
from harness.sim.tester import world as worlds
from harness.sim.tester.world import DAY_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FILM = random.Random(1).randbytes(12_000_000)
COST_MIN = (len(FILM) - 4 * (2_000_000 + 250_000)) * 1_862 // 1024  # with every allowance and all credit used


async def archive(world):
    write = worlds.write_node_config
    worlds.write_node_config = lambda path, config: write(
        path, replace(config, free_read_bytes_per_day=2_000_000, read_debt_bytes_max=250_000)
    )
    it = await village(world, 4, with_content=False)
    it.film = (await it.dds(it.home, "put", it.users.write({"": FILM}, "film"), "--yes"))["content"]
    it.out = world.root / "out"
    it.get = "get", it.film, "-o", it.out, "--force"
    return it


async def refusal(world, home, *words):
    answer = await world.dds(home, *words)
    assert answer.status == 4 and "base units" not in answer.stderr, answer
    return json.loads(answer.stderr.splitlines()[-1])["error"]


async def balance(it):
    return (await it.dds(it.home, "wallet show"))["balance"]


async def paid_get(it, home):
    before = await balance(it)
    quote = await refusal(it.world, home, *it.get)
    assert "--yes" in quote["hint"] and await balance(it) == before
    got = await it.dds(home, *it.get, "--yes")
    assert it.out.read_bytes() == FILM
    it.out.unlink()  # or the next get would have nothing to fetch
    debited = before - await balance(it)
    assert COST_MIN <= got["paid"] == debited <= quote["cost"], (got["paid"], debited, quote)
    return quote["cost"]


async def the_owner_and_a_restored_home_pay_and_leave_no_deposit(world):
    it = await archive(world)
    quote = await refusal(world, it.home, *it.get)
    assert await paid_get(it, it.home) == quote["cost"], "a quote uses none of the allowance"
    assert await paid_get(it, it.home) > quote["cost"], "the allowance is used up"
    await refusal(world, it.home, *it.get, "--no-quote")  # leaves debts, besides the unredeemed vouchers
    world.connect(restored := world.new_host("restored"))
    shutil.copy(it.home.home.identity_file, restored.home.identity_file)
    await paid_get(it, restored)
    it.out.write_bytes(FILM[::-1])  # it looks as if nothing had to be fetched
    await paid_get(it, it.home)
    await world.leap(DAY_S)
    await world.pass_epochs(2)
    assert (await it.dds(it.home, "wallet show"))["deposit"] == 0


async def other_commands_quote_too(world):
    it = await archive(world)
    for words in (("export", it.film, "-o", it.out), ("audit", it.film, "--read"), (*it.get, "--range", "0-3999999")):
        await refusal(world, it.home, *it.get, "--no-quote")
        before = await balance(it)
        quote = await refusal(world, it.home, *words)
        await it.dds(it.home, *words, "--yes")
        assert 0 < before - await balance(it) <= quote["cost"]
    await world.next_epoch()
    await it.dds(it.home, "tier move", it.film, "--to", "custom", "-k", 2, "-m", 1, "--yes")


async def free_reads_need_neither_tokens_nor_the_ledger(world):
    it = await archive(world)
    zeros = (await it.dds(it.home, "put", it.users.write({"": bytes(len(FILM))}, "zeros"), "--yes"))["content"]
    world.connect(poor := world.new_host("poor"))
    assert "too few tokens" in (await refusal(world, poor, *it.get, "--yes"))["message"]
    await it.dds(poor, "get", zeros, "-o", it.out)
    await it.dds(poor, *it.get, "--range", "0-4999999")
    await world.ledger.daemon.stop()
    it.out.unlink()
    await it.dds(it.home, *it.get, "--range", "0-4999999")
    it.out.unlink()
    assert "ledger is unreachable" in (await refusal(world, it.home, *it.get, "--yes"))["message"]


async def a_sponsored_read_needs_no_quote(world):
    it = await archive(world)
    await it.dds(it.home, "sponsor", it.film, 1, "--yes")
    await world.leap(DAY_S)
    world.connect(poor := world.new_host("poor"))
    await it.dds(poor, *it.get)


async def max_cost_is_a_hard_limit(world):
    it = await archive(world)
    home = it.home.home

    async def quoted():
        async with Client(home.root) as client:
            with pytest.raises(PaymentRequired) as refused:
                await client.get(it.film, it.out)
            cost = refused.value.fields["cost"]
            with pytest.raises(InputError, match="max_cost is"):
                await client.get(it.film, it.out, max_cost=cost - 1)
            assert (await client.get(it.film, it.out, max_cost=cost)).read_bytes() == FILM
            with pytest.raises(PaymentRequired):
                await client.read(it.film)
            assert await client.read(it.film, max_cost="0.1") == FILM
            await asyncio.gather(*(client.get(it.film, world.root / name, max_cost="0.1") for name in "ab"))

    async def opened(max_cost):
        async with Client(home.root) as client, client.open(it.film, max_cost=max_cost) as file:
            assert await file.read() == FILM

    program = world.embed(it.home, "program")
    await program.call(quoted())
    await program.call(opened("0.1"))
    write_client_config(home.config_file, replace(home.client_config(), reading_deposit=TOKEN))
    before = await balance(it)
    with pytest.raises(PaymentRequired, match="is spent"):
        await program.call(opened(3_000_000))
    assert before - await balance(it) == 3_000_000


async def checking_a_sha256_is_part_of_the_read(world):
    it = await archive(world)
    digest = sha256(FILM).hexdigest()
    world.connect(reader := world.new_host("reader"))
    assert (await world.pay((await it.dds(reader, "wallet show"))["account"])).status == 0

    async def label():
        async with open_client(it.home.home) as client:
            value = parse_link(it.film).cid
            blocks = _Labelled(labelled_id(blob_label(bytes.fromhex(digest)), value), value)
            await client.storing.put_blocks("label", blocks, len(value), OPTIONS)

    async def read(max_cost):
        async with Client(reader.home.root) as client:
            with pytest.raises(PaymentRequired, match="checking this SHA-256"):
                await client.stat(digest)
            return await client.read(digest, max_cost=max_cost)

    await world.embed(it.home, "gateway").call(label())
    program = world.embed(reader, "program")
    with pytest.raises(PaymentRequired) as refused:
        await program.call(read(None))
    once, before = refused.value.fields["cost"], (await it.dds(reader, "wallet show"))["balance"]
    with suppress(InputError):  # unless the check has left the file in memory
        assert await program.call(read(once)) == FILM
    assert COST_MIN <= before - (await it.dds(reader, "wallet show"))["balance"] <= once
    assert "--yes" in (await refusal(world, reader, "get", digest, "-o", it.out))["hint"]
    await it.dds(reader, "get", digest, "-o", it.out, "--yes")
    assert it.out.read_bytes() == FILM


@pytest.mark.parametrize(
    "story",
    [
        checking_a_sha256_is_part_of_the_read,
        the_owner_and_a_restored_home_pay_and_leave_no_deposit,
        other_commands_quote_too,
        free_reads_need_neither_tokens_nor_the_ledger,
        a_sponsored_read_needs_no_quote,
        max_cost_is_a_hard_limit,
    ],
)
def test_reads_beyond_the_allowance(story, tmp_path):
    play(story, tmp_path)
