"""Nodes leave, give away what they do not want, and see to their own losses; on a real ledger whose time the test moves."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from dds.apps.cli.nodes.node_lost import check_store_of
from dds.client.transfer.share import ShareUpload
from dds.ledger.records import NODES, Holding, Node, NodeStatus, number_key
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.node.denylist import Denylist
from dds.node.exit.handover import TOO_FEW
from dds.node.exit.paid import NOT_COPIED, PaidExit
from dds.node.repair import own_losses
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.node.repair.own_losses import OwnLosses, is_sure
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.runtime import polling
from dds.runtime.metrics import Registry
from dds.storage.fragments.image import HEAD_BYTES, layout_of
from dds.storage.fragments.upkeep import Upkeep
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.exit_state import ExitFiles
from dds.storage.node_state.loss_decision import LossDecision, read_loss_decision, write_loss_decision
from dds.transport.bandwidth import Bandwidth
from dds.wire.ledger import RetireNode, Settle
from tests.integration.client.test_changing_holders import silent, world
from tests.integration.client.test_mend import holders, read, record_of
from tests.integration.node.test_node_healing import OPTIONS, Killed, stored
from tests.support.ledger.ledger_desk import NETWORK
from tests.support.network.node_sites import Site, reader
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.patience import HANG_S


@dataclass
class Parts:
    """What a node's daemon has, without the daemon."""

    site: Site
    root: Path
    heal: RepairContext
    client: OwnClient

    @property
    def files(self) -> ExitFiles:
        return ExitFiles(self.root)


@asynccontextmanager
async def parts_of(site: Site, nodes: list[Site], directory: Path) -> AsyncIterator[Parts]:
    root = directory / f"daemon-{site.number}"
    root.mkdir(exist_ok=True)
    with ThreadPoolExecutor(1) as pool:
        heal = RepairContext(
            config=NodeConfig(f"node-{site.number}", NETWORK),
            key=site.key,
            store=site.store,
            pool=pool,
            metrics=Registry(),
            bandwidth=Bandwidth(),
            dht=None,
            distance=None,
            peers=lambda: [node.record() for node in nodes],
            repairs_file=root / "repairs",
        )
        client = OwnClient(heal)
        try:
            yield Parts(site, root, heal, client)
        finally:
            await client.stop()


@asynccontextmanager
async def paid_parts(paid: PaidNetwork, site: Site) -> AsyncIterator[tuple[Parts, LedgerClient]]:
    address = paid.desk.home.client_config().ledger
    async with (
        open_ledger(address, network=NETWORK, key=site.key) as ledger,
        parts_of(site, paid.nodes, paid.directory) as parts,
    ):
        yield parts, ledger


def on_ledger(paid: PaidNetwork, site: Site) -> Node:
    found = paid.desk.replica.find(NODES, number_key(site.number))
    assert found is not None
    return found


def first_holder(paid: PaidNetwork, segment: SegmentID) -> Site:
    return holders(paid.nodes, segment)[0][0]


async def test_a_node_hands_all_over_and_may_stay_after_all(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 8) as paid:
        content, segment = await stored(paid)
        site = first_holder(paid, segment)
        before = on_ledger(paid, site)
        async with paid_parts(paid, site) as (parts, ledger):
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger)
            parts.files.wish()
            await leaving.go_on()
            node, notes = on_ledger(paid, site), parts.files.notes()
            assert (node.assignments, node.pool_locked, node.pool_free) == (0, 0, before.pool_free + before.pool_locked)
            assert notes is not None and notes.handed == 1 and notes.empty_epoch >= 0
            assert leaving.health() == {"leaving": {"left": 0, "waiting": 0}}
            assert node.term_epochs_max == 0  # nobody is drawn for no time at all

            parts.files.cancel()
            await leaving.stay()
            assert on_ledger(paid, site).term_epochs_max == before.term_epochs_max
        await site.stop()
        async with reader([node for node in paid.nodes if node is not site]) as other:
            assert await read(other, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


async def test_an_exit_is_not_finished_before_the_successor_has_copied_the_log(tmp_path: Path) -> None:
    async with world(tmp_path, 4, 1, 1) as here:
        log, (site, other) = await here.client.logs.open(here.key), await here.holders()
        await log.append(b"kept")
        await here.paid.pass_epochs(2)
        async with paid_parts(here.paid, site) as (parts, ledger):
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger, [(NOT_COPIED, site.keepers[1].count_awaited)])
            parts.files.wish()
            with silent([node for node in here.paid.nodes if node is not site]):
                await leaving.go_on()
            assert (notes := parts.files.notes()) and notes.empty_epoch < 0 and notes.waiting == {NOT_COPIED: 1}
            await leaving.go_on()
            assert (notes := parts.files.notes()) and notes.empty_epoch >= 0
        await site.stop()
        await log.append(b"later")
        with silent([other]):
            assert [each.data for each in await log.replay()] == [b"kept", b"later"]


