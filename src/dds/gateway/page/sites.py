"""The home's sites as the page shows them, and what publishing or removing content does to them. Changes nothing."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.client.replicated.heads.anchors import ANCHOR_ENDING
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.reading import site_names
from dds.client.sites.site_head import known_heads, label_of
from dds.client.sites.sites import Site, show_site
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NotFoundError
from dds.primitives.money import short_tokens
from dds.protocol.references import Role
from dds.runtime.dates import date_texts
from dds.runtime.tasks import gather_all
from dds.storage.disk.fileops import disk_errors
from dds.wire.heads import anchor_block

SITES_SHOWN_MAX: Final = 50
LOOKUPS_AT_ONCE: Final = 8


@dataclass(frozen=True, slots=True)
class OwnSite:
    name: str
    anchors: list[CID]  # those that this home pays for
    stored: list[CID]  # the versions that this home stored for this site
    found: Site | DDSError

    @property
    def kept(self) -> list[CID]:
        """The retained versions, newest first; empty if the history cannot be read."""
        return [CID(each.content) for each in self.found.versions] if isinstance(self.found, Site) else []


async def own_site(client: ClientSession, name: str) -> OwnSite:
    """Look up one of the home's sites. Raises InputError if the name is invalid."""
    anchors = await asyncio.to_thread(client.catalog.referred, Role.ADDRESS, name)
    stored = await asyncio.to_thread(client.catalog.referred, Role.VERSION, name)
    found: Site | DDSError
    try:
        found = await show_site(client, name)
    except DDSError as error:
        found = error
    return OwnSite(name, [note.cid for note in anchors], [note.cid for note in stored], found)


async def own_sites(client: ClientSession, limit: int | None = None) -> list[OwnSite]:
    lookups = asyncio.Semaphore(LOOKUPS_AT_ONCE)

    async def look_up(name: str) -> OwnSite | None:
        async with lookups:
            with suppress(InputError):  # an ordinary file whose name ends like an anchor's
                return await own_site(client, name)
        return None

    found = await gather_all([look_up(name) for name in (await site_names(client))[:limit]])
    return [each for each in found if each is not None and each.anchors]


def site_json(own: OwnSite) -> dict[str, object]:
    known = {"name": own.name, "anchors": [cid_text(each) for each in own.anchors]}
    if not isinstance(site := own.found, Site):
        return {**known, "versions": [], "error": {"message": site.message, "hint": site.hint}}
    times = date_texts(each.published_ms for each in site.versions)
    versions = [
        {"content": cid_text(CID(each.content)), "time": times[each.published_ms]}
        | {name: getattr(each, name) for name in ("number", "size_bytes", "published_ms", "restores")}
        for each in site.versions
    ]
    return {**known, "path": site.path, "keep": site.keep, "build_key": site.has_build_key, "versions": versions}


def removal_effects(own: OwnSite, going: Collection[CID]) -> list[str]:
    """Describe what happens to a site when these objects are removed."""
    if any(each in going for each in own.anchors):
        return [f"The address of {own.name} stops working when nodes delete it, and so does any domain that points to it."]
    if isinstance(own.found, NotFoundError):
        return []
    if not isinstance(own.found, Site):
        return [f"The history of {own.name} cannot be read now, so that site may depend on this."]
    if own.kept[0] in going:
        return [f"The site {own.name} shows this now. It goes offline unless you publish or roll back."]
    numbers = [each.number for each in own.found.versions if each.content in going]
    return [f"You will not be able to roll {own.name} back to version {number}." for number in numbers]


def retention_effects(site: Site) -> list[str]:
    """Describe the versions that a new one pushes out of the history."""
    dropped = site.versions[site.keep - 1 :]
    return [f"Version {each.number} leaves the history and may be deleted: {site.name} keeps {site.keep}." for each in dropped]


async def publication_effects(client: ClientSession, name: str) -> list[str]:
    """Describe what publishing does to the site.

    Raises:
        InputError: the name is invalid. UnavailableError: its history cannot be read now.
    """
    try:
        site = await show_site(client, name)
    except NotFoundError:
        return [f"This creates the site {name}. Anyone with its address can read every version that it keeps."]
    return [f"This replaces version {site.versions[0].number} of {name}, at the same address.", *retention_effects(site)]


async def address_cost(client: ClientSession, name: str, term: str) -> list[str]:
    """Quote the anchor as a separate put, because a rollback's quote omits it. Empty on an unpaid network."""
    if client.network.configured_ledger() is None:
        return []
    key = client.heads.key(label_of(name))
    with disk_errors("quoting the address"), tempfile.TemporaryDirectory() as directory:
        path = Path(directory, key.label + ANCHOR_ENDING)
        await asyncio.to_thread(path.write_bytes, anchor_block(key.signer.public))
        found = await client.explain(path, PutOptions(term=term, private=False))
    if found.offer is None:
        return [f"The address may need paying too, and cannot be quoted: {found.no_offer}."]
    cost = short_tokens(found.offer.quote.total * len(await known_heads(client, name)), up=True)
    return [f"The address costs about {cost} extra, unless it is already paid for as long as this version."]
