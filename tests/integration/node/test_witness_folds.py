"""A witness has sealed segments folded: who lacks a leaf is found, and nobody else, whatever others say."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from dds.ledger.params import HOUR_MS, Params
from dds.ledger.records import SEGMENTS, Assignment, EpochRecord, Holding, Seal, Segment
from dds.node.audit.committee import OWED_BYTES, Committee
from dds.node.audit.possession import Possession
from dds.node.keep.folds import WAITING_FOLDS_MAX, Folds, fold_share
from dds.node.reads.port import OwedRead
from dds.primitives.errors import LimitError
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.audit_round import Close, FoundLost, MessageReceived, Unproven
from dds.protocol.possession_round import doubted, drawn_segments, folding_of, has_folds
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.upkeep import Upkeep
from dds.transport.routes import Request, Response, Route
from dds.wire.codec import encode
from dds.wire.fold import FoldRequest, fold_seed
from dds.wire.ledger import LossFound, StripeRun
from tests.e2e.test_audits import empty, fill
from tests.integration.client.test_possession import FOLDS, ONE, Held, cheat, gone, held, misencoded
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import Storage
from tests.support.network.audit_kit import BEACON, HOLDER, Sample
from tests.support.network.node_sites import reader, sites
from tests.support.network.scan_kit import ANSWER, ASKED, watching
from tests.support.patience import HANG_S

__all__ = ["held"]
LEAVES = "POST", "/v1/leaves"
HOLDERS = tuple(Assignment(number, int(Holding.ACTIVE)) for number in range(5))
SEGMENT = Segment(b"", b"", b"", 1, 2, ONE.facts().stripes, 0, HOLDERS, (), 0, charged=0, seals=(Seal(0b11, 0),))


async def lost(held: Held, what: Sample = ONE, meanwhile: Callable[[], object] = list) -> set[tuple[int, ...]]:
    """(index, stripe, leaf) of each loss that a witness would vote for, and (index,) of each holder that loses its vote."""
    ledger, found = Storage(1, params=small_params(seal_epochs=1, epoch_ms=HOUR_MS)), set()
    ledger.to_epoch(1)
    ledger.state.put(SEGMENTS, what.segment_id, replace(SEGMENT, segment_root=what.encoding.root()))
    for node in held.nodes:
        ledger.state.put_node(replace(ledger.node(node.number), node_id=node.node_id))

    async def find_many(keys: list) -> list:
        return [ledger.state.find(*key) for key in keys]

    async def tell(loss: FoundLost | Unproven) -> None:
        if isinstance(loss, Unproven):
            found.add(tuple(node.number for node in held.nodes if node.node_id == loss.node_id))
            return
        assert loss.node_id == held.nodes[loss.target.index].node_id
        found.add((loss.target.index, loss.target.stripe, loss.target.leaf))

    witness = Possession(held.network.client, lambda node: None, SimpleNamespace(find_many=find_many), Registry())
    await witness.check(1, [what.segment_id], tell, lambda: asyncio.to_thread(meanwhile))
    return found


async def test_whole_shares_are_not_read_and_a_rotten_one_is_lost_unless_it_is_rebuilt_in_time(held: Held) -> None:
    assert await lost(held) == set() and held.network.client.total().received_bytes < 3_968
    store = held.nodes[3].store
    (pack,) = store.home.packs.iterdir()
    raw = bytearray(pack.read_bytes())
    raw[raw.index(ONE.fragments[1][3]) + 5] ^= 1
    pack.write_bytes(raw)
    assert await lost(held) == {(3, 1, 0)}
    assert await lost(held, meanwhile=lambda: (Upkeep(store).scrub_step(), fill(store, ONE, 3))) == set()
    empty(held.nodes[0].store)
    assert await lost(held) == {(0, 0, 0)}


async def test_a_false_fold_leads_to_the_very_leaf(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    store, true = held.nodes[2].store, ONE.statement(ONE.target(2, 1, 4)).data
    read = store.read_leaves

    def made_up(*asked: object) -> tuple:
        size, leaves, paths = read(*asked)
        return size, [bytes(len(each)) if each == true else each for each in leaves], paths

    monkeypatch.setattr(store, "read_leaves", made_up)
    cheat(held.nodes[2], lambda asked: asyncio.sleep(0, bytes(64)))
    assert await lost(held) == {(2, 1, 4)}


async def test_an_honest_holder_loses_nothing_by_liars_or_by_refusing_and_only_its_vote_by_being_away(held: Held) -> None:
    held.nodes[0].store.stage(b"u" * 16, b"stranger", ONE.fragments[1][0] + bytes(9))  # the same root, longer
    for node in held.nodes[1:]:
        cheat(node, lambda asked: asyncio.sleep(0, bytes(64)))
    assert await lost(held) == set() and held.network.client.total().received_bytes > 40_000
    held.nodes[1].lies[FOLDS] = gone
    await held.nodes[2].stop()
    assert await lost(held) == {(2,)}


async def busy(_request: Request) -> Response:
    raise LimitError("busy")


async def test_a_holder_that_is_always_busy_loses_its_vote_and_one_that_recovers_loses_nothing(held: Held) -> None:
    evader = held.nodes[3]
    evader.lies |= {FOLDS: busy, LEAVES: busy}
    assert await lost(held) == {(3,)}
    for route in (FOLDS, LEAVES):  # either answer is enough, and at the second attempt
        assert await lost(held, meanwhile=partial(evader.lies.pop, route)) == set()
        evader.lies[route] = busy
    cheat(evader, lambda asked: asyncio.sleep(0, bytes(64)))
    assert await lost(held) == {(3,)}, "a false fold is no way out"
    await evader.stop()
    assert await lost(held) == {(3,)}, "nor is hanging up"


async def test_liars_cannot_make_an_overloaded_holder_owe_its_leaves(held: Held) -> None:
    held.nodes[0].lies[LEAVES] = busy
    for node in held.nodes[1:4]:
        cheat(node, lambda asked: asyncio.sleep(0, os.urandom(64)))
    assert await lost(held) == set()


async def test_strangers_cannot_fill_the_queue_of_a_witness(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    witness, stranger, release = NodeID(b"w" * 32), NodeID(b"s" * 32), threading.Event()
    asked, committee = FoldRequest(ONE.segment_id, ONE.encoding.root(), 0, (0,), bytes(32)), Committee()
    committee.seat([witness])

    def slow_for_strangers(store: FragmentStore, asked: FoldRequest, seed: bytes) -> bytes:
        assert seed == fold_seed(witness, asked.nonce) or release.wait(HANG_S)
        return fold_share(store, asked, seed)

    monkeypatch.setattr("dds.node.keep.folds.fold_share", slow_for_strangers)
    folds = Folds(held.nodes[0].store, None, committee.includes)
    (route,) = folds.routes()
    flood = [asyncio.create_task(route.handler(request(stranger, encode(asked)))) for _ in range(WAITING_FOLDS_MAX + 1)]
    try:
        with pytest.raises(LimitError):
            await flood.pop()
        assert (await route.handler(request(witness, encode(asked)))).status == 200
    finally:
        release.set()
        await asyncio.gather(*flood)
        await folds.stop()


def request(peer: NodeID, body: bytes = b"") -> Request:
    return Request({}, "", {}, peer, "127.0.0.1", body)


async def test_a_witness_reads_leaves_for_nothing_up_to_its_allowance_in_each_epoch() -> None:
    witness, committee, is_free = NodeID(b"w" * 32), Committee(), []

    async def leaves(asked: Request) -> Response:
        is_free.append(isinstance(asked, OwedRead))
        return Response(body=bytes(OWED_BYTES // 2))

    (route,) = committee.routes([Route(*LEAVES, leaves)])
    for peers in ([witness, NodeID(bytes(32)), witness, witness], [witness]):
        committee.seat([witness])
        for peer in peers:
            await route.handler(request(peer))
    assert is_free == [True, False, True, False, True]


def test_an_unproven_holder_gets_no_vote_and_no_loss() -> None:
    votes = []
    for events in ([], [Unproven(HOLDER.public)]):
        machine = watching(ONE.asked(ASKED.targets))
        for event in (MessageReceived(1, HOLDER.public, ANSWER), *events):
            machine.step(event)
        votes += machine.step(Close())
    assert [(bool(vote.passed), vote.losses) for vote in votes] == [(True, ()), (False, ())]


async def test_nor_by_a_wrong_encoding(tmp_path: Path) -> None:
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        for node in nodes:
            fill(node.store, misencoded(), node.number)
        assert await lost(Held(nodes, network), misencoded()) == set() and network.client.total().received_bytes > 40_000


def test_a_round_knows_what_is_scanned_and_votes_for_what_was_found() -> None:
    machine = watching(ONE.asked(ASKED.targets))
    assert not machine.scanned and watching().scanned == {ONE.segment_id}
    machine.step(MessageReceived(1, HOLDER.public, ANSWER))
    for node_id in (HOLDER.public, bytes(32)):
        machine.step(FoundLost(node_id, ONE.target(1, 1, 1)))
    assert machine.step(Close())[0].losses == (LossFound(ASKED.number, ONE.segment_id, 1),)


@pytest.mark.parametrize(("epoch_ms", "seats", "rounds", "stripes"), [(5_000, 3, 10, 1), (HOUR_MS, 48, 120, 16)])
def test_the_work_is_bounded(epoch_ms: int, seats: int, rounds: int, stripes: int) -> None:
    assert sum(has_folds(epoch, epoch_ms) for epoch in range(120)) == rounds
    assert [len(drawn_segments(BEACON, [b"%d" % at for at in range(count)])) for count in (0, 1, 129, 2_000)] == [0, 1, 2, 8]
    newcomer = replace(HOLDERS[0], first_epoch=401)
    full = replace(
        SEGMENT, role="asn", stripes=(StripeRun(64, 3, 3, MIB),), released=2**32 - 1, assignments=(*HOLDERS, newcomer)
    )
    folding = folding_of(b"s" * 32, full, 400, EpochRecord(tuple(range(seats)), 0, beacon=BEACON), Params(epoch_ms=epoch_ms))
    assert len(folding.stripes) == stripes and min(folding.stripes) >= 32 and set(folding.holders) == set(range(5))
    doubts = doubted(BEACON, folding, {0: bytes(64), 1: None, 2: bytes(64), 3: None, 4: bytes(64)})
    assert (folding.stripes[0], doubts) == ({1: 33, 16: 32}[stripes], [3, 1, 2, 0]), "witnesses of all releases must draw alike"
