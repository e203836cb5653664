"""Endowments: what a pool must hold, and who can add to it. test_ledger_rates.py has the renewals that it pays."""

from __future__ import annotations

import pytest

from dds.ledger.params import Params
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Contract, Endowment
from dds.ledger.rules.endowments import coverage_ppm, endowment_quote, epoch_cost
from dds.primitives.errors import InputError
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.wire.ledger import CancelContract, Endow, SpendEndowment
from tests.support.ledger.money_ledger import ANNA, BERT, TIB, MoneyLedger


def pool_of(ledger: MoneyLedger, contract: bytes) -> Endowment:
    found = ledger.state.find(ENDOWMENTS, contract)
    assert found is not None
    return found


def contract_of(ledger: MoneyLedger, name: bytes) -> Contract:
    found = ledger.state.find(CONTRACTS, name)
    assert found is not None
    return found


def test_a_tib_at_the_first_price_costs_a_pool_of_two_thousand_years_of_decline() -> None:
    assert endowment_quote(TIB, 1_325, 5_000) == TIB // MIB * 1_325 * 8_766 * 200
    assert endowment_quote(1, 1, 5_000) == 2  # 8766 / (0.005 * 2^20) = 1.67, never rounded in the buyer's favour


def test_coverage_is_the_share_of_the_quote_that_is_there() -> None:
    quote = endowment_quote(TIB, 1_325, 5_000)
    assert [coverage_ppm(pool, TIB, 1_325, 5_000) for pool in (0, quote // 2, quote, 2 * quote)] == [
        0,
        500_000,
        10**6,
        2 * 10**6,
    ]
    assert coverage_ppm(quote - 1, TIB, 1_325, 5_000) == 999_999
    assert coverage_ppm(0, 0, 1_325, 5_000) == 10**6


def test_no_pool_lasts_for_ever_when_prices_never_fall() -> None:
    with pytest.raises(InputError):
        endowment_quote(TIB, 1_325, 0)


def test_the_cost_of_an_epoch_is_what_extending_by_one_is_charged() -> None:
    contract = Contract(ANNA.public, "standard", 10, 6, 720, 2_000, rent_bytes=100 * MIB)
    assert epoch_cost(Params(), contract, 1_325) == 148_400  # 132,500 rent, 2 % fee, 10 % reserve
    assert epoch_cost(Params(), contract, 9_999) == 224_000  # never above the creator's limit


def test_gifts_add_up_and_no_transaction_moves_them_to_the_escrow() -> None:
    ledger = MoneyLedger()
    name = ledger.contract(ANNA, mib=100)
    assert ledger.do(BERT, Endow(name, 1)).ok
    ledger.go_to(1_000)
    assert ledger.do(BERT, Endow(name, 500 * TOKEN)).ok
    assert {ledger.do(key, SpendEndowment(name)).code for key in (ANNA, BERT)} == {"pays-by-itself"}
    pool = pool_of(ledger, name)
    assert (pool.pool, pool.given, pool.spent) == (500 * TOKEN + 1, 500 * TOKEN + 1, 0)
    assert (contract_of(ledger, name).escrow, ledger.balance(BERT)) == (0, 500 * TOKEN - 1)


def test_a_cancelled_contract_takes_no_more_gifts_and_keeps_its_pool() -> None:
    ledger = MoneyLedger()
    name = ledger.contract(ANNA, mib=100)
    assert ledger.do(BERT, Endow(name, 500 * TOKEN)).ok
    assert ledger.do(ANNA, CancelContract(name)).ok
    assert ledger.do(BERT, Endow(name, 1)).code == "contract-cancelled"
    assert (pool_of(ledger, name).pool, ledger.balance(ANNA)) == (500 * TOKEN, 1_000 * TOKEN)


def test_an_endowment_needs_a_contract_and_money() -> None:
    ledger = MoneyLedger()
    name = ledger.contract(ANNA)
    assert ledger.do(BERT, Endow(bytes(32), 5)).code == "no-such-contract"
    assert ledger.do(BERT, Endow(name, 0)).code == "nothing-to-move"
    assert ledger.do(BERT, Endow(name, 1_000 * TOKEN + 1)).code == "insufficient-balance"
