"""The same where a ledger pays: who is away for long loses his place, the ledger draws others, and takes their receipts."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import pytest

from dds.client.maintenance.repair.explain import explain
from dds.client.maintenance.repair.segment import repair_segment
from dds.client.results import PutOptions
from dds.ledger.records import SEGMENTS, Holding, receipt_contract
from dds.ledger_client.results import TxDone
from dds.primitives.cid import CID
from dds.primitives.errors import NotFoundError, PaymentRequired, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.transport.routes import Request, Response
from dds.wire.api import CommitRequest
from dds.wire.ledger import AddReceipts, AnyBody
from tests.integration.client.test_mend import holders, lose, read
from tests.support.ledger.ledger_desk import CREATOR, OPERATOR, STRANGER
from tests.support.network.node_sites import Site, reader
from tests.support.network.paid_network import PaidNetwork, paid_network

OPTIONS = PutOptions(class_name="custom", k=2, m=2)
AWAY, EXPIRES = 2, 3  # epochs


async def stored(paid: PaidNetwork, size: int = 300_000) -> tuple[CID, SegmentID]:
    source = paid.directory / "file"
    source.write_bytes(random.Random(size).randbytes(size))
    content = (await paid.put(source, OPTIONS)).content
    (segment,) = {segment for node in paid.nodes for segment, _ in node.store.segments_after(b"", 100)}
    await paid.pass_epochs(2)
    return content, segment


async def without(paid: PaidNetwork, segment: SegmentID, *indices: int) -> list[Site]:
    """Their holders are gone, until others may take their places; who is gone."""
    left = await lose(paid.nodes, segment, *indices)
    gone = [node for node in paid.nodes if node not in left]
    await paid.pass_epochs(AWAY + 2, without=gone)
    return gone


async def test_who_is_away_for_long_is_replaced_by_whom_the_ledger_draws(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 8, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        content, segment = await stored(paid)
        left = await lose(paid.nodes, segment, 1, 3)
        gone = [node for node in paid.nodes if node not in left]
        early = await repair_segment(paid.network, paid.ledger, segment)
        assert (early.there, early.made) == (2, {}) and "2 unresponsive holders may still come back" in early.problem
        told = await explain(paid.network, paid.ledger, segment)
        assert all(f"{id_text(node.node_id)[:12]} does not answer" in told.why for node in gone)
        await paid.pass_epochs(AWAY + 2, without=gone)
        made, written = {}, 0
        while not (result := await repair_segment(paid.network, paid.ledger, segment)).is_whole or result.made:
            made |= result.made
            written += result.written_bytes
            assert result.read_bytes == 2 * result.written_bytes // len(result.made) if result.made else not result.read_bytes
            await paid.pass_epochs(EXPIRES, without=gone)  # the ledger may have drawn one that is away, too
        assert set(made) == {1, 3} and written == 2 * paid.segment(segment).stripes[0].slot_bytes
        assert all(each.state == Holding.ACTIVE for each in paid.segment(segment).assignments)
        assert set(holders(left, segment)) == {0, 1, 2, 3}
        assert await read(paid.network, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


async def test_a_holder_repairs_an_endangered_segment_after_one_missed_audit(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 6) as paid:
        content, segment = await stored(paid)
        await paid.pass_epochs(2)
        left = await lose(paid.nodes, segment, 1, 3)
        gone = [node for node in paid.nodes if node not in left]
        await paid.pass_epochs(3, without=gone)  # until the first is closed
        holder = next(node for node in left if node.number == paid.segment(segment).assignments[0].node)
        async with reader(left, holder.key) as network:
            await gone[0].start(left)
            network.learn([gone[0].record()])
            assert not (await repair_segment(network, paid.ledger, segment)).made, "one is back, whatever the ledger says"
            await gone[0].stop()
            result = await repair_segment(network, paid.ledger, segment)
        assert result.is_whole and set(result.made) == {1, 3} and not paid.segment(segment).lost
        assert {each.node for each in paid.segment(segment).assignments} == {node.number for node in left}
        assert await read(paid.network, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


async def test_who_was_away_and_is_back_with_his_share_keeps_his_place(tmp_path: Path) -> None:
    """The ledger would give it to others until it has seen him pass; one that only says that he has it loses it."""
    async with paid_network(tmp_path, 8, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        _, segment = await stored(paid)
        (node,) = await without(paid, segment, 1)
        await node.start(paid.nodes)
        async with reader(paid.nodes, CREATOR) as network:
            result = await repair_segment(network, paid.ledger, segment)
            assert result.is_whole and not result.made and not paid.segment(segment).redraws

            async def has_no_leaf(_: Request) -> Response:
                raise NotFoundError("not here")

            node.lies["POST", "/v1/leaves"] = has_no_leaf
            await repair_segment(network, paid.ledger, segment)
            assert paid.segment(segment).redraws == 1


async def test_receipts_that_a_kill_kept_from_the_ledger_are_given_again_and_no_byte_moves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with paid_network(tmp_path, 9, down_epochs=AWAY, reservation_epochs=1) as paid:
        _, segment = await stored(paid)
        gone, was_killed = await without(paid, segment, 2), False
        submit = paid.ledger.submit

        async def killed(key: SigningKey, body: AnyBody) -> TxDone:
            nonlocal was_killed
            was_killed = isinstance(body, AddReceipts)
            if was_killed:
                raise UnavailableError("killed")
            return await submit(key, body)

        with monkeypatch.context() as cut:
            cut.setattr(paid.ledger, "submit", killed)
            while not was_killed:
                await paid.pass_epochs(1, without=gone)  # the ledger may have drawn one that is away
                with suppress(UnavailableError):
                    await repair_segment(paid.network, paid.ledger, segment)
        assert paid.segment(segment).assignments[2].state == Holding.PENDING
        result = await repair_segment(paid.network, paid.ledger, segment)
        assert result.is_whole and set(result.made) == {2}
        assert (result.read_bytes, result.written_bytes) == (0, 0)


async def test_a_holder_that_lost_its_share_gets_it_back(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        _, segment = await stored(paid)
        (node,) = holders(paid.nodes, segment)[1]
        (hold,) = node.store.holds([segment])
        assert node.store.release(segment, hold.place, hold.root)
        async with reader(paid.nodes, OPERATOR) as other:  # anybody brings it
            result = await repair_segment(other, paid.ledger, segment)
        assert result.is_whole and result.made == {1: node.node_id}
        assert node.store.holding([segment]) == [[1]]


async def test_whoever_has_no_account_is_told_so(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5, down_epochs=AWAY) as paid:
        _, segment = await stored(paid)
        await without(paid, segment, 0)
        async with reader(paid.nodes, STRANGER) as other:
            with pytest.raises(UnavailableError, match="no ledger account"):
                await repair_segment(other, paid.ledger, segment)


async def test_a_repairs_ticket_opens_one_door_for_one_share(tmp_path: Path) -> None:
    """The entry counts on this node for one index of one encoding; whoever else comes is a stranger with a right to commit."""
    async with paid_network(tmp_path, 6) as paid:
        _, segment = await stored(paid)
        found = holders(paid.nodes, segment)
        door, other = found[1][0].admission, next(node for node in paid.nodes if not node.store.holding([segment])[0]).admission
        assert door is not None and other is not None
        entry, writer = paid.segment(segment), NodeID(STRANGER.public)
        (raw, _), *_ = found[1][0].store.segment(segment)
        _, ticket = await paid.ledger.proven([(SEGMENTS, segment)])

        def commit(index: int = 1, draw: int = 0, encoding: bytes = raw) -> CommitRequest:
            return CommitRequest(bytes(16), index, encoding, [], None, receipt_contract(entry.reservation, draw) + bytes(32))

        assert await door.check(writer, commit(), ticket) == (entry.stripes[0].slot_bytes, False)
        for wrong, why in ((commit(index=2), "index 1"), (commit(draw=1), "selection"), (commit(encoding=b"x"), "invalid")):
            with pytest.raises(PaymentRequired, match=why):
                await door.check(writer, wrong, ticket)
        with pytest.raises(PaymentRequired, match="assigns no part of the segment"):
            await other.show(writer, segment, ticket)
        with pytest.raises(PaymentRequired, match="does not prove the segment"):
            await door.show(writer, bytes(32), ticket)
        paid.desk.pass_epochs(3)
        with pytest.raises(PaymentRequired, match="too old"):
            await door.show(writer, segment, ticket)


async def test_a_put_replaces_a_holder_that_missed_its_last_audit_and_none_that_passes(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 7) as paid:
        content, segment = await stored(paid)
        first = [paid.nodes[each.node] for each in paid.segment(segment).assignments]
        await first[1].stop()
        await paid.pass_epochs(3, without=first[:2])  # far fewer than `down_epochs`; the other of the two answers
        again = await paid.put(tmp_path / "file", OPTIONS)
        assert (again.content, again.sent_bytes, again.payment.segments) == (content, 0, 0)
        assert any("1 of its 4 fragments were rebuilt" in note for note in again.notes)
        now = [paid.nodes[each.node] for each in paid.segment(segment).assignments]
        assert [old is new for old, new in zip(first, now, strict=True)] == [True, False, True, True]
        assert now[1].store.holding([segment]) == [[1]]

        await first[2].stop()
        await first[3].stop()
        anew = await paid.put(tmp_path / "file", OPTIONS)
        assert anew.payment.segments == 1 and any("sent again" in note for note in anew.notes)
        assert paid.segment(segment).assignments[2].node == first[2].number and not paid.segment(segment).successors
