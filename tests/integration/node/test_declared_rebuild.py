"""A node declares a long rebuild, and finishes it after a restart, when it has missed a day of audits."""

import asyncio

from dds.ledger.records import STANDINGS, number_key
from dds.node.repair import own_losses, rebuild_notice
from dds.node.repair.own_losses import OwnLosses
from dds.runtime.tasks import cancel_all
from dds.storage.node_state.loss_decision import LossDecision, write_loss_decision
from tests.integration.node.test_node_healing import stored
from tests.integration.node.test_node_leaving import first_holder, on_ledger, paid_parts
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S


async def test_a_slow_rebuild_is_declared_and_ends_with_the_share_on_its_node(tmp_path, monkeypatch):
    monkeypatch.setattr(own_losses, "FEW", 0)
    monkeypatch.setattr(rebuild_notice, "CHECK_EVERY_S", 0.05)
    async with paid_network(tmp_path, 4) as paid:
        _, segment = await stored(paid)
        site = first_holder(paid, segment)
        site.store.release(segment, 0)
        before = on_ledger(paid, site)

        def absence():
            return paid.desk.replica.find(STANDINGS, number_key(site.number)).absence

        async with paid_parts(paid, site) as (parts, ledger):
            write_loss_decision(parts.root, LossDecision.REBUILD)
            first, second = (OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False) for _ in range(2))
            await paid.pass_epochs(2)
            parts.client.stripes = asyncio.Semaphore(0)  # the line is busy
            looking = asyncio.create_task(first.look())
            async with asyncio.timeout(HANG_S):
                while absence() is None:
                    await asyncio.sleep(0.01)
                end_epoch = absence().end_epoch
                await paid.pass_epochs(28, without=[site])
                while absence().end_epoch == end_epoch:
                    await asyncio.sleep(0.01)
            await cancel_all([looking])
            parts.client.stripes.release()
            await second.look()
            await paid.pass_epochs(4)
        assert site.store.holding([segment]) == [[0]] and absence() is None
        assert on_ledger(paid, site).pool_locked == before.pool_locked and not paid.segment(segment).lost
