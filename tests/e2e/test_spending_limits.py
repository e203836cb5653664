"""The signer keeps every transaction within the caller's spending limits, over a real ledger host."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

import pytest

from dds.engines.replica import Replica
from dds.ledger.outflow import outflow
from dds.ledger.records import ACCOUNTS, contract_id
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.ledger_client.spending import quoted, separately, spending_limit
from dds.primitives.errors import LedgerRefused, OverLimit
from dds.wire.ledger import AnyBody, ExtendSegments, OpenContract, TopUp, Transfer, WithdrawEscrow
from tests.e2e.test_shared_account import hosted
from tests.support.ledger.ledger_kit import ANNA, BERT, FUNDS, NETWORK

CONTRACT = contract_id(ANNA.public, "standard")


@dataclass
class Wallet:
    replica: Replica
    ledger: LedgerClient

    async def send(self, amount: int) -> None:
        await self.ledger.submit(ANNA, Transfer(BERT.public, amount))

    @property
    def gone(self) -> int:
        return FUNDS - self.replica.find(ACCOUNTS, ANNA.public).balance


@dataclass
class Price:
    total: int


@pytest.fixture
async def wallet(tmp_path: Path) -> AsyncIterator[Wallet]:
    async with hosted(tmp_path) as (replica, address), open_ledger(address, network=NETWORK) as ledger:
        yield Wallet(replica, ledger)


@pytest.mark.parametrize("kind", get_args(AnyBody))
def test_every_type_of_transaction_is_classified(kind: type) -> None:
    flow = outflow(kind(*[7] * len(kind.__struct_fields__)))
    assert {abs(flow.deposited), flow.paid} <= {0, 7}


async def test_a_call_that_exceeds_the_limit_sends_nothing_and_deposits_count(wallet: Wallet) -> None:
    with spending_limit(100):
        await wallet.ledger.submit(ANNA, OpenContract("standard", 10, 6, 48, 2_000, 60))
        with pytest.raises(OverLimit, match="the quote allows") as raised:
            await wallet.ledger.submit_many(ANNA, [Transfer(BERT.public, 30), TopUp(CONTRACT, 11)])
        assert (raised.value.fields["needed"], wallet.gone) == (101, 60)
        await wallet.ledger.submit(ANNA, WithdrawEscrow(CONTRACT, 10))
        await wallet.send(50)
    assert wallet.gone == 100


async def test_rent_from_a_full_escrow_counts_and_a_refusal_is_refunded(wallet: Wallet) -> None:
    await wallet.ledger.submit(ANNA, OpenContract("standard", 10, 6, 48, 2_000, 10_000))
    extension = ExtendSegments(CONTRACT, [bytes(32)], 1)
    with spending_limit(100) as limit:
        with pytest.raises(OverLimit):
            await wallet.ledger.submit(ANNA, extension, escrow_max=101)
        with pytest.raises(LedgerRefused):
            await wallet.ledger.submit(ANNA, extension, escrow_max=100)
        assert limit.left == 100


async def test_concurrent_operations_have_their_own_limits_within_a_shared_one(wallet: Wallet) -> None:
    async def operation(limit: int, amount: int) -> None:
        with spending_limit(limit):
            await asyncio.create_task(wallet.send(amount))

    with spending_limit(100, "max_cost"):
        done = await asyncio.gather(
            *(operation(*each) for each in ((60, 60), (5, 6), (40, 40), (9, 1))), return_exceptions=True
        )
        assert [each and each.fields["limit"] for each in done] == [None, 5, None, 100]
        with separately():
            await wallet.send(7)
    assert wallet.gone == 107


async def test_nothing_is_spent_before_a_quote_is_accepted_and_a_new_quote_replaces_the_old(wallet: Wallet) -> None:
    with quoted(lambda price: price.total < 50) as confirm:
        assert not confirm(Price(50))
        with pytest.raises(OverLimit):
            await wallet.send(1)
        assert confirm(Price(40))
        await wallet.send(10)
        assert confirm(Price(5))
        with pytest.raises(OverLimit):
            await wallet.send(6)
        await wallet.send(5)
    assert wallet.gone == 15
