"""An heir finds its objects whatever a thief has signed, and then owns them like any other: in virtual time."""

import asyncio
from dataclasses import replace
from random import Random
from unittest.mock import patch

from dds.client.discovery import resolver
from dds.client.discovery.annotations import manifests_at
from dds.client.discovery.holders import registered_holders
from dds.client.keys import sites
from dds.client.keys.succession import Succession
from dds.client.maintenance import rebuilding
from dds.client.objects.home_terms import all_contents
from dds.client.objects.withdrawing import Withdrawal
from dds.client.read import sources
from dds.client.session import open_client
from dds.client.transfer.manifest import takes_manifest
from dds.client.write.publishing import Publishing
from dds.gateway.publishers import Publishers
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import account_text, id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.keyfile import load_or_create_key
from dds.wire.ledger import Loss, ReportLoss
from harness.sim.tester.changes import EXIT_S, Changes
from harness.sim.tester.theft import manifests
from tests.sim.test_carrying_over import begin
from tests.sim.test_erasure import is_readable
from tests.sim.test_own_terms import days
from tests.sim.test_restore import data, now, wait_days
from tests.sim.test_working_keys import back_up, protect
from tests.support.virtual_time import play


async def with_client(world, host, work):
    async def run():
        async with open_client(host.home) as client:
            return await work(client)

    return await world.embed(host, "library").call(run())


async def served(it, stored, nodes=None):
    def ask(client):
        return manifests_at(client.network, parse_cid(stored["content"]), nodes or client.network.storing_nodes())

    return [*(await with_client(it.world, it.home, ask)).values()]


async def put_folder(it, files, name, *options):
    return await it.dds(it.home, "put", it.users.write(files, name), "--term", "1y", *options, "--yes")


async def an_heir_works_with_what_it_got(world):
    it, me = await begin(world)
    backup = await back_up(it)
    names = "photo", "secret", "removed", "erased", "pending"
    stored = {name: await me.put(name, data(name), "--term", "1y") for name in names}
    first = await put_folder(it, {"a": data(1), "b": data(2)}, "first")
    second = await put_folder(it, {"a": data(1), "c": data(3)}, "second")
    await it.dds(it.home, "index", second["content"])
    part = {"content": cid_text(cid_of(data(1)))}
    posts = [await me.put(f"post{each}", data(each, 900), "--append-log") for each in range(3)]
    await with_client(world, it.home, lambda client: client.posts.pack())
    assert [len(await served(it, each)) for each in posts] == [1, 1, 1], "a holder has missed the truncation"
    await me.rm("removed")
    await me.rm("erased", "--erase")
    with patch.object(Withdrawal, "run", side_effect=UnavailableError("the link is down")):
        await world.dds(it.home, "rm pending --erase --yes")
    assert await served(it, stored["pending"])
    await it.dds(it.home, "key protect", *backup, "--yes")
    assert [await served(it, stored[each]) for each in ("pending", "erased")] == [[], []]
    assert [each.publisher for each in await served(it, posts[1])] == [it.home.home.identity().public]
    again = await put_folder(it, {"photo": data("photo")}, "album")
    assert (again["reused_bytes"], again["reused_from_others_bytes"]) == (200_000, 0)
    for each in stored["secret"], posts[0], first:
        assert not (await me.rm(each["content"], "--erase"))["staying"]
        assert not await served(it, each)
    await it.dds(it.home, "restore removed --yes")
    await it.dds(it.home, "restore erased --erased --yes")
    await world.next_epoch()
    await replace_a_holder(it, *await served(it, stored["photo"]))
    assert not await served(it, stored["secret"])
    for command in "compact --purge --yes", "repair photo", "catalog check":
        await it.dds(it.home, command)
    await wait_days(world, 20)
    assert [await me.get(each) for each in ("photo", "removed", "erased")] == [*map(data, ("photo", "removed", "erased"))]
    assert [await is_readable(world, it, each["content"]) for each in (second, part, posts[1], posts[0])] == [1, 1, 1, 0]
    checks = (await world.dds(it.home, "doctor")).results[0]["checks"]
    assert [each["grade"] for each in checks if each["name"] == "releases"] == ["ok"], checks


