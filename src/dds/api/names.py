"""Resolves the names that the Python clients take in place of a ContentID, and has the result of `Client.versions`.

A program may pass on whatever its visitors ask for, and names are easy to guess. So reading by a name or a local path takes a
time, which no visitor's text can give. Without one, `Client.resolve` reaches only histories and sites, and never gets a key.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from dds.api.arguments import content_id, link_in, site_or_content
from dds.api.results import _OfOneObject, moment
from dds.client.links import Link, parse_path
from dds.client.name_uses import ALL_OBJECTS, BROWSE, ONE_OBJECT, READ, Use
from dds.client.named_links import find_name
from dds.client.read.tree_changes import Change as Change
from dds.client.target_links import to_look_up
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, PrivateError
from dds.primitives.time_span import Span, When
from dds.runtime.logs import TOLD
from dds.runtime.time_parsing import parse_span

if TYPE_CHECKING:
    from dds.client.link_lookup import LinkLookup
    from dds.client.own_names import Which
    from dds.client.session import ClientSession
    from dds.client.takedowns import Erasable
    from dds.client.versions import Found, Summary, VersionRow


@dataclass(frozen=True, slots=True)
class Version(_OfOneObject):
    """A version of a name, or of a path in it."""

    content: str  # of the whole version
    at: datetime  # pass it as `at`
    change: str  # "added", "changed", "metadata" (only dates or modes), "removed", "oldest" or "unknown"
    kind: str | None  # None, like `size`: the path is absent or unknown
    size: int | None
    files: int | None
    changes: Summary | None  # of a directory: `added`, `changed`, `removed`, `metadata`, `is_exact`
    doubt: str  # why it is suspicious
    held: str  # why a later one is suspicious, if this one is kept for that
    problem: str  # why something is unknown
    partial: str = ""  # what the whole version lacks
    source: str = ""  # the machine and path that it was stored from, if that is known
    source_label: str = ""  # selects only that source's versions, if the name has others too
    is_from_here: bool = False  # this machine is the source


@dataclass(frozen=True, slots=True)
class Update(_OfOneObject):
    """A new version of a watched site."""

    content: str  # pass it as `since`
    changes: list[Change]  # from the update before, sorted by path
    is_full: bool  # no former version is known: `changes` has every path as added, and any other path is gone


def version_of(row: VersionRow) -> Version:
    at = moment(row.put_ms)
    assert at is not None
    return Version(
        cid_text(row.content),
        at,
        row.change,
        row.kind,
        row.size_bytes,
        row.files,
        row.changes,
        row.doubt,
        row.held,
        row.problem,
        row.partial,
        row.source,
        row.source_label,
        row.is_from_here,
    )


def span_of(client: ClientSession, at: When | None) -> Span | None:
    return None if at is None else parse_span(at, client.network.now_ms())


def is_name(text: str) -> bool:
    """Whether it can be nothing but a name: it is no ContentID, link or address."""
    if not isinstance(text, str) or find_name(text):
        return False
    try:
        parse_path(text)
    except InputError:
        return True
    return False


def require_link(text: str) -> None:
    """For a read without a time. It consults no catalog, so its InputError does not show which names exist."""
    if find_name(text) or to_look_up(text):
        return
    try:
        link_in(text)
    except InputError as error:
        error.hint = "; ".join(filter(None, (error.hint, 'to read by a name or a local path, pass at="now"')))
        raise


async def typed(client: ClientSession, text: str, use: Use, at: When | None = None) -> str:
    """Turn a local path into a name. Call it once for a text. Raises as `stored_name`."""
    from dds.client.typed_names import stored_name

    if not is_name(text):
        return text
    if at is not None or to_look_up(text) is None:  # not for every photo of a feed
        await client.refresh_catalog(to_list=True)
    return await asyncio.to_thread(stored_name, client.catalog, text, use, span_of(client, at))


async def find(client: ClientSession, text: str, at: When | None = None, use: Use | None = BROWSE) -> Found:
    """Resolve NAME/PATH or a site's address. Raises InputError if it is neither, or the time is invalid."""
    from dds.client.own_names import require_not_removed, without_versions

    if found := await _find(client, text, at, use):
        return found
    await asyncio.to_thread(require_not_removed, client.catalog, str(text))
    raise without_versions(str(text))


