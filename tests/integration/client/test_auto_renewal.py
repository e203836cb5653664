"""The renewal budget: the real commands against a real ledger."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from dds.ledger.records import RENEWAL_BUDGETS, Course, RenewalBudget
from dds.primitives.money import TOKEN, format_tokens
from dds.storage.client_state.term_records import DAY_MS
from tests.integration.client.test_home_terms import TERM, Capture, answer, balance, escrow, sponsor
from tests.integration.client.test_renewing_itself import desk
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR, LedgerDesk
from tests.support.network.in_thread import in_thread
from tests.support.network.paid_network import paid_network

__all__ = ["desk"]  # the fixture


def test_automatic_renewal_keeps_content_while_the_home_is_offline_and_takes_no_more_than_the_limit(
    desk: LedgerDesk, capsys: Capture
) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    start, month = balance(desk), answer(desk, capsys, "list", "--no-health")["rent_month"]
    said = answer(desk, capsys, "renew", "--auto", format_tokens(2 * month))
    assert said["covered_ms"] > 59 * DAY_MS and not said["problem"]
    assert (escrow(desk), balance(desk)) == (0, start), "a budget holds no money"
    desk.judge(TERM + 5)
    end, paid = sponsor(desk, "a").end_epoch, start - balance(desk)
    assert sponsor(desk, "a").course == Course.PAID and end >= 1 + 2 * TERM and 0 < paid < month
    assert "more than the limit" in answer(desk, capsys, "renew", "--auto", format_tokens(paid))["problem"]
    desk.judge(end - TERM)
    assert sponsor(desk, "a").course == Course.GRACE and start - balance(desk) == paid


def test_only_its_limit_bounds_the_price_and_a_contract_can_opt_out(desk: LedgerDesk, capsys: Capture) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    desk.run("contract", "set", "custom", "--price-max", "1")
    assert not answer(desk, capsys, "renew", "--auto", "1")["not_renewing"]
    desk.judge(TERM + 5)
    assert sponsor(desk, "a").course == Course.PAID and sponsor(desk, "a").end_epoch >= 1 + 2 * TERM
    desk.run("contract", "set", "custom", "--no-renew")
    assert answer(desk, capsys, "renew", "--auto", "1")["not_renewing"] == ["custom-2-1"]


@pytest.mark.parametrize("is_script", [True, False])
def test_the_first_put_offers_it_and_asks_only_a_person(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch, is_script: bool
) -> None:
    questions: list[str] = []
    monkeypatch.setattr("typer.confirm", lambda question, **_: questions.append(question) or True)
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    with in_thread(paid_network(tmp_path, 3)) as (paid, _):
        source = connect(paid)
        put = ["put", str(source), "--class", "custom", "-k", "2", "-m", "1", *["--yes"] * is_script]
        assert paid.desk.run(*put) == 0
        assert ("renew --auto 1" in capsys.readouterr().err) == is_script
        assert paid.desk.home.client_config().renew_limit == (0 if is_script else TOKEN)
        source.write_bytes(source.read_bytes()[::-1] * 4)
        assert paid.desk.run(*put) == 0
        said = capsys.readouterr().err
        assert "--auto" not in said
        assert paid.desk.replica.find(RENEWAL_BUDGETS, CREATOR.public) == (None if is_script else RenewalBudget(TOKEN))
        assert len(questions) == (0 if is_script else 3)
