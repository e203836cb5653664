"""Finds and updates the head that lists a site's versions. Source: docs/spec/heads.md, "Sites"."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.expired import writing_off
from dds.client.replicated.heads.keys import HeadKey, PublicHead, derive_key
from dds.client.replicated.heads.names import TTL_S
from dds.client.session import ClientSession
from dds.client.sites.delegation import derive_delegation, find_delegation
from dds.client.sites.labels import address_signer, new_address
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import HeadConflict, InputError, NotFoundError
from dds.primitives.ipns_names import ed25519_public
from dds.primitives.keys import SigningKey
from dds.storage.homes.working_key import derive_working_key, working_key_of
from dds.wire.codec import encode
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record
from dds.wire.site_history import Delegation, History, SitePoint, decode_history, encode_history

LABEL_ENDING: Final = ".site"
CONFLICTS_MAX: Final = 16
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")


@dataclass(frozen=True, slots=True)
class SiteHead:
    key: HeadKey
    record: Record | None
    history: History
    delegation: Delegation | None = None  # in a working home

    @property
    def has_build_key(self) -> bool:
        return bool(self.history.parent if self.delegation is None else self.delegation.build_head)

    @property
    def address(self) -> str:
        """The name that readers use."""
        return self.history.parent or self.key.name

    @property
    def ttl_s(self) -> int:
        return TTL_S if self.record is None else self.record.ttl_s


def is_site_name(text: str) -> bool:
    return bool(_NAME.fullmatch(text))


def label_of(name: str) -> str:
    """Return the label of a site's head. Raises InputError if the name is invalid."""
    if not is_site_name(name):
        raise InputError(f"not a name for a site: {name[:80]!r}", hint="use up to 63 of a-z, 0-9, '.', '_' and '-', as in blog")
    return name + LABEL_ENDING


def build_identity(client: ClientSession, name: str, salt: bytes) -> SigningKey:
    """Derive a build key. The owner can do so at any time, to publish with it or to recover its budget."""
    return derive_working_key(client.network.key, name, salt)


def build_head_key(client: ClientSession, name: str, salt: bytes) -> HeadKey:
    return derive_key(build_identity(client, name, salt), client.network.name, label_of(name))


def site_key(client: ClientSession, identity: SigningKey, name: str, label: str) -> HeadKey:
    """An identity's head for the address with `label`. Its anchor is listed under the site's name."""
    return HeadKey(label_of(name), derive_key(identity, client.network.name, label).signer)


def address_key(client: ClientSession, root: SigningKey, name: str, label: str) -> HeadKey:
    return HeadKey(label_of(name), address_signer(root, client.network.name, label))


def _delegated_key(client: ClientSession, name: str, delegation: Delegation) -> HeadKey:
    if delegation.build_head is not None:
        return HeadKey(label_of(name), SigningKey(delegation.build_head))
    return site_key(client, client.network.key, name, delegation.label)


async def delegation_of(client: ClientSession, name: str, *, ask: bool) -> Delegation | None:
    """None if the site is new. Raises as `find_delegation` and `derive_delegation`."""
    return await find_delegation(client, name, ask=ask) or await derive_delegation(client, name, label_of(name))


async def known_heads(client: ClientSession, name: str) -> list[HeadKey | PublicHead]:
    """A site's address, and in a working home the head that it points at. Asks only if the home has no copy of the address."""
    own = client.heads.key(label_of(name))
    delegation = None
    if working_key_of(client.home) is not None:
        with suppress(InputError):  # `find_site` reports it
            delegation = await delegation_of(client, name, ask=False)
    if delegation is None:
        return [own]
    return [PublicHead(own.label, delegation.address), _delegated_key(client, name, delegation)]


async def site_address(client: ClientSession, name: str) -> HeadKey | PublicHead:
    return (await known_heads(client, name))[0]


def writing_off_site(client: ClientSession, name: str, *known: HeadKey | PublicHead) -> AbstractContextManager[None]:
    """Inside the block, an expired address whose holders do not answer starts again, without its history."""
    return writing_off(client.heads.key(label_of(name)).anchor.segment, *(each.anchor.segment for each in known))


async def read_head(client: ClientSession, key: HeadKey) -> SiteHead:
    return head_of(key, await client.heads.resolve(key.name))


async def recall_head(client: ClientSession, key: HeadKey) -> SiteHead:
    """Return the head as this home last saw it."""
    return head_of(key, await client.heads.recall(key))


def head_of(key: HeadKey, record: Record | None) -> SiteHead:
    return SiteHead(key, record, History() if record is None else decode_history(record.note, key.signer))


def anchors_of(head: SiteHead) -> list[CID]:
    """The objects that keep a site's address alive: the head's anchor, and that of the address that points at it."""
    parent = ed25519_public(head.history.parent)
    return [head.key.anchor.content, *([anchor_of(parent).content] if parent else [])]


async def find_site(
    client: ClientSession, name: str, read: Callable[[ClientSession, HeadKey], Awaitable[SiteHead]] = read_head
) -> SiteHead:
    """Find the head that lists the versions: this identity's own, or the build key's that it points at.

    Raises:
        InputError, UnavailableError, FormatError
    """
    label = label_of(name)
    if (info := working_key_of(client.home)) is not None:
        known = await delegation_of(client, name, ask=read is not recall_head)
        delegation = known or new_address(client.network.key, info.root, client.network.name)  # which counts after `claim`
        head = await read(client, _delegated_key(client, name, delegation))
        history = replace(head.history, parent=PublicHead(label, delegation.address).name)
        return SiteHead(head.key, head.record, history, delegation)
    own = await read(client, client.heads.key(label))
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


def require_unmoved(head: SiteHead, name: str) -> SiteHead:
    """Raise InputError if this is an address that the root has delegated."""
    if head.history.parent == head.key.name:
        raise InputError(f"the site {name} has moved to a working key", hint="move this home too: dds key protect")
    return head


def require_unrevoked(head: SiteHead, name: str) -> SiteHead:
    """Raise InputError if this is the head of a build key that is revoked, or is being revoked."""
    if require_unmoved(head, name).history.is_revoked:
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
    note = encode_history(history, head.key.signer, shows_live=path.startswith("/ipfs/"))
    record = await client.heads.update(head.key, head.record, path, note=note, ttl_s=ttl_s or head.ttl_s)
    return SiteHead(head.key, record, history, head.delegation)


async def mark_head(client: ClientSession, head: SiteHead) -> None:
    """Write a restore point of a head that a revocable key signs."""
    points = RestorePoints(client.network, head.key.name)
    if head.record is not None and head.history.parent:
        await points.mark(encode(SitePoint(head.record.sequence, head.ttl_s, head.history.abridged)))


async def commit_head(client: ClientSession, head: SiteHead, history: History, ttl_s: int | None = None) -> SiteHead:
    """As `write_head`. A head that a revocable key signs also gets a restore point, which the ledger refuses to a revoked key.
    So a publication is either included in a revocation or fails.
    """
    after = await write_head(client, head, history, ttl_s)
    await mark_head(client, after)
    if head.delegation is not None:  # the address may be new, or have new holders
        address = await client.heads.offer(PublicHead(head.key.label, head.delegation.address), head.delegation.record)
        if address.path != f"/ipns/{head.key.name}":
            raise HeadConflict(f"the address of {head.key.label} now leads to another key", hint="publish it again")
    return after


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
            return head, await commit_head(client, head, await change(require_unrevoked(head, name)), ttl_s)
        except HeadConflict:
            head = await find_site(client, name)
    return head, await commit_head(client, head, await change(require_unrevoked(head, name)), ttl_s)