async def test_a_retired_node_hands_over_by_itself(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 8) as paid:
        site = first_holder(paid, (await stored(paid))[1])
        async with paid_parts(paid, site) as (parts, ledger):
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger)
            await leaving.wish_if_retired()
            assert not parts.files.is_wished()
            await ledger.submit(site.key, RetireNode(site.number))
            await leaving.wish_if_retired()
            await leaving.go_on()
        assert (on_ledger(paid, site).assignments, on_ledger(paid, site).pool_locked) == (0, 0)


async def test_an_operator_leaves_in_the_middle_of_an_outage(tmp_path: Path) -> None:
    """Of four holders two are off, so what the leaving one has is needed: it goes only when another has it."""
    async with paid_network(tmp_path, 9) as paid:
        content, segment = await stored(paid)
        site, *off = [found[0] for _, found in sorted(holders(paid.nodes, segment).items())][:3]
        for each in off:
            await each.stop()
        async with paid_parts(paid, site) as (parts, ledger):
            parts.files.wish()
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger)
            for _ in range(3):
                await leaving.go_on()
                await paid.pass_epochs(1, without=off)
            assert on_ledger(paid, site).assignments == 0
        await site.stop()
        async with reader([node for node in paid.nodes if node not in (site, *off)]) as other:
            assert await read(other, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


PHASES = ["HandOver", "staged", "commit", "AddReceipts"]


@pytest.mark.parametrize("phase", PHASES)
async def test_a_leaving_node_that_is_killed_in_any_phase_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phase: str
) -> None:
    """The same successor gets what it has not yet, and nothing twice."""
    async with paid_network(tmp_path, 8) as paid:
        _, segment = await stored(paid)
        site = first_holder(paid, segment)

        async def die(*_: object, **__: object) -> None:
            raise Killed

        async with paid_parts(paid, site) as (parts, ledger):
            parts.files.wish()
            network = await parts.client.network()
            with monkeypatch.context() as cut:
                match phase:
                    case "HandOver" | "AddReceipts":
                        cut.setattr(ledger, "submit_many", killed_after(ledger.submit_many, phase))
                    case "staged":
                        cut.setattr(network.client, "put", then_killed(network.client.put))
                    case "commit":
                        cut.setattr(ShareUpload, "commit", die)
                with pytest.raises(Killed):
                    await PaidExit(parts.files, parts.heal, parts.client, ledger).go_on()
        drawn = paid.segment(segment).successors
        async with paid_parts(paid, site) as (parts, ledger):  # started anew
            network, sent = await parts.client.network(), []
            put = network.client.put

            async def counted(node: object, path: str, data: bytes, **named: float) -> object:
                sent.append(len(data))
                return await put(node, path, data, **named)

            monkeypatch.setattr(network.client, "put", counted)
            await PaidExit(parts.files, parts.heal, parts.client, ledger).go_on()
        entry = paid.segment(segment)
        assert on_ledger(paid, site).assignments == 0 and not entry.successors
        assert not drawn or entry.assignments[0].node == drawn[0].taker.node
        assert len(sent) == (1 if phase == "HandOver" else 0)


def killed_after(submit: Callable[..., Awaitable[object]], name: str) -> Callable[..., Awaitable[object]]:
    """The ledger has done it, and nobody hears that."""

    async def submitting(key: object, bodies: list[object], **named: object) -> object:
        done = await submit(key, bodies, **named)
        if any(type(body).__name__ == name for body in bodies):
            raise Killed
        return done

    return submitting


