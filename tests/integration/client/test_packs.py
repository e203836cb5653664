"""Packed posts share one manifest, and each remains an object of its own."""

import asyncio
from dataclasses import replace

import pytest

from dds import Client, Compacted
from dds.api import incoming
from dds.apps.cli.content.renew import quote_lines
from dds.client.read.fetcher import Fetcher
from dds.client.read.handles import ContentHandles
from dds.client.replicated.log.writer import Log
from dds.client.transfer import manifest as publishing
from dds.client.transfer.manifest import takes_manifest
from dds.node.keep.manifest_exchange import file_all
from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.node.keep.service import NodeService
from dds.node.node import open_node
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.errors import ContentRefused, InputError, NotFoundError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB
from dds.storage.fragments.manifest_anchors import anchored
from dds.storage.homes.home import NodeConfig, NodeHome, write_node_config
from dds.storage.node_state.denylist import DenylistFile
from dds.wire.api import CommitRequest
from dds.wire.manifest import Body, SegmentRow, open_manifest
from dds.wire.pack_manifest import pack_manifest
from dds.wire.providers import content_key
from tests.e2e.sample_share import CREATOR as AUTHOR
from tests.e2e.sample_share import make_share
from tests.integration.client.test_compaction import collect_garbage
from tests.integration.client.test_posts import data_of, world
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK, stopped_ledger
from tests.support.network.edge_kit import edge_site, reader_near
from tests.support.network.node_sites import reader


async def packed_posts(here, count, size=2000):
    """Returns their bytes by ContentID, their segment and its holders."""
    posts = {(await here.put(str(n), size=size)).content: data_of(str(n), size) for n in range(count)}
    await here.client.pack()
    (segment,) = {place.segment_id for place in here.client.catalog.lookup(list(posts)).values()}
    return posts, segment, [node for node in here.paid.nodes if node.store.holding([segment])[0]]


async def test_a_pack_has_one_manifest_and_its_other_posts_cost_a_reader_one_request(tmp_path, monkeypatch):
    async with world(tmp_path) as here:
        posts, segment, holders = await packed_posts(here, 12, 9000)
        for node in holders:
            assert len(anchored(node.store, segment)) == 1
            assert set(posts) < set(node.store.contents_between(b"", b"\xff", 100))
            for content in posts:
                reply = node.service.content(content)
                assert reply.manifests == [here.client.catalog.care.manifest(content)] and not reply.inline
        assert {row.health for row in (await here.client.contents()).contents} == {"healthy"}

        async def requests_to_read(content):
            before = here.stranger.network.client.total().requests
            assert await (await here.stranger.open(content)).read(0, None) == posts[content]
            return here.stranger.network.client.total().requests - before

        first, second, *others, last = posts
        indexes, load = [], Fetcher.index
        monkeypatch.setattr(Fetcher, "index", lambda *args: indexes.append(1) or load(*args))
        await asyncio.gather(requests_to_read(first), requests_to_read(second))
        assert len(indexes) == 1
        assert min([await requests_to_read(each) for each in others]) == 1  # a slow node adds a hedge

        known = here.stranger._contents.kept.packs._packs[segment]
        known.shunned.update(node.node_id for node in here.paid.nodes)  # as when its former holders have deleted it
        assert await requests_to_read(last) > 1


async def test_a_purge_takes_a_removed_post_off_the_nodes_and_keeps_the_rest_of_its_pack(tmp_path, monkeypatch):
    async with world(tmp_path) as here, Client(here.client.home.root) as client:
        posts, segment, _ = await packed_posts(here, 9)
        removed, *kept = posts
        assert await client.compact(purge=True) == Compacted(0, 0, 0, 0, 0, [], [])
        offers = []
        await here.client.renew([removed], "60d", confirm=lambda offer: offers.append(offer) or True)
        assert "which belongs to 8 other objects" in quote_lines(offers[0])[-1]

        await client.remove(cid_text(removed))
        assert not (await client.compact()).segments
        with pytest.raises(InputError, match="compacting it costs"):
            await client.compact(purge=True, max_cost=1)
        with monkeypatch.context() as patch:
            patch.setattr(publishing, "takes_manifest", lambda *_: asyncio.sleep(0, False))
            assert (await client.compact(purge=True, max_cost="1")).problems
        assert "not finished" in (await here.client.compact(purge=True, dry_run=True)).notes[0]
        assert await client.compact(purge=True) == Compacted(0, 1, 0, 0, 0, [], [])
        assert await client.compact(purge=True) == Compacted(0, 0, 0, 0, 0, [], [])

        assert segment not in collect_garbage(here.paid)
        assert [await here.read(each) for each in kept] == [posts[each] for each in kept]
        with pytest.raises(UnavailableError):
            await here.read(removed)

        await client.remove(cid_text(kept[0]))
        here.client.catalog.care.note_manifest(kept[1], b"")  # as for an object that another home has packed
        (note,) = (await client.compact(purge=True)).notes
        assert "dds catalog sync" in note, "without a shared catalog, the other home may need any block"
        assert (await here.client.compact(purge=True, only_home=True)).released == 1
        collect_garbage(here.paid)
        assert [await here.read(each) for each in kept[1:]] == [posts[each] for each in kept[1:]]


