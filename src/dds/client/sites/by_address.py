"""Pays for anybody's site, given only its address. Source: docs/spec/lifetime.md, "Dependencies"."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from dds.client.session import ClientSession
from dds.client.sites.reading import site_at, site_named
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotFoundError
from dds.protocol.references import ADDRESS_PREFIX, Reference, Role, address_of, version_of

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer, RenewalResult, Renewed


async def contents_at(client: ClientSession, address: str) -> list[CID]:
    """Return the live version, followed by the anchor of every name that leads to it.

    Raises:
        NotFoundError: nothing is published there. FormatError: it leads to no content. As `Heads.resolve`.
    """
    site = (await site_at(client.heads, address, address)).certain()
    if site.live is None:
        hint = f"check the address; if it ended in the last week, revive it first: dds renew {cid_text(site.anchors[-1])}"
        raise NotFoundError(f"nothing is published under {site.names[-1]} on this network", hint=hint)
    return [site.live, *site.anchors]


async def outdated_sites(client: ClientSession) -> list[str]:
    """Return a note for each site that this home renewed by its address, and whose live version it does not pay for."""
    names, notes = {each.references[0].owner for each in await asyncio.to_thread(client.catalog.referred, Role.ADDRESS)}, []
    for name in sorted(each for each in names if each.startswith(ADDRESS_PREFIX)):
        with suppress(DDSError):
            live, *_ = await contents_at(client, name.removeprefix(ADDRESS_PREFIX))
            if await asyncio.to_thread(client.catalog.content, live) is None:
                notes.append(f"you pay for an older version of {name}; to pay for the live one, run: dds renew {name}")
    return notes


async def _built_sites(
    client: ClientSession, chosen: Collection[CID], listed: Collection[CID]
) -> tuple[dict[CID, Reference], dict[CID, int], dict[str, Renewed]]:
    """Find this home's chosen sites that have a build key, which may have paid for the live version. Returns the reference
    of each of their objects, its site's date, and a failed row for each site that cannot be read. An address among `listed`
    stands for its site.
    """
    from dds.client.objects.adoption import find_foreign
    from dds.client.objects.renewal import Renewed
    from dds.client.sites.sites import promised_until

    names, since_ms, unread = dict[CID, Reference](), dict[CID, int](), dict[str, Renewed]()
    anchors = await asyncio.to_thread(client.catalog.referred, Role.ADDRESS)
    owners = {each.references[0].owner: each.cid for each in anchors if each.cid in chosen}
    for name in sorted(each for each in owners if not each.startswith(ADDRESS_PREFIX)):
        try:
            site = (await site_named(client, name)).certain()
            if (head := site.head) is None or (live := site.live) is None or not head.has_build_key:
                continue
            if live not in chosen and not any(each in listed for each in site.anchors):
                continue
            if await asyncio.to_thread(client.catalog.content, live) is None:
                await find_foreign(client.network, client.catalog, live)  # or it would fail the whole renewal
            until_ms = await promised_until(client, head)
        except DDSError as error:
            problem = f"its live version is unknown, and may be a build server's: {error.message}"
            unread[name] = Renewed(owners[name], version_of(name).name, None, None, problem, f"run: dds site renew {name}")
            continue
        parts = {live: version_of(name), **dict.fromkeys(site.anchors, address_of(name))}
        names |= parts
        since_ms |= {each: max(until_ms, since_ms.get(each, 0)) for each in parts}
    return names, since_ms, unread


async def renew_with_sites(
    client: ClientSession,
    contents: Sequence[CID],
    addresses: Sequence[str],
    term: str,
    confirm: Callable[[RenewalOffer], bool],
    listed: Collection[CID] = (),
) -> RenewalResult:
    """Renew anybody's objects and sites on one quote. This home lists the objects of others' sites under their address.

    Raises:
        As `contents_at` and `ClientSession.renew`.
    """
    names: dict[CID, Reference] = {}
    for address in addresses:
        version, *anchors = await contents_at(client, address)
        names |= {version: version_of(ADDRESS_PREFIX + address), **dict.fromkeys(anchors, address_of(ADDRESS_PREFIX + address))}

    chosen = {*contents, *names}
    built, since_ms, unread = await _built_sites(client, chosen, listed)
    names |= built

    def name_adopted() -> None:
        for cid, reference in names.items():
            if (note := client.catalog.content(cid)) is not None and note.name == cid_text(cid):
                client.catalog.add_reference(cid, reference, instead_of=note.name)
            elif note is not None and all(each.role in (Role.PUT, Role.UPLOAD) for each in note.references):
                client.catalog.add_reference(cid, reference)

    try:
        wanted = list(dict.fromkeys([*contents, *names]))
        result = await client.renew(wanted, term, confirm=confirm, adopt=True, listed=listed, since_ms=since_ms)
    finally:
        await asyncio.to_thread(name_adopted)
    rows = [replace(row, name=names.get(row.content, row).name) if row.adopted else row for row in result.contents]
    if unread:  # the renewal may have revived an address, which then shows that no build key is involved
        built, _, still = await _built_sites(client, chosen, listed)
        rows += [row for name, row in unread.items() if name in still or version_of(name) in built.values()]
    return replace(result, contents=rows)
