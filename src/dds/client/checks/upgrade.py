"""Tells when the vote on the ledger's next rules needs a newer dds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.payment.books import find_all
from dds.ledger.host_records import Voters
from dds.ledger.records import KNOWN_RULES, PARAMS, UPGRADE, VOTERS, Upgrade
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.poll import bond_share
from dds.primitives.ids import short_id
from dds.primitives.text import counted, printable
from dds.protocol.terms import epoch_begins_ms
from dds.protocol.verdict import Check
from dds.runtime.dates import date_text

NAME: Final = "upgrade"
NAMED_MAX: Final = 5


def _warn(code: str, found: str, todo: str) -> Check:
    return Check(NAME, "warn", printable(found), printable(todo), {"code": code})


def _named(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else "")


async def check_rules(ledger: LedgerClient) -> list[Check]:
    """Raises DDSError if the ledger is unreachable."""
    upgrade, voters, params = await ledger.find_many([(UPGRADE, b""), (VOTERS, b""), (PARAMS, b"")])
    upgrade = upgrade or Upgrade()
    if upgrade.next_version:
        found = f"ledger rules {upgrade.next_version} begin on {date_text(epoch_begins_ms(params, upgrade.next_epoch))}"
        whom = "this machine" if upgrade.next_version > NEWEST else "all ledger hosts, nodes, servers and clients"
        return [_warn("rules-scheduled", found, f"upgrade {whom} before then: any other dds will refuse the ledger")]
    if upgrade.version >= NEWEST:
        return []
    voters = voters or Voters()
    operators = [account for account, _ in voters.bonds]
    accepted = await find_all(ledger, KNOWN_RULES, operators)
    behind = [account for account, known in zip(operators, accepted, strict=True) if known is None or known.number < NEWEST]
    found = f"the ledger still has rules {upgrade.version}"
    if behind:
        share = bond_share(voters.bond_of(behind), voters.total)
        found += (
            f": {len(behind)} of {counted(len(operators), 'operator')}, with {share}, "
            f"did not accept rules {NEWEST} yet ({_named([short_id(each) for each in behind])})"
        )
    return [_warn("rules-waiting", found, "upgrade the ledger's hosts, then nodes with two thirds of the votes")]