def then_killed(put: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
    async def putting(*args: object, **named: object) -> object:
        await put(*args, **named)
        raise Killed

    return putting


async def test_a_share_that_has_just_come_is_handed_over_too(tmp_path: Path) -> None:
    """The inventory by which the node goes is that of the epoch's beginning."""
    async with paid_network(tmp_path, 5) as paid:
        _, first = await stored(paid)
        site = first_holder(paid, first)
        async with paid_parts(paid, site) as (parts, ledger):
            leaving = PaidExit(parts.files, parts.heal, parts.client, ledger)
            parts.files.wish()
            await leaving.go_on()
            parts.files.cancel()
            await leaving.stay()
            await paid.pass_epochs(30)  # longer than a reservation holds
            (tmp_path / "other").write_bytes(random.Random(2).randbytes(300_000))
            while not on_ledger(paid, site).assignments:
                await paid.put(tmp_path / "other", OPTIONS)
                (tmp_path / "other").write_bytes(random.randbytes(300_000))
            parts.files.wish()
            await leaving.go_on()
            assert leaving.notes is not None and leaving.notes.left and leaving.notes.empty_epoch == -1
            await paid.pass_epochs(2)
            await leaving.go_on()
            assert leaving.notes.left == 0 and leaving.notes.empty_epoch >= 0


async def test_what_nobody_can_take_now_is_told_and_stays(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        _, segment = await stored(paid)
        site = first_holder(paid, segment)
        async with paid_parts(paid, site) as (parts, ledger):
            parts.files.wish()
            await PaidExit(parts.files, parts.heal, parts.client, ledger).go_on()
            notes = parts.files.notes()
            assert notes is not None and notes.waiting == {TOO_FEW: 1} and (notes.left, notes.empty_epoch) == (1, -1)
        assert on_ledger(paid, site).assignments == 1


async def test_a_refused_content_goes_to_others_and_the_rest_stays(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5) as paid:
        content, segment = await stored(paid)
        site = await with_another(paid)
        async with paid_parts(paid, site) as (parts, ledger):
            refused = DenylistFile(parts.root)
            refused.add([cid_text(content)])
            assert await Denylist(refused, parts.heal, parts.client, ledger).give_away()
            assert refused.segments() == {segment}
        assert on_ledger(paid, site).assignments == 1
        assert site.number not in [each.node for each in paid.segment(segment).assignments]


async def test_shares_stored_in_the_hour_of_a_disk_failure_are_rebuilt_in_the_next(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5) as paid:
        await paid.pass_epochs(1)
        (tmp_path / "new").write_bytes(random.Random(2).randbytes(300_000))
        await paid.put(tmp_path / "new", OPTIONS)
        site = next(site for site in paid.nodes if on_ledger(paid, site).assignments)
        (hold,) = site.store.shares_after(b"", 9)[0]
        site.store.release(hold.segment, hold.place, hold.root)
        async with paid_parts(paid, site) as (parts, ledger):
            write_loss_decision(parts.root, LossDecision.REBUILD)
            losses = OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False)
            await losses.look()  # this epoch's inventory does not list it
            assert read_loss_decision(parts.root) == LossDecision.REBUILD
            config = NodeConfig("one", NETWORK, ledger=paid.desk.home.client_config().ledger)

            def told(health: Mapping[str, object]) -> str:
                return "".join(check.found for check in check_store_of(NodeHome(parts.root), config, dict(health)))

            assert told({}).startswith("rebuild pending: the node has not compared")
            assert told(losses.health()).startswith("rebuild pending: 1 share that just arrived")
            assert told({"missing": {"shares": 2, "waits_for_operator": False}}).startswith("rebuild in progress: 2 paid")
            await paid.pass_epochs(2)  # the second one's block begins the next epoch
            await losses.look(is_all=False)
            assert site.store.shares_after(b"", 9)[0] == [hold] and read_loss_decision(parts.root) is None
            assert not told(losses.health())


async def test_few_lost_shares_come_back_and_all_at_once_wait_for_a_word(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5) as paid:
        _, segment = await stored(paid)
        site = await with_another(paid)
        async with paid_parts(paid, site) as (parts, ledger):
            losses = OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False)
            hold, other = sorted(site.store.shares_after(b"", 9)[0], key=lambda hold: hold.segment != segment)
            losses.damaged([(segment, hold.place)])
            await losses.look()
            assert sorted(site.store.shares_after(b"", 9)[0]) == sorted([hold, other]) and not losses.health()

            for each in (hold, other):
                site.store.release(each.segment, each.place, each.root)
            await losses.look()  # its disk may not be mounted
            assert losses.health() == {"missing": {"shares": 2, "waits_for_operator": True}}
            assert not site.store.shares_after(b"", 9)[0]
            write_loss_decision(parts.root, LossDecision.REBUILD)
            await losses.look()
            assert (
                len(site.store.shares_after(b"", 9)[0]) == 2 and not losses.health() and read_loss_decision(parts.root) is None
            )

            site.store.release(segment, hold.place, hold.root)
            write_loss_decision(parts.root, LossDecision.REPORT)
            await losses.look()
            entry = paid.segment(segment)
            assert entry.assignments[hold.place].state == Holding.FREED and entry.lost[0].node == site.number
            assert on_ledger(paid, site).assignments == 1

            assert site.store.restore(hold)  # it is found again before anybody else has it
            losses.on_entries({segment: entry})
            await losses.look()
            assert paid.segment(segment).assignments[hold.place].node == site.number
            assert on_ledger(paid, site).assignments == 2


