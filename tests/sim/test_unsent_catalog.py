"""A change that the catalog on the network lacks is no success, and a program that stays open sends it by itself."""

import asyncio
from unittest.mock import patch

import pytest

from dds import Client
from dds.apps.cli.common import exits
from dds.client.replicated.heads.heads import Heads
from dds.client.stores.catalog.schedule import RETRY_S_MAX
from dds.client.stores.catalog.sync import UNPAID, UNSENT
from dds.client.stores.packs import InternalPacks
from dds.primitives.errors import PeerUnreachable, UnavailableError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_get_all import get_all
from tests.sim.test_working_keys import back_up
from tests.support.virtual_time import play

PHOTO = bytes(range(256)) * 400  # too large for a post
YEAR_MS = 365 * 86_400_000


def no_updates():
    return patch.object(Heads, "update", side_effect=UnavailableError("too few holders answer"))


async def names_in_a_new_home(it):
    listing = await it.dds(await it.users.restore(it.owner), "list")
    return {row["name"] for row in listing["contents"]}


async def commands_fail_until_the_catalog_has_their_change(world):
    it, _ = await begin(world)
    folder = it.users.write({"old": PHOTO, "new": PHOTO[::-1]}, "photos")
    await it.dds(it.home, "put", folder / "old", "--yes")
    with no_updates():
        said = await say(it, "put", folder / "new", "--yes", status=exits.UNAVAILABLE)
        assert UNSENT in said and "dds catalog sync" in said and "bafk" in said
        assert UNSENT in await say(it, "rm", "old", "--yes", status=exits.UNAVAILABLE)
        assert UNSENT not in await say(it, "renew", "new", "--yes"), "a script would repeat it, and pay twice"
        await say(it, "list")
    assert await names_in_a_new_home(it) == {"old"}
    await say(it, "catalog sync")
    assert await names_in_a_new_home(it) == {"new"}


async def a_client_sends_its_changes_within_seconds_and_after_an_outage(world):
    async def script():
        async with Client(it.home.home.root) as client:
            await client.put(PHOTO, name="first", max_cost="1")
            await asyncio.sleep(10)
            with no_updates():
                await client.put(PHOTO[::-1], name="second", max_cost="1")
                await asyncio.sleep(600)
                await look.put({"first"})
                await look.join()
            await asyncio.sleep(RETRY_S_MAX + 10)
            await look.put({"first", "second"})
            await look.join()

    it, _ = await begin(world)
    look = asyncio.Queue()
    running = asyncio.ensure_future(world.embed(it.home, "script").call(script()))
    for _ in range(2):
        expected = await look.get()
        assert await names_in_a_new_home(it) == expected
        look.task_done()
    await running


async def closing_a_client_fails_unless_it_has_failed_already(world):
    async def script():
        with pytest.raises(UnavailableError, match=UNSENT):
            async with Client(it.home.home.root) as client:
                await client.put(PHOTO, name="first", max_cost="1")
        with pytest.raises(KeyError):
            await fail_after_a_put()

    async def fail_after_a_put():
        async with Client(it.home.home.root) as client:
            await client.put(PHOTO[::-1], name="second", max_cost="1")
            raise KeyError

    it, _ = await begin(world)
    with no_updates():
        await world.embed(it.home, "script").call(script())
    await say(it, "catalog sync")
    assert await names_in_a_new_home(it) == {"first", "second"}


async def a_client_sends_a_backup_whose_failure_was_handled(world):
    async def script():
        async with Client(it.home.home.root) as client:
            with no_updates(), pytest.raises(UnavailableError, match="no other home can find it"):
                await client.backup(folder, max_cost="1")
            await asyncio.sleep(10)

    it, _ = await begin(world)
    folder = it.users.write({"photo": PHOTO}, "photos")
    await world.embed(it.home, "script").call(script())
    assert await names_in_a_new_home(it) == {folder.name}


async def the_next_client_sends_what_a_killed_one_has_left(world):
    async def killed():
        async with Client(it.home.home.root) as client:
            await client.put(PHOTO, name="photo", private=True, max_cost="1")
            await wait()

    async def restarted():
        async with Client(it.home.home.root):
            await asyncio.sleep(10)
            await wait()

    async def wait():
        is_waiting.set()
        await asyncio.Event().wait()

    it, me = await begin(world)
    await me.put("removed", PHOTO[::-1])
    await me.rm("removed")
    for script, expected in (killed, set()), (restarted, {"photo"}):
        is_waiting = asyncio.Event()
        program = world.embed(it.home, "worker")
        program.process.create_task(script())
        await is_waiting.wait()
        program.process.end()
        assert await names_in_a_new_home(it) == expected
        _, _, files = await get_all(it, home=await it.users.restore(it.owner), out=script.__name__)
        assert [(path.split("/")[0], raw) for path, raw in files.items()] == [("objects" if expected else "unlisted", PHOTO)]


async def an_unlisted_put_outlives_a_change_of_keys(world):
    async def killed():
        async with Client(it.home.home.root) as client:
            await client.put(PHOTO, name="photo", private=True, max_cost="1")
            is_stored.set()
            await asyncio.Event().wait()

    it, me = await begin(world)
    await me.put("listed", b"listed")
    backup, is_stored = await back_up(it), asyncio.Event()
    program = world.embed(it.home, "worker")
    program.process.create_task(killed())
    await is_stored.wait()
    program.process.end()
    new = await it.users.restore(it.owner)
    await it.dds(new, "key protect --name main --yes", *backup)
    result, _, files = await get_all(it, home=new)
    assert [*files.values()] == [b"listed"] and "pass --backup" in str(result["uncertain"])
    _, _, files = await get_all(it, *backup, home=new)
    assert {*files.values()} == {b"listed", PHOTO}
    world.power_off(world.ledger)
    assert (await get_all(it, *backup, home=new))[2] == files, "silence does not move it to earlier/"


async def the_ledger_goes_away_before_the_catalog_is_extended(world):
    def no_extension():
        return patch.object(InternalPacks, "prepay", side_effect=PeerUnreachable("the ledger does not answer", peer="host"))

    async def script():
        async with Client(it.home.home.root) as client:
            with no_extension():
                await client.put(PHOTO[::-1], name="second", term="9y", max_cost="1")
                await asyncio.sleep(10)
            await asyncio.sleep(30)
            with Catalog(it.home.home.catalog_file) as catalog:
                ends_ms = [each.ends_ms for each in SyncState(catalog.database).own().values()]
            assert min(ends_ms) > world.now_ms() + 9 * YEAR_MS

    it, _ = await begin(world, 3)
    folder = it.users.write({"short": PHOTO[1:], "long": PHOTO}, "photos")
    await it.dds(it.home, "put", folder / "short", "--yes")
    with no_extension():
        assert UNPAID in await say(it, "put", folder / "long", "--term", "5y", "--yes", status=exits.UNAVAILABLE)
        await say(it, "catalog sync", status=exits.UNAVAILABLE)
    await world.embed(it.home, "script").call(script())


@pytest.mark.parametrize(
    "story",
    [
        the_ledger_goes_away_before_the_catalog_is_extended,
        commands_fail_until_the_catalog_has_their_change,
        a_client_sends_its_changes_within_seconds_and_after_an_outage,
        closing_a_client_fails_unless_it_has_failed_already,
        a_client_sends_a_backup_whose_failure_was_handled,
        the_next_client_sends_what_a_killed_one_has_left,
        an_unlisted_put_outlives_a_change_of_keys,
    ],
)
def test_unsent_catalog(story, tmp_path):
    play(story, tmp_path)
