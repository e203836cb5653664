"""What the root needs to take a site from one key and give it to another. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dds.client.keys.catalogs import OUTAGES
from dds.client.keys.succession import Succession
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.heads.heads import VALIDITY_MS
from dds.client.replicated.heads.keys import HeadKey, PublicHead
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.delegation import find_delegation, record_delegation
from dds.client.sites.reading import site_at_point
from dds.client.sites.site_head import SiteHead, site_key
from dds.erasure.geometry import CUSTOM_CLASS
from dds.primitives.cid import CID
from dds.primitives.errors import NotFoundError
from dds.primitives.keys import SigningKey
from dds.protocol.catalog import references_of, with_references
from dds.protocol.heads import next_sequence
from dds.protocol.references import puts, united, version_of
from dds.protocol.restoring import reference_of
from dds.storage.client_state.sync_state import SyncState
from dds.storage.homes.working_key import derive_working_key
from dds.wire.heads import verify_record
from dds.wire.ipns import sign_record
from dds.wire.site_history import SALT_BYTES, Delegation, History, SitePoint, encode_history

NO_BUILD_KEY: Final = b"\0"  # as the salt in a delegated address


def builder_of(root: SigningKey, name: str, history: History) -> SigningKey | None:
    """The build key that an address's note names."""
    return derive_working_key(root, name, history.build_salt) if len(history.build_salt) == SALT_BYTES else None


async def delegate(
    client: ClientSession, name: str, label: str, address: SiteHead, history: History, built: HeadKey | None = None
) -> Delegation:
    """Sign a record that points an address at the client's head, or at a build key's, and give it to the client's key."""
    now_ms = client.network.now_ms()
    known = await find_delegation(client, name)
    records = [address.record, known and verify_record(known.address, known.record)]
    sequence = next_sequence(max((each.sequence for each in records if each), default=0), now_ms, 0)
    # With both fields it reads as revoked, so no home that still has the root overwrites it, whatever its release.
    note = replace(history.abridged, parent=address.key.name, build_salt=history.build_salt if built else NO_BUILD_KEY)
    path = f"/ipns/{(built or site_key(client, client.network.key, name, label)).name}"
    sealed = encode_history(note, address.key.signer, shows_live=False)
    raw = sign_record(address.key.signer, path, sequence, ends_ms=now_ms + VALIDITY_MS, ttl_s=address.ttl_s, note=sealed)
    delegation = Delegation(label, address.key.public, raw, built.signer.seed if built else None)
    await record_delegation(client, name, delegation)
    return delegation


async def repoint(client: ClientSession, address: SiteHead, delegation: Delegation) -> None:
    await client.heads.offer(PublicHead(address.key.label, address.key.public), delegation.record)


async def last_trusted(
    client: ClientSession, address: SiteHead, head: HeadKey, writers: Sequence[SigningKey], since_ms: int
) -> tuple[SitePoint | None, list[SitePoint]]:
    """A head's state at `since_ms`, or else the one that the root gave it; and the states that follow."""
    trusted = [SitePoint(0, address.ttl_s, address.history)] if address.history.versions else []
    later = list[SitePoint]()
    for key in writers:
        for point in await RestorePoints(client.network, head.name, key).read():
            if not (state := site_at_point(point.note, head.label)).gaps:
                site = state.value
                (trusted if point.latest_ms <= since_ms else later).append(SitePoint(site.sequence, site.ttl_s, site.history))
    return max(trusted, key=lambda each: each.sequence, default=None), later


async def inherit_versions(succession: Succession, name: str, history: History) -> None:
    """List the versions that the heir's catalog lacks, unless their owner has removed them. One that it lists for another
    site or as a put gets this site's reference too, or removing the other would take the version with it.
    """
    catalog = succession.new.catalog
    versions = {CID(each.content): each for each in reversed(history.versions)}
    reference = version_of(name)

    def add_to_listed() -> list[CID]:
        unlisted = []
        for content, version in versions.items():
            removals = [each for each in catalog.deleted.of(content) if each.removed_ms >= version.published_ms]
            if any(each.is_erased or reference_of(each).key == reference.key for each in removals):
                continue
            if (note := catalog.content(content)) is None:
                unlisted.append(content)
            elif not note.role.is_exclusive:
                catalog.add_reference(content, reference)
        return unlisted

    missing = await asyncio.to_thread(add_to_listed)
    entries = {}
    for content, found in (await succession.inherit(missing)).items():
        names = puts(references_of(succession.entries[content])) if content in succession.entries else []
        put_ms = min(versions[content].published_ms, succession.new.network.now_ms())
        entries[content] = with_references(replace(found, put_ms=put_ms), united([*names, reference]))
    await asyncio.to_thread(SyncState(catalog.database).adopt, entries)
    for content in sorted(set(missing) - entries.keys()):
        error = succession.failed[content]
        if isinstance(error, OUTAGES) or not (isinstance(error, NotFoundError) or content in succession.unverified):
            succession.problems.append(f"version {versions[content].number} of {name}: {error.message}")


def anchor_options(client: ClientSession, head: SiteHead) -> PutOptions:
    """Return the geometry of a site's anchor, if its publisher chose one."""
    anchor = head.key.anchor.content
    note, tier = client.catalog.content(anchor), client.catalog.tier(anchor)
    return PutOptions(CUSTOM_CLASS, tier.k, tier.m) if note is not None and note.class_name == CUSTOM_CLASS else PutOptions()
