"""A post keeps the date that it was promised, and packing stays within the posts' quotes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.stores.posts import posting
from dds.ledger.records import contract_id
from dds.ledger_client.spending import spending_limit
from dds.primitives.cid import CID
from dds.primitives.errors import OverLimit
from dds.protocol.post_terms import post_end_ms
from dds.protocol.terms import DAY_MS
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.wire.posts import QuotedTerm
from tests.integration.client.test_posts import LOGGED, World, classes, data_of, world
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR


async def days(here: World) -> dict[str, int]:
    rows = (await here.client.contents(health=False)).contents
    return {row.name: (row.paid_until_ms - BEGAN_MS) // DAY_MS for row in rows if row.name != "posts.log"}


async def quoted_post(here: World, name: str, usual_days: int = 30) -> tuple[CID, int]:
    """Returns the post and its quote."""
    home, offers, path = here.client.home, [], here.paid.directory / name
    path.write_bytes(data_of(name))
    StandingTerms(home.terms_dir).note(contract_id(CREATOR.public, "small-2-3"), 24 * usual_days)
    async with open_client(home) as client:
        result = await client.put(path, LOGGED, confirm=lambda offer: offers.append(offer) is None)
    assert result.class_name == "log"
    return result.content, offers[-1].total


async def test_each_post_keeps_its_own_date_and_pays_for_no_other(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        await here.put("renewed")
        await here.client.renew([await here.client.posts.anchor()], "3000d")
        terms = [("a", 30), ("b", 30), ("again", 300), ("again", 10), ("brief", 10)]
        posts = [await quoted_post(here, *each) for each in terms]
        assert ((await here.client.stat(posts[3][0])).paid_until_ms - BEGAN_MS) // DAY_MS == 300
        promised = {"renewed": 3030, "a": 30, "b": 30, "again": 300, "brief": 10}
        assert await days(here) == promised
        assert 0 < await here.client.posts.pack() <= sum(quote for _, quote in posts)
        assert await days(here) == promised and "log" not in (await classes(here.client)).values()


async def test_a_post_of_an_older_release_keeps_the_anchors_date(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(tmp_path) as here:
        await here.client.posting.prepare(LOGGED)
        await here.client.renew([await here.client.posts.anchor()], "300d")
        with monkeypatch.context() as older:
            older.setattr(posting, "QuotedTerm", lambda epochs, cost_max: None)
            await here.put("old")
        await asyncio.gather(here.put("old"), here.put("new"))
        assert await days(here) == {"old": 331, "new": 30}
        await here.client.pack()
        assert await days(here) == {"old": 331, "new": 30}


async def test_bytes_that_are_a_post_and_an_object_have_the_later_date(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        await here.put("short")
        await here.put("short", PutOptions(term="2d"))
        assert await days(here) == {"short": 30}

        set_catalog_mode(home := here.home("other"), CatalogMode.ON)
        async with open_client(home) as other:
            await here.put("long", PutOptions(term="300d"), by=other)
            await other.catalog_sync.sync()
        assert {(await here.put(name)).class_name for name in ("long", "beside")} == {"log"}
        set_catalog_mode(here.client.home, CatalogMode.ON)
        await here.client.pack()
        assert await days(here) == {"short": 30, "long": 300, "beside": 30}


@pytest.mark.parametrize("way_out", ["waiting", "renewing", "compacting"])
async def test_packing_pays_no_price_rise_unasked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way_out: str) -> None:
    async with world(tmp_path) as here:
        client, offers = here.client, []
        await client.posting.prepare(LOGGED)
        monkeypatch.setattr(posting, "QuotedTerm", lambda epochs, cost: QuotedTerm(epochs, cost * 3 // 4))  # it was cheaper
        (post, quote), height = await quoted_post(here, "a", usual_days=1), here.height
        with pytest.raises(OverLimit, match="more than their quotes"):
            await client.pack()
        with pytest.raises(OverLimit), spending_limit(1):
            await client.renew([post], "1d")
        assert here.height == height and await here.read(post) == data_of("a")
        if way_out == "waiting":
            await here.paid.pass_epochs(8)
            assert 0 < await client.posts.pack() <= quote * 3 // 4
            assert await days(here) == {"a": 1}
        elif way_out == "compacting":
            assert (await client.compact(confirm=lambda plan: offers.append(plan) is None)).packed == 1
            assert 0 < offers[0].total <= quote // 4 and await days(here) == {"a": 1}
        else:
            await client.renew([post], "1d", confirm=lambda offer: offers.append(offer) is None)
            assert 0 < offers[0].total <= quote // 4 and await days(here) == {"a": 2}


@pytest.mark.parametrize(("now_ms", "end_ms"), [(0, 40), (39, 40), (40, 70), (75, 90), (200, 90)])
def test_a_post_that_outlives_its_term_begins_another_up_to_the_anchors_end(now_ms: int, end_ms: int) -> None:
    assert post_end_ms(10, 40, anchor_ms=90, now_ms=now_ms, has_own_term=True) == end_ms
