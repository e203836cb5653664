"""Concurrent puts of photos share a segment, and each keeps its own quote, errors and life."""

import asyncio
import json
import sys

import pytest

from dds import Client
from dds.apps.cli.main import run
from dds.client.links import parse_link
from dds.client.results import PutOptions
from dds.client.write import pack_publishing
from dds.client.write.pack_publishing import PackPublishing
from dds.client.write.put import Put
from dds.ledger.records import SEGMENTS
from dds.ledger_client.spending import counting, spending_limit
from dds.primitives.cid import parse_cid
from dds.primitives.errors import InputError, OverLimit, UnavailableError
from tests.integration.client.test_posts import USUAL, classes, data_of, in_thread, world

SIZE = 70_000


def segments(here, results):
    return {place.segment_id for place in here.client.catalog.lookup([each.content for each in results]).values()}


async def photos(here, names):
    return await asyncio.gather(*(here.put(name, USUAL, SIZE) for name in names), return_exceptions=True)


async def test_photos_share_a_segment_and_its_cost_and_outlive_each_other(tmp_path):
    async with world(tmp_path) as here:
        alone = await here.put("alone", USUAL, SIZE)
        options = {"a": USUAL, "b": USUAL, "secret": PutOptions(log=None, private=True), "apart": PutOptions(log=False)}
        with counting() as charged:
            *shared, apart, again = await asyncio.gather(
                *(here.put(name, each, SIZE) for name, each in {**options, "alone": USUAL}.items())
            )
        (pack,) = segments(here, shared)
        assert len(segments(here, [*shared, apart, again])) == 3 and again.sent_bytes == 0
        assert charged.total() == sum(each.payment.total for each in [*shared, apart, again])
        assert all(0.9 < each.payment.total / alone.payment.total < 1.2 and each.nines == alone.nines for each in shared)
        assert set(here.client.catalog.care.privates()) == {shared[2].content}

        await here.client.remove([shared[0].content])
        assert set(await classes(here.client)) == {"alone", "b", "secret", "apart"}
        assert {row.term for row in (await here.client.contents()).contents} == {"paid"}
        assert await here.client.network.configured_ledger().find(SEGMENTS, pack)
        for name, result in zip(("b", "secret"), shared[1:], strict=True):
            assert await here.read(result.content, parse_link(result.link).key) == data_of(name, SIZE)


@pytest.mark.parametrize("epochs", [10, 70])
async def test_repeated_puts_extend_their_pack_once(tmp_path, epochs):
    async with world(tmp_path) as here:
        first, ledger = await photos(here, "abcdefghijklmnop"), here.client.network.configured_ledger()
        (pack,) = segments(here, first)
        (before,) = (await ledger.find(SEGMENTS, pack)).sponsors
        await here.paid.pass_epochs(epochs)
        with counting() as charged:
            again = await photos(here, "abcdefghijklmnop")
        (after,) = (await ledger.find(SEGMENTS, pack)).sponsors
        assert segments(here, again) == {pack} and not any(each.sent_bytes for each in again)
        assert 0 < after.end_epoch - before.end_epoch <= epochs + 1
        assert 0 < charged.total() == sum(each.payment.total for each in again) < sum(each.payment.total for each in first) / 2
        assert await here.read(again[0].content) == data_of("a", SIZE)


def test_one_command_prints_a_link_for_each_private_photo_and_list_splits_the_rent_by_size(tmp_path, capsys, monkeypatch):
    for module in ("fastcdc", "dds.content.fastcdc_library"):  # the puts' threads import them together
        monkeypatch.delitem(sys.modules, module, raising=False)
    sizes = {"a": SIZE, "b": 3 * SIZE, "c": 9 * SIZE}
    for name, size in sizes.items():
        (tmp_path / name).write_bytes(data_of(name, size))
    with in_thread(world(tmp_path)) as (here, _):
        home, stdout = ["--home", str(here.client.home.root)], sys.stdout
        assert run([*home, "put", "--private", "--yes", *(str(tmp_path / name) for name in sizes)]) == 0
        assert sys.stdout is stdout and [bool(parse_link(line).key) for line in capsys.readouterr().out.split()] == [True] * 3
        assert run([*home, "list", "--json", "--no-health"]) == 0
    rents = {row["name"]: row["rent_month"] for row in json.loads(capsys.readouterr().out)["contents"]}
    assert 2 * rents["a"] < rents["b"] < rents["c"] / 2


async def test_each_put_of_a_group_keeps_its_limit(tmp_path):
    async with world(tmp_path) as here, Client(here.client.home.root) as client:
        cost = (await client.quote(data_of("0", SIZE))).cost
        for name in "012":
            (tmp_path / name).write_bytes(data_of(name, SIZE))
        puts = [client.put(tmp_path / name, max_cost=limit) for name, limit in zip("012", (1, cost, cost), strict=True)]
        refused, *stored = await asyncio.gather(*puts, return_exceptions=True)
        assert isinstance(refused, InputError) and all(0 < each.cost <= cost for each in stored)
        assert len({at.segment_id for at in here.client.catalog.lookup([parse_cid(x.content) for x in stored]).values()}) == 1
        with spending_limit(2 * cost):
            assert sum(isinstance(each, OverLimit) for each in await photos(here, "abc")) == 1
        assert len(await client.list()) == 4


@pytest.mark.parametrize(("step", "stored"), [((Put, "run_pack"), 2), ((pack_publishing, "spread_manifest"), 1)])
async def test_a_failed_pack_is_replaced_by_single_puts_and_paid_once(tmp_path, monkeypatch, step, stored):
    async def fail(owner, *_):
        if isinstance(owner, Put):
            raise UnavailableError("planted")
        return []  # no holder keeps the pack's manifest

    async with world(tmp_path) as here:
        alone = await here.put("alone", USUAL, SIZE)
        monkeypatch.setattr(*step, fail)
        results = await photos(here, "ab")
        assert len(segments(here, results)) == stored
        for name, result in zip("ab", results, strict=True):
            assert await here.read(result.content) == data_of(name, SIZE)
            assert 0.9 < result.payment.total / alone.payment.total < 1.1


async def test_a_pack_that_fails_after_its_payment_is_reused_by_the_next_attempt(tmp_path, monkeypatch):
    async def fail(*_):
        raise UnavailableError("planted")

    async with world(tmp_path) as here:
        monkeypatch.setattr(PackPublishing, "publish", fail)
        assert [each.message for each in await photos(here, "ab")] == ["planted"] * 2
        assert [(each.sent_bytes, each.payment.total) for each in await photos(here, "ab")] == [(0, 0)] * 2
