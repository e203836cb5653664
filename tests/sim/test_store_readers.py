"""The readers of the catalog, posts and sites, used by a stranger who is given the key: on real nodes in virtual time."""

from dds.client.replicated.log.replay import listings
from dds.client.session import open_client
from dds.client.sites.reading import site_at, site_at_point
from dds.client.stores.catalog import sync
from dds.client.stores.catalog.reading import LABEL, CatalogReader
from dds.client.stores.posts.reading import read_posts
from dds.primitives.cid import parse_cid
from dds.primitives.errors import FormatError, NotFoundError, UnavailableError
from dds.wire.catalog import OBJECT_KEY, encode
from tests.sim.test_carrying_over import begin
from tests.sim.test_node_names import node_id
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data
from tests.support.virtual_time import play


async def script(world, host, work):
    async def run():
        async with open_client(host.home) as client:
            return await work(client)

    return await world.embed(host, "script").call(run())


def errors(gaps):
    return [type(each.error) for each in gaps]


async def a_stranger_reads_while_holders_go(world):
    async def keys(client):
        return client.heads.key(LABEL), client.posts.log.key

    async def read(client):
        return [
            await CatalogReader(catalog_key, client.heads, client.catalog_sync._packs.read_from).at_head(),
            await read_posts(client.logs, posts_key),
            await site_at(client.heads, site["address"].removeprefix("/ipns/"), "blog"),
        ]

    def stranger(name):
        world.connect(host := world.new_host(name))
        return host

    it, me = await begin(world, 5)
    site = await publish(it, 1)
    await me.put("note", data(2, 900), "--append-log")
    version = parse_cid(site["content"])
    catalog_key, posts_key = await script(world, it.home, keys)

    async def with_the_post(client):
        answers = await listings((await client.logs.look_up(posts_key)).certain(), thorough=True)
        return {node for node, replica in answers.items() if replica.listing}

    keeping = await script(world, it.home, with_the_post)
    assert len(keeping) == 4, "a write goes to m + 1 holders"
    last = next(host for host in world.nodes if node_id(host) in keeping)

    async def absent(client):
        return [await client.catalog_sync.reader.at_head(), await read_posts(client.logs, client.posts.log.key)]

    catalog, posts = await script(world, stranger("empty"), absent)
    assert (catalog.certain(), posts.certain().posts, catalog.needs, posts.needs) == (None, [], {}, {})
    for down, is_certain in ([], True), ([world.ledger], True), ([host for host in world.nodes if host is not last], False):
        for host in down:
            world.power_off(host)
        catalog, posts, blog = states = await script(world, stranger(f"reader-{len(down)}"), read)
        assert OBJECT_KEY + version in catalog.value and catalog_key.anchor.content in catalog.needs
        assert [each.entry.name for each in posts.value.posts] == ["note"] and [*posts.needs] == [posts_key.anchor.content]
        assert blog.value.live == version and [*blog.needs] == [version, *blog.value.anchors], blog
        assert not any(each.unreadable for each in states), states
        assert (not catalog.doubts, not blog.doubts) == (is_certain, is_certain), states
        assert bool(posts.doubts) == (posts.value.confirmed is None) == bool(down), posts

    async def read_too_late(client):
        world.power_off(last)
        return await read(client)

    for state in await script(world, stranger("too-late"), read_too_late):
        assert state.unreadable and not state.doubts and NotFoundError not in errors(state.unreadable), state


async def garbage_hides_only_itself(world):
    async def spoil_and_read(client):
        async def without_packs(content, holders):
            raise UnavailableError("no holder answers")

        reader = client.catalog_sync.reader
        packs = (await reader.root()).certain().packs
        forged = await reader.at_point(encode(((photo, b""), *((each.content, b"") for each in packs))))
        assert [isinstance(each.error, FormatError) for each in forged.unreadable] == [True]
        assert OBJECT_KEY + photo in forged.value
        assert [*forged.needs] == [each.content for each in packs]  # a revocation releases these
        assert errors((await reader.at_point(b"garbage")).unreadable) == [FormatError]
        assert errors(site_at_point(b"garbage", "blog").unreadable) == [FormatError]
        partial = await CatalogReader(client.heads.key(LABEL), client.heads, without_packs).at_head()
        assert len(partial.unreadable) == len(packs) and partial.needs.keys() > forged.needs.keys()

        await (await client.posts.log.open()).append(b"garbage")
        posts = await read_posts(client.logs, client.posts.log.key)
        assert [each.entry.name for each in posts.value.posts] == ["note"]
        assert [isinstance(each.error, FormatError) for each in posts.unreadable] == [True]

    it, me = await begin(world)
    sync.NOTE_BYTES_MAX = 0  # every change of the catalog makes a pack
    photo = parse_cid((await me.put("photo", data(1)))["content"])
    await me.put("note", data(2, 900), "--append-log")
    await script(world, it.home, spoil_and_read)


def test_a_reader_tells_absent_certain_doubtful_and_unreadable_apart(tmp_path):
    play(a_stranger_reads_while_holders_go, tmp_path)


def test_a_reader_reports_garbage_and_reads_the_rest(tmp_path):
    play(garbage_hides_only_itself, tmp_path)
