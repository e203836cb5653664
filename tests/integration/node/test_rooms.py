"""Rooms on real nodes and a real ledger: no filler anywhere, conversion of older anchors, and audits of what the key signed."""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.content.listing import describe as describe_list
from dds.apps.cli.content.stat import describe as describe_stat
from dds.client.maintenance.audit.room import RoomQuestions
from dds.client.maintenance.repair.segment import repair_segment
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.write.anchor_source import RoomAnchor
from dds.client.write.put_source import KeptSource
from dds.content.anchors import anchor_blocks, anchor_bytes
from dds.content.builder import Sink
from dds.ledger.facts import asked_of
from dds.ledger.records import Holding, room_of
from dds.ledger_client.watch import look_up
from dds.node.audit.rooms import RoomAudits
from dds.node.exit.handover import ShareHandover
from dds.node.keep.conversion import Conversion
from dds.primitives.errors import ContentRefused, PeerRefused
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.proofs.audit import Asked
from dds.protocol.audit_round import FoundLost, Unproven
from dds.protocol.log import NO_FENCE
from dds.protocol.room_audit import Duty
from dds.runtime.metrics import Registry
from dds.storage.node_state.log_store import Offer
from dds.storage.trees.source import BuiltTree
from dds.transport.routes import Request, Response
from dds.wire.ledger import Heartbeat, Loss, ReportLoss, SetAsk
from dds.wire.log import Point, Record, sign_batch
from dds.wire.room_audit import Replica
from dds.wire.rooms import ROOMS_PATH, Room
from tests.support.ledger.ledger_desk import CREATOR, NETWORK
from tests.support.network.node_sites import Site, all_arrived, home_of, reader
from tests.support.network.paid_network import WITNESS, PaidNetwork, paid_network

ROOM = 256 * KIB
THREE = PutOptions(class_name="custom", k=2, m=1)  # two of the three holders get each batch
PATH = "/ipfs/bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"
LOST, UNPROVEN = {FoundLost, Unproven}, {Unproven}


@dataclass
class World:
    paid: PaidNetwork
    client: ClientSession
    witness: RoomAudits

    def holders(self, anchor: SegmentID) -> list[Site]:
        return [self.paid.nodes[each.node] for each in self.paid.segment(anchor).assignments if each.state == Holding.ACTIVE]

    def stored(self) -> tuple[int, int]:
        """Bytes of fragments, and of rooms, on all nodes."""
        stats = [node.store.stats() for node in self.paid.nodes]
        return sum(each.committed_bytes + each.staged_bytes + each.trash_bytes for each in stats), sum(
            each.room_bytes for each in stats
        )

    async def next_epoch(self) -> None:
        await self.paid.pass_epochs(1)
        await self.paid.ledger.submit(WITNESS, Heartbeat())  # an epoch begins with a block

    async def audit(self, site: Site, meanwhile: Callable[[], object] = list) -> set[type]:
        """What the witness holds against the node in the next epoch."""
        await self.next_epoch()
        asked = await self.asked(site)
        told: set[type] = set()

        async def tell(what: FoundLost | Unproven) -> None:
            told.add(type(what))

        await self.witness.check(asked, tell, lambda: asyncio.to_thread(meanwhile))
        return told

    async def asked(self, site: Site) -> Asked:
        found = await look_up(self.paid.ledger, lambda entries: asked_of(entries, site.number, self.paid.desk.replica.epoch))
        assert found is not None
        return found


