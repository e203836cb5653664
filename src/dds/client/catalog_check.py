"""Brings the catalog up to date, and then checks it against the ledger. Source: docs/spec/catalog.md, "Checking"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext

from dds.client.buckets.store import DEFAULT_STORE, open_store
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.checking import Check, CheckResult
from dds.client.objects.renewal import RenewalOffer
from dds.client.session import ClientSession
from dds.client.stores.catalog.sync import report
from dds.primitives.errors import InputError
from dds.protocol.references import STORE_ENDING, Role


@upkeep
async def check_catalog(
    client: ClientSession,
    *,
    repair: bool = False,
    only_home: bool = False,
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
    confirm_release: Callable[[int], bool] = lambda segments: True,
) -> CheckResult:
    """Compare what was promised with what the ledger pays for. `repair` extends what falls short and releases what is
    unused. `only_home`: as in `ClientSession.compact`.

    Raises:
        InputError: the network has no ledger, or a repair was declined. UnavailableError, RemoteError: as `remove`.
        Damaged: with `only_home`, if it is unknown what the buckets need.
    """
    if client.network.configured_ledger() is None:
        raise InputError("this network has no ledger: nothing is paid for, so there is nothing to compare")
    client.catalog.check_writable()
    await client.network.keep_current()
    sync = client.catalog_sync
    check = Check(client.network, client.catalog, client.ledger(), await sync.is_on(), only_home)
    await client.refresh_catalog(to_list=True)
    if check.is_shared and repair:  # the network's catalog must not go on listing what a repair releases
        report(await sync.sync())
    elif check.is_shared:
        await sync.pull(is_patient=True)
    if only_home:
        await _list_bucket_packs(client)
    async with sync.releasing() if repair else nullcontext():
        return await (check.repair(confirm, confirm_release) if repair else check.run())


async def _list_bucket_packs(client: ClientSession) -> None:
    """A store acknowledges writes before the catalog lists their packs, so after its home is lost only its log knows them."""
    logs = await asyncio.to_thread(client.catalog.named, f"*{STORE_ENDING}")
    for name in sorted(
        {DEFAULT_STORE, *(each.name.removesuffix(STORE_ENDING) for each in logs if each.role == Role.STORE_LOG)}
    ):
        async with open_store(client, name, read_only=True) as store:
            await store.list_in_catalog()
