"""Registers again what a restored ledger has forgotten, before the daily check and without the owner.

Nodes keep such data only for a while, and nobody repairs it meanwhile. Source: docs/guides/recover.md.
"""

from __future__ import annotations

import asyncio
from typing import Final

from dds.client.alerts.notices import leave_notice, withdraw_notice
from dds.client.session import ClientSession
from dds.ledger.records import CHAIN, ROLLBACKS, is_recovery_open
from dds.ledger_client.spending import separately
from dds.ledger_client.unattended import unattended
from dds.primitives.errors import DDSError, RemoteError
from dds.primitives.text import and_more

NOT_RECOVERED: Final = "not-recovered"  # the code of its notice
RECOVERED: Final = "rollback-recovered"  # in the catalog: the last epoch of the recovery period that this home has dealt with


async def recover_after_rollback(client: ClientSession) -> None:
    """Does nothing unless nodes have reported a rollback. Raises DDSError if the ledger is unreachable."""
    if (ledger := client.network.configured_ledger()) is None:
        return
    chain, until = await ledger.find_many([(CHAIN, b""), (ROLLBACKS, b"")])
    care = client.catalog.care
    if not is_recovery_open(until, chain.epoch) or await asyncio.to_thread(care.due_ms, RECOVERED) == until.number:
        return
    try:
        with separately(), unattended(client.catalog.path, "registering it again"):
            problems = [f"{row.name}: {row.problem}" for row in (await client.recover()).contents if row.problem]
    except RemoteError:
        raise
    except DDSError as error:
        problems = [error.message]
    if problems:
        found = f"the ledger was restored, and may still lack some of your data: {and_more(problems[0], len(problems))}"
        await asyncio.to_thread(leave_notice, client.home, NOT_RECOVERED, found, "run: dds recover", client.network.now_ms())
    else:
        await asyncio.to_thread(withdraw_notice, client.home, NOT_RECOVERED)
        await asyncio.to_thread(care.set_due, RECOVERED, until.number)