@asynccontextmanager
async def world(directory: Path, count: int = 3, **params: Any) -> AsyncIterator[World]:
    async with paid_network(directory, count, **params) as paid, reader(paid.nodes, WITNESS) as network:
        for node in paid.nodes:
            node.committee.seat([WITNESS.public])
        witness = RoomAudits(network.client, lambda node: None, NETWORK, paid.ledger, Registry())
        home = home_of(directory / "own", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        async with open_client(home) as client:
            await paid.pass_epochs(1)
            yield World(paid, client, witness)


async def test_a_room_reserves_quota_and_stores_nothing_through_repair_handover_and_a_move(tmp_path: Path) -> None:
    async with world(tmp_path, 9) as here:
        client, paid = here.client, here.paid
        key = client.logs.key("events", MIB)
        anchor, free = key.anchor.segment, paid.nodes[0].store.stats().free_bytes
        result = await client.logs.keep(key, THREE)
        share = paid.segment(anchor).assignments[0].bytes
        assert result is not None and result.sent_bytes == 0 and client.network.client.total().sent_bytes < 100 * KIB
        assert share > 2 * MIB and here.stored() == (0, 3 * share)
        assert all(node.store.stats().free_bytes < free - share for node in here.holders(anchor))

        await paid.pass_epochs(2)
        await paid.ledger.submit(here.holders(anchor)[0].key, ReportLoss([Loss(anchor, 0)]))
        report = await repair_segment(paid.network, paid.ledger, anchor)
        assert report.is_whole and report.made and report.read_bytes == report.written_bytes == 0

        leaving = here.holders(anchor)[1]
        await paid.ledger.submit(leaving.key, SetAsk(leaving.number, 1, 1 << 40, 0))
        async with reader(paid.nodes, leaving.key) as network:
            at_hand = leaving.head_keeper(paid.nodes).client.at_hand
            handing = ShareHandover(leaving.key, leaving.number, leaving.store, paid.ledger, network, at_hand)
            (handed,) = await handing.hand_over([anchor])
        assert handed.to is not None and leaving not in here.holders(anchor)

        assert (await client.move(key.anchor.content, "custom", k=1, m=1)).sent_bytes == 0
        assert room_of(paid.segment(anchor)) == Room(key.signer.public, MIB) and len(here.holders(anchor)) == 2
        assert here.stored()[0] == 0


async def test_a_room_is_listed_as_what_it_is_and_a_stranger_can_renew_and_read_its_anchor(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        client, paid = here.client, here.paid
        log, head = client.logs.key("events", ROOM), client.heads.key("latest")
        await client.logs.keep(log, THREE)
        await client.heads.keep(head, THREE)
        await (await client.logs.open(log)).append(b"one")
        listed = await client.contents()
        assert {(row.name, row.room, row.room_bytes, row.size_bytes, row.health) for row in listed.contents} == {
            ("events.log", "log", ROOM, 0, "healthy"),
            ("latest.head", "head", None, 0, "healthy"),
        }
        assert "log of 256" in describe_list(listed) and "MiB" not in describe_list(listed)
        stat = await client.stat(log.anchor.content)
        assert not stat.findings and "room         up to 256" in "\n".join(describe_stat(stat, verbose=False))
        assert (await client.home_stat()).stored_bytes == 0
        audited = await client.audit(log.anchor.content)
        assert audited.is_room and audited.proven == audited.shares == 3

        async with open_client(
            home_of(tmp_path / "other", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        ) as other:
            (row,) = (await other.renew([log.anchor.content], "90d", adopt=True)).contents
            assert row.problem is None
            await other.get(log.anchor.content, filler := io.BytesIO())
        assert (
            len(filler.getvalue()) == anchor_bytes(ROOM)
            and next(anchor_blocks(log.signer.public, ROOM)).data in filler.getvalue()
        )


def upload_filler(patch: pytest.MonkeyPatch) -> None:
    """Store anchors as ordinary content, as early releases did."""
    replay = RoomAnchor.replay

    def with_blocks(anchor: RoomAnchor, sink: Sink) -> BuiltTree:
        position = 0
        for block in anchor_blocks(anchor.room.key, anchor.room.log_bytes):
            sink(block, position)
            position += len(block.data)
        return replay(anchor, sink)

    patch.setattr(RoomAnchor, "replay", with_blocks)
    patch.setattr(KeptSource, "room", property(lambda source: None, lambda source, room: None))


async def test_anchors_with_filler_become_rooms_at_the_same_addresses_while_the_writer_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as here:
        client, paid = here.client, here.paid
        key, head = client.logs.key("events", ROOM), client.heads.key("latest")
        anchors = [key.anchor.segment, head.anchor.segment]
        with monkeypatch.context() as patch:
            upload_filler(patch)
            await client.logs.keep(key, THREE)
            await client.heads.keep(head, THREE)
        log, record = await client.logs.open(key), await client.heads.update(head, None, PATH)
        filler_bytes, written = here.stored()[0], list[bytes]()
        assert filler_bytes > anchor_bytes(ROOM)

        async def an_epoch() -> None:
            await here.next_epoch()
            for site in paid.nodes:
                conversion = Conversion(site.key, site.store, paid.ledger, site.rooms.room_known)
                await conversion.convert({each: paid.segment(each) for each in anchors})
                written.append(b"%d" % len(written))
                await log.append(written[-1])

        assert not any(paid.segment(each).room for each in anchors)
        await an_epoch()
        assert all(paid.segment(each).room for each in anchors)
        assert (await here.asked(paid.nodes[0])).targets and here.stored() == (filler_bytes, 0)
        await an_epoch()
        await an_epoch()
        assert not (await here.asked(paid.nodes[0])).targets and here.stored() == (0, filler_bytes)

        await client.heads.update(head, record, PATH, note=b"later")
        assert [each.data for each in await (await client.logs.open(key)).replay()] == written
        assert not (await client.stat(key.anchor.content)).findings and await here.audit(paid.nodes[0]) == set()
        lost = here.holders(anchors[0])[0]
        await paid.ledger.submit(lost.key, ReportLoss([Loss(anchors[0], 0)]))
        assert (await repair_segment(paid.network, paid.ledger, anchors[0])).is_whole and here.stored()[0] == 0


async def test_a_holder_that_lacks_batches_is_given_them_and_fails_only_if_it_drops_them(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        key = here.client.logs.key("events", ROOM)
        anchor = key.anchor.segment
        await here.client.logs.keep(key, THREE)
        assert await here.audit(here.holders(anchor)[0]) == set(), "nothing is written yet"
        log = await here.client.logs.open(key)
        await log.append(b"one")
        await all_arrived(here.client.network)
        without, first, second = sorted(here.holders(anchor), key=lambda site: len(site.logs.listing(anchor)))
        without.logs.delete(anchor)
        while not without.logs.listing(anchor):
            assert await here.audit(without) == set()
        assert without.emptied and await here.audit(first) == set()

        await log.truncate(await log.append(b"two"))  # what they have shown is gone, by the writer's word
        await all_arrived(here.client.network)
        assert [await here.audit(site) for site in (without, first)] == [set(), set()]

        first.logs.delete(anchor)
        assert await here.audit(first) == LOST, "it has shown more before"
        second.logs.delete(anchor)
        assert await here.audit(second, lambda: second.logs.delete(anchor)) == LOST, "it did not keep what it was given"


async def test_a_head_must_be_kept_and_a_holder_that_gives_no_answer_only_loses_its_pass(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        key = here.client.heads.key("latest")
        anchor = key.anchor.segment
        await here.client.heads.keep(key, THREE)
        record = await here.client.heads.update(key, None, PATH)
        await all_arrived(here.client.network)
        lagging, dropping, busy = here.holders(anchor)
        assert await here.audit(dropping) == set()
        lagging.heads.delete(anchor)
        assert await here.audit(lagging) == set() and lagging.heads.get(anchor).replica.record.raw == record.raw

        kept = dropping.heads.get(anchor)
        dropping.heads.delete(anchor)
        assert await here.audit(dropping) == LOST
        assert await here.audit(dropping, lambda: dropping.heads.merge(anchor, *kept, 0)) == set(), "it has recovered in time"

        async def refuse(_request: Request) -> Response:
            return Response(503)

        busy.lies["POST", ROOMS_PATH] = refuse
        assert await here.audit(busy) == UNPROVEN
        assert await here.audit(busy, busy.lies.clear) == set()


async def test_no_writer_and_no_denylist_makes_an_honest_holder_fail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(tmp_path) as here:
        key = here.client.logs.key("events", ROOM)
        anchor, room = key.anchor.segment, Room(key.signer.public, ROOM)
        await here.client.logs.keep(key, THREE)
        await here.client.logs.open(key)
        full, *others = here.holders(anchor)

        def give(site: Site, position: int, size: int) -> None:
            batch = sign_batch(key.signer, NETWORK, 1, 1, Point((1 << 60) + position), [Record(bytes(size))])
            fence = max((each.logs.held(anchor).fence for each in (full, *others)), key=lambda each: each.value.epoch)
            assert fence != NO_FENCE
            site.logs.merge(anchor, Offer(room.key, fence, (), [batch]), 16 * MIB, 0)

        for number, site in enumerate((full, *others)):  # each has more than a room, and nothing that another has
            for position in range(3):
                give(site, 10 * number + position, 100 * KIB)
        for _ in range(4):
            assert [await here.audit(site) for site in (full, *others)] == [set()] * 3
        assert len(full.logs.listing(anchor)) == 3

        def deny(**_what: object) -> None:
            raise ContentRefused("on the denylist")

        monkeypatch.setattr(full.service, "check_refused", deny)
        assert await here.audit(full) == set()
        async with reader(here.paid.nodes, SigningKey(b"s" * 32)) as stranger:
            questions = RoomQuestions(stranger.client, NETWORK, anchor, room)
            with pytest.raises(PeerRefused, match="denylist"):
                await questions.sample(full.node_id)
            with pytest.raises(PeerRefused, match="only a witness"):
                await questions.show(others[0].node_id, Duty(), Replica())


async def test_a_distant_home_starts_its_log_of_posts_as_early_as_a_near_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as here:
        monkeypatch.setattr(type(here.client.network.connections), "is_distant", True)
        for text, class_name in ((b"hello", "small"), (b"again", "log")):
            (post := tmp_path / "post").write_bytes(text)
            assert (await here.client.put(post, PutOptions(log=None, more_small=1))).class_name == class_name
