"""A post that many read gains parity under the built-in policy, and loses it while its publisher is off."""

from __future__ import annotations

import io
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

from dds.client.maintenance.tiering.boost import Booster, Boosts
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.erasure.geometry import HOT, STANDARD, Geometry
from dds.ledger.params import HOUR_MS, Params
from dds.primitives.money import MILLION, TOKEN
from dds.protocol.popularity import RATE_HALF_LIFE_MS, READ, Popularity
from dds.protocol.tiering import BOOST_MS, boost_end, boosted_geometry
from dds.storage.homes.policy_file import load_policy
from dds.wire.ledger import SetMoveBudget, SetRenewalBudget
from tests.integration.client.test_mend import read
from tests.integration.client.test_small_networks import resize
from tests.integration.node.test_node_tiering import start_tiering
from tests.integration.node.test_node_widening import geometry, work
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import reader
from tests.support.network.paid_network import paid_network


def test_a_steady_rate_leaves_a_count_of_the_reads_a_day() -> None:
    counts = Popularity(1, RATE_HALF_LIFE_MS)
    for hour in range(240):
        counts.add(b"post", 10 * READ, hour * HOUR_MS)
    assert 230 * READ < counts.reads(b"post", 240 * HOUR_MS) < 250 * READ


def test_a_boost_fits_the_network_and_ends_before_the_term() -> None:
    assert [boosted_geometry(STANDARD, nodes) for nodes in (33, 34, 37, 999)] == [None, (10, 7), HOT, HOT]
    assert [boosted_geometry(Geometry(*each), 999) for each in ((1, 6), (10, 10), (30, 20))] == [(1, 9), (10, 15), (30, 30)]
    assert [boost_end(Params(), 100, term_end) for term_end in (999, 200, 160)] == [172, 152, None]
    assert [boost_end(Params(), epoch, 999, 172) for epoch in (123, 124)] == [None, 196]


async def test_a_popular_post_gains_parity_within_the_budget_and_loses_it(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 12) as paid, AsyncExitStack() as stack:
        connect(paid)
        await resize(paid, 5)
        await paid.ledger.submit(CREATOR, SetRenewalBudget(0))  # so it gets no consent to widening besides the boost
        async with open_client(paid.desk.home) as client:

            async def boost(budget: int) -> Boosts:
                await paid.ledger.submit(CREATOR, SetMoveBudget(budget, MILLION))
                booster = Booster(client.network, client.catalog, paid.ledger, load_policy(paid.desk.home).rules, client.pack)
                return await booster.run(client.catalog.contents())

            post, _ = [
                (await client.put(io.BytesIO(each), PutOptions(log=True))).content
                for each in (b"viral", Random(1).randbytes(50_000))
            ]
            await client.pack()
            segment = (await client.stat(post)).segments[0].segment
            assert await boost(TOKEN) == Boosts()
            async with reader(paid.nodes[:5]) as network:
                for _ in range(105):
                    await Reading(network, post).to_stream(io.BytesIO(), "", None)
            assert "needs 12 established nodes" in (await boost(TOKEN)).left[post]
            await resize(paid, 12)
            assert "more than is left" in (await boost(1)).left[post]
            assert await boost(TOKEN) == await boost(TOKEN) == Boosts([post])
        parts = start_tiering(paid, stack)[0]
        for epochs, expected in ((0, "2+4"), (BOOST_MS // HOUR_MS, "2+3")):
            paid.desk.pass_epochs(epochs)
            await work(paid, parts, [segment])
            assert geometry(paid, segment) == expected
            async with reader([paid.nodes[each.node] for each in paid.segment(segment).assignments[-2:]]) as network:
                assert await read(network, post, tmp_path / expected) == b"viral"
        assert paid.segment(segment).tiering is None
