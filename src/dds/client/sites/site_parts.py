"""Finds the objects that are a site's address or versions, and the removals that would take a site down."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Literal

from dds.client.session import ClientSession
from dds.client.sites.reading import site_named, site_names
from dds.client.sites.site_head import site_address
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, RemoteError, UnavailableError
from dds.protocol.listings import ID_BYTES
from dds.protocol.references import Role


@dataclass(frozen=True, slots=True)
class SitePart:
    content: CID
    site: str
    role: Literal["address", "live", "old", "unknown"]  # unknown: a version that may be live
    version: int | None = None


async def parts_among(client: ClientSession, contents: Sequence[CID]) -> list[SitePart]:
    """Asks only the sites that the catalog names for these objects, unless an earlier release may have left some out."""
    catalog = client.catalog

    def owners() -> set[str] | None:
        references = [(cid, each) for cid in contents for each in catalog.references(cid)]
        is_known = len({cid for cid, _ in references}) == len(set(contents))
        is_known &= all(len(each.id) == ID_BYTES for cid in contents for each in catalog.wanted.of(cid))
        if is_known and all(each.role in (Role.PUT, Role.VERSION) and each.name != cid_text(cid) for cid, each in references):
            return {each.owner for _, each in references if each.role == Role.VERSION}
        return None

    only = await asyncio.to_thread(owners)
    return [] if only == set() else [each for each in await site_parts(client, only=only) if each.content in contents]


async def site_parts(
    client: ClientSession, *, ask: bool = True, to_list: bool = False, only: Collection[str] | None = None
) -> list[SitePart]:
    """Return the parts of every site that this home knows. Without `ask`, or if a site's holders are unreachable, the versions
    last seen are used; in the second case none counts as old. `to_list`: a site whose address cannot be found now is
    described from the catalog alone.
    """
    parts: list[SitePart] = []
    for name in await site_names(client):
        if only is not None and name not in only:
            continue
        try:
            parts.append(SitePart((await site_address(client, name)).anchor.content, name, "address"))
        except InputError:  # a file that is only named like an address
            continue
        except RemoteError, UnavailableError:
            if not to_list:
                raise
            parts += await asyncio.to_thread(_listed_parts, client, name)
            continue
        state = await site_named(client, name, ask=ask)
        site = state.value
        other: Literal["old", "unknown"] = "unknown" if ask and state.gaps else "old"
        parts += [SitePart(each, name, "address") for each in site.anchors if each != parts[-1].content]
        numbers = {CID(each.content): each.number for each in reversed(site.history.versions)}
        parts += [SitePart(cid, name, "live" if cid == site.live else other, number) for cid, number in numbers.items()]
        stored = await asyncio.to_thread(client.catalog.referred, Role.VERSION, name)
        parts += [SitePart(note.cid, name, other) for note in stored if note.cid not in numbers]
    return parts


def _listed_parts(client: ClientSession, name: str) -> list[SitePart]:
    addresses = [SitePart(note.cid, name, "address") for note in client.catalog.referred(Role.ADDRESS, name)]
    return addresses + [SitePart(note.cid, name, "unknown") for note in client.catalog.referred(Role.VERSION, name)]


def harm_to_sites(parts: Sequence[SitePart]) -> list[str]:
    effects = {
        "address": "{content} is the address of the site {site}: without it the address stops working",
        "live": "{content} is the live version of the site {site}: without it the site goes offline",
        "unknown": "{content} may be the live version of the site {site}, whose address cannot be resolved now",
    }
    return [effects[part.role].format(content=cid_text(part.content), site=part.site) for part in parts if part.role in effects]


def harm_to_buckets(client: ClientSession, contents: Sequence[CID]) -> list[str]:
    return [
        f"{cid_text(note.cid)} holds data of your buckets, which are damaged without it (delete objects through S3 instead)"
        for note in filter(None, map(client.catalog.content, contents))
        if note.role.is_of_buckets
    ]
