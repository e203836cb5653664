"""`renew_limit`: the real commands and the daemon's round against a real ledger."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from dds.ledger.records import CONTRACTS, RENEWAL_BUDGETS, Course, RenewalBudget, contract_id
from dds.primitives.money import TOKEN, format_tokens
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.clock import wall_clock_ms
from tests.integration.client.test_home_terms import TERM, Capture, answer, sponsor
from tests.integration.client.test_renewing_itself import balance, desk, escrow, judged
from tests.integration.node.test_home_daemon import started
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR, LedgerDesk
from tests.support.network.in_thread import in_thread
from tests.support.network.paid_network import paid_network

__all__ = ["desk"]  # the fixture


def test_automatic_renewal_keeps_content_through_months_offline_and_takes_no_more_than_the_limit(
    desk: LedgerDesk, capsys: Capture
) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    start, month = balance(desk), answer(desk, capsys, "list", "--no-health")["rent_month"]
    said = answer(desk, capsys, "renew", "--auto", format_tokens(2 * month))
    assert said["deposited"] == escrow(desk) == start - balance(desk) == 2 * month
    assert said["covered_ms"] > 59 * DAY_MS and not said["problem"]
    judged(desk, TERM + 5)
    assert sponsor(desk, "a").course == Course.PAID and sponsor(desk, "a").end_epoch >= 1 + 2 * TERM

    async def daemon_round(days: int) -> None:
        async with started(desk) as renewing:
            await renewing.renew(wall_clock_ms() + days * DAY_MS)

    for days, deposits in ((29, 1), (31, 2), (32, 2)):
        asyncio.run(daemon_round(days))
        assert start - balance(desk) == deposits * 2 * month
    answer(desk, capsys, "renew", "--auto", "off")
    asyncio.run(daemon_round(99))
    assert start - balance(desk) == 4 * month


def test_automatic_renewal_fills_the_escrow_for_two_years_and_only_its_limit_bounds_the_price(
    desk: LedgerDesk, capsys: Capture
) -> None:
    desk.run("contract", "withdraw", "custom", "all")
    identifier, month = contract_id(CREATOR.public, "custom-2-1"), answer(desk, capsys, "list", "--no-health")["rent_month"]
    before = desk.replica.find(CONTRACTS, identifier)
    assert "more than the limit" in answer(desk, capsys, "renew", "--auto", format_tokens(month // 2))["problem"]
    assert desk.replica.find(CONTRACTS, identifier).price_max == before.price_max
    said = answer(desk, capsys, "renew", "--auto", "1")
    assert 715 * DAY_MS < said["covered_ms"] < 725 * DAY_MS
    assert desk.replica.find(CONTRACTS, identifier).price_max > 10 * before.price_max
    assert not answer(desk, capsys, "renew", "--auto", "1")["deposited"]
    desk.run("contract", "set", "custom", "--no-renew")
    desk.run("contract", "withdraw", "custom", "all")
    said = answer(desk, capsys, "renew", "--auto", "1")
    assert (said["deposited"], said["not_renewing"]) == (0, ["custom-2-1"])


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
        assert "--auto" not in said and "aside for automatic renewal" not in said
        assert paid.desk.replica.find(RENEWAL_BUDGETS, CREATOR.public) == (None if is_script else RenewalBudget(TOKEN))
        assert len(questions) == (0 if is_script else 3)
