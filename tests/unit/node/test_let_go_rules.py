"""The ledger's own rules free a node, draw another one and see it pass: when the first one lets go of its share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.ledger.facts import Key
from dds.ledger.records import SEGMENTS, Holding, NodeStatus, receipt_contract
from dds.node.keep.garbage_collector import GarbageCollector
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.runtime.metrics import Registry
from dds.wire.ledger import AddReceipts, AnyBody, Heartbeat, Redraw, RegisterSegments, Settle
from dds.wire.ledger_api import Head
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import Storage
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, open_store, raw_of, segment_of

ONE = sha256(b"one")
WHAT = replace(segment_of([content_of(1)]), segment_id=SegmentID(ONE))
INDEX = 1


class Holder:
    """One of three who hold the segment, and what it does once an epoch. It is a ledger client of itself."""

    def __init__(self, directory: Path) -> None:
        self.ledger = Storage(params=small_params(down_epochs=4, gone_epochs=30))
        self.ledger.open(term=500)
        (reservation,) = self.ledger.reserve()
        chosen = self.ledger.reservation(reservation).chosen
        receipts = [self.ledger.receipt(at, each, reservation, segment_root=WHAT.root()) for at, each in enumerate(chosen)]
        entry = self.ledger.entry(reservation, receipts, segment_root=WHAT.root())
        self.ledger.ok(self.ledger.anna, RegisterSegments([entry]))
        self.number = chosen[INDEX]
        self.store = open_store(directory / "store")
        node_id = NodeID(self.ledger.nodes[self.number].public)
        self.rollbacks = 0
        self.job = GarbageCollector(node_id, self.store, self, directory, Registry())
        self.store.stage(UPLOAD, OWNER, content_of(1))  # only now, or it counts as data from before the ledger
        self.store.commit(UPLOAD, OWNER, WHAT, raw_of(WHAT), INDEX)

    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        return [self.ledger.state.find(table, identifier) for table, identifier in wanted]

    async def head_since(self, _earlier: Head | None, /) -> tuple[Head, bool]:
        return Head(1, "test", bytes(32), "embedded", 1, 0, 0, 1, 0, bytes(32)), False

    async def submit(self, _key: SigningKey, _body: AnyBody, /) -> object:
        raise AssertionError("letting go sends nothing")

    def _pass_epoch(self, *missing: int) -> None:
        ledger = self.ledger
        for number in set(ledger.storing) - {self.number}:  # a silent node without shares would count as gone
            ledger.send(ledger.nodes[number], Heartbeat())
        ledger.pass_until(ledger.epoch + 1, missing={ledger.epoch: missing})

    def stay_away(self, epochs: int) -> None:
        for _ in range(epochs):
            self._pass_epoch(self.number)
        self.ledger.ok(self.ledger.bert, Settle([ONE]))

    async def pass_epochs(self, count: int) -> int:
        released = 0
        for _ in range(count):
            self._pass_epoch()
            released += await self.job.look_through()
        return released


@pytest.fixture
def holder(tmp_path: Path) -> Iterator[Holder]:
    made = Holder(tmp_path)
    yield made
    made.job.close()
    made.store.close()


async def test_a_node_that_was_down_keeps_its_share_until_the_one_drawn_for_it_has_passed(holder: Holder) -> None:
    ledger = holder.ledger
    assert await holder.pass_epochs(2) == 0
    holder.stay_away(ledger.params.gone_epochs + 3)
    assert ledger.node(holder.number).status == NodeStatus.FAULTED
    assert ledger.segment().assignments[INDEX].state == Holding.FREED
    assert await holder.pass_epochs(5) == 0
    ledger.ok(ledger.bert, Redraw(ONE, [INDEX]))
    assert await holder.pass_epochs(5) == 0
    segment = ledger.segment()
    pending = segment.assignments[INDEX]
    contract = receipt_contract(segment.reservation, pending.draw)
    receipt = ledger.receipt(INDEX, pending.node, contract, segment_root=WHAT.root())
    ledger.ok(ledger.bert, AddReceipts(ONE, [receipt]))
    assert await holder.pass_epochs(2) == 0  # the first epoch that it is asked in, and the one in which that is reported
    assert await holder.pass_epochs(1) == 1


async def test_all_holders_away_for_a_month_in_which_the_term_would_have_ended_come_back_with_everything(
    holder: Holder,
) -> None:
    ledger = holder.ledger
    assert await holder.pass_epochs(2) == 0
    ledger.to_epoch(ledger.epoch + 30 * 24, stepping=False)
    ledger.ok(ledger.bert, Settle([ONE]))
    assert await holder.pass_epochs(10) == 0
    assert ledger.state.find(SEGMENTS, ONE) is not None, "no rent is due for epochs without a quorum"
    assert holder.store.holding([SegmentID(ONE)]) == [[INDEX]]
