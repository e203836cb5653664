"""Whole contents that lost fragments and manifests: repaired by the home that put them, and by anybody else."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.contents import Repair
from dds.client.maintenance.repair.results import RepairResult
from dds.client.results import Progress
from dds.primitives.cid import CID
from dds.primitives.keys import SigningKey
from dds.storage.client_state.catalog import Catalog
from tests.integration.client.test_mend import OPTIONS, K, M, holders, lose, read
from tests.support.network.node_sites import Site, holders_of, put, reader, sites

STRANGER = SigningKey(b"\x02" * 32)


async def repair(network: Network, home: Path, *contents: CID) -> RepairResult:
    with Catalog(home / "catalog.sqlite") as catalog:
        return await Repair(network, catalog, None).run(contents)


def segment_of(home: Path, content: CID) -> bytes:
    with Catalog(home / "catalog.sqlite") as catalog:
        (segment,) = catalog.terms.needs()[content]
        return segment


async def stored(network: Network, directory: Path, *sizes: int) -> list[CID]:
    found = []
    for size in sizes:
        source = directory / f"file-{size}"
        source.write_bytes(random.Random(size).randbytes(size))
        found.append((await put(network, directory / "home", source, OPTIONS)).content)
    return found


def keepers(nodes: Sequence[Site], content: CID) -> int:
    return len(holders_of(nodes, content))


async def test_a_home_repairs_its_contents_and_knows_the_new_holders(tmp_path: Path) -> None:
    async with sites(tmp_path, 14) as nodes, reader(nodes) as network:
        large, small = await stored(network, tmp_path, 3_500_000, 300)
        segment = segment_of(tmp_path / "home", large)
        left = await lose(nodes, segment, 0, 1, 2)
        async with reader(left) as other:
            told = list[Progress]()
            with Catalog(tmp_path / "home" / "catalog.sqlite") as catalog:
                result = await Repair(other, catalog, None, told.append).run([large, small])
            assert told[-1] == Progress("repairing", result.written_bytes, result.written_bytes)
            first, second = result.contents
            assert (first.state, first.name, first.made, first.live, first.needed) == ("repaired", "file-3500000", 3, 6, K)
            assert second.state in ("whole", "repaired") and result.segments == 2 and result.hopeless == 0
            assert result.written_bytes == sum(each.written_bytes for each in result.new_holders) > 0
            assert keepers(left, large) == 6
            with Catalog(tmp_path / "home" / "catalog.sqlite") as catalog:
                noted, found = catalog.segment(segment), holders(left, segment)
                assert noted is not None and list(noted.holders) == [found[index][0].node_id for index in range(6)]
                assert catalog.care.looks()[large].live == 6
            again = await repair(other, tmp_path / "home", large, small)
            assert [row.state for row in again.contents] == ["whole", "whole"] and not again.read_bytes


async def test_every_holder_is_replaced_one_after_the_other_while_readers_read(tmp_path: Path) -> None:
    async with sites(tmp_path, 2 * (K + M)) as nodes, reader(nodes) as network, reader(nodes, STRANGER) as stranger:
        (content,) = await stored(network, tmp_path, 300_000)
        segment, data = segment_of(tmp_path / "home", content), (tmp_path / "file-300000").read_bytes()
        first, left = holders(nodes, segment), nodes
        for index in range(K + M):
            left = await lose(left, segment, index)
            repairing = repair(network, tmp_path / "home", content)
            result, got = await asyncio.gather(repairing, read(stranger, content, tmp_path / "out"))
            assert (result.contents[0].state, result.contents[0].made) == ("repaired", 1) and got == data
        assert not any(node in left for (node,) in first.values())
        async with reader(left, STRANGER) as newcomer:
            assert await read(newcomer, content, tmp_path / "out") == data


async def test_a_manifest_that_no_node_has_any_more_is_given_to_them_again(tmp_path: Path) -> None:
    async with sites(tmp_path, 8) as nodes, reader(nodes) as network:
        (content,) = await stored(network, tmp_path, 100_000)
        for node in holders_of(nodes, content):
            node.store.index.db.execute("DELETE FROM manifests")
        assert not keepers(nodes, content)
        result = await repair(network, tmp_path / "home", content)
        assert result.contents[0].state == "whole" and keepers(nodes, content) == M + 1
        assert await read(network, content, tmp_path / "out") == (tmp_path / "file-100000").read_bytes()


async def test_anybody_repairs_what_he_can_read_and_is_told_of_what_he_cannot(tmp_path: Path) -> None:
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        content, other = await stored(network, tmp_path, 100_000, 200_000)
        left = await lose(nodes, segment_of(tmp_path / "home", content), 1, 4)
        async with reader(left, STRANGER) as stranger:
            result = await repair(stranger, tmp_path / "elsewhere", content)
            assert (result.contents[0].state, result.contents[0].made) == ("repaired", 2)
        remaining = [node for node in left if not node.store.holding([segment_of(tmp_path / "home", other)])[0]]
        async with reader(remaining, STRANGER) as stranger:
            (row,) = (await repair(stranger, tmp_path / "elsewhere", other)).contents
            assert row.state == "unknown" and row.problem
            (row,) = (await repair(stranger, tmp_path / "home", other)).contents
            assert row.state == "hopeless" and row.problem == f"{K} fragments are needed but only 0 are available" and row.hint
