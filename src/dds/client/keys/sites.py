"""The step of a succession that points every address of the old key at the heir. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from typing import Final

from msgspec import structs

from dds.client.keys.addresses import anchor_options, builder_of, delegate, inherit_versions, last_trusted, repoint
from dds.client.keys.build_keys import freeze, register, retire
from dds.client.keys.objects import distrusting
from dds.client.keys.site_labels import inherited_labels, label_register, registered_labels, site_of
from dds.client.keys.succession import Succession
from dds.client.payment.books import read_books
from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.heads.keys import HeadKey
from dds.client.replicated.heads.names import TTL_S
from dds.client.sites.delegation import find_delegation
from dds.client.sites.site_head import SiteHead, commit_head, label_of, mark_head, read_head, site_key
from dds.client.stores.packs import anchor_ends_ms
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InsufficientBalance, NotFoundError
from dds.primitives.keys import SigningKey
from dds.primitives.text import counted
from dds.protocol._references import address_of
from dds.protocol._replacement import paying
from dds.protocol.catalog import with_references
from dds.protocol.terms import DAY_MS, paid_until_ms
from dds.runtime.dates import date_text
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import Tombstone
from dds.wire.site_history import History

UNVERIFIED_MS_MAX: Final = 20 * 365 * DAY_MS  # how far the heir matches a date that a thief or a stranger may have bought


async def inherit_sites(succession: Succession, *, is_finished: bool = False) -> None:
    """`is_finished`: a further home of the root adds the sites that only it knew."""
    new = succession.new
    labels = await inherited_labels(succession)
    trusted = {cid: each for cid, each in succession.entries.items() if cid not in succession.unverified}
    await succession.keep({cid: each for cid, each in trusted.items() if site_of(each) not in ("", *labels)})  # others' sites
    registered = await registered_labels(succession.root, new)
    for name, label in labels.items():
        known = await find_delegation(new, name)
        if known is not None and known.label != label:
            succession.problems.append(f"the site {name}: the working key has another site of that name")
        elif known is None or not is_finished:
            if name not in registered:
                await label_register(succession.root, new, len(registered)).mark(f"{name} {label}".encode())
                registered[name] = label
            await _inherit(succession, name, label)


async def _inherit(succession: Succession, name: str, label: str) -> None:
    new = succession.new
    address = SiteHead(site_key(new, succession.root, name, label), None, History())
    try:
        await _Handover(succession, name, label, address).run()
    except InsufficientBalance:
        raise
    except DDSError as error:
        succession.problems.append(f"the site {name}: {error.message}")
        if await find_delegation(new, name) is None:  # if the user gives up, the next publication takes the address back
            await delegate(new, name, label, address, History())


@dataclass(slots=True)
class _Handover:
    succession: Succession
    name: str
    label: str
    address: SiteHead

    async def run(self) -> None:
        succession = self.succession
        new = succession.new
        removal = await self._list_address()
        self.address = await read_head(new, self.address.key)
        builder = builder_of(succession.root, self.name, self.address.history)
        history = self.address.history
        built = None
        if builder is not None and not succession.is_revocation:
            built = self._built_head(builder)
            await register(new.ledger(), succession.root, self.name, history.build_salt)
            # A revocation reads none of the root's points, and an older release has written none.
            await mark_head(new, await read_head(new, built))
            await succession.keep({cid: each for cid, each in succession.entries.items() if cid == built.anchor.content})
        else:
            history = await self._move_history(builder, removal)
        delegation = await delegate(new, self.name, self.label, self.address, history, built)
        if await ledger_group(new.ledger(), self.address.key.anchor.segment) is not None:
            await repoint(new, self.address, delegation)
        # Only now does nothing lead through the former heads.
        former = {cid for cid, each in succession.entries.items() if site_of(each) == self.name}
        succession.obsolete |= (
            former - succession.unverified - {each.anchor.content for each in (self.address.key, built) if each}
        )
        if succession.is_revocation:
            succession.obsolete_rooms.add(self._head(succession.old.network.key).anchor.segment)

    def _head(self, identity: SigningKey) -> HeadKey:
        return site_key(self.succession.new, identity, self.name, self.label)

    def _built_head(self, builder: SigningKey) -> HeadKey:
        return site_key(self.succession.new, builder, self.name, label_of(self.name))

    async def _list_address(self) -> Tombstone | None:
        """Take over the address's anchor, or return its tombstone if the owner has removed the site."""
        succession = self.succession
        anchor = self.address.key.anchor.content
        catalog = succession.new.catalog
        if anchor in succession.entries and anchor not in succession.unverified:
            await succession.keep({anchor: succession.entries[anchor]})
            return None
        removal = next(iter(await asyncio.to_thread(catalog.deleted.of, anchor)), None)
        point, _ = await succession.points(self._head(succession.old.network.key).name)
        if removal is not None and (point is None or point.time_ms <= removal.removed_ms):
            return removal
        found = await succession.inherit([anchor])  # it is newer than the catalog
        if point is not None and not found and not isinstance(succession.failed[anchor], NotFoundError):
            raise succession.failed[anchor]
        await succession.keep({cid: with_references(each, [address_of(self.name)]) for cid, each in found.items()})
        return None

    async def _move_history(self, builder: SigningKey | None, removal: Tombstone | None) -> History:
        """Fill the heir's head. A build key ends too, because the revoked key could sign for its head."""
        succession = self.succession
        new = succession.new
        head = await read_head(new, self._head(new.network.key))
        is_frozen = builder is not None and await freeze(new, succession.root, self.name, self.address.history.build_salt)
        history, ttl_s = (head.history, head.ttl_s) if head.record else await self._former_state(builder)
        history = structs.replace(history, parent=self.address.key.name, build_salt=b"")
        if builder is not None:
            await retire(succession, self.name, builder, history if is_frozen and removal is None else History())
            succession.notes.append(f"the build key of {self.name} is revoked too; for a new one: dds site key {self.name}")
        is_listed = await asyncio.to_thread(new.catalog.content, self.address.key.anchor.content) is not None
        if is_listed:
            await inherit_versions(succession, self.name, history)
            if history.versions and await asyncio.to_thread(new.catalog.content, CID(history.versions[0].content)) is None:
                succession.notes.append(f"the live version of {self.name} could not be taken over; publish it again")
        if history.versions and (is_listed or self.address.record is not None):
            await self._store_head(head.key, is_listed=is_listed)
            await commit_head(new, head, history, ttl_s)
        if removal is not None:
            await asyncio.to_thread(self._remove_with, removal, head.key)
        return history

    async def _former_state(self, builder: SigningKey | None) -> tuple[History, int]:
        """The history and its TTL."""
        succession = self.succession
        new = succession.new
        old = succession.old.network.key
        key = self._head(old) if builder is None else self._built_head(builder)
        if succession.since_ms is None:
            head = await read_head(new, key)
            return head.history, head.ttl_s
        point, later = await last_trusted(new, self.address, key, [old, *filter(None, [builder])], succession.since_ms)
        if point is None:
            history = History()
            for first in later[0].history.versions[:1] if later else ():
                async with distrusting(succession, f"the site {self.name}"):
                    for content, found in (await succession.inherit([CID(first.content)])).items():
                        history = history.with_version(content, found.size_bytes, new.network.now_ms())
                        succession.notes.append(
                            f"the site {self.name} is new, and shows its first version; check that it is yours"
                        )
            return history, TTL_S
        if later and point.history.versions:
            live = point.history.versions[0]
            shown = f"version {live.number} of {date_text(live.published_ms)}"
            succession.notes.append(f"the site {self.name} shows {shown}, without {counted(len(later), 'later change')}")
        return point.history, point.ttl_s

    async def _store_head(self, key: HeadKey, *, is_listed: bool) -> None:
        """Readers need both anchors, so the new one lasts as long as the address, whoever pays for that."""
        succession = self.succession
        new = succession.new
        anchor = self.address.key.anchor
        like = await asyncio.to_thread(anchor_options, new, self.address)
        if not is_listed:
            await new.heads.keep(key, like)
            return
        if await ledger_group(new.ledger(), anchor.segment) is None:
            await new.heads.keep(self.address.key, like)
        books = await read_books(new.ledger(), new.network.key.public, [anchor.segment], new.network.now_ms)
        end = max((each.end_epoch for each in paying(books.segments[anchor.segment])), default=0)
        prepaid_ms, endowed_ms = await anchor_ends_ms(new.network, anchor.segment)
        wanted_ms = max(paid_until_ms(books.params, end), endowed_ms)
        entry = succession.entries.get(anchor.content)
        recorded_ms = 0 if entry is None else max(entry.ends_ms or 0, entry.promised_ms)
        own_ms = max(prepaid_ms, endowed_ms) if succession.since_ms is None else recorded_ms
        until_ms = min(wanted_ms, max(own_ms, new.network.now_ms() + UNVERIFIED_MS_MAX))
        try:
            await new.heads.keep(key, replace(like, until_ms_min=until_ms))
        except InsufficientBalance:
            until_ms = min(until_ms, recorded_ms)
            await new.heads.keep(key, replace(like, until_ms_min=until_ms))
        if until_ms < wanted_ms:
            remedy = f"to extend it, run: dds site renew {self.name} --term TERM"
            succession.notes.append(f"the address of {self.name} was paid for longer than its new head is; {remedy}")

    def _remove_with(self, removal: Tombstone, key: HeadKey) -> None:
        """Make the new head part of the site's removal, so that `dds restore` brings back both."""
        catalog = self.succession.new.catalog
        for content, entry in SyncState(catalog.database).entries([key.anchor.content]).items():
            promised = structs.replace(entry, promised_ms=removal.entry.promised_ms)
            catalog.deleted.add([Tombstone(content, removal.removed_ms, promised, removal.is_erased)])
            catalog.forget_content(content)
            self.succession.obsolete_rooms.add(key.anchor.segment)