async def test_a_damaged_share_stays_as_long_as_it_cannot_be_rebuilt(tmp_path: Path) -> None:
    """Its other fragments may be the ones that readers need."""
    async with paid_network(tmp_path, 5) as paid:
        _, segment = await stored(paid)
        site, *others = [found[0] for _, found in sorted(holders(paid.nodes, segment).items())]
        async with paid_parts(paid, site) as (parts, ledger):
            flip(max(site.store.home.frags.rglob("*.frag")), -1)
            losses = OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False)
            for each in others:
                await each.stop()
            losses.damaged([(segment, 0)])  # its only share: that takes no word of the operator
            for _ in range(2):
                await losses.look()
                assert losses.health()["missing"] and [hold.place for hold in site.store.shares_after(b"", 9)[0]] == [0]
            for each in others:
                await each.start(paid.nodes)
            await losses.look()
            assert not losses.health() and len(site.store.shares_after(b"", 9)[0]) == 1


def flip(file: Path, offset: int) -> None:
    image = bytearray(file.read_bytes())
    image[offset] ^= 1
    file.write_bytes(image)


async def test_a_flipped_bit_anywhere_in_an_unread_parity_fragment_is_found_and_put_right(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        _, segment = await stored(paid)
        (site,) = holders(paid.nodes, segment)[3]
        ((_, fragment),) = record_of(paid.nodes, segment).fragments_of(3)
        where, upkeep, (hold,) = layout_of(fragment.size), Upkeep(site.store), site.store.holds([segment])
        async with paid_parts(paid, site) as (parts, ledger):
            losses = OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False)
            for offset in (0, HEAD_BYTES, where.leaves_at, where.data_at):
                flip(max(site.store.home.frags.rglob("*.frag")), offset)
                (problem,) = upkeep.scrub_step()
                losses.damaged((each, index) for each, _, index in problem.users)
                looking = asyncio.create_task(losses.look())
                while not looking.done():
                    await asyncio.to_thread(site.store.restore, hold)  # as letting go does with all that the ledger counts on
                await looking
                assert not losses.health(), offset
                site.store.check(fragment.root, deep=True)


async def test_damage_that_is_found_while_the_ledger_is_silent_is_put_right_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(polling, "POLL_S_MIN", 0.01)
    monkeypatch.setattr(own_losses, "FAILED_S", 0.0)
    async with paid_network(tmp_path, 4) as paid:
        _, segment = await stored(paid)
        site = first_holder(paid, segment)
        async with paid_parts(paid, site) as (parts, ledger):
            losses = OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False)
            look, turns = losses.look, itertools.count()

            async def thrice(*, is_all: bool) -> float:
                """At the start all is well; then the ledger is silent once."""
                turn = next(turns)
                if turn == 1:
                    raise UnavailableError("the ledger does not answer")
                epoch_s = await look(is_all=is_all)
                if turn:
                    raise Killed
                flip(max(site.store.home.frags.rglob("*.frag")), -1)
                losses.damaged([(segment, 0)])
                return epoch_s

            monkeypatch.setattr(losses, "look", thrice)
            with pytest.raises(Killed):
                async with asyncio.timeout(HANG_S):
                    await losses.run()
        assert not Upkeep(site.store).scrub_step()


async def test_a_node_that_was_taken_for_gone_has_its_place_again(tmp_path: Path) -> None:
    """All that it lost comes back, once it has proven it."""
    async with paid_network(tmp_path, 4, down_epochs=2, gone_epochs=4) as paid:
        _, segment = await stored(paid)
        site = first_holder(paid, segment)
        before = on_ledger(paid, site)
        await paid.pass_epochs(6, without=[site])
        assert on_ledger(paid, site).status == NodeStatus.FAULTED
        async with paid_parts(paid, site) as (parts, ledger):
            await OwnLosses(parts.heal, parts.client, ledger, parts.root, lambda segment: False).look()
            node = on_ledger(paid, site)
            assert (node.status, node.assignments) == (NodeStatus.ACTIVE, 1)
            assert paid.segment(segment).assignments[0].node == site.number
            await paid.pass_epochs(6)
            await ledger.submit(site.key, Settle([segment]))
        node = on_ledger(paid, site)
        assert node.pool_free + node.pool_locked == before.pool_free + before.pool_locked


async def with_another(paid: PaidNetwork) -> Site:
    """Another content is stored; a node that holds something of both."""
    (paid.directory / "other").write_bytes(random.Random(2).randbytes(300_000))
    await paid.put(paid.directory / "other", OPTIONS)
    await paid.pass_epochs(2)
    return next(site for site in paid.nodes if on_ledger(paid, site).assignments == 2)


def test_a_disk_is_trusted_while_it_lacks_little() -> None:
    assert is_sure(0, 0) and is_sure(1, 2) and is_sure(100, 1000)
    assert not is_sure(1, 1) and not is_sure(16, 16) and not is_sure(101, 1000)
