"""The default class on networks of fewer than 16 nodes, and upgrades when they grow: real nodes and ledger in this process."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from dds.client.maintenance.tiering.upgrade import Upgrader, UpgradeResult
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS, contract_id
from dds.placement.sizing import default_class, default_geometry, upgrade_class
from dds.primitives.errors import LedgerRefused, NotEnoughNodes, OverLimit, PeerUnreachable, UnavailableError
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.upgrade_journal import UpgradeJournal
from dds.wire.ledger import SetContract, SetRenewalBudget, SetRoles, TopUp
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.paid_network import PaidNetwork, paid_network

DATA = Random(1).randbytes(200_000)


def test_the_default_by_size_and_the_sizes_at_which_content_can_be_upgraded() -> None:
    first = {str(default_geometry(nodes)): nodes for nodes in reversed(range(40))}
    assert first == {"None": 0, "1+2": 3, "2+3": 5, "2+4": 7, "3+5": 9, "4+5": 10, "5+5": 12, "6+6": 13, "8+6": 16, "10+6": 18}

    def upgrade(nodes: int, m: int, size: int = MIB) -> str | None:
        ladder = [default_class(count, size).geometry for count in range(3, nodes + 1)]
        best = upgrade_class(m, size, ladder)
        return best and str(best.geometry)

    assert [next(nodes for nodes in range(99) if upgrade(nodes, m)) for m in (2, 3, 4, 5, 6)] == [5, 7, 9, 13, 25]
    assert upgrade(8, 3, 192 * MIB) is None, "a full segment of 3+3 does not fit 2+4"
    assert [upgrade(nodes, 2) for nodes in (17, 18)] == ["8+6", "10+6"]


async def resize(paid: PaidNetwork, count: int) -> None:
    """Leave the first `count` nodes registered for storage."""
    for node in paid.nodes:
        await paid.ledger.submit(node.key, SetRoles(node.number, ["ssn" if node.number < count else "ecn"]))


async def upgraded(paid: PaidNetwork, client: ClientSession, *, unasked: bool = False) -> UpgradeResult:
    with Catalog(paid.desk.home.catalog_file) as catalog:
        upgrader = Upgrader(client.network, catalog, paid.desk.home, paid.ledger)
        return await upgrader.run(lambda plan: [step for step in plan.steps if step.is_within_limit or not unasked])


async def test_only_the_default_is_fitted_and_an_outage_lowers_it_by_a_fifth_at_most(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 7) as paid:
        source, home, quotes = connect(paid), paid.desk.home, []
        source.write_bytes(DATA)
        async with open_client(home) as client:
            with pytest.raises(LedgerRefused, match="class custom needs 16 storage nodes, but the network has 7"):
                await client.put(source, PutOptions(class_name="custom", k=8, m=8), confirm=quotes.append)
            home.policy_file.write_text('[[rule]]\nclass = "standard"')
            with pytest.raises(LedgerRefused, match="cannot be stored now: 16 storage nodes are needed, but only 7 can take"):
                await client.put(source)
            (tmp_path / "zeros").write_bytes(bytes(len(DATA)))
            assert (await client.put(tmp_path / "zeros")).class_name == "standard", "it fits once it is compressed"
            home.policy_file.unlink()
            assert not quotes
            (tmp_path / "post").write_text("hello")
            post = await client.put(tmp_path / "post")
            assert (post.class_name, post.nodes) == ("small", 5)
        await paid.nodes[-1].stop()
        async with open_client(home) as client:
            assert "any 4 nodes" in (await client.explain(source)).notes[0]
            put = await client.put(source)
            assert (put.class_name, put.nodes, put.losses_survived) == ("small", 6, 4)
        await paid.nodes[-2].stop()
        async with open_client(home) as client:
            assert (await client.put(io.BytesIO(DATA[::-1]))).losses_survived == 3
            await paid.nodes[-3].stop()
            with pytest.raises(NotEnoughNodes, match="To store it now with less redundancy"):
                await client.put(io.BytesIO(DATA[1:]))


async def test_an_upgrade_keeps_term_escrow_and_manifests_though_it_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with paid_network(tmp_path, 9) as paid:
        source, site = connect(paid), tmp_path / "site"
        site.mkdir()
        (site / "film").write_bytes(DATA)
        contract = contract_id(CREATOR.public, "small-1-2")
        await paid.ledger.submit(CREATOR, SetRenewalBudget(0))  # or the nodes would widen it themselves
        async with open_client(paid.desk.home) as client:
            await resize(paid, 2)
            with pytest.raises(LedgerRefused, match=r"(?s)needs 3 storage nodes, but the network has 2.*-k 1 -m 1"):
                await client.put(site)
            await resize(paid, 3)
            puts = [await client.put(each, PutOptions(term="5y")) for each in (site, site / "film")]
            named = await client.put(source, PutOptions(class_name="custom", k=1, m=2))
            (segment,) = {each.segment for put in puts for each in (await client.stat(put.content)).segments}
            await paid.ledger.submit(CREATOR, TopUp(contract, TOKEN))
            assert not (await client.contents()).notes
            await resize(paid, 9)
            await paid.pass_epochs(2)
            assert "dds tier upgrade" in (await client.contents()).notes[-1]
            wanted = [(SEGMENTS, segment), (CONTRACTS, contract), (ACCOUNTS, CREATOR.public)]
            before, funded, account = await paid.ledger.find_many(wanted)

            async def cut_off(*_: object) -> bool:
                raise PeerUnreachable("cut off", peer="ledger")

            with monkeypatch.context() as patch:
                patch.setattr(Upgrader, "_note_classes", cut_off)
                with pytest.raises(PeerUnreachable):
                    await upgraded(paid, client, unasked=True)
            with UpgradeJournal(paid.desk.home.root).locked(), pytest.raises(UnavailableError, match="upgrading now"):
                await upgraded(paid, client)
            assert not (await upgraded(paid, client)).failed

            after, kept, left = await paid.ledger.find_many(wanted)
            assert (after.loss_tolerance, after.sponsors[0].end_epoch) == (5, before.sponsors[0].end_epoch)
            assert (after.sponsors[0].contract, kept.escrow, kept.term_epochs) == (contract, funded.escrow, funded.term_epochs)
            assert left.balance > account.balance  # fewer bytes are stored
            widths = {row.content: row.fragments for row in (await client.contents()).contents}
            assert widths == {named.content: 3, **{put.content: 8 for put in puts}}
        for put in puts:
            assert sum(bool(node.store.manifests(put.content, 1, b"")) for node in paid.nodes) >= 6


async def test_an_upgrade_beyond_the_accepted_price_limit_waits_for_approval(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 7) as paid:
        connect(paid)
        await resize(paid, 3)
        async with open_client(paid.desk.home) as client:
            post = await client.put(io.BytesIO(DATA[:4000]))
            await paid.ledger.submit(CREATOR, SetContract(post.payment.contract, 720, paid.desk.replica.params.price_start))
            await resize(paid, 7)
            await paid.pass_epochs(2)
            assert "needs your approval" in (await client.contents()).notes[-1]
            assert not (await upgraded(paid, client, unasked=True)).upgraded
            with Catalog(paid.desk.home.catalog_file) as catalog:
                upgrader = Upgrader(client.network, catalog, paid.desk.home, paid.ledger)
                halved = await upgrader.run(lambda plan: [replace(step, total=step.total // 2) for step in plan.steps])
            assert isinstance(halved.failed[post.content], OverLimit)
            assert (await upgraded(paid, client)).upgraded == [post.content]
