"""Puts that reuse segments while some nodes are offline."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from dds.client.results import PutOptions
from dds.client.session import open_client
from tests.integration.client.test_catalog_sync import album, home_on
from tests.support.network.paid_network import paid_network


@pytest.mark.parametrize("from_other_home", [False, True])
async def test_an_update_reuses_a_segment_with_an_offline_holder_and_says_so(tmp_path: Path, from_other_home: bool) -> None:
    async with paid_network(tmp_path, 7) as paid, open_client(home_on(paid, "a")) as a, open_client(home_on(paid, "b")) as b:
        first = await a.put(album(tmp_path / "album", 1, 2, 3))
        await a.catalog_sync.sync()
        await b.refresh_catalog()
        (segment,) = a.catalog.terms.needs()[first.content]
        holders = [paid.nodes[each.node] for each in paid.segment(segment).assignments]
        await holders[0].stop()
        client = b if from_other_home else a
        second = await client.put(album(tmp_path / "album", 4))
        assert second.reused_bytes >= 90_000 and second.nines < first.nines
        assert second.losses_survived == second.parity == (await client.stat(second.content)).losses_survived == 3
        assert any("1 reused segment are absent" in note for note in second.notes)
        for holder in holders[1:4]:
            await holder.stop()
        await client.get(second.content, tmp_path / "copy")
        assert (tmp_path / "copy/1.jpg").read_bytes() == (tmp_path / "album/1.jpg").read_bytes()


@pytest.mark.parametrize(("m", "offline", "survived"), [(1, 1, 1), (2, 1, 1), (2, 2, 2)])
async def test_a_segment_is_reused_only_while_it_survives_a_loss(tmp_path: Path, m: int, offline: int, survived: int) -> None:
    async with paid_network(tmp_path, 5) as paid:
        source, options = album(tmp_path / "album", 1), PutOptions("custom", 1, m)
        await paid.put(source, options)
        for node in [each for each in paid.nodes if each.store.segments_after(b"", 1)][:offline]:
            await node.stop()
        again = await paid.put(source, options)
        assert (again.parity, again.nodes, bool(again.sent_bytes)) == (survived, survived + 1, survived == m)


async def test_a_default_that_narrows_or_widens_sends_nothing_again(tmp_path: Path) -> None:
    narrow, wide = PutOptions("standard", by_default=True), PutOptions("wide", 12, 8, by_default=True)
    async with paid_network(tmp_path, 20) as paid, open_client(home_on(paid, "a")) as client:
        for seed, (before, after) in enumerate([(wide, narrow), (narrow, wide)]):
            data = Random(seed).randbytes(1_200_000)
            await client.put(io.BytesIO(data), before)
            (tmp_path / "file").write_bytes(data)
            again = await client.put(tmp_path / "file", after)
            assert (again.sent_bytes, again.parity) == (0, 6)
        assert any("stays at 10+6" in note for note in again.notes)
        named = await client.put(tmp_path / "file", replace(wide, class_name="custom", by_default=False))
        assert named.sent_bytes and named.parity == 8
