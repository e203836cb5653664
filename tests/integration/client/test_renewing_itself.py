"""What people are told and what is paid where the ledger renews content by itself: the real commands on a clock that the test
moves, with a witness that judges each epoch."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.client.payment.put_payment import open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.results import PutOptions
from dds.ledger.records import contract_id
from dds.primitives.ids import id_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import ends_soon
from dds.wire.ledger import OpenContract
from tests.integration.client.test_home_terms import (
    GRACE,
    TERM,
    Capture,
    answer,
    balance,
    content,
    escrow,
    pass_epochs,
    remove,
    sponsor,
    store,
    when,
)
from tests.integration.node.test_home_daemon import started
from tests.support.ledger.ledger_desk import CREATOR, EPOCH_MS, LedgerDesk, ledger_desk


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[LedgerDesk]:
    """With one content, paid for until epoch 1 + TERM of those that were judged; the first one is not."""
    with ledger_desk(tmp_path) as made:
        made.run("contract", "open", "custom", "-k", "2", "-m", "1", "--deposit", "1", "--term", str(TERM), "-y")
        store(made, "a")
        content(made, "site", a=3)
        pass_epochs(made, 1)
        yield made


def test_a_content_whose_escrow_pays_is_renewed_and_nobody_is_warned(desk: LedgerDesk, capsys: Capture) -> None:
    (row,) = answer(desk, capsys, "list", "--no-health")["contents"]
    assert (row["renews"], row["in_grace"], row["todo"], row["paid_until"]) == (True, False, None, when(2 + TERM))
    assert row["kept_until_ms"] > row["paid_until_ms"] + 100 * TERM * EPOCH_MS
    desk.judge(TERM - 5)
    assert ends_soon(desk.home.catalog_file, desk.now_ms[0]).ending == 0
    desk.judge(10)
    again = answer(desk, capsys, "list", "--no-health")["contents"][0]
    assert again["term"] == "paid" and again["paid_until_ms"] >= row["paid_until_ms"] + TERM * EPOCH_MS
    assert desk.run("list", "--no-health") == exits.OK
    assert "after the year 2200" in capsys.readouterr().out
    assert desk.run("contract", "open", "hot", "-y") == desk.run("contract", "topup", "hot", "0.1", "-y") == exits.OK
    assert "does not pay for your content under contract custom" in capsys.readouterr().err


def test_without_money_it_is_told_in_time_has_its_grace_and_is_brought_back(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    (row,) = answer(desk, capsys, "list", "--no-health")["contents"]
    assert (row["renews"], row["kept_until"], row["todo"]) == (False, None, "dds renew site")
    assert answer(desk, capsys, "contract", "show", "custom")["lacks"] > 0
    desk.judge(TERM - 10)
    assert ends_soon(desk.home.catalog_file, desk.now_ms[0]).ending == 1
    desk.judge(13)
    (row,) = answer(desk, capsys, "list", "--no-health")["contents"]
    assert (row["term"], row["in_grace"], row["paid_until"]) == ("paid", True, when(2 + TERM + GRACE + 1))
    assert answer(desk, capsys, "contract", "show", "custom")["in_grace"] == 1
    assert ends_soon(desk.home.catalog_file, desk.now_ms[0]).grace == 1
    desk.run("daemon", "status")
    assert "its repair reserve keeps it until" in capsys.readouterr().out
    answer(desk, capsys, "renew", "site", "--term", "50", "--yes")
    (row,) = answer(desk, capsys, "list", "--no-health")["contents"]
    assert not row["in_grace"] and row["paid_until"] == when(2 + TERM + GRACE + 1 + 50)


def test_a_month_in_which_the_ledger_stood_still_moves_the_end_and_ends_nothing(desk: LedgerDesk, capsys: Capture) -> None:
    desk.judge(5)
    before = answer(desk, capsys, "list", "--no-health")["contents"][0]
    pass_epochs(desk, 30 * 24)
    after = answer(desk, capsys, "list", "--no-health")["contents"][0]
    assert after["term"] == "paid"
    moved = after["paid_until_ms"] - before["paid_until_ms"]
    assert moved == pytest.approx(30 * 24 * EPOCH_MS, abs=2 * EPOCH_MS)


def test_a_machine_that_slept_says_that_it_does_not_know_and_the_ledger_tells(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    desk.run("contract", "topup", "custom", "0.0000005", "-y")  # for two more terms
    answer(desk, capsys, "list", "--no-health")
    with Catalog(desk.home.catalog_file) as catalog:
        (kept,) = catalog.terms.kept().values()
        (end,) = catalog.terms.ends().values()
    assert end.ends_ms < kept.kept_ms
    between, later = end.ends_ms + 1, kept.kept_ms + 60 * 86_400_000
    assert ends_soon(desk.home.catalog_file, between).ended == 0
    soon = ends_soon(desk.home.catalog_file, later)
    assert (soon.ended, soon.unsure, soon.unsure_ms) == (0, 1, kept.kept_ms)


def keep_for(desk: LedgerDesk, hours: int) -> None:
    """So many judged epochs while the home's daemon runs, all holders there."""

    async def run() -> None:
        async with started(desk) as renewing:
            async for _ in desk.judged_epochs(hours):
                catalog = await renewing.session.catalog()
                catalog.care.note_health(dict.fromkeys(catalog.terms.segments(), 3), desk.now_ms[0])
                await renewing.rounds.look(desk.now_ms[0])

    asyncio.run(run())


