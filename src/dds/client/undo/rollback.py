"""Registers again what a restored ledger has forgotten, before the daily check and without the owner.

Nodes keep such data only for a while, and nobody repairs it meanwhile. Source: docs/guides/recover.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from dds.client.alerts.notices import leave_notice, withdraw_notice
from dds.client.objects.recovery import RecoveryResult
from dds.client.objects.renewal import RenewalOffer, Renewed
from dds.client.revoked import FORGOTTEN
from dds.client.session import ClientSession
from dds.client.sites.site_parts import site_parts
from dds.ledger.records import CHAIN, ROLLBACKS, WORKING_KEYS, is_recovery_open
from dds.ledger_client.spending import separately
from dds.ledger_client.unattended import unattended
from dds.primitives.errors import DDSError, RemoteError, UnavailableError
from dds.primitives.text import and_more
from dds.protocol.references import SITE_PREFIX
from dds.storage.homes.working_key import working_key_of

NOT_RECOVERED: Final = "not-recovered"  # the code of its notice
KEY_FORGOTTEN: Final = "key-forgotten"  # likewise; nodes report no rollback if the ledger has lost none of their data
RECOVERED: Final = "rollback-recovered"  # in the catalog: the last epoch of the recovery period that this home has dealt with


async def recover_after_rollback(client: ClientSession) -> None:
    """Registers nothing unless nodes have reported a rollback. Raises DDSError if the ledger is unreachable."""
    if (ledger := client.network.configured_ledger()) is None:
        return
    chain, until, key = await ledger.find_many([(CHAIN, b""), (ROLLBACKS, b""), (WORKING_KEYS, client.network.key.public)])
    if key is None and working_key_of(client.home) is not None:
        # Only the root can register it and give it its money back, and the root is not on this machine.
        found, _, todo = FORGOTTEN.partition("; ")
        found += ", so it cannot pay for your data"
        await asyncio.to_thread(leave_notice, client.home, KEY_FORGOTTEN, found, todo, client.network.now_ms())
        return
    await asyncio.to_thread(withdraw_notice, client.home, KEY_FORGOTTEN)
    care = client.catalog.care
    if not is_recovery_open(until, chain.epoch) or await asyncio.to_thread(care.due_ms, RECOVERED) == until.number:
        return
    try:
        with separately(), unattended(client.catalog.path, "registering it again"):
            result = await with_built_versions(client, await client.recover(), "", lambda offer: True)
        problems = [f"{row.name}: {row.problem}" for row in result.contents if row.problem]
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


async def with_built_versions(
    client: ClientSession, result: RecoveryResult, term: str, confirm: Callable[[RenewalOffer], bool]
) -> RecoveryResult:
    """Also recover the live versions that build keys have stored. Their money may be lost too, so this home pays."""
    live = [each for each in await site_parts(client) if each.role == "live"]
    for part in await asyncio.to_thread(lambda: [each for each in live if client.catalog.content(each.content) is None]):
        try:
            more = await client.recover([part.content], term, confirm=confirm)
        except UnavailableError as error:
            hint = f"try again later; if it stays so, publish the site {part.site} again"
            failed = Renewed(part.content, SITE_PREFIX + part.site, None, None, error.message, hint)
            result = replace(result, contents=[*result.contents, failed])
        else:
            costs = {name: getattr(result, name) + getattr(more, name) for name in ("rent", "fee", "reserve")}
            result = replace(result, contents=[*result.contents, *more.contents], **costs)
    return result
