"""A repeated put is quoted for what is missing, on the real programs in virtual time."""

import asyncio
from random import Random

import pytest

from dds.apps.cli.content import put as put_command
from dds.client.payment.put_payment import PutPayment
from dds.client.write.dedup import Reuse
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.errors import LinkDown
from dds.primitives.ids import account_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.storage.trees.source import compute_cid
from harness.sim.tester.world import DAY_S
from tests.sim.test_own_terms import balance
from tests.sim.test_second_put import watch
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PHOTO_BYTES = 400_000


class Album:
    """Ten photos, and the quotes of the last command without the catalog's part."""

    @classmethod
    async def create(cls, world, **network):
        self = cls()
        self.it = await village(world, 4, with_content=False, **network, renews=False)
        self.folder = self.it.users.write({f"{at}.jpg": Random(at).randbytes(PHOTO_BYTES) for at in range(10)}, "photos")
        self.quotes = []
        self.on_quote = lambda: None
        lines = put_command.quote_lines

        def noting(offer):
            self.quotes.append(offer.total - offer.for_catalog)
            self.on_quote()
            return lines(offer)

        put_command.quote_lines = noting  # each play has a process of its own
        return self

    def add(self, name):
        (self.folder / name).write_bytes(Random(name).randbytes(PHOTO_BYTES))

    async def put(self, *options, command="put", quotes=1):
        """Return the last quote."""
        self.quotes.clear()
        self.done = await self.it.dds(self.it.home, command, self.folder, *options, "--yes")
        paid = self.done.get("stored", self.done)["payment"]
        assert len(self.quotes) == quotes
        assert paid["rent"] + paid["fee"] + paid["reserve"] <= sum(self.quotes)
        return self.quotes[-1]

    async def read_back(self):
        out = self.it.users.write({}, "out")
        await self.it.dds(self.it.home, "get", self.done.get("link") or self.done["content"], "-o", out)
        assert compute_cid(out) == compute_cid(self.folder)


async def money_for_one_photo_is_enough(world, **network):
    album = await Album.create(world, **network)
    reads = watch(album.folder / "0.jpg")
    whole = await album.put()
    assert await album.put() < whole // 100
    gift = format_tokens(await balance(album.it) - whole // 8).split()[0].replace(",", "")
    await album.it.dds(album.it.home, "wallet send", account_text(SigningKey(bytes(32)).public), gift, "--yes")
    album.add("new.jpg")
    assert await album.put() < whole // 8
    assert sum(reads) < 1.1 * PHOTO_BYTES
    await album.read_back()


async def extensions_and_expired_data_are_quoted(world):
    album = await Album.create(world)
    whole = await album.put()
    await world.leap(10 * DAY_S)
    assert whole // 4 < await album.put() < whole // 2
    await world.leap(400 * DAY_S)
    assert await album.put() > 0.9 * whole
    await album.read_back()


async def an_explained_quote_holds_in_the_next_epoch(world):
    album = await Album.create(world)
    whole = await album.put()
    offer = (await album.it.dds(album.it.home, "put", album.folder, "--explain"))["offer"]
    explained = sum(offer["quote"][part] for part in ("rent", "fee", "reserve")) - offer["for_catalog"]
    await world.leap(3600)
    assert await album.put() <= explained < whole // 50


async def a_namesake_is_read_once(world):
    album = await Album.create(world)
    await album.put()
    album.folder = album.it.users.write({f"{album.folder.name}/a.jpg": bytes(PHOTO_BYTES)}, "other") / album.folder.name
    reads = watch(album.folder / "a.jpg")
    await album.put()
    assert sum(reads) < 1.1 * PHOTO_BYTES


async def a_rebuilt_site_pays_for_its_changes(world):
    album = await Album.create(world)
    whole = await album.put("--name", "blog", command="publish")
    for each in album.folder.iterdir():
        each.write_bytes(each.read_bytes())
    album.add("new.jpg")
    assert await album.put("--name", "blog", command="publish") < whole // 4
    await album.read_back()


async def old_versions_are_still_repacked_within_the_quote(world):
    album = await Album.create(world)
    for number in range(7):
        album.add(f"new-{number}.jpg")
        await album.put("--name", "blog", "--keep", "1", command="publish")
    assert album.done["stored"]["segments"] <= 5


async def private_content_is_recognized(world):
    album = await Album.create(world)
    whole = await album.put("--private")
    assert await album.put("--private") < whole // 100
    await album.read_back()


async def a_resumed_put_pays_for_the_rest(world):
    async def reserve(payment, *args):
        await asyncio.sleep(5)
        if payment.spent.segments:
            raise LinkDown("the network is unreachable")
        return await working(payment, *args)

    SegmentBuilder.__init__.__kwdefaults__["stripes_max"] = 2
    album = await Album.create(world)
    working = PutPayment.reserve
    PutPayment.reserve = reserve
    assert not (await world.dds(album.it.home, "put", album.folder, "--yes")).ok
    PutPayment.reserve = working
    whole = album.quotes[-1]
    assert await album.put() < 0.85 * whole
    await album.read_back()


async def data_lost_after_the_quote_is_quoted_again(world):
    album = await Album.create(world)
    whole = await album.put()
    Reuse._is_strong = lambda *args: False
    assert await album.put(quotes=2) > 0.9 * whole
    await album.read_back()


async def a_source_that_keeps_changing_is_quoted_in_full(world):
    album = await Album.create(world)
    whole = await album.put()
    album.on_quote = lambda: album.add(f"{len(album.quotes)}.jpg")
    assert await album.put(quotes=3) > 0.9 * whole
    await album.read_back()


@pytest.mark.parametrize(
    "story",
    [
        money_for_one_photo_is_enough,
        extensions_and_expired_data_are_quoted,
        an_explained_quote_holds_in_the_next_epoch,
        a_namesake_is_read_once,
        a_rebuilt_site_pays_for_its_changes,
        old_versions_are_still_repacked_within_the_quote,
        private_content_is_recognized,
        a_resumed_put_pays_for_the_rest,
        data_lost_after_the_quote_is_quoted_again,
        a_source_that_keeps_changing_is_quoted_in_full,
    ],
)
def test_only_what_is_missing_is_quoted(story, tmp_path):
    play(story, tmp_path)