async def _find(client: ClientSession, text: str, at: When | None, use: Use | None) -> Found | None:
    """Without `use`, the caller has called `typed`."""
    from dds.client.versions import find_version

    when = span_of(client, at)
    text = text if use is None else await typed(client, text, use, at)
    return await find_version(client, text, when) if is_name(text) or find_name(text) else None


async def link_of(client: ClientSession, text: str, at: When | None, use: Use | None = READ) -> Link | None:
    """The link to read for a name, or for an address with a time. None for any other text without a time."""
    from dds.client.read.paths import split_path

    if at is not None:
        found = await find(client, text, at, use)
    elif is_name(text) and (known := await _find(client, text, None, use)) and known.named.is_resolved_without_time:
        found = known
    else:
        return None
    content, key = found.version.content, b""
    if private := await asyncio.to_thread(client.catalog.care.private, content):
        if at is None:
            hint = 'pass at="now" or another time'
            raise PrivateError("this content is private, and a name alone does not use this home's keys", hint=hint)
        key = client.keys.key_of(private.salt)
    if warning := found.named.warning(found.version):
        logging.getLogger(TOLD).warning("%s", warning)
    path = "/".join(part for part in found.path.split("/") if part not in ("", "."))
    split_path(path)
    return Link(content, path, filename=found.named.file_name(path), key=key)


async def _whole(client: ClientSession, text: str, at: When | None, use: Use | None) -> Found | None:
    """None if it is not a name, and has no time."""
    found = (
        await find(client, text, at, use) if at is not None else await _find(client, text, None, use) if is_name(text) else None
    )
    if found is not None and found.path.strip("/"):
        raise InputError("expected a name without a path", hint=f"the whole content is {found.named.label}")
    return found


async def one_content(client: ClientSession, links: LinkLookup, text: str, at: When | None = None) -> CID:
    """A link's ContentID, or a name's newest version or that of a time."""
    found = await _whole(client, text, at, ONE_OBJECT)
    return content_id(await links.follow(text)) if found is None else found.version.content


async def all_contents(client: ClientSession, links: LinkLookup, texts: Sequence[str]) -> list[CID]:
    """ContentIDs, all versions of names, the newest first, and the live versions of sites."""
    contents: list[CID] = []
    for text in texts:
        found = await _whole(client, text, None, ALL_OBJECTS)
        if found is None:
            contents.append(content_id(await links.follow(text)))
        else:
            contents += found.named.contents[: 1 if found.named.is_site else None]
    return list(dict.fromkeys(contents))


async def payable(client: ClientSession, text: str, use: Use = ALL_OBJECTS) -> Sequence[CID | str]:
    """As `all_contents`, but a site gives its address."""
    from dds.client.sites.site_head import site_address

    if (found := await _whole(client, text, None, use)) is None:
        return [site_or_content(text)]
    return [(await site_address(client, found.named.name)).name] if found.named.is_site else found.named.contents


async def removable(client: ClientSession, texts: Sequence[str], which: Which) -> Erasable:
    """What a removal takes for ContentIDs and sites' addresses and, with a choice of versions, for the names of histories and
    sites. `texts`: from `typed`.
    """
    from dds.client.takedowns import Erasable, Targets, with_versions

    contents, sites, histories = list[CID](), list[str](), []
    for text in texts:
        if which.at is None and not which.all_versions and is_name(text):
            try:
                content_id(text)
            except InputError as error:
                error.hint = f"to remove by a name, {which.hint}"
                if await _find(client, text, None, None):  # it lacks only the choice of versions
                    raise InputError(error.message, hint=error.hint) from None
                raise
        if (found := await _whole(client, text, None, None)) and found.named.history:
            histories.append(found.named)
        elif find_name(text) or (found and found.named.is_site):
            site = await Targets(client).to_erase([text], which)
            contents += site.contents
            sites += site.sites
        else:
            contents.append(content_id(text))
            which.require_no_time(text)
    return await asyncio.to_thread(with_versions, Erasable(contents, sites), client.catalog, histories, which)