async def replace_a_holder(it, manifest):
    node = manifest.body.segments[0].holders[0]

    async def is_replaced(client):
        holders = dict(await registered_holders(client.network, manifest.body.segments[0].segment_id))
        return len(holders) == len(manifest.body.segments[0].holders) and node not in holders.values()

    await Changes(it.users, None).grow(1)
    (host,) = (each for each in it.world.nodes if load_or_create_key(each.home.node.key_file).public == node)
    await it.dds(host, "node leave --no-wait --yes")
    await asyncio.sleep(3 * EXIT_S)
    await it.world.pass_epochs(1)
    it.world.power_off(host)
    assert await with_client(it.world, it.home, is_replaced)


def test_an_heir_erases_reuses_repacks_and_restores(tmp_path):
    play(an_heir_works_with_what_it_got, tmp_path)


async def every_manifest_is_forged(world):
    it, me = await begin(world, renews=False)
    root = account_text(it.home.home.identity().public)
    photo = await me.put("photo", data(1), "--term", "1y")
    album = await put_folder(it, {"a": data(1), "b": data(2, 1_200_000)}, "album")
    backup = await protect(it)
    thief = it.home
    await world.next_epoch()
    last = await me.put("last", data(3), "--term", "1y")  # which no restore point has
    true = [(await served(it, each))[0] for each in (photo, album, last)]
    await world.next_epoch()
    since = await now(world)

    async def forge(client):
        await manifests.attack(client, [each.cid for each in all_contents(client.catalog)], Random(0))

    await with_client(world, thief, forge)
    assert not await is_readable(world, it, album["content"])
    await replace_a_holder(it, true[0])
    await wait_days(world, 12)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    await with_client(world, thief, lambda client: manifests.attack(client, [true[0].content], Random(1)))
    for stored, before in zip((photo, album, last), true, strict=True):
        (after,) = [each for each in await served(it, stored) if each.publisher == it.home.home.identity().public]
        assert await served(it, stored, after.body.segments[0].holders) == [after]  # others hold only the thief's copy
        assert essence(after) == essence(before)
        assert await is_readable(world, it, stored["content"])
        assert 340 < await days(it, stored) < 365

    async def is_listed(client):
        keys = it.home.home.identity().public, thief.home.identity().public
        lists = [Publishers(client.network, [each], None) for each in (root, account_text(keys[1]))]
        return [await each.have(cid_of(b"new"), {key}) for each in lists for key in keys]

    assert await with_client(world, world.founder, is_listed) == [True, False, True, False]
    (own,) = [each for each in await served(it, photo) if each.publisher == it.home.home.identity().public]
    await me.rm("photo", "--erase")
    assert not await served(it, photo, own.body.segments[0].holders)
    assert not await is_readable(world, it, photo["content"])


def essence(manifest):
    bodies = [([row.segment_id for row in each.segments], each.runs) for each in (manifest.body, manifest.meta)]
    return replace(manifest, publisher=b"", chunker="", created_ms=0, body=bodies[0], meta=bodies[1])


def test_a_revocation_rebuilds_the_manifests_that_a_thief_has_destroyed(tmp_path):
    play(every_manifest_is_forged, tmp_path)


async def put_with_sections(it):
    publish = Publishing.publish

    def in_sections(self, built):
        self.inline_body_bytes_max = 1
        return publish(self, built)

    files = {"a": data(1, 2_500_000), "d/b": data(2, 100), "d/c": data(2, 100), "empty": b""}
    with patch.object(Publishing, "publish", in_sections):
        return await put_folder(it, files, "tree", "--preserve-mode")


