"""Makes and lists shares: copies of one file or folder of private content, each under a key of its own.

objects/shares.py has their names, and write/share_source.py copies the blocks. Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote

from dds.client.links import link_text
from dds.client.name_uses import RESTORE
from dds.client.objects.home_terms import LIST_PATIENCE_S, load_terms
from dds.client.objects.shares import name_of, origin_of, shares_of
from dds.client.own_names import split_name
from dds.client.payment.offers import Confirm, accept
from dds.client.payment.read_quoter import ReadConsent
from dds.client.read.paths import find_path, split_path
from dds.client.read.private import PlainBlocks, find_envelope, open_envelope
from dds.client.reader import silent
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.shared_version import UNNAMED, Asked, SharedVersion, checked_version
from dds.client.typed_names import stored_name
from dds.client.write.consent import informed
from dds.client.write.loop_reads import Counts
from dds.client.write.private import encrypted_dag_max
from dds.client.write.put_source import KeptSource
from dds.client.write.share_source import ShareSource
from dds.content.block import Ref
from dds.content.nodes import FileNode, SymlinkNode, parse_node
from dds.erasure.geometry import Geometry
from dds.placement.content_type import UNKNOWN, content_type
from dds.placement.policy import Facts
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import counted, printable, valid_name
from dds.protocol.quote import packed_bytes_max
from dds.protocol.references import SHARE_PREFIX
from dds.storage.client_state.daemon_records import Private

SALT_SEED_BYTES: Final = 32
PUBLIC_NOTE: Final = "this content is public, so nothing was copied: anyone with its ContentID can read all of it"


@dataclass(frozen=True, slots=True)
class Share:
    """A share; or, if it is not `private`, the plain link into public content."""

    content: CID
    link: str  # empty if it cannot be found now
    url: str | None  # for a browser, if the network names a gateway
    source: str  # NAME/PATH; for another publisher's object, CONTENTID/PATH
    private: bool
    kind: str
    size_bytes: int
    shared_ms: int | None = None
    stored: PutResult | None = None  # if it was just made
    version: SharedVersion | None = None  # if it was just made from a name
    ends_ms: int | None = None  # the end of its term, if that is known

    def __repr__(self) -> str:
        return f"Share({cid_text(self.content)})"  # without the key


async def share(
    client: ClientSession,
    content: CID,
    path: str = "",
    *,
    key: bytes = b"",
    asked: Asked = UNNAMED,
    term: str = "",
    price_max: int | None = None,
    allow_degraded: bool = False,
    confirm: Confirm = accept,
    consent: ReadConsent | None = None,
    progress: Callable[[Progress], None] = silent,
) -> Share:
    """Copy `path` of a private object, or all of it, under a new key. Public content is not copied.

    Args:
        key: from a link; without it, this identity's.
        term: the share ends with it. No automatic renewal extends it.
        consent: to pay for reading beyond the free allowance.

    Raises:
        InputError: the path does not exist or is a symbolic link, or the quote was declined. PrivateError: the key is missing.
        Otherwise as `checked_version`, a get and a put.
    """
    names = split_path(path)
    quoter = client.read_quoter([content], consent)
    async with quoter.paying(), client.reading(content) as (held, root):
        envelope = await find_envelope(root, held.fetch)
        if envelope is None:
            version = await checked_version(
                client.catalog, asked, content, await find_path(root, names, held.fetch), held.fetch
            )
            return replace(await _public(client, content, path.strip("/"), asked.name), version=version)
        client.catalog.check_writable()
        if not key:
            await client.refresh_catalog()  # it has the object's name, and the inherited keys
        plain = await open_envelope(envelope, held.fetch, key or client.keys.key_of)
        part = await find_path(plain.root, names, plain.fetch)
        version = await checked_version(client.catalog, asked, content, part, plain.fetch)
        origin = await _origin(client, content, path, asked.name)
        await quoter.expect(part.tsize)
        # Nobody else can have these blocks.
        options = PutOptions(term=term, price_max=price_max, dedup="home", allow_degraded=allow_degraded)
        confirm = informed(confirm, replace(options, private=True))
        inner_name = names[-1] if names else plain.table.name
        stored = await _copy(client, plain, part, inner_name, origin, options, confirm, progress)
    client.batching.changed()
    url = _url(client, stored.link)
    now_ms = client.network.now_ms()
    made = Share(stored.content, stored.link, url, origin, True, stored.kind, stored.content_bytes, now_ms, stored, version)
    return await _with_end(client, made)


async def _copy(
    client: ClientSession,
    plain: PlainBlocks,
    part: Ref,
    inner_name: bytes,
    origin: str,
    options: PutOptions,
    confirm: Confirm,
    progress: Callable[[Progress], None],
) -> PutResult:
    node = parse_node(part.cid, (await plain.fetch([part]))[0])
    if isinstance(node, SymlinkNode):
        target = printable(os.fsdecode(node.target))
        raise InputError(f"{printable(origin)} is a symbolic link to {target}", hint="share the file or folder itself")
    text, kind = os.fsdecode(inner_name), "file" if isinstance(node, FileNode) else "directory"
    size_bytes, blocks = encrypted_dag_max(part.tsize or 0, plain.table.blocks_below(part), text)
    facts = Facts(text, kind, content_type(text) if kind == "file" else UNKNOWN, part.tsize)
    # Random, not derived from the plaintext: no put may arrive at this key, and an erased share must never come back.
    salt = client.keys.salt_for(secrets.token_bytes(SALT_SEED_BYTES))
    key = client.keys.key_of(salt)
    source = ShareSource(part, plain.fetch, inner_name, salt, key)

    def kept(geometry: Geometry) -> KeptSource:
        packed_bytes = packed_bytes_max(geometry, size_bytes, blocks)
        return KeptSource(source, SHARE_PREFIX + origin, b"", packed_bytes)

    stored = await source.during(client.storing.put_kept(facts, kept, options, progress, confirm))
    counts = source.counts
    await asyncio.to_thread(client.catalog.care.note_private, stored.content, Private(salt, kind, counts.content_bytes))
    await asyncio.to_thread(client.catalog.care.guard, cid_text(stored.content))  # a get may use this as the file name
    notes = [*stored.notes, *_link_notes(counts), *await client.allow_moves(stored.content)]
    link = link_text(stored.content, key)
    return replace(stored, kind=kind, files=counts.files, content_bytes=counts.content_bytes, link=link, notes=notes)


def _link_notes(counts: Counts) -> list[str]:
    if not counts.outward_links:
        return []
    return [
        f"{counted(counts.outward_links, 'symbolic link')} may point out of the folder; readers see the target's path, but "
        "nothing outside the folder"
    ]


async def _origin(client: ClientSession, content: CID, path: str, given: str) -> str:
    name = await asyncio.to_thread(name_of, client.catalog, content, given)
    return valid_name(f"{name}/{path.strip('/')}".rstrip("/"))


async def _public(client: ClientSession, content: CID, path: str, given: str) -> Share:
    opened = await client.open(content, path)
    below = f"/{path}" if path else ""
    url = _url(client, cid_text(content) + quote(os.fsencode(below)))
    source = await _origin(client, content, path, given)
    return Share(content, cid_text(content) + below, url, source, False, opened.kind, opened.size)


def _url(client: ClientSession, link: str) -> str | None:
    return client.home.client_config().public_url(f"/ipfs/{link}")


async def list_shares(client: ClientSession, origin: str = "") -> tuple[list[Share], list[str]]:
    """This identity's shares, newest first, and notes on what may be missing. `origin`: only those of this NAME[/PATH]."""
    problems = await client.refresh_catalog(to_list=True)
    name, path = split_name(await asyncio.to_thread(stored_name, client.catalog, origin, RESTORE))
    histories = await asyncio.to_thread(client.catalog.histories.named, name)
    origin = f"{histories[0].name if histories else name}/{path}" if name else origin  # a share's name has no label
    notes = await asyncio.to_thread(shares_of, client.catalog, [valid_name(origin)] if origin else None)
    privates = await asyncio.to_thread(client.catalog.care.privates, [note.cid for note in notes])
    try:
        await load_terms(
            client.network, client.catalog, client.network.configured_ledger() if notes else None, notes, LIST_PATIENCE_S
        )
    except DDSError as error:
        problems.append(f"the ends are as last recorded: {error.message}")
    found = []
    for note in notes:
        private = privates.get(note.cid) or Private(b"", note.kind, note.size_bytes)  # its command was killed at the very end
        link = ""
        try:
            link = await client.link(note.cid)
        except DDSError as error:
            problems.append(f"the link of {cid_text(note.cid)} is unknown: {error.message}")
        url = _url(client, link) if link else None
        listed = Share(note.cid, link, url, origin_of(note.name), True, private.kind, private.size_bytes, note.put_ms)
        found.append(await _with_end(client, listed))
    return found, problems


async def _with_end(client: ClientSession, made: Share) -> Share:
    end = await asyncio.to_thread(client.catalog.terms.end, made.content)
    return replace(made, ends_ms=None if end is None else end.ends_ms)
