"""Brings the catalog up to date, and then checks it against the ledger. Source: docs/spec/catalog.md, "Checking"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace

from dds.client.buckets.store import open_store
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.adoption import Adopted, Adoption, find_foreign
from dds.client.objects.checking import Check, CheckResult
from dds.client.objects.home_terms import HomeTerms
from dds.client.objects.renewal import RenewalOffer
from dds.client.payment.books import read_books
from dds.client.session import ClientSession
from dds.client.sites.by_address import contents_at
from dds.client.sites.reading import site_named, site_names
from dds.client.stores.catalog.reading import LABEL as CATALOG_LABEL
from dds.client.stores.catalog.sync import report
from dds.client.stores.posts.choice import LABEL as POSTS_LABEL
from dds.client.uploads import store as uploads
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import FormatError, InputError, NotFoundError
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.protocol.keeping import running
from dds.protocol.log_anchor import anchor_of
from dds.protocol.references import (
    ADDRESS_PREFIX,
    STORE_ENDING,
    Reference,
    Role,
    address_of,
    stated,
    version_of,
)
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.protocol.uploads import STORE_NAME, Owners
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.addresses import no_ledger
from dds.wire.buckets import LABEL_ENDING
from dds.wire.rooms import Room

Named = list[tuple[CID, Reference]]  # objects, each with the name of a reference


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
        InputError: the home names no ledger, a repair was declined, or `only_home` met an unknown log.
        UnavailableError, RemoteError: as `remove`.
        Damaged: with `only_home`, if it is unknown what buckets or uploads need.
    """
    if client.network.configured_ledger() is None:
        raise no_ledger()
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
        rooms = await check.paid_rooms()
        logs = await _list_bucket_packs(client, [each for each in rooms if each.log_bytes])
        await _list_lost(
            client, [*logs, *await _uploads(client), *await _sites(client, [each for each in rooms if not each.log_bytes])]
        )
    async with sync.releasing() if repair else nullcontext():
        return await (check.repair(confirm, confirm_release) if repair else check.run())


async def _list_bucket_packs(client: ClientSession, paid: list[Room]) -> Named:
    """A store acknowledges writes before the catalog lists their packs, so after its home is lost only its log knows them.
    Returns the stores' logs.
    """
    logs = await asyncio.to_thread(client.catalog.referred, Role.STORE_LOG)
    names = {DEFAULT_STORE, *(each.references[0].owner for each in logs)}
    stores, named = {(name, ROOM_BYTES) for name in names - {STORE_NAME}}, Named()

    def is_labelled(room: Room, label: str) -> bool:
        return client.logs.key(label, room.log_bytes).signer.public == room.key

    for room in paid:
        if name := next((each for each in (*names, STORE_NAME) if is_labelled(room, each + LABEL_ENDING)), ""):
            stores.add((name, room.log_bytes))
            anchor = await asyncio.to_thread(anchor_of, room.key, room.log_bytes)
            named.append((anchor.content, Reference(Role.STORE_LOG, name, name + STORE_ENDING)))
        elif not is_labelled(room, POSTS_LABEL):
            await asyncio.to_thread(_require_listed, client.catalog, room)
    for name, room_bytes in sorted(stores - {(STORE_NAME, uploads.ROOM_BYTES)}):
        async with open_store(client, name, read_only=True, room_bytes=room_bytes) as store:
            await store.list_in_catalog()
    return named


def _require_listed(catalog: Catalog, room: Room) -> None:
    if catalog.content(content := anchor_of(room.key, room.log_bytes).content) is None:
        raise InputError(
            "this key pays for a log that this home does not list; --only-home would give up any buckets in it",
            hint=f"to keep that store, open it here and call maintain(). To go on without it: dds renew {cid_text(content)}",
        )


async def _uploads(client: ClientSession) -> Named:
    """List the packs of a gateway's store, and return its users' blobs, their labels, and name records."""
    async with open_store(client, STORE_NAME, read_only=True, room_bytes=uploads.ROOM_BYTES) as store:
        await store.list_in_catalog()
        prefix = (owners := Owners(store)).name_prefix(store.id)
        return [(content, stated(Role.UPLOAD, prefix + subject)) for content, subject in owners.needed()]


async def _sites(client: ClientSession, paid: list[Room]) -> Named:
    """Return what heads lead to. A head does not tell its site's name, so an unknown site goes by its address."""
    named, seen = Named(), {client.heads.key(CATALOG_LABEL).name}
    for name in await site_names(client):
        with suppress(NotFoundError, FormatError):
            site = (await site_named(client, name)).certain()
            named += [(CID(each.content), version_of(name)) for each in site.history.versions]
            seen.update(site.names)
    for address in sorted({key_text(ed25519_key(room.key)) for room in paid} - seen):
        with suppress(NotFoundError, FormatError):
            version, *anchors = await contents_at(client, address)
            named += [
                (version, version_of(ADDRESS_PREFIX + address)),
                *((each, address_of(ADDRESS_PREFIX + address)) for each in anchors),
            ]
    return named


async def _list_lost(client: ClientSession, named: Named) -> None:
    """List those that are in a paid segment which nothing listed needs. That leaves out what was removed on purpose."""
    network, catalog, names, found = client.network, client.catalog, dict(named), list[Adopted]()
    for content in await asyncio.to_thread(
        lambda: [each for each in names if not (catalog.content(each) or catalog.posts.get(each))]
    ):
        with suppress(NotFoundError):
            found.append(await find_foreign(network, catalog, content, is_own=True))
    segments = {at for each in found for at in each.needs}
    books = await read_books(client.ledger(), network.key.public, sorted(segments), network.now_ms)
    lost = {at for at in segments if running(books, at)} - await asyncio.to_thread(catalog.terms.needed, segments)
    adopted = {
        each.note.cid: replace(each, note=each.note.stating([names[each.note.cid]]))
        for each in found
        if lost & each.needs.keys()
    }
    if adopted:
        adoption = Adoption(network, catalog, client.ledger(), [*adopted.values()])
        await adoption.beside(HomeTerms([], {}, books, {}))
        await adoption.begin()
    for content, reference in named:
        if content in adopted and reference != names[content]:
            await asyncio.to_thread(catalog.add_reference, content, reference)