async def a_large_tree_is_rebuilt(world):
    it, _ = await begin(world)
    (true,) = await served(it, await put_with_sections(it))

    async def rebuild(client):
        estate = Succession(client.network.key, client, client, None).estate
        await estate.read_history()
        await estate.load(estate.early)
        found, _ = await rebuilding.Rebuilding(estate, true.content, estate.early, (), True).run(is_partial=False)
        return found, estate.unverified_bytes

    with patch.object(rebuilding, "INLINE_BODY_BYTES_MAX", 1):
        found, read_bytes = await with_client(world, it.home, rebuild)
    assert true.sections
    assert essence(found) == essence(true)
    assert read_bytes < 2000


def test_rebuilding_finds_the_sections_and_reads_no_chunk(tmp_path):
    play(a_large_tree_is_rebuilt, tmp_path)


async def a_rebuilt_body_would_fit_without_sections(world):
    it, _ = await begin(world, 3)
    (true,) = await served(it, stored := await put_with_sections(it))
    backup = await protect(it)
    await world.next_epoch()
    await it.dds(it.home, "key revoke laptop --since", await now(world), *backup, "--yes")
    (found,) = await served(it, stored)
    assert true.sections and essence(found) == essence(true)
    (report,) = (await world.dds(it.home, "catalog check")).results
    assert id_text(true.meta.segments[0].segment_id) not in report["unused"]


def test_an_heir_keeps_using_the_sections_that_it_pays_for(tmp_path):
    play(a_rebuilt_body_would_fit_without_sections, tmp_path)


async def each_holder_gets_another_forgery(world):
    it, me = await begin(world)
    photo = await me.put("photo", data(1))
    (true,) = await served(it, photo)

    async def forge(client):
        network = client.network
        other = SigningKey(bytes(32))
        for at, node in enumerate(true.body.segments[0].holders):
            forged = replace(true, content_bytes=0, created_ms=true.created_ms + 1 + at)
            assert await takes_manifest(network, node, forged.sign(network.key, network.name))
            assert await takes_manifest(network, node, replace(true, publisher=other.public).sign(other, network.name))

    await with_client(world, it.home, forge)
    with patch.object(sources, "MANIFESTS_TRIED_MAX", 3), patch.object(resolver, "EARLY_PER_PUBLISHER_MAX", 1):  # for 4 nodes
        assert await is_readable(world, it, photo["content"])


def test_one_publisher_cannot_use_up_a_readers_attempts(tmp_path):
    play(each_holder_gets_another_forgery, tmp_path)


async def a_lost_share_is_not_repaired_yet(world):
    it, _ = await begin(world, 3, renews=False)
    stored = await put_folder(it, {"a": data(1, 300_000)}, "tree", "--segment")
    (manifest,) = await served(it, stored)
    backup = await back_up(it)
    (row,) = manifest.body.segments
    key = load_or_create_key(world.nodes[2].home.node.key_file)
    it.faults.blame([world.nodes[2]])

    async def report(client):
        await client.ledger().submit(key, ReportLoss((Loss(row.segment_id, row.holders.index(key.public)),)))
        return len(await registered_holders(client.network, row.segment_id))

    assert await with_client(world, it.home, report) == 2
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    assert await days(it, stored)


def test_a_share_without_a_holder_does_not_hold_up_a_succession(tmp_path):
    play(a_lost_share_is_not_repaired_yet, tmp_path)


async def a_succession_is_interrupted_after_it_has_packed_the_posts(world):
    it, me = await begin(world, 3)
    backup = await back_up(it)
    post = await me.put("post", data(1, 900), "--append-log")
    with patch.object(sites, "hand_over", side_effect=UnavailableError("the link is down")):
        assert not (await world.dds(it.home, "key protect", *backup, "--yes")).ok
    await it.dds(it.home, "key protect", *backup, "--yes")
    await it.dds(it.home, "rm post --erase --yes")
    assert not await served(it, post)


def test_a_repeated_succession_leaves_no_unknown_pin(tmp_path):
    play(a_succession_is_interrupted_after_it_has_packed_the_posts, tmp_path)