async def test_a_moved_pack_gives_way_to_the_manifest_behind_an_edge_too(tmp_path):
    async with world(tmp_path) as here, edge_site(here.paid.nodes, tmp_path / "edge") as edge:
        posts, segment, _ = await packed_posts(here, 6)
        first, *_, last = posts
        async with reader_near(here.paid.nodes, edge) as network:
            handles = ContentHandles(network, lambda content: ())
            assert await handles.of(first).block(first) == posts[first]
            handles.kept.packs._packs[segment].shunned.update(node.node_id for node in here.paid.nodes)
            assert await handles.of(last).block(last) == posts[last]
            await handles.close()


async def test_members_follow_their_pack_and_yield_to_a_later_manifest(tmp_path):
    async with world(tmp_path) as here:
        (denied, compacted, other), segment, (node, peer, *_) = await packed_posts(here, 3)
        (pack,) = anchored(node.store, segment)
        raw = node.store.manifest_of(pack.cid, pack.publisher)
        node.store.drop_manifests(pack.cid)
        await file_all(node.store)
        with pytest.raises(NotFoundError):
            node.service.content(other)
        assert not node.store.contents_between(other, other, 1)

        node.service._refused = DenylistFile(tmp_path / "denier")
        (tmp_path / "denier").mkdir(exist_ok=True)
        node.service._refused.add([cid_text(denied)])
        with pytest.raises(ContentRefused):
            node.service.keep_manifest(raw, CREATOR.public)
        assert node.service.keep_manifest(raw, peer.node_id)[1]  # as after a repair
        assert node.service.content(other).manifests == peer.service.content(other).manifests
        with pytest.raises(ContentRefused):
            node.service.content(denied)

        old = open_manifest(node.service.content(compacted).manifests[0], NETWORK)
        elsewhere = Body((SegmentRow(SegmentID(bytes(32)), ()),), old.body.runs)
        later = replace(old, created_ms=old.created_ms + 1, body=elsewhere).sign(CREATOR, NETWORK)
        assert node.service.keep_manifest(later)[1]
        keeper = ManifestKeeper(node.store, None)
        assert [await keeper.look_through() for _ in range(2)] == [0, 0]
        assert node.service.content(compacted).manifests[0] == later


async def test_puts_that_find_the_log_full_wait_for_one_packing_and_share_the_next_batch(tmp_path, monkeypatch):
    async with world(tmp_path) as here, Client(here.client.home.root) as client:
        await here.put("pays for the log")
        await client.put(b"opens it", max_cost="1")
        batches, write = [], Log._write_batch
        monkeypatch.setattr(Log, "_write_batch", lambda log, records: batches.append(len(records)) or write(log, records))
        posts = [data_of(str(number), 60_000) for number in range(24)]
        stored = await asyncio.gather(*(client.put(post, max_cost="1") for post in posts))
        assert batches == [17, 7]
        assert sum("the log was full" in note for each in stored for note in each.notes) == 1
        assert [await here.read(parse_cid(each.content)) for each in stored[15:19]] == posts[15:19]


async def test_bytes_reach_an_open_log_without_a_file_under_the_same_checks(tmp_path, monkeypatch):
    async with world(tmp_path) as here, Client(here.client.home.root) as client:
        await here.put("opens the log")
        with pytest.raises(InputError) as refused:
            await client.put("Hello, world", max_cost="1")
        assert "text.encode()" in refused.value.hint
        await client.put(b"secret", name="diary", private=True, max_cost="1")
        with pytest.raises(InputError, match="was private"):
            await client.put(b"public", name="diary", max_cost="1")
        quote = await client.quote(b"post 0")
        monkeypatch.delattr(incoming, "make_scratch")
        for wrong in ({"max_cost": 0}, {"name": "a/b"}, {"name": "x" * 256}):
            with pytest.raises(InputError):
                await client.put(b"refused", **{"max_cost": "1", **wrong})
        stored = await asyncio.gather(*(client.put(b"post %d" % n, name=str(n), max_cost=quote.cost) for n in range(4)))
        assert [await here.read(parse_cid(each.content)) for each in stored] == [b"post %d" % n for n in range(4)]
        assert {row.name for row in await client.list()} == {"opens the log", "diary", "posts.log", *"0123"}


async def test_a_node_lists_members_at_once_only_if_their_publisher_did_not_bring_the_pack(tmp_path, monkeypatch):
    (home := NodeHome(tmp_path / "node")).root.mkdir()
    write_node_config(home.config_file, config := NodeConfig("node", NETWORK, capacity_bytes=GIB, ledger=stopped_ledger()))
    share, news = make_share(100, k=1, m=1, network=NETWORK), []
    member = open_manifest(share.manifest, NETWORK)
    raw = pack_manifest([(member, share.manifest)]).sign(AUTHOR, NETWORK)
    async with open_node(config, home) as node:
        NodeService(node.store, CREATOR, NETWORK).commit(
            AUTHOR.public, CommitRequest(share.upload, 0, share.encoding, [*share.held_by(0).values()], None)
        )
        monkeypatch.setattr("dds.node.peers.provider_lists.ListSender.changed", lambda _, key, turn=None: news.append(key))
        for sender, listed in ((AUTHOR, []), (SigningKey(bytes(32)), [content_key(member.content)])):
            async with reader([], sender) as network:
                network.learn([node.peers.own_record()])
                assert await takes_manifest(network, node.peers.table.own_id, raw)
            assert news == listed
