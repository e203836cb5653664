"""Paid nodes move a segment between classes by their own read counts, and trust neither the mover nor each other."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace as replace_fields

from dds.client.maintenance.repair.segment import open_stored
from dds.client.maintenance.tiering import leased
from dds.client.maintenance.tiering.consent import NO_WAIT, AutoTiering
from dds.client.maintenance.tiering.move import Move, Target
from dds.client.objects import sponsoring as patronage
from dds.client.objects.adoption import Adoption
from dds.client.objects.home_terms import HomeTerms, all_contents, load_terms
from dds.client.payment.executor import Executor
from dds.client.payment.offers import accept
from dds.client.payment.put_payment import open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.payment.reusing import plan_reuse
from dds.client.results import PutOptions
from dds.client.transfer.restripe import restripe
from dds.client.write.segment_sender import SegmentSender
from dds.erasure.geometry import Geometry, stored_bytes, stripe_shapes
from dds.ledger import rent
from dds.ledger.records import CHAIN, NODES, SEGMENTS, STANDINGS, Node, Segment, number_key, receipt_contract
from dds.ledger.tiering import open_lease, total_bytes
from dds.ledger.turns import repairer
from dds.node import tiering
from dds.node.reads.popularity import PopularityCounter
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.node.tiering import NodeTiering
from dds.primitives.cid import CID
from dds.primitives.errors import PaymentRequired, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.primitives.money import MILLION, TOKEN
from dds.primitives.units import MIB
from dds.protocol.garbage_collection import Fate, Holder, fate_of
from dds.protocol.quote import MONTH_EPOCHS
from dds.protocol.terms import LedgerSnapshot, Step
from dds.runtime.metrics import Registry
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.routes import Request, Response
from dds.wire.api import CommitRequest
from dds.wire.ledger import AllowMoves, Heartbeat
from dds.wire.segment import ENCODING_TAG, EncodingRecord
from dds.wire.signed import sign
from tests.integration.client.test_mend import read
from tests.support.ledger.ledger_desk import CREATOR, NETWORK
from tests.support.network.node_sites import Site, holders_of, reader
from tests.support.network.paid_network import WITNESS, PaidNetwork, paid_network

OPTIONS, WARM, COLD = PutOptions(class_name="custom", k=2, m=1), Geometry(2, 1), Geometry(3, 2)
AFTER = 2  # epochs


@dataclass
class Tiers:
    """One object with a consent, which has lain unread for long enough."""

    paid: PaidNetwork
    parts: dict[Site, NodeTiering]
    counts: dict[Site, PopularityCounter]
    creator: AutoTiering
    content: CID
    segment_id: SegmentID
    restart: Callable[[Site], None]

    @property
    def entry(self) -> Segment:
        return self.paid.segment(self.segment_id)

    def node(self, number: int) -> Node:
        found = self.paid.desk.replica.find(NODES, number_key(number))
        assert found is not None
        return found

    def holders(self) -> list[Site]:
        return [self.paid.nodes[each.node] for each in self.entry.assignments]

    async def work(self) -> None:
        """Two passes of every holder over the ledger: one to vote, one to move."""
        await self.paid.ledger.submit(WITNESS, Heartbeat())  # its block ends the epochs that have passed: turns stay now
        for site in self.holders() * 2:
            part = self.parts[site]
            part.on_entries({self.segment_id: await self.paid.ledger.find(SEGMENTS, self.segment_id)})
            await part.look()
            for segment_id in list(part.due):
                await part.move(segment_id)

    def fates(self, earlier: Segment) -> set[Fate]:
        """Of the shares that the segment had then."""
        replica, numbers = self.paid.desk.replica, [site.number for site in self.paid.nodes]
        nodes = {at: Holder(self.node(at), replica.find(STANDINGS, number_key(at))) for at in numbers}
        return {
            fate_of(self.entry, earlier.segment_root, index, each.node, replica.epoch, replica.params, nodes)
            for index, each in enumerate(earlier.assignments)
        }

    async def read_from_holders(self) -> bytes:
        async with reader(self.holders()) as network:
            return await read(network, self.content, self.paid.directory / "out")

    async def count_reads(self, site: Site, times: int) -> None:
        """Of all that one holder has. These sites would count reads for a repair too, so the test does the counting."""
        record = (await open_stored(self.paid.network, self.paid.ledger, self.segment_id)).record
        for _, row in record.fragments_of(self.holders().index(site)) * times:
            self.counts[site].served(row.root, row.size)


def start_tiering(
    paid: PaidNetwork, stack: AsyncExitStack
) -> tuple[dict[Site, NodeTiering], dict[Site, PopularityCounter], Callable[[Site], None]]:
    """On every node; with their read counts, and a way to restart one."""
    pool, parts = stack.enter_context(ThreadPoolExecutor(1)), {}
    records = [node.record() for node in paid.nodes]
    counts = {site: PopularityCounter(site.store, paid.directory) for site in paid.nodes}

    def start(site: Site) -> None:
        config = NodeConfig(f"node-{site.number}", NETWORK)
        node = RepairContext(config, site.key, site.store, pool, Registry(), Bandwidth(), None, None, records.copy, Path())
        client = OwnClient(node)
        stack.push_async_callback(client.stop)
        parts[site] = NodeTiering(node, client, paid.ledger, counts[site], paid.directory / "moving")

    for site in paid.nodes:
        start(site)
    return parts, counts, start


@asynccontextmanager
async def tiers(directory: Path, size: int = 200_000) -> AsyncIterator[Tiers]:
    async with paid_network(directory, WARM.n, COLD.n) as paid, AsyncExitStack() as stack:
        (directory / "file").write_bytes(random.Random(size).randbytes(size))
        content = (await paid.put(directory / "file", OPTIONS)).content
        catalog = stack.enter_context(Catalog(directory / "creator" / "catalog.sqlite"))
        creator, (segment_id,) = AutoTiering(paid.network, catalog, paid.ledger, COLD, 0), catalog.segment_ids()
        assert (await creator.allow()).left == {content: NO_WAIT}
        assert (await creator.allow([content], AFTER)).allowed == [content]
        await creator.set_budget(TOKEN, 2 * MILLION)
        parts, counts, start = start_tiering(paid, stack)
        await paid.pass_epochs(AFTER + 1)
        yield Tiers(paid, parts, counts, creator, content, segment_id, start)


async def check_late_payers(it: Tiers, old: EncodingRecord, before: Segment) -> None:
    """Whoever found the content before a move, or at its old holders, pays for the one stripe that it has now."""
    paid, catalog = it.paid, it.creator.catalog
    found = await patronage.locate(paid.network, catalog, it.content)
    assert found.needs[it.segment_id].stripes == 0b11
    gift = await patronage.endowing(paid.network, paid.ledger, found, TOKEN)
    reads = await patronage.sponsoring(paid.ledger, found, TOKEN)
    assert [(part.bits, part.segment_root) for part in (*gift.parts, *reads.parts)] == [(1, it.entry.segment_root)] * 2
    assert any(site.store.manifest_of(it.content, PublisherID(gift.manifest_key)) for site in it.holders())
    adoption = await Adoption(paid.network, catalog, paid.ledger, [found]).beside(HomeTerms([], {}, None))
    assert adoption.needs[it.content][it.segment_id].stripes == 1
    desk = open_payment(paid.ledger, CREATOR, OPTIONS, accept, SharedByPuts())
    await desk.offer(1)
    wish, _ = plan_reuse(desk.terms, await paid.ledger.find(CHAIN), it.entry, (old, {1}))
    assert wish.stripes == 1
    executor, chain, at = Executor(paid.ledger, CREATOR), await paid.ledger.find(CHAIN), it.segment_id
    stale = LedgerSnapshot(desk.terms.params, chain, chain.epoch, {}, {at: before})
    await executor.pay(stale, {at: wish}, [Step(at, before.sponsors[0].contract, 0, 1, rent.Quote(0, 0, 0))])
    assert "has just moved" in executor.problems[at].message


async def test_a_segment_of_several_stripes_goes_and_returns_and_its_publisher_keeps_track(tmp_path: Path) -> None:
    async with tiers(tmp_path, 2 * MIB + 100_000) as it:
        source, before, catalog = (tmp_path / "file").read_bytes(), it.entry, it.creator.catalog
        record = (await open_stored(it.paid.network, it.paid.ledger, it.segment_id)).record
        await it.work()
        assert (it.entry.role, rent.stripe_count(before.stripes), rent.stripe_count(it.entry.stripes)) == ("asn", 2, 1)
        assert set(it.holders()) <= set(holders_of(it.paid.nodes, it.content))
        found = await load_terms(it.paid.network, catalog, it.paid.ledger, all_contents(catalog))
        assert not found.terms[it.content].is_over and found.terms[it.content].end_epoch
        await check_late_payers(it, record, before)
        await it.paid.pass_epochs(2)
        await it.count_reads(it.holders()[0], 9)  # one holder of three is no majority
        await it.work()
        assert it.entry.role == "asn"
        await it.count_reads(it.holders()[1], 4)
        await it.work()
        assert (it.entry.role, it.entry.encoding_hash) == ("ssn", before.encoding_hash)
        assert await it.read_from_holders() == source
        await it.count_reads(it.holders()[0], 1)
        await it.paid.pass_epochs(2 * AFTER + 2)
        await it.work()
        assert it.entry.role == "ssn" and it.entry.tiering is not None
        assert [vote.node for vote in it.entry.tiering.votes] == [it.holders()[1].number]  # the one that saw no read


async def test_nothing_changes_until_every_new_holder_has_proven_its_share_and_then_a_put_reuses_it(tmp_path: Path) -> None:
    async def nothing(request: Request) -> Response:
        return Response(404)

    async with tiers(tmp_path) as it:
        before, liar = it.entry, it.paid.nodes[-1]
        liar.lies["POST", "/v1/leaves"] = nothing
        await it.work()
        waiting, epoch = it.entry, it.paid.desk.replica.epoch
        lease = open_lease(waiting, epoch)
        assert lease is not None and waiting.assignments == before.assignments
        record = await restripe(await open_stored(it.paid.network, it.paid.ledger, it.segment_id), "archive", COLD)
        params = it.paid.desk.replica.params
        assert fate_of(waiting, record.root(), 0, liar.number, epoch, params, {}) == Fate.ASSIGNED

        found = await patronage.locate(it.paid.network, it.creator.catalog, it.content)
        with pytest.raises(UnavailableError, match="moving to another class"):
            await patronage.endowing(it.paid.network, it.paid.ledger, found, TOKEN)

        # What a mover can get a new holder to take under that lease: only the publisher's own record.
        assert liar.admission is not None
        mover, (_, ticket) = NodeID(lease.mover), await it.paid.ledger.proven([(SEGMENTS, it.segment_id)])
        index = lease.chosen.index(liar.number)
        good = sign(CREATOR, ENCODING_TAG, NETWORK, record.encode())
        for writer, encoding, at, why in [
            (liar.node_id, good, index, "no open lease"),
            (mover, sign(liar.key, ENCODING_TAG, NETWORK, record.encode()), index, "not signed by the publisher"),
            (mover, sign(CREATOR, ENCODING_TAG, NETWORK, replace(record, class_name="hot").encode()), index, "assigns no part"),
            (mover, good, (index + 1) % COLD.n, "already used"),
        ]:
            with pytest.raises(PaymentRequired, match=why):
                await liar.admission.check(writer, CommitRequest(bytes(16), at, encoding, [], None, lease.identifier), ticket)

        liar.lies.clear()
        await it.work()
        assert (it.entry.role, it.entry.reservation) == ("asn", lease.identifier)
        assert await it.read_from_holders() == (tmp_path / "file").read_bytes()
        again = await it.paid.put(tmp_path / "file", OPTIONS)
        assert (again.content, again.encoded_bytes, it.entry.role) == (it.content, 0, "asn")


class Killed(BaseException):
    """Nothing in a node handles it."""


async def test_a_mover_that_is_killed_at_any_step_loses_nothing_and_one_move_is_paid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def kill_after(owner: object, name: str) -> None:
        step = getattr(owner, name)

        async def last(*arguments: Any, **options: Any) -> None:
            await step(*arguments, **options)
            raise Killed

        with monkeypatch.context() as patch:
            patch.setattr(owner, name, last)
            with pytest.raises(Killed):
                await it.work()
        for site in it.holders():
            it.restart(site)

    async with tiers(tmp_path) as it:
        before, source, leases = it.entry, (tmp_path / "file").read_bytes(), set()
        for step in [(leased, "open_stored"), (SegmentSender, "add"), (SegmentSender, "_commit_once"), (tiering, "hand_on")]:
            await kill_after(*step)
            assert it.entry.assignments == before.assignments and it.fates(before) == {Fate.ASSIGNED}
            leases.add(open_lease(it.entry, it.paid.desk.replica.epoch))
        (lease,) = leases
        assert lease is not None and await it.read_from_holders() == source

        # It does not come back: its lease expires, and the next mover dies before it hears of its success.
        params = it.paid.desk.replica.params
        await it.paid.pass_epochs(params.reservation_epochs)
        await it.paid.ledger.submit(WITNESS, Heartbeat())
        if repairer(it.segment_id, it.entry, it.paid.desk.replica.epoch, params, it.node) == lease.mover:
            await it.paid.pass_epochs(params.repair_turn_epochs)
        await kill_after(tiering, "move_leased")
        await it.work()
        budget = await it.creator.budget()
        assert it.entry.role == "asn" and it.entry.reservation != lease.identifier and budget is not None and budget.moves == 1
        assert it.fates(before) == {Fate.UNPROVEN} and await it.read_from_holders() == source
        await it.paid.pass_epochs(4, without=it.holders()[:1])
        assert it.fates(before) == {Fate.UNPROVEN}
        await it.paid.pass_epochs(3)
        assert it.fates(before) == {Fate.REPLACED}


async def check_repairs_under_a_false_consent(it: Tiers) -> None:
    """A publisher that names the present record as the other one cannot keep shares from being written again."""
    entry, holder = it.entry, it.holders()[0]
    assert entry.tiering is not None and holder.admission is not None
    consent = entry.tiering
    false = replace_fields(consent.other, encoding_hash=entry.encoding_hash)
    await it.paid.ledger.submit(CREATOR, AllowMoves(consent.contract, it.segment_id, consent.present, false, AFTER))
    ((encoding, _),) = holder.store.segment(it.segment_id)
    commit = CommitRequest(bytes(16), 0, encoding, [], None, receipt_contract(entry.reservation, entry.assignments[0].draw))
    await holder.admission.check(it.holders()[1].node_id, commit, (await it.paid.ledger.proven([(SEGMENTS, it.segment_id)]))[1])


async def test_withdrawn_consent_stops_moves_and_the_publisher_moves_the_content_back_itself(tmp_path: Path) -> None:
    async with tiers(tmp_path) as it:
        paid, catalog = it.paid, it.creator.catalog
        await it.work()
        await check_repairs_under_a_false_consent(it)
        assert await it.creator.forbid() == 1
        await paid.pass_epochs(2)
        for site in it.holders():
            await it.count_reads(site, 4)
        await it.work()
        assert it.entry.role == "asn"
        note, desk = catalog.content(it.content), open_payment(paid.ledger, CREATOR, OPTIONS, accept, SharedByPuts())
        assert note is not None
        moved = await Move(paid.network, catalog, tmp_path / "spool", note, Target("custom", WARM), desk).run()
        size = stored_bytes(
            stripe_shapes(WARM, (await open_stored(paid.network, paid.ledger, it.segment_id)).record.data_bytes)
        )
        assert it.entry.role == "ssn" and moved.after.stored_bytes == total_bytes(it.entry.stripes) == size
        assert moved.payment is not None and moved.after.rent_month == rent.rent(size, moved.payment.price, MONTH_EPOCHS)
        assert await it.read_from_holders() == (tmp_path / "file").read_bytes()
