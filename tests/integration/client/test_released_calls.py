"""Calls in the form of earlier releases still do their jobs."""

import subprocess
import sys
from contextlib import closing

import pytest
from dds.apps.cli.get import default_name
from dds.apps.cli.session import printable
from dds.client.catalog.packs import Packs
from dds.client.catalog.schedule import Batching
from dds.client.find.providers import ProviderSearch
from dds.client.heads.anchors import Anchors
from dds.client.log.posting import Posting
from dds.client.log.posts import Posts
from dds.client.log.routing import PostRouting
from dds.client.move.upgrade import small_contents
from dds.client.storing import Storing
from dds.runtime.tiering import names_segment
from dds.storage.fragment_files import FragmentFiles
from dds.storage.image import build_image

from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.journal import Journal
from dds.client.buckets.terms import Terms
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.ledger_host.cluster.comet_sidecar import CometSidecar
from dds.ledger_host.cluster.nats_sidecar import NatsSidecar
from dds.node.anchored import FIRST_SYNC_MS, AnchorKeeper
from dds.primitives._forwarding import or_released
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.keyfile import load_key
from dds.storage.node_state.head_store import HeadStore
from dds.transport.client import PeerClient
from dds.wire.providers import content_key
from tests.integration.client.test_posts import LOGGED, world
from tests.integration.ledger_host.test_ledger_members import IDS, LedgerHome, ledger  # noqa: F401 - a fixture
from tests.integration.node.test_provider_hints import POST, indexed
from tests.support.network import node_sites
from tests.support.network.bucket_kit import everything, machine, put
from tests.support.patience import HANG_S
from tests.support.storage.store_kit import open_store


def agree(offer):
    return True


def file_of(directory, name):
    (directory / name).write_text(name)
    return directory / name


async def test_posts_are_explained_and_put(tmp_path):
    async with world(tmp_path) as here:
        client, changes, first = here.client, [], file_of(tmp_path, "first")
        network, catalog, storing = client.network, client.catalog, client.storing
        posts = Posts(network, catalog, client.logs, client.catalog_sync, storing, lambda: changes.append(1))
        routing = PostRouting(network, catalog, client.home, lambda: posts)
        assert await posts.posting.anchor_ends_ms() == 0
        explained = await Storing.explain(storing, first, LOGGED, post=await routing.explaining(LOGGED))
        assert "append log" in str(explained.notes)
        logged = await storing.put(first, LOGGED, agree, None, agree, b"", await routing.putting(LOGGED))
        assert logged.class_name == "log" and changes and await posts.posting.anchor_ends_ms() > network.now_ms()
        posts.posting.forget_term()
        assert posts.term.paid_until_ms == 0

        posting, second = Posting(network, catalog, posts.log, posts.pack, lambda: None), file_of(tmp_path, "second")
        options = (await storing.choose(second, LOGGED)).options
        desk, plain = storing.payment(options, agree), await storing.explain(second, LOGGED, None)
        assert "append log" in str((await posting.explain(second, options, desk, plain, may_pay=False)).notes)
        other = await posting.put(second, options, desk, agree, None, may_pay=False)
        assert await routing.logged() == {logged.content, other.content}

        stored = await storing.put(file_of(tmp_path, "third"), LOGGED, agree, None, agree, b"", post=None)
        assert stored.content in [note.cid for note in small_contents(catalog)]
        found, (row,) = await Reading(network, stored.content).segments()
        assert names_segment(found, row) and names_segment(found.manifest, row.segment_id)


async def test_providers_are_found(tmp_path):
    async with indexed(tmp_path, 3) as nodes, node_sites.reader(nodes) as network:
        await network.announce(POST, [nodes[0].node_id])
        search = ProviderSearch(content_key(POST), network.client, network._directory, network.connections)
        await search.finish()
        assert search.manifest_holders() == [nodes[0].node_id]


