"""Finds and updates the head that lists a site's versions. Source: docs/spec/heads.md, "Sites"."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.client.replicated.expired import writing_off
from dds.client.replicated.heads.keys import HeadKey, derive_key
from dds.client.replicated.heads.names import TTL_S
from dds.client.session import ClientSession
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import HeadConflict, InputError, NotFoundError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ipns_names import ed25519_public
from dds.primitives.keys import SigningKey
from dds.wire.codec import encode
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record
from dds.wire.site_history import History, decode_history

LABEL_ENDING: Final = ".site"
CONFLICTS_MAX: Final = 16
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")


@dataclass(frozen=True, slots=True)
class SiteHead:
    key: HeadKey
    record: Record | None
    history: History

    @property
    def address(self) -> str:
        """The name that readers use."""
        return self.history.parent or self.key.name

    @property
    def ttl_s(self) -> int:
        return TTL_S if self.record is None else self.record.ttl_s


def label_of(name: str) -> str:
    """Return the label of a site's head. Raises InputError if the name is invalid."""
    if not _NAME.fullmatch(name):
        raise InputError(f"not a name for a site: {name[:80]!r}", hint="use up to 63 of a-z, 0-9, '.', '_' and '-', as in blog")
    return name + LABEL_ENDING


def build_identity(client: ClientSession, name: str, salt: bytes) -> SigningKey:
    """Derive a build key. The owner can do so at any time, to publish with it or to recover its budget."""
    return SigningKey(tagged_hash(b"dds/build-key/v1", client.network.key.seed, salt, name.encode()))


def build_head_key(client: ClientSession, name: str, salt: bytes) -> HeadKey:
    return derive_key(build_identity(client, name, salt), client.network.name, label_of(name))


def writing_off_site(client: ClientSession, name: str) -> AbstractContextManager[None]:
    """Inside the block, an expired address whose holders do not answer starts again, without its history."""
    return writing_off(client.heads.key(label_of(name)).anchor.segment)


async def read_head(client: ClientSession, key: HeadKey) -> SiteHead:
    return _head_of(key, await client.heads.resolve(key.name))


async def recall_head(client: ClientSession, key: HeadKey) -> SiteHead:
    """Return the head as this home last saw it."""
    return _head_of(key, await client.heads.recall(key))


def _head_of(key: HeadKey, record: Record | None) -> SiteHead:
    return SiteHead(key, record, History() if record is None else decode_history(record.note))


def anchors_of(head: SiteHead) -> list[CID]:
    """The objects that keep a site's address alive: the head's anchor, and the owner's if the head is a build key's."""
    parent = ed25519_public(head.history.parent)
    return [head.key.anchor.content, *([anchor_of(parent).content] if parent else [])]


async def find_site(
    client: ClientSession, name: str, read: Callable[[ClientSession, HeadKey], Awaitable[SiteHead]] = read_head
) -> SiteHead:
    """Find the head that lists the versions: this identity's own, or the build key's that it points at.

    Raises:
        InputError, UnavailableError, FormatError
    """
    own = await read(client, client.heads.key(label_of(name)))
    if not own.history.build_salt or own.history.is_revoked:
        return own
    built = await read(client, build_head_key(client, name, own.history.build_salt))
    if built.address != own.address:
        raise NotFoundError(f"the build key of {name} has no valid head", hint=f"take the name back: dds site revoke {name}")
    return built


def require_published(head: SiteHead, name: str) -> SiteHead:
    """Raise NotFoundError if the site has no version."""
    if not head.history.versions:
        raise NotFoundError(f"this identity has published no site called {name}", hint=f"dds publish DIR --name {name}")
    return head


def require_unrevoked(head: SiteHead, name: str) -> SiteHead:
    """Raise InputError if this is the head of a build key that is revoked, or is being revoked."""
    if head.history.is_revoked:
        raise InputError(
            f"the build key of {name} has been revoked, so nothing was published",
            hint=f"a build server needs a new key; the owner completes an interrupted revocation with: dds site revoke {name}",
        )
    return head


async def write_head(
    client: ClientSession, head: SiteHead, history: History, ttl_s: int | None = None, path: str = ""
) -> SiteHead:
    """Point at the newest version, or at `path`. Raises as `Heads.update`."""
    path = path or f"/ipfs/{cid_text(CID(history.versions[0].content))}"
    record = await client.heads.update(head.key, head.record, path, note=encode(history), ttl_s=ttl_s or head.ttl_s)
    return SiteHead(head.key, record, history)


async def note_rollbacks(client: ClientSession, history: History, dropped: Collection[CID]) -> None:
    """Keep in their tombstones when dropped versions were live again, which only the history knew."""
    deleted = client.catalog.deleted
    for version in history.versions:
        if version.restores and version.content in dropped:
            found = await asyncio.to_thread(deleted.of, CID(version.content))
            dated = [replace(each, published_ms=(version.published_ms, *each.published_ms)) for each in found]
            await asyncio.to_thread(deleted.add, dated)
            client.batching.changed()


async def change_site(
    client: ClientSession, name: str, head: SiteHead, change: Callable[[SiteHead], Awaitable[History]], ttl_s: int | None = None
) -> tuple[SiteHead, SiteHead]:
    """Apply `change` to the newest history, retrying after each conflict. Returns the head before and after."""
    for _ in range(CONFLICTS_MAX - 1):
        try:
            return head, await write_head(client, head, await change(require_unrevoked(head, name)), ttl_s)
        except HeadConflict:
            head = await find_site(client, name)
    return head, await write_head(client, head, await change(require_unrevoked(head, name)), ttl_s)
