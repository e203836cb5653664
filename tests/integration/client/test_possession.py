"""Proofs of possession over real connections: what an audit finds of holders that are honest, broken, or lie."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from dds.apps.cli.content.audit import lines
from dds.client.discovery.network import Network
from dds.client.maintenance.audit.content import audit_content
from dds.client.maintenance.audit.segment import AuditedSegment, audit_segment
from dds.devnet.hostile import LyingStore
from dds.erasure.fragment_tree import record_of
from dds.erasure.reed_solomon import decode as rebuild
from dds.node.keep.folds import WAITING_FOLDS_MAX, fold_share
from dds.primitives.errors import NotFoundError, PeerRefused
from dds.transport.routes import Request, Response, message_response
from dds.wire.codec import decode
from dds.wire.fold import FoldReply, FoldRequest, fold_seed
from tests.e2e.test_audits import empty, fill
from tests.integration.client.test_mend import holders
from tests.integration.client.test_mend_paid import stored
from tests.support.ledger.ledger_desk import STRANGER
from tests.support.network.audit_kit import Sample, sample
from tests.support.network.node_sites import Site, reader, sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

ONE = sample()
FOLDS = "POST", "/v1/folds"
TRICKS = "an earlier answer", "another node's answer", "passing the question on"


@dataclass
class Held:
    """Node i has index i."""

    nodes: list[Site]
    network: Network

    async def audit(self, *, read: bool = False) -> AuditedSegment:
        return await audit_segment(self.network, None, ONE.segment_id, [node.node_id for node in self.nodes], read=read)

    async def unproven(self) -> dict[int, str]:
        return {share.index: share.found for share in (await self.audit()).shares if share.found != "proven"}


@pytest.fixture
async def held(tmp_path: Path) -> AsyncIterator[Held]:
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        for node in nodes:
            fill(node.store, ONE, node.number)
        yield Held(nodes, network)


async def ask(network: Network, node: Site, stripes: tuple[int, ...] = (0, 1), nonce: bytes = bytes(32)) -> bytes:
    asked = FoldRequest(ONE.segment_id, ONE.encoding.root(), node.number, stripes, nonce)
    return (await network.client.call(node.node_id, "/v1/folds", asked, FoldReply, max_bytes=1024, timeout_s=HANG_S)).fold


async def gone(_request: Request) -> Response:
    raise NotFoundError("not here")


def cheat(node: Site, fold: Callable) -> None:
    """It has lost something, though never the leaf that it is asked for, and gets its fold elsewhere."""

    async def answer(request: Request) -> Response:
        return message_response(FoldReply(await fold(decode(request.body, FoldRequest))))

    node.lies |= {FOLDS: answer, ("GET", "/v1/fragments/{root}"): gone}


async def test_anybody_audits_a_paid_content_and_learns_who_lacks_it(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5) as paid, reader(paid.nodes, STRANGER) as network:
        content, segment = await stored(paid, 3_000_000)
        result = await audit_content(network, paid.ledger, content)
        assert (result.proven, result.read, result.liars_needed, result.problems) == (4, 0, 3, [])
        assert result.proven_bytes > 6_000_000 > 50 * result.moved_bytes and "every byte is proven" in lines(result)[0]
        (node,) = holders(paid.nodes, segment)[3]
        node.store.release(segment, 3)
        result = await audit_content(network, paid.ledger, content)
        assert [(each.found, each.index, each.node) for each in result.problems] == [("missing", 3, node.node_id)]
        assert result.to_spare == 1 and "audit FAILED" in lines(result)[1]


async def test_one_rotten_bit_is_found_and_an_absent_holder_is_only_silent(held: Held) -> None:
    assert await held.unproven() == {}
    (pack,) = held.nodes[3].store.home.packs.iterdir()
    raw = bytearray(pack.read_bytes())
    raw[raw.index(ONE.fragments[1][3]) + 12_345] ^= 1
    pack.write_bytes(raw)
    assert await held.unproven() == {3: "missing"}
    await held.nodes[4].stop()
    assert await held.unproven() == {0: "read", 1: "read", 2: "read", 3: "missing", 4: "silent"}  # any k folds would fit


async def play_trick(held: Held, trick: str) -> None:
    held.nodes[4].lies.clear()
    earlier = await ask(held.network, held.nodes[4])

    async def fold(asked: FoldRequest) -> bytes:
        if trick == "an earlier answer":
            return earlier
        if trick == "another node's answer":
            return await ask(held.network, held.nodes[0], asked.stripes, asked.nonce)
        async with reader(held.nodes, held.nodes[4].key) as own:
            others = {node.number: await ask(own, node, asked.stripes, asked.nonce) for node in held.nodes[:3]}
        return rebuild(3, 2, others, [4])[4]

    cheat(held.nodes[4], fold)


@pytest.mark.parametrize("trick", TRICKS)
async def test_a_fold_cannot_be_had_without_the_bytes(held: Held, trick: str) -> None:
    await play_trick(held, trick)
    assert await held.unproven() == {4: "missing"}


async def test_holders_that_all_lie_together_are_found_only_by_their_leaves_or_by_reading(held: Held) -> None:
    for node in held.nodes:
        cheat(node, lambda asked: asyncio.sleep(0, bytes(64)))
    assert await held.unproven() == {}
    assert (await held.audit(read=True)).to_spare == -3
    for node in held.nodes:
        node.lies["POST", "/v1/leaves"] = gone
    assert await held.unproven() == dict.fromkeys(range(5), "missing")


async def test_other_bytes_are_wrong_and_a_release_without_folds_is_read(held: Held) -> None:
    held.nodes[0].lies[FOLDS] = gone
    assert await held.unproven() == {0: "read"}
    held.nodes[0].lies.clear()
    held.nodes[1].store.__class__ = LyingStore
    assert await held.unproven() == {1: "wrong"}
    empty(held.nodes[1].store)
    assert await held.unproven() == {1: "missing"}


def misencoded() -> Sample:
    fragments = ((*ONE.fragments[0][:4], b"x" * 20_000), *ONE.fragments[1:])
    records = tuple(tuple(record_of(*each) for each in enumerate(row)) for row in fragments)
    return Sample(replace(ONE.encoding, records=records), fragments)


async def test_no_holder_is_blamed_for_what_the_publisher_encoded_wrongly(tmp_path: Path) -> None:
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        for node in nodes:
            fill(node.store, misencoded(), node.number)
        audited = await Held(nodes, network).audit()
    assert audited.is_misencoded and {share.found for share in audited.shares} == {"read"}


async def test_a_node_folds_only_what_it_has_and_lets_few_wait(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    node, go = held.nodes[4], threading.Event()
    for stripes in ((), (0, 0), (1, 0), (2,), (64,)):
        with pytest.raises(PeerRefused) as refusal:
            await ask(held.network, node, stripes)
        assert refusal.value.status == 400
    with pytest.raises(NotFoundError):
        fold_share(node.store, FoldRequest(ONE.segment_id, bytes(32), 4, (0,), bytes(32)), fold_seed(b"", b""))
    monkeypatch.setattr("dds.node.keep.folds.fold_share", lambda *args: go.wait(HANG_S) and fold_share(*args))
    async with reader(held.nodes, STRANGER) as other:
        asked = [asyncio.create_task(ask((held.network, other)[at % 2], node)) for at in range(WAITING_FOLDS_MAX + 1)]
        (first,), rest = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
        go.set()
        assert first.exception().status == 429 and len(set(await asyncio.gather(*rest))) == 2
