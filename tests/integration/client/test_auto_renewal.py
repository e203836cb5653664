"""The renewal budget: the real commands against a real ledger."""

from __future__ import annotations

from dds.ledger.records import Course
from dds.primitives.money import format_tokens
from dds.storage.client_state.term_records import DAY_MS
from tests.integration.client.test_home_terms import TERM, Capture, answer, balance, escrow, sponsor
from tests.integration.client.test_renewing_itself import desk
from tests.support.ledger.ledger_desk import LedgerDesk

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
