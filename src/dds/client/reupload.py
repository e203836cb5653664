"""Stores again what a restored ledger has lost, from the copy that nodes still hold: `dds recover --upload`.

Unlike objects/recovery.py, this needs no node to have noticed the rollback. Source: docs/guides/recover.md.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from dds.client.objects.home_terms import all_contents, load_terms
from dds.client.objects.recovery import RecoveryResult
from dds.client.objects.renewal import Renewed
from dds.client.payment.offers import Confirm, accept
from dds.client.replicated.heads.anchors import is_anchor
from dds.client.replicated.heads.keys import HeadKey, PublicHead
from dds.client.results import PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.sites.site_head import (
    SiteHead,
    anchors_of,
    build_head_key,
    find_site,
    label_of,
    read_head,
    recall_head,
    write_head,
)
from dds.erasure.geometry import CUSTOM_CLASS, SIZED_CLASSES
from dds.ledger_client.spending import counting
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.protocol.references import ADDRESS_PREFIX, Role, foremost
from dds.storage.client_state.catalog import ContentNote
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import private_directory
from dds.storage.homes.working_key import working_key_of
from dds.wire.rooms import Room

NOT_COPIED_HINT: Final = "publish a site again; for buckets: dds s3 repair; for the catalog: dds catalog sync --rebuild"


async def upload_again(
    client: ClientSession, contents: Sequence[CID] = (), options: PutOptions | None = None, confirm: Confirm = accept
) -> RecoveryResult:
    """Store these listed objects, or all, if the ledger lacks them. Each has its own quote, and keeps its references and its
    date. A failure of one is reported in its row.

    Raises:
        ConfigError: the network has no ledger. RemoteError: it is unreachable.
    """
    catalog, rows, options = client.catalog, list[Renewed](), options or PutOptions()
    catalog.check_writable()
    await client.refresh_catalog()
    notes = [note for note in await asyncio.to_thread(all_contents, catalog) if not contents or note.cid in contents]
    found = await load_terms(client.network, catalog, client.ledger(), notes)
    with counting() as spent:
        for note in sorted(notes, key=lambda each: each.put_ms):  # versions stay in their order
            if found.terms[note.cid].is_unregistered:
                try:
                    rows.append(Renewed(note.cid, note.name, None, await _store(client, note, options, confirm)))
                except DDSError as error:
                    rows.append(Renewed(note.cid, note.name, None, None, error.message, error.hint))
    return RecoveryResult(rows, spent["rent"], spent["fee"], spent["reserve"])


async def _store(client: ClientSession, note: ContentNote, options: PutOptions, confirm: Confirm) -> int:
    """Return until when the new copy is paid."""
    head = await _site_head(client, note) if note.role == Role.ADDRESS else None
    if head is None and (note.role.is_exclusive or is_anchor(note)):
        raise UnavailableError("a head, a log or a part of a store cannot be copied", hint=NOT_COPIED_HINT)
    catalog = client.catalog
    end, tier, is_partial = await asyncio.to_thread(
        lambda: (catalog.terms.end(note.cid), catalog.tier(note.cid), note.cid in catalog.care.partials())
    )
    listed = foremost(note.references, note.name)
    options = replace(options, until_ms_min=0 if end is None else end.ends_ms, dedup="home")
    options = replace(options, version_name=listed.name, role=listed.role, owner=listed.owner)
    if note.class_name == CUSTOM_CLASS:
        options = replace(options, class_name=CUSTOM_CLASS, k=tier.k, m=tier.m)
    elif note.class_name not in SIZED_CLASSES:
        options = replace(options, class_name=note.class_name)
    if head is not None:
        stored = await _store_address(client, note, head, options, confirm)
    else:
        with disk_errors(f"copying {note.name}"), tempfile.TemporaryFile(dir=private_directory(client.home.spool_dir)) as car:
            await client.export(note.cid, car, partial=is_partial)
            car.seek(0)
            (stored,) = [each.result async for each in client.import_car(car, options, confirm=confirm, partial=is_partial)]
    if stored.payment is None:
        raise UnavailableError("it was not stored again", hint="use 'dds export --partial', 'dds rm' and 'dds import'")
    return stored.payment.until_ms


async def _site_head(client: ClientSession, anchor: ContentNote) -> SiteHead | None:
    """Return the head that an anchor keeps, if it is of this identity's site or build key and has a record."""

    async def newest(key: HeadKey) -> SiteHead:
        head = await read_head(client, key)
        return await recall_head(client, key) if head.record is None else head

    if (name := anchor.references[0].owner).startswith(ADDRESS_PREFIX):
        return None
    if working_key_of(client.home) is not None:
        head = await find_site(client, name, lambda _, key: newest(key))
        return head if anchor.cid in anchors_of(head) and head.record is not None else None
    head = await newest(client.heads.key(label_of(name)))
    if head.key.anchor.content != anchor.cid and head.history.build_salt:
        head = await newest(build_head_key(client, name, head.history.build_salt))
    return head if head.key.anchor.content == anchor.cid and head.record is not None else None


async def _store_address(
    client: ClientSession, anchor: ContentNote, head: SiteHead, options: PutOptions, confirm: Confirm
) -> PutResult:
    options = replace(options, version_name="", dedup="off", private=False)
    if head.delegation is not None and anchor.cid != head.key.anchor.content:
        stored = await client.put_anchor(anchor.name, Room(head.delegation.address), options, confirm)
        await client.heads.offer(PublicHead(head.key.label, head.delegation.address), head.delegation.record)
        return stored
    stored = await client.put_anchor(anchor.name, Room(head.key.signer.public), options, confirm)
    now = await read_head(client, head.key)
    head = head if now.record is None else now
    assert head.record is not None
    await write_head(client, now, head.history, head.ttl_s, head.record.path)  # its new holders lack the record
    return stored
