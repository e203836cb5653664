"""Content that was put with no class named widens as the network grows: by its holders, or by `dds tier upgrade`."""

from __future__ import annotations

import io
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

from msgspec.structs import replace

from dds.client.payment.registry import count_established
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.erasure.geometry import Geometry
from dds.ledger.records import CHAIN, SEGMENTS
from dds.node.tiering import NodeTiering
from dds.placement.sizing import default_class, upgrade_class
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.primitives.units import GIB, MIB
from dds.wire.ledger import CONSENT_TAG, Bond, Heartbeat, RegisterNode, SetRenewalBudget
from tests.integration.client.test_mend import read
from tests.integration.client.test_small_networks import resize, upgraded
from tests.integration.node.test_node_tiering import start_tiering
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import Site, reader
from tests.support.network.paid_network import WITNESS, PaidNetwork, paid_network


async def put(client: ClientSession, data: bytes, options: PutOptions | None = None) -> tuple[CID, SegmentID]:
    content = (await client.put(io.BytesIO(data), options or PutOptions())).content
    (row,) = (await client.stat(content)).segments
    return content, row.segment


async def work(paid: PaidNetwork, parts: dict[Site, NodeTiering], segments: list[SegmentID]) -> None:
    """An epoch passes, and every holder looks at the ledger twice: to vote, and to move."""
    await paid.pass_epochs(2)
    await paid.ledger.submit(WITNESS, Heartbeat())
    for segment_id in segments:
        for each in paid.segment(segment_id).assignments * 2:
            part = parts[paid.nodes[each.node]]
            part.on_entries({segment_id: await paid.ledger.find(SEGMENTS, segment_id)})
            await part.look()
            for due in list(part.due):
                await part.move(due)


def geometry(paid: PaidNetwork, segment_id: SegmentID) -> str:
    first = paid.segment(segment_id).stripes[0]
    return str(Geometry(first.k, first.m))


def test_the_sizes_at_which_content_widens() -> None:
    ladders = ([default_class(count, 2 * MIB).geometry for count in range(3, nodes + 1)] for nodes in (24, 30, 70))
    assert [upgrade_class(6, 2 * MIB, each) for each in ladders] == [None, ("wide", (12, 8)), ("wide", (30, 20))]


async def test_holders_widen_default_content_while_its_publisher_is_off(tmp_path: Path) -> None:
    data = [Random(seed).randbytes(size) for seed, size in enumerate((200_000, 1_200_000, 200_000))]
    async with paid_network(tmp_path, 19) as paid, AsyncExitStack() as stack:
        connect(paid)
        await resize(paid, 3)
        async with open_client(paid.desk.home) as client:
            await paid.ledger.submit(CREATOR, SetRenewalBudget(0))
            puts = [await put(client, data[0])]
            assert paid.segment(puts[0][1]).tiering is None and not (await upgraded(paid, client)).allowed, "renewal is off"
            await paid.ledger.submit(CREATOR, SetRenewalBudget(TOKEN))
            puts += [await put(client, data[1]), await put(client, data[2], PutOptions(class_name="custom", k=1, m=2))]
            assert (await upgraded(paid, client)).allowed == 1
        parts, segments = start_tiering(paid, stack)[0], [segment for _, segment in puts]
        ends = [paid.segment(each).sponsors[0].end_epoch for each in segments]

        for nodes, expected in (6, "1+2"), (7, "2+4"), (17, "2+4"), (19, "10+6"):
            await resize(paid, nodes)
            await work(paid, parts, segments)
            assert [geometry(paid, each) for each in segments] == [expected, expected, "1+2"]
        assert [paid.segment(each).sponsors[0].end_epoch for each in segments] == ends
        assert [each.tiering.other.stripes[0].m for each in map(paid.segment, segments[:2]) if each.tiering] == [10, 20]
        async with reader(paid.nodes[6:]) as network:  # without the first holders, and three others
            for node in paid.nodes[:6]:
                await node.stop()
            for number, (content, _) in enumerate(puts[:2]):
                assert await read(network, content, tmp_path / f"out-{number}") == data[number]


async def test_a_node_that_has_just_joined_does_not_count_for_widening(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        key, params = SigningKey(b"n" * 32), paid.desk.replica.params
        consent = key.sign_tagged(CONSENT_TAG, paid.desk.replica.find(CHAIN, b"").network, CREATOR.public)
        await paid.ledger.submit(CREATOR, Bond(params.bond_min, []))
        offer = 100 * GIB, CREATOR.public, params.price_start, 8766, TOKEN
        await paid.ledger.submit(CREATOR, RegisterNode(key.public, consent, ["ssn"], "region", "subnet", *offer))
        chain = await paid.ledger.find(CHAIN, b"")
        later = replace(chain, epoch=chain.epoch + params.vetted_epochs)
        assert [await count_established(paid.ledger, each, params, 4) for each in (chain, later)] == [3, 4]


async def test_an_upgrade_aims_at_the_default_and_leaves_a_named_class_standard_alone(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 25) as paid:
        connect(paid)
        await resize(paid, 16)
        async with open_client(paid.desk.home) as client:
            await paid.ledger.submit(CREATOR, SetRenewalBudget(TOKEN))
            (content, default), (_, named) = await put(client, b"a"), await put(client, b"b", PutOptions(class_name="standard"))
            assert paid.segment(default).tiering is not None and paid.segment(named).tiering is None
            await resize(paid, 25)
            await paid.pass_epochs(2)
            assert (await upgraded(paid, client)).upgraded == [content]
            assert (geometry(paid, default), geometry(paid, named)) == ("1+10", "1+6")
            assert {row.content: row.class_name for row in (await client.contents()).contents}[content] == "wide"
            assert (await client.stat(content)).class_name == "wide"
            assert not (await upgraded(paid, client)).upgraded
