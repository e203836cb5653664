"""A partial import never takes blocks away, whoever makes it, and is never called healthy."""

from __future__ import annotations

import io
import random
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from dds.apps.cli.content import audit
from dds.apps.cli.content.stat import describe
from dds.client.maintenance.audit.content import audit_content
from dds.client.objects.adoption import find_foreign
from dds.client.results import PutOptions, PutResult
from dds.client.session import ClientSession
from dds.content.car import car_header, car_section
from dds.node.keep.service import NodeService
from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import InputError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.storage.client_state.catalog import Catalog
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions
from dds.transport.routes import Request, Response
from dds.wire.api import CommitRequest
from tests.e2e.sample_share import CREATOR, make_share
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, Site, reader, sites
from tests.support.storage.store_kit import open_store

OPTIONS = PutOptions(class_name="custom", k=2, m=1, dedup="home")
FILES = {name: random.Random(name).randbytes(size) for name, size in (("a", 5000), ("b", 3000), ("c", 9000))}
OTHER = SigningKey(b"\x02" * 32)


@dataclass
class World:
    nodes: list[Site]
    directory: Path

    @property
    def source(self) -> Path:
        return self.directory / "m"

    @asynccontextmanager
    async def home(self, name: str, key: SigningKey = PUBLISHER) -> AsyncIterator[ClientSession]:
        home = Home.open(self.directory / name)
        write_client_config(home.config_file, ClientConfig(NETWORK))
        async with reader(self.nodes, key) as network:
            with Catalog(home.catalog_file) as catalog:
                yield ClientSession(network, catalog, home)

    async def import_only(self, client: ClientSession, names: str) -> PutResult:
        """The root of the directory and these files, as a gateway gives them for a path."""
        blocks: dict[CID, bytes] = {}
        root = build_dag(self.source, SourceOptions(), lambda block, _: blocks.update({block.cid: block.data})).root.cid
        kept = [root, *(cid_of(FILES[name]) for name in names)]
        car = self.directory / "part.car"
        car.write_bytes(car_header([root]) + b"".join(car_section(cid, blocks[cid]) for cid in kept))
        async with aclosing(client.import_car(car, OPTIONS, partial=True)) as roots:
            return (await anext(roots)).result


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    (tmp_path / "m").mkdir()
    for name, data in FILES.items():
        (tmp_path / "m" / name).write_bytes(data)
    async with sites(tmp_path, 3) as nodes:
        yield World(nodes, tmp_path)


async def read(client: ClientSession, content: CID, name: str) -> bytes:
    out = io.BytesIO()
    await client.get(content, out, path=name)
    return out.getvalue()


async def health(client: ClientSession) -> list[str]:
    return [row.health for row in (await client.contents()).contents]


async def test_importing_a_part_of_what_this_home_stores_changes_nothing(world: World) -> None:
    async with world.home("home") as client, world.home("reader", OTHER) as stranger:
        (world.source / "b").unlink()
        await client.put(world.source, OPTIONS)
        (world.source / "b").write_bytes(FILES["b"])
        whole = await client.put(world.source, OPTIONS)
        result = await world.import_only(client, "b")
        assert await read(stranger, whole.content, "a") == await read(client, whole.content, "a") == FILES["a"]
        assert (result.content, result.dag_bytes, result.sent_bytes) == (whole.content, whole.dag_bytes, 0)
        assert await health(client) == ["healthy", "healthy"]
        async with world.home("restored") as restored:
            with pytest.raises(InputError, match="would make them unreadable"):
                await world.import_only(restored, "b")
        for node in world.nodes:
            node.store.drop_manifests(whole.content)
        with pytest.raises(UnavailableError, match="must not replace it"):
            await world.import_only(client, "b")


