"""Brings the catalog up to date, and then checks it against the ledger. Source: docs/spec/catalog.md, "Checking"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress

from dds.client.buckets.store import DEFAULT_STORE, open_store
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.adoption import find_foreign
from dds.client.objects.checking import Check, CheckResult
from dds.client.objects.renewal import RenewalOffer
from dds.client.session import ClientSession
from dds.client.stores.catalog.sync import report
from dds.client.uploads import store as uploads
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.protocol.references import STORE_ENDING, Role
from dds.protocol.uploads import STORE_NAME, Owners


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
        Damaged: with `only_home`, if it is unknown what buckets or uploads need.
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
        check.in_use = await _unlisted_uploads(client)
    async with sync.releasing() if repair else nullcontext():
        return await (check.repair(confirm, confirm_release) if repair else check.run())


async def _list_bucket_packs(client: ClientSession) -> None:
    """A store acknowledges writes before the catalog lists their packs, so after its home is lost only its log knows them."""
    logs = await asyncio.to_thread(client.catalog.named, f"*{STORE_ENDING}")
    names = {DEFAULT_STORE, *(each.name.removesuffix(STORE_ENDING) for each in logs if each.role == Role.STORE_LOG)}
    for name in sorted(names - {STORE_NAME}):
        async with open_store(client, name, read_only=True) as store:
            await store.list_in_catalog()


async def _unlisted_uploads(client: ClientSession) -> set[SegmentID]:
    """The same for a gateway's store. Returns the segments of its users' blobs that the catalog lacks."""
    async with open_store(client, STORE_NAME, read_only=True, room_bytes=uploads.ROOM_BYTES) as store:
        await store.list_in_catalog()
        owned = [CID(blob.content) for _, blob in Owners(store).blobs() if blob.owners]
    catalog, segments = client.catalog, set[SegmentID]()
    for content in await asyncio.to_thread(
        lambda: [each for each in owned if not (catalog.content(each) or catalog.posts.get(each))]
    ):
        with suppress(NotFoundError):
            segments.update((await find_foreign(client.network, catalog, content)).needs)
    return segments
