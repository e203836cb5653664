"""Tells when the vote on the ledger's next rules needs a newer dds."""

from __future__ import annotations

from typing import Final

from dds.ledger.records import PARAMS, UPGRADE, Upgrade
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger_client.client import LedgerClient
from dds.primitives.text import printable
from dds.protocol.terms import epoch_begins_ms
from dds.protocol.verdict import Check
from dds.runtime.dates import date_text

NAME: Final = "upgrade"


def _warn(code: str, found: str, todo: str) -> Check:
    return Check(NAME, "warn", printable(found), printable(todo), {"code": code})


async def check_rules(ledger: LedgerClient) -> list[Check]:
    """Raises DDSError if the ledger is unreachable."""
    upgrade, params = await ledger.find_many([(UPGRADE, b""), (PARAMS, b"")])
    upgrade = upgrade or Upgrade()
    if upgrade.next_version:
        found = f"ledger rules {upgrade.next_version} begin on {date_text(epoch_begins_ms(params, upgrade.next_epoch))}"
        whom = "this machine" if upgrade.next_version > NEWEST else "all ledger hosts, nodes, servers and clients"
        return [_warn("rules-scheduled", found, f"upgrade {whom} before then: any other dds will refuse the ledger")]
    if upgrade.version >= NEWEST:
        return []
    return [_warn("rules-waiting", f"the ledger still has rules {upgrade.version}", "upgrade its hosts, then the nodes")]
