"""`dds doctor` and `dds status` say when the ledger's next rules need a newer dds."""

from types import SimpleNamespace

import pytest

from dds.client.checks import upgrade
from dds.ledger.records import PARAMS, UPGRADE, Upgrade
from dds.ledger.rules.upgrade import NEWEST


def ledger_with(state: Upgrade) -> SimpleNamespace:
    entries = {
        (UPGRADE, b""): state,
        (PARAMS, b""): SimpleNamespace(genesis_ms=0, epoch_ms=86_400_000),
    }

    async def find_many(wanted):
        return [entries.get(each) for each in wanted]

    return SimpleNamespace(find_many=find_many)


async def test_nothing_is_said_under_the_newest_rules():
    assert await upgrade.check_rules(ledger_with(Upgrade(version=NEWEST))) == []


@pytest.mark.parametrize(("known", "whom"), [(NEWEST, "this machine"), (NEWEST + 1, "all ledger hosts")])
async def test_scheduled_rules_name_who_must_upgrade(monkeypatch, known, whom):
    monkeypatch.setattr(upgrade, "NEWEST", known)
    (check,) = await upgrade.check_rules(ledger_with(Upgrade(version=NEWEST, next_version=NEWEST + 1, next_epoch=400)))
    assert check.detail == {"code": "rules-scheduled"} and "1971" in check.found and f"upgrade {whom}" in check.todo


async def test_a_ledger_that_lags_behind_this_release_is_named(monkeypatch):
    monkeypatch.setattr(upgrade, "NEWEST", NEWEST + 1)
    (check,) = await upgrade.check_rules(ledger_with(Upgrade(version=NEWEST)))
    assert check.detail == {"code": "rules-waiting"} and f"rules {NEWEST}" in check.found