def test_the_daemon_leaves_to_the_ledger_what_the_escrow_or_the_budget_renews(desk: LedgerDesk, capsys: Capture) -> None:
    answer(desk, capsys, "renew", "--keep", "site", "--term", "50")
    before, in_escrow = balance(desk), escrow(desk)
    keep_for(desk, TERM + 5)
    assert balance(desk) == before and escrow(desk) < in_escrow, "the ledger renewed it"
    desk.run("contract", "withdraw", "custom", "all")
    before, end = balance(desk), sponsor(desk, "a").end_epoch
    keep_for(desk, TERM)
    assert balance(desk) < before, "the budget paid"
    assert TERM <= sponsor(desk, "a").end_epoch - end <= TERM * 9 // 8, "the contract's term, and nothing besides"


def test_a_contract_says_what_keeps_it_from_renewing_and_what_helps(desk: LedgerDesk, capsys: Capture) -> None:
    def said(*argv: str) -> str:
        capsys.readouterr()
        assert desk.run(*argv) == exits.OK
        return capsys.readouterr().out

    assert "earliest end date" in said("contract", "set", "custom", "--no-renew")
    assert "dds contract set custom --renew" in said("contract", "show", "custom")
    assert "escrow lasts: until after the year 2200 at today's price" in said("contract", "set", "custom", "--renew")
    desk.run("contract", "set", "custom", "--price-max", "1")
    assert "--price-max PRICE" in said("contract", "show", "custom")
    desk.run("contract", "set", "custom", "--price-max", "5000")
    desk.run("contract", "withdraw", "custom", "all")
    assert "dds contract topup custom AMOUNT" in said("contract", "show", "custom")
    said("endow", "custom", "1", "-y")
    shown = said("contract", "show", "custom")
    assert "and then from the endowment" in shown and "needs another" not in shown


def test_a_contracts_end_is_not_that_of_what_was_removed(desk: LedgerDesk, capsys: Capture) -> None:
    store(desk, "b")
    content(desk, "going", b=3)
    remove(desk, capsys, "going")
    (row,) = answer(desk, capsys, "list", "--no-health")["contents"]
    (contract,) = answer(desk, capsys, "contract", "list")["contracts"]
    assert (contract["segments"], contract["paid_until"]) == (2, row["paid_until"])
    assert desk.run("contract", "list") == exits.OK
    assert "1 (+1 removed)" in capsys.readouterr().out
    remove(desk, capsys, "site")
    assert answer(desk, capsys, "contract", "show", "custom")["paid_until"] is None
    assert desk.run("contract", "show", "custom") == exits.OK
    assert "nothing to renew" in capsys.readouterr().out


def test_an_endowment_says_how_long_it_lasts_and_what_that_takes_for_granted(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("endow", "custom", "0.0000001", "-y")
    (found,) = answer(desk, capsys, "endow", "--show")["endowments"]
    assert 0 < found["lasts_epochs"] == found["pool"] // found["cost"] < TERM
    assert desk.run("endow", "--show") == exits.OK
    said = capsys.readouterr().out
    assert "assuming" in said and "too little" in said and "cheaper each year" in said
    desk.run("endow", "custom", "1", "-y")
    (found,) = answer(desk, capsys, "endow", "--show")["endowments"]
    assert (
        found["lasts_dearer_epochs"] < found["lasts_epochs"] <= found["lasts_cheaper_epochs"] or found["coverage_ppm"] > 10**6
    )
    assert desk.run("endow", "--show") == exits.OK
    assert "too little" not in capsys.readouterr().out


def test_the_daemon_tells_what_renews_itself(desk: LedgerDesk, capsys: Capture) -> None:
    answer(desk, capsys, "list", "--no-health")
    desk.run("daemon", "status")
    assert "1 object renewed by the ledger, stored until after the year 2200" in capsys.readouterr().out


def test_a_custom_contract_that_is_opened_by_hand_is_the_one_that_puts_pay_from(desk: LedgerDesk, capsys: Capture) -> None:
    opened = answer(desk, capsys, "contract", "open", "custom", "-k", "4", "-m", "2")["contract"]
    put = open_payment(None, CREATOR, PutOptions(class_name="custom", k=4, m=2), lambda offer: True, SharedByPuts())
    assert opened == id_text(contract_id(CREATOR.public, put.class_name))
    assert desk.run("endow", "custom", "1", "-y") == exits.BAD_INPUT
    assert "custom-2-1, custom-4-2" in capsys.readouterr().err


def test_a_contract_that_an_earlier_release_called_custom_gives_its_money_back(desk: LedgerDesk, capsys: Capture) -> None:
    before = balance(desk)
    desk.send(CREATOR, OpenContract("custom", 2, 1, TERM, 2_000, 500))
    assert desk.run("contract", "cancel", "custom", "-y") == exits.OK
    assert balance(desk) == before
    assert desk.run("contract", "cancel", "custom", "-y") != exits.OK, "said twice, it ends no other"
    assert answer(desk, capsys, "list", "--no-health")["contents"][0]["renews"]


def test_a_node_that_retires_is_told_how_to_be_rid_of_what_renews_itself(desk: LedgerDesk, capsys: Capture) -> None:
    assert desk.run("stake", "retire", "1", "-y", "--wallet", "operator") == exits.OK
    assert "dds node leave" in capsys.readouterr().err
