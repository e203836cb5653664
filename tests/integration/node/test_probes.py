"""A witness that reads as a stranger tells nodes that serve readers from those that only answer audits."""

from __future__ import annotations

import asyncio
import os
import random
from dataclasses import dataclass
from pathlib import Path

import pytest

from dds.client.results import PutOptions
from dds.node.audit import probing
from dds.primitives.errors import ContentRefused, PaymentRequired, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.probing import SUSPECT_EPOCHS, Outcome, Read, Suspects, is_refusing
from dds.runtime.metrics import Registry
from dds.storage.homes.addresses import parse_host_port
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, ranged_response
from dds.wire.ledger import PauseIntake
from tests.support.ledger.ledger_desk import NETWORK
from tests.support.network.node_sites import Site
from tests.support.network.paid_network import WITNESS, paid_network
from tests.support.patience import HANG_S

READ = "GET", "/v1/fragments/{root}"


@dataclass
class Reach:
    site: Site

    def stranger(self, node: NodeID) -> PeerClient:
        client = PeerClient(SigningKey(os.urandom(32)), network=NETWORK)
        client.learn(node, [parse_host_port(self.site.address)])
        return client


async def test_only_a_node_that_fails_three_reads_is_found_refusing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readers: list[NodeID | None] = []

    async def zeros(start: int, stop: int) -> bytes:
        return bytes(stop - start)

    async def refuses(request: Request) -> Response:
        readers.append(request.peer)
        raise PaymentRequired("no")

    async def refuses_once(request: Request) -> Response:
        site.lies.clear()
        raise PaymentRequired("no")

    async def denies(request: Request) -> Response:
        raise ContentRefused("on the denylist")

    async def is_capped(request: Request) -> Response:
        raise UnavailableError("this node has reached its monthly traffic cap")

    async def lies(request: Request) -> Response:
        return await ranged_response(request, site.store.find(bytes.fromhex(request.params["root"]))[0], zeros)

    async def starves(request: Request) -> Response:
        await asyncio.Event().wait()
        raise AssertionError

    monkeypatch.setattr(probing, "REQUEST_S_MAX", HANG_S)
    async with paid_network(tmp_path, 3) as paid:
        (tmp_path / "file").write_bytes(random.Random(1).randbytes(150_000))
        await paid.put(tmp_path / "file", PutOptions(class_name="custom", k=2, m=1))
        await paid.pass_epochs(1)
        site = paid.nodes[0]
        reach = Reach(site)
        prober = probing.Prober(WITNESS, NETWORK, paid.ledger, reach, 1, Registry())
        assert not await prober.probe(site.number)
        for handler, is_found in [(refuses, True), (lies, True), (refuses_once, False), (denies, False)]:
            site.lies[READ] = handler
            assert await prober.probe(site.number) == is_found, handler.__name__
        assert len(set(readers) - {None, WITNESS.public}) == 3
        monkeypatch.setattr(probing, "REQUEST_S_MAX", 0.1)
        site.lies[READ] = starves
        assert await prober.probe(site.number)
        monkeypatch.setattr(probing, "REQUEST_S_MAX", HANG_S)
        site.lies[READ] = is_capped
        assert await prober.probe(site.number), "it has declared nothing"
        await paid.ledger.submit(site.key, PauseIntake(site.number, True))
        assert not await prober.probe(site.number)
        await site.stop()
        assert await prober.probe(site.number), "a pause is no excuse for a closed port"


def test_a_denylist_is_no_excuse_for_three_different_segments() -> None:
    assert is_refusing([Read(Outcome.DENIED, bytes([each])) for each in (1, 2, 3)])
    assert not is_refusing([Read(Outcome.DENIED, bytes([each])) for each in (1, 2, 2)])


def test_a_named_node_is_probed_for_a_while_but_reported_only_on_own_findings() -> None:
    suspects, nodes = Suspects(), range(100)
    suspects.hear([7], 10)
    suspects.found(9, is_refusing=True)
    assert (suspects.due(nodes, 9 + SUSPECT_EPOCHS, None, b""), suspects.report()) == ([9, 7], [9])
    suspects.found(9, is_refusing=False)
    assert suspects.due(nodes, 10 + SUSPECT_EPOCHS, None, b"") == suspects.report() == []
    routine = [number for epoch in range(240) for number in suspects.due(nodes, 50, 24, bytes([epoch]))]
    assert set(routine) == set(nodes) and 900 < len(routine) < 1100


def test_a_node_that_could_not_be_dialled_is_probed_once() -> None:
    suspects = Suspects()
    assert suspects.due([1, 2, 3], 5, None, b"", [2, 8]) == [2]
    assert suspects.due([1, 2, 3], 6, None, b"") == []
