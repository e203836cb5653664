"""The default class on large networks: real nodes and ledger in this process."""

from __future__ import annotations

import io
from pathlib import Path
from random import Random

from dds.client.buckets.store import open_store
from dds.client.payment.offers import Offer
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.sites.sites import publish
from dds.primitives.cid import CID
from dds.primitives.units import KIB, MIB
from dds.wire.ledger import SetAsk
from tests.integration.node.test_sealed_content import connect
from tests.support.network.bucket_kit import ROOM_BYTES, chunks, noise
from tests.support.network.paid_network import paid_network


def file_of(directory: Path, size: int) -> Path:
    path = directory / f"{size}.bin"
    path.write_bytes(Random(size).randbytes(size))
    return path


async def test_on_70_nodes_every_put_has_nine_nines_and_a_large_one_survives_20_losses(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 70) as paid:
        connect(paid)
        price = paid.desk.replica.params.price_start
        for node in paid.nodes:  # from empty to full
            await paid.ledger.submit(node.key, SetAsk(node.number, price + price * node.number // 69, 1 << 40, 8_766))
        await paid.pass_epochs(1)
        large = file_of(tmp_path, 2 * MIB)
        async with open_client(paid.desk.home) as client:
            put = await client.put(large)
            assert (put.class_name, put.nodes, put.parity) == ("wide", 50, 20) and put.encoded_bytes < 1.7 * 2 * MIB
            others = [
                await client.put(file_of(tmp_path, 100)),
                await client.put(io.BytesIO(Random(1).randbytes(100 * KIB))),
                await client.put(file_of(tmp_path, 200), PutOptions(log=True)),
            ]
            assert [(each.class_name, each.nodes) for each in others] == [("wide", 11), ("wide", 20), ("log", 11)]
            await client.pack([others[-1].content])
            stats = [await client.stat(each.content) for each in (put, *others)]
            assert all((each.nines or 0) >= 9 for each in (put, *others, *stats))
            assert stats[0].nines == put.nines and stats[-1].class_name == "wide"
            assert abs(others[2].nines - others[1].nines) <= 0.1  # a post is no safer than its anchor of 10+10

            part = await client.put(io.BytesIO(large.read_bytes()[: 256 * KIB]))
            assert (await client.put(large)).sent_bytes == 0, part.notes
            assert (await client.put(file_of(tmp_path, MIB), PutOptions(class_name="standard"))).nodes == 16

            (site := tmp_path / "site").mkdir()
            file_of(site, MIB + 2)
            version = (await publish(client, site, "blog")).stored
            assert version is not None and (version.nodes, version.parity) == (50, 20)
            async with open_store(client, room_bytes=ROOM_BYTES) as store:
                await store.create_bucket("media", {})
                await store.put("media", "film", await store.receive(chunks(noise("film", MIB))))
                pack = await client.stat(CID(store.piece(store.head("media", "film").extents[0].piece).pack))
            assert [(each.k, each.n) for each in pack.segments] == [(30, 50)]
            for each in client.catalog.named("*"):  # anchors too; one file was put in class standard
                assert each.name == f"{MIB}.bin" or ((await client.stat(each.cid)).nines or 0) >= 9, each.name

            for node in paid.nodes[::5]:  # a region, and the ledger does not know yet
                await node.stop()
            assert (await client.put(file_of(tmp_path, MIB + 1))).nodes == 50

            holders = {holder.node for holder in stats[0].segments[0].holders}
            for node in [node for node in paid.nodes if node.number % 5 and node.node_id in holders][:10]:
                await node.stop()
            await client.get(put.content, tmp_path / "copy")
            assert (tmp_path / "copy").read_bytes() == large.read_bytes()
            weakened = await client.stat(put.content)
            assert weakened.losses_survived == 0 and (weakened.nines or 0) < 1


async def test_a_put_that_finds_too_few_nodes_is_stored_narrower_and_says_so(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 25) as paid:
        connect(paid)

        async def put(size: int) -> tuple[str, int, bool]:
            quotes: list[Offer] = []

            def confirm(offer: Offer) -> bool:
                quotes.append(offer)
                return True

            async with open_client(paid.desk.home) as client:
                done = await client.put(file_of(tmp_path, size), confirm=confirm)
            told = quotes[-1].narrowed
            return done.class_name, done.nodes, told in done.notes and f"a full segment has {done.nines} nines" in told

        async def ask(price: int, term_epochs_max: int) -> None:
            for node in paid.nodes[:6]:
                await paid.ledger.submit(node.key, SetAsk(node.number, price, 1 << 40, term_epochs_max))

        price = paid.desk.replica.params.price_start
        assert await put(MIB) == ("wide", 20, False)
        await ask(3 * price + 1, 8_766)  # above the ceiling, which is seen beforehand
        assert await put(MIB + 1) == ("standard", 16, True)
        await ask(price, 1)  # the ledger refuses the reservation
        assert await put(MIB + 2) == ("standard", 16, True)
        await ask(price, 8_766)
        for node in paid.nodes[:6]:  # the upload fails
            await node.stop()
        assert await put(MIB + 3) == ("standard", 16, True)
