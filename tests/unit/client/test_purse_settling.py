"""Settling at the end of a read waits for nodes that answer, and not for those that the read went round."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from dds.client.payment import channels as purses
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.wire.codec import encode
from dds.wire.retrieval import ReadingTerms
from tests.support.patience import HANG_S

PATH = "/v1/fragments/00"
WELL, OVERTAKEN, FROZEN = NODES = [NodeID(bytes([number]) * 32) for number in range(3)]


class Nodes:
    """Each is owed something. Paying takes turns of the loop, most for the one whose last read was overtaken."""

    def __init__(self) -> None:
        self.asked, self.paid, self.frozen = Counter(), [], {FROZEN}

    async def get(self, node: NodeID, path: str, **limits) -> bytes:
        self.asked[node] += 1
        if node in self.frozen:
            await asyncio.Event().wait()
        return encode(ReadingTerms(1, 0, MIB, MIB, MIB, 0))

    async def pay(self, node: NodeID, terms: ReadingTerms) -> None:
        for _ in range(50 if node == OVERTAKEN else 5):
            await asyncio.sleep(0)
        self.paid.append(node)


async def test_a_frozen_node_is_asked_once_and_holds_nobody_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in {"SETTLE_TIMEOUT_S": 2 * HANG_S, "UNSETTLED_S": 2 * HANG_S, "HUNG_TIMEOUT_S": 0}.items():
        monkeypatch.setattr(purses, name, seconds)
    nodes = Nodes()
    purse = purses.Purse(SigningKey(bytes(32)), "net", tmp_path / "catalog", purses.PurseTerms(1, 1), "a ledger")
    purse.start(nodes)
    monkeypatch.setattr(purse, "_pay", nodes.pay)
    for node in NODES:
        purse.took(node, PATH, MIB)
    purse.gave_up(OVERTAKEN, PATH, MIB)
    purse.gave_up(FROZEN, PATH, MIB)
    async with asyncio.timeout(HANG_S):
        await purse.settle()  # the read's
        await purse.settle()  # the session's
        assert nodes.paid == [WELL, OVERTAKEN] and nodes.asked == Counter(NODES)
        nodes.frozen.clear()
        purse.took(FROZEN, PATH, 1)
        await purse.settle()
    assert nodes.paid == NODES, "what it is owed is not forgotten"
    await purse.close()


async def test_a_payment_that_outlasts_its_hedged_request_is_in_the_total(tmp_path, monkeypatch) -> None:
    async def pay(node: NodeID, terms: ReadingTerms) -> None:
        has_begun.set()
        await is_settling.wait()
        await asyncio.sleep(0.05)
        purse.paid += 7

    has_begun, is_settling = asyncio.Event(), asyncio.Event()
    purse = purses.Purse(SigningKey(bytes(32)), "net", tmp_path / "catalog", purses.PurseTerms(1, 1), "a ledger")
    purse.start(Nodes())
    monkeypatch.setattr(purse, "_pay", pay)
    request = asyncio.create_task(purse.pay(OVERTAKEN, PATH))
    await has_begun.wait()
    request.cancel()
    is_settling.set()
    assert await purse.settle() == 7
    await purse.close()