async def test_an_anchor_is_stored_as_a_file_and_kept_paid(tmp_path):
    async with world(tmp_path) as here:
        client = here.client
        packs, key = client.catalog_sync._packs, client.catalog_sync._key
        await Anchors(client.network, client.catalog, client.home.spool_dir, packs).keep(key, PutOptions(), None)
        long = await client.put(file_of(tmp_path, "long"), PutOptions(term="300d"))
        assert (await client.stat(key.anchor.content)).paid_until_ms < long.payment.until_ms
        await Packs.keep_paid(packs)
        assert (await client.stat(key.anchor.content)).paid_until_ms >= long.payment.until_ms


async def test_buckets_are_read_followed_and_checkpointed(tmp_path):
    async with world(tmp_path) as here:
        async with machine(here.paid, "writer") as (client, store):
            await store.create_bucket("media")
            stored, journal = await put(store, "key", b"0123456789"), store._journal
            assert [each async for each in store._bodies.read(stored.extents, 2, 5)] == [b"234"]
            with closing(BucketIndex(tmp_path)) as index:
                reader = Journal(client, journal.key, index)
                reader.follow(reader.root_of(journal._log.note), (await journal._log.salvage()).records, journal.end)
                assert reader.root == journal.root and index.count_bodies() == 1
            await Checkpoints(store._index, journal, store._packs, store._bodies, store._layers).make()
            assert journal.root.layers and journal.start < journal.end
            await journal.truncate(journal.end, journal.root, stamp=store._index.stamp)
            assert journal._log.start == journal.end
            assert await Terms(client, journal.key, PutOptions()).shortfall([]) is None
        async with machine(here.paid, "successor") as (_, store):
            assert await everything(store) == {"key": b"0123456789"}


async def test_changes_are_batched_without_a_home():
    runs = []

    async def sync():
        runs.append(1)

    batching = Batching(sync)
    batching.changed()
    batching.changed()
    await batching.finish()
    assert runs == [1]


async def test_an_anchor_keeper_drops_what_its_store_lacks(tmp_path):
    class Keeper(AnchorKeeper):
        _may_be_anchor = _quorum = _catch_up = _is_handed_over = None

    with open_store(tmp_path / "store") as store, closing(HeadStore(tmp_path)) as queue:
        queue.schedule(bytes(32), FIRST_SYNC_MS)
        assert await Keeper(queue, store, lambda: 0).sync_due() == FIRST_SYNC_MS
        await Keeper(queue=queue, store=store, clock_ms=lambda: FIRST_SYNC_MS).sync_due()
        assert queue.first_due(1) == []


@pytest.mark.parametrize(("engine", "kind"), [("nats", NatsSidecar), ("abci", CometSidecar)])
def test_a_sidecar_is_made_from_files_and_sets_its_store_aside(ledger, tmp_path, engine, kind):  # noqa: F811 - the fixture
    peers = [f"--peer={ledger(at, 'prepare', '--advertise', f'host{at}.test:4100')['ledger']}" for at in range(1, 4)]
    ledger(0, "init", "--network", "net", "--fund", f"{IDS[0]}=5", "--engine", engine, "--advertise", "host0.test:4100", *peers)
    files = LedgerHome(tmp_path / "0/ledger")
    key = load_key(files.key_file)
    sidecar = kind(files, key, PeerClient(key, network="net"))
    files.store_file.write_bytes(b"history")
    sidecar.set_store_aside()
    assert sidecar.own.node_id == key.public and not files.store_file.exists()


def test_small_functions_take_their_old_arguments(tmp_path):
    assert default_name(root=POST, inner="a/b") == printable(name="b") == "b"
    with open_store(tmp_path / "store") as store:
        files = next(each for each in vars(store).values() if isinstance(each, FragmentFiles))
        assert b"fragment" in files.path(files.write(build_image(b"fragment"))).read_bytes()
    assert build_image(data=b"fragment").root == build_image(b"fragment").root
    code = "from dds.api.ending import at_end; at_end(lambda: print('closed'))"
    assert subprocess.check_output([sys.executable, "-c", code], timeout=HANG_S) == b"closed\n"


def test_a_type_error_within_a_function_is_not_taken_for_an_old_call():
    with pytest.raises(TypeError, match="concat"):
        or_released("functions:build_image")(lambda data: data + "")(b"fragment")