async def test_a_part_is_called_partial_and_only_grows(world: World) -> None:
    async with world.home("home") as client:
        content = (await world.import_only(client, "b")).content
        assert await health(client) == ["partial"]
        audited = await client.audit(content)
        assert audited.partial and audit.lines(audited)[0].startswith("the stored part is proven")
        with closing(Catalog(Home(world.directory / "home").catalog_file)) as catalog:
            catalog.care.note_partial(content, None)  # as an older release left it
        assert any(line.startswith("PARTIAL") for line in describe(await client.stat(content), verbose=False))
        assert await health(client) == ["partial"]
        with pytest.raises(InputError, match="would make them unreadable"):
            await world.import_only(client, "c")  # larger, and without b
        await world.import_only(client, "bc")
        assert [await read(client, content, name) for name in "bc"] == [FILES["b"], FILES["c"]]
        await client.put(world.source, OPTIONS)
        assert await health(client) == ["healthy"] and not (await client.stat(content)).partial


@pytest.mark.parametrize("is_older_node", [False, True])
async def test_another_publishers_newer_part_does_not_hide_the_whole(
    world: World, monkeypatch: pytest.MonkeyPatch, is_older_node: bool
) -> None:
    if is_older_node:  # it answers with the newest first
        monkeypatch.setattr("dds.storage.fragments.reader.covered_bytes", lambda raw: 0)
    async with world.home("home") as client, world.home("other", OTHER) as other, world.home("third", CREATOR) as third:
        content = (await client.put(world.source, OPTIONS)).content
        await world.import_only(other, "b")
        first, _ = map(own_manifest, max((node.store.manifests(content) for node in world.nodes), key=len))
        assert first.publisher == (OTHER if is_older_node else PUBLISHER).public
        stat = await third.stat(content)
        assert (stat.publisher, stat.partial) == (PUBLISHER.public, False)
        assert (await audit_content(third.network, None, content)).publisher == PUBLISHER.public
        with Catalog(world.directory / "catalog.sqlite") as catalog:
            assert (await find_foreign(third.network, catalog, content)).manifest.publisher == PUBLISHER.public
        assert await read(third, content, "a") == FILES["a"]


def test_a_node_keeps_the_larger_manifest_while_it_holds_what_that_names(tmp_path: Path) -> None:
    first, second = (make_share(1000, k=1, m=2, network=NETWORK, seed=seed) for seed in (1, 2))
    whole = own_manifest(first.manifest)
    smaller = replace(own_manifest(second.manifest), content=whole.content, dag_bytes=whole.dag_bytes - 1, created_ms=1 << 50)
    part = smaller.sign(CREATOR, NETWORK)
    with open_store(tmp_path / "store") as store:
        service = NodeService(store, OTHER, NETWORK)

        def commit(share, manifest: bytes) -> bool | None:
            request = CommitRequest(share.upload, 0, share.encoding, list(share.held_by(0).values()), manifest)
            return service.commit(NodeID(CREATOR.public), request).manifest_kept

        assert commit(first, first.manifest) and not commit(second, part) and not service.keep_manifest(part)[1]
        store.release(first.record.segment_id, 0)
        assert service.keep_manifest(part)[1]
        store.restore((first.record.segment_id, first.record.root(), 0))
        assert service.keep_manifest(first.manifest)[1], "though it is older"
        assert store.manifests(whole.content) == [first.manifest]


async def test_get_and_open_both_report_the_missing_fragments_of_a_part(world: World) -> None:
    """The home's catalog is the first source, and the search for a manifest of the part then fails."""

    async def lost(request: Request) -> Response:
        raise NotFoundError("no such fragment")

    async with world.home("own") as client:
        await client.put(world.source, OPTIONS)
        for node in world.nodes:
            node.lies["GET", "/v1/fragments/{root}"] = node.lies["POST", "/v1/read"] = lost
        with pytest.raises(NotEnoughFragments):
            await client.open(cid_of(FILES["c"]))
        with pytest.raises(NotEnoughFragments):
            await client.get(cid_of(FILES["c"]), io.BytesIO())
