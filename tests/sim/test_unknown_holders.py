"""Holders that deny their shares or do not answer cost no data without the owner's word. Real programs, in virtual time."""

from unittest.mock import patch

import pytest

from dds import Client
from dds.client.buckets.store import open_store
from dds.client.discovery.survival import segment_survival
from dds.client.objects.recovery import Recovering
from dds.client.results import PutOptions
from dds.ledger.records import SEGMENTS
from dds.primitives.errors import UnavailableError
from dds.protocol.lookup import Presence
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.buckets import LABEL_ENDING
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data, page_of, wait_days
from tests.support.virtual_time import play

NARROW = ("--class", "custom", "-k", 2, "-m", 1)
BRIEF = PutOptions(term="2d", class_name="custom", k=2, m=1)


async def in_session(it, work):
    async def run():
        async with Client(it.home.home.root) as client:
            return await work(client._opened()[0])

    return await it.world.embed(it.home, "session").call(run())


async def expire(it):
    for each in (await it.dds(it.home, "contract list"))["contracts"]:
        await it.world.dds(it.home, "contract withdraw", each["contract"], "all")
    await wait_days(it.world, 5)


async def holders_of(client, key):
    entry = await client.ledger().find(SEGMENTS, key.anchor.segment)
    return [each.node for each in entry.assignments]


async def audited_holders_deny_their_shares(world):
    async def presences(client):
        segments = {at for each in client.catalog.terms.needs().values() for at in each}
        return {(await segment_survival(client.network, at)).presence for at in segments}

    it, me = await begin(world)
    await me.put("photo", data(1))
    await world.pass_epochs(4)  # until the first verdict
    assert await in_session(it, presences) == {Presence.PRESENT}
    holding = FragmentStore.holding
    FragmentStore.holding = lambda store, segments: holding(store, [bytes(32) for _ in segments])
    assert await in_session(it, presences) == {Presence.UNKNOWN}


async def an_expired_site_has_dead_holders(world):
    async def presence(client):
        return (await client.heads.look_up(client.heads.key("blog.site").name)).presence

    it, _ = await begin(world, 7, renews=False)
    await it.dds(it.home, "catalog off")
    assert await in_session(it, presence) is Presence.ABSENT
    site = await publish(it, 1, "--term", "2d", *NARROW)
    holders = await in_session(it, lambda client: holders_of(client, client.heads.key("blog.site")))
    await expire(it)
    assert await in_session(it, presence) is Presence.PRESENT
    for number in holders:
        world.power_off(it.ledger.host(number))
    assert await in_session(it, presence) is Presence.UNKNOWN
    folder = it.users.write({"index.html": data(2)}, "again")
    assert "--give-up-unreachable" in await say(it, "publish", folder, "--name", "blog", *NARROW, "--yes", status=4)
    await publish(it, 2, *NARROW, "--give-up-unreachable")
    assert await page_of(it, site) == data(2)


async def an_expired_log_cannot_be_revived(world):
    def key(client):
        return client.logs.key(DEFAULT_STORE + LABEL_ENDING, ROOM_BYTES)

    async def write(client):
        async with open_store(client, options=BRIEF, upkeep=False) as store:
            await store.create_bucket("media")
        return await holders_of(client, key(client))

    async def no_receipts(*_):
        return {}

    async def refused(client):
        with pytest.raises(UnavailableError, match="cannot be revived yet"):
            await client.logs.keep(key(client), BRIEF)

    async def unanswered(client):
        assert (await client.logs.look_up(key(client))).presence is Presence.UNKNOWN
        with pytest.raises(UnavailableError, match="holders do not answer"):
            await client.logs.keep(key(client), BRIEF)

    it, _ = await begin(world, 7, renews=False)
    await it.dds(it.home, "catalog off")
    holders = await in_session(it, write)
    await expire(it)
    with patch.object(Recovering, "_bodies", no_receipts):
        await in_session(it, refused)
    for number in holders:
        world.power_off(it.ledger.host(number))
    await in_session(it, unanswered)
    for words in (["s3 list"], ["s3 repair", *NARROW, "--yes"]):
        assert "--give-up-unreachable" in await say(it, *words, status=4)
    await say(it, "s3 repair", *NARROW, "--yes", "--give-up-unreachable")
    await in_session(it, write)


@pytest.mark.parametrize(
    "story", [audited_holders_deny_their_shares, an_expired_site_has_dead_holders, an_expired_log_cannot_be_revived]
)
def test_what_may_still_exist_is_unknown(story, tmp_path):
    play(story, tmp_path)
