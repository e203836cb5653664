"""The step of a succession that points every address of the old key at the heir. Source: docs/spec/keys.md, "Sites"."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Final

from msgspec import structs

from dds.client.keys.addresses import anchor_options, builder_of, delegate, inherit_versions, repoint
from dds.client.keys.build_keys import freeze, register, retire
from dds.client.keys.plan import UNVERIFIED_MS_MAX, Aspect
from dds.client.keys.site_labels import inherited_labels, label_register, registered_labels
from dds.client.keys.site_versions import history_after_theft, name_again
from dds.client.keys.succession import Succession
from dds.client.payment.books import read_books
from dds.client.payment.put_terms import TERM
from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.heads.keys import HeadKey
from dds.client.replicated.heads.names import TTL_S
from dds.client.session import ClientSession
from dds.client.sites.delegation import find_delegation, site_of
from dds.client.sites.labels import is_agreed_by
from dds.client.sites.site_head import SiteHead, address_key, commit_head, label_of, mark_head, read_head, site_key
from dds.client.stores.packs import anchor_ends_ms
from dds.erasure.geometry import Geometry
from dds.ledger.records import SEGMENTS
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, InsufficientBalance, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.catalog import with_references
from dds.protocol.references import ADDRESS_PREFIX, address_of
from dds.protocol.replacement import paying
from dds.protocol.terms import paid_until_ms
from dds.runtime.tasks import gather_all
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import Entry, Tombstone
from dds.wire.heads import ANCHOR_BYTES, SEQUENCE_MAX
from dds.wire.site_history import History

SITES_AT_ONCE: Final = 16  # each waits for several blocks


async def quote_sites(succession: Succession, *, is_finished: bool = False) -> None:
    """Each site gets a new head, which lasts as long as its address. `is_finished`: as for `prepare_sites`."""
    for name, label in (await inherited_labels(succession)).items():
        if is_finished and await find_delegation(succession.new, name) is not None:
            continue
        anchor = address_key(succession.new, succession.root, name, label).anchor
        ends_ms = [await anchor_ends_ms(each.network, anchor.segment) for each in (succession.old, succession.new)]
        stored = await succession.new.ledger().find(SEGMENTS, anchor.segment)
        others_ms = await _paid_by_anybody_ms(succession.new, anchor.segment) if stored else 0  # such as a build key
        ends_ms.append((min(others_ms, succession.new.network.now_ms() + UNVERIFIED_MS_MAX), 0))
        like = [Geometry(each.k, each.m) for each in (stored.stripes[:1] if stored else ())]
        await succession.plan.add_cost(succession.new, ANCHOR_BYTES * (1 if stored else 2), max(map(max, ends_ms)), like)


async def _paid_by_anybody_ms(client: ClientSession, anchor: SegmentID) -> int:
    books = await read_books(client.ledger(), client.network.key.public, [anchor], client.network.now_ms)
    return paid_until_ms(books.params, max((each.end_epoch for each in paying(books.segments[anchor])), default=0))


async def prepare_sites(succession: Succession, *, is_finished: bool = False) -> list[Handover]:
    """List the addresses and versions, which is free. `is_finished`: a further home of the root adds those only it knew."""
    new = succession.new
    labels = {
        name: label
        for name, label in (await inherited_labels(succession)).items()
        if not await _is_lost(succession, name, label)
    }
    if doubtful := sorted(succession.unverified_sites & labels.keys()):
        advice = "whoever has started one may still control its address, so use only those that are yours"
        succession.notes.append(f"these sites were started after the given time; {advice}: {', '.join(doubtful)}")
    entries = defaultdict[str, dict[CID, Entry]](dict)  # by site
    for cid, each in succession.entries.items():
        entries[site_of(each)][cid] = each
    foreign = [each for name, each in entries.items() if name and name not in labels and not name.startswith(ADDRESS_PREFIX)]
    await succession.keep({cid: each for some in foreign for cid, each in some.items() if cid not in succession.unverified})
    registered = await registered_labels(succession.root, new)
    handovers = []
    for name, label in labels.items():
        known = await find_delegation(new, name)
        if known is not None and known.label != label:
            succession.problems.append(f"the site {name}: the working key has another site of that name")
        elif known is None or not is_finished:
            if name not in registered:
                await label_register(succession.root, new, len(registered)).mark(f"{name} {label}".encode())
                registered[name] = label
            address = SiteHead(address_key(new, succession.root, name, label), None, History())
            handover = Handover(succession, name, label, address, set(entries[name]))
            if await handover.attempt(handover.prepare):
                handovers.append(handover)
    return handovers


async def _is_lost(succession: Succession, name: str, label: str) -> bool:
    """A thief who starts a site can keep its signer, and sign what the root cannot follow. That must not stop a succession."""
    new = succession.new
    if not is_agreed_by(label, [each.public for each in (*succession.former_keys, succession.old.network.key)]):
        return False
    try:
        record = (await read_head(new, address_key(new, succession.root, name, label))).record
        if record is None or record.sequence < SEQUENCE_MAX // 2:
            return False
    except FormatError:
        pass
    except DDSError:  # the handover reports it
        return False
    succession.notes.append(f"the site {name} is left out: somebody else has started it, and controls its address")
    return True


async def hand_over(handovers: Sequence[Handover]) -> None:
    for some in batched(handovers, SITES_AT_ONCE, strict=False):
        await gather_all([each.attempt(each.run) for each in some])


@dataclass(slots=True)
class Handover:
    succession: Succession
    name: str
    label: str
    address: SiteHead
    anchors: set[CID]  # those that the old catalog lists for the site
    _removal: Tombstone | None = None
    _builder: SigningKey | None = None
    _history: History = field(default_factory=History)  # for the heir's head
    _ttl_s: int = TTL_S

    async def attempt(self, step: Callable[[], Awaitable[None]]) -> bool:
        new = self.succession.new
        try:
            await step()
        except InsufficientBalance:
            raise
        except DDSError as error:
            self.succession.problems.append(f"the site {self.name}: {error.message}")
            if (
                await find_delegation(new, self.name) is None
            ):  # if the user gives up, the next publication takes the address back
                await delegate(new, self.name, self.label, SiteHead(self.address.key, None, History()), History())
            return False
        return True

    async def prepare(self) -> None:
        """A build key ends with a revocation, because the revoked key could sign for its head."""
        succession = self.succession
        new = succession.new
        self._removal = await self._list_address()
        self.address = await read_head(new, self.address.key)
        self._builder = builder = builder_of(succession.root, self.name, self.address.history)
        if builder is not None and not succession.is_revocation:
            return
        is_frozen = builder is not None and await freeze(new, succession.root, self.name, self.address.history.build_salt)
        is_listed = await self._is_listed()

        async def inherit(history: History) -> None:
            if builder is not None:
                await retire(succession, self.name, builder, history if is_frozen else History())
            await inherit_versions(succession, self.name, history)

        head = await read_head(new, self._head(new.network.key))
        old = succession.old.network.key
        former = self._head(old) if builder is None else self._built_head(builder)
        if head.record is None and succession.since_ms is not None:
            writers = [old, *filter(None, [builder])]
            found = await history_after_theft(
                succession, self.name, self.address, former, writers, inherit if is_listed else None
            )
        else:
            head = head if head.record else await read_head(new, former)
            found = head.history, head.ttl_s
            if is_listed:
                await inherit(head.history)
            if is_listed and succession.since_ms is not None:
                await name_again(succession, self.name, head.history)
        self._history = structs.replace(found[0], parent=self.address.key.name, build_salt=b"")
        self._ttl_s = found[1]
        if builder is not None:
            succession.notes.append(f"the build key of {self.name} is revoked too; for a new one: dds site key {self.name}")
        if is_listed and found[0].versions and not await self._is_listed(CID(found[0].versions[0].content)):
            succession.notes.append(f"the live version of {self.name} could not be taken over; publish it again")
        anchor = self.address.key.anchor.content
        was_listed = succession.since_ms is not None and anchor in succession.entries
        if was_listed and is_listed and succession.later.live(anchor, new.network.now_ms()) is None:
            succession.plan.differ(Aspect.VISIBILITY, f"the site {self.name}", "was removed; it is online again")

    async def _is_listed(self, content: CID | None = None) -> bool:
        catalog = self.succession.new.catalog
        return await asyncio.to_thread(catalog.content, content or self.address.key.anchor.content) is not None

    async def run(self) -> None:
        succession = self.succession
        new = succession.new
        history = self._history
        built = None
        if self._builder is not None and not succession.is_revocation:
            history = self.address.history
            built = self._built_head(self._builder)
            await register(new.ledger(), succession.root, self.name, history.build_salt)
            # A revocation reads none of the root's points, and an older release has written none.
            await mark_head(new, await read_head(new, built))
            await succession.keep({cid: each for cid, each in succession.entries.items() if cid == built.anchor.content})
        else:
            await self._fill_head()
        delegation = await delegate(new, self.name, self.label, self.address, history, built)
        if await ledger_group(new.ledger(), self.address.key.anchor.segment) is not None:
            await repoint(new, self.address, delegation)
        # Only now does nothing lead through the former heads.
        kept = {each.anchor.content for each in (self.address.key, built) if each}
        succession.obsolete |= self.anchors - succession.unverified - kept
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
        keep_term = succession.entries[anchor].keep_term if anchor in succession.entries else None
        for entry in found.values():
            await succession.keep(
                {anchor: with_references(structs.replace(entry, keep_term=keep_term), [address_of(self.name)])}
            )
        return None

    async def _fill_head(self) -> None:
        new = self.succession.new
        head = await read_head(new, self._head(new.network.key))
        is_listed = await self._is_listed()
        if self._history.versions and (is_listed or self.address.record is not None):
            await self._store_head(head.key, is_listed=is_listed)
            await commit_head(new, head, self._history, self._ttl_s)
        if self._removal is not None:
            await asyncio.to_thread(self._remove_with, self._removal, head.key)

    async def _store_head(self, key: HeadKey, *, is_listed: bool) -> None:
        """Readers need both anchors, so the new one lasts as long as the address, whoever pays for that."""
        succession = self.succession
        new = succession.new
        anchor = self.address.key.anchor
        like = await asyncio.to_thread(anchor_options, new, self.address)
        like = replace(like, term=TERM)  # as quoted, whatever term the contract has
        if not is_listed:
            await new.heads.keep(key, like)
            return
        if await ledger_group(new.ledger(), anchor.segment) is None:
            await new.heads.keep(self.address.key, like)
        prepaid_ms, endowed_ms = await anchor_ends_ms(new.network, anchor.segment)
        wanted_ms = max(await _paid_by_anybody_ms(new, anchor.segment), endowed_ms)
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
