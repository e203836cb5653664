"""Finds the segments of the old key's objects, and signs their manifests with the heir.

Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from msgspec import structs

from dds.client.discovery.annotations import annotate, indexed_keys, own_annotations
from dds.client.discovery.former_keys import former_keys, note_former
from dds.client.discovery.own_manifests import with_manifest
from dds.client.discovery.resolver import Resolver
from dds.client.keys import forgotten
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.maintenance.compaction.usage import bodies_of
from dds.client.maintenance.rebuilding import Rebuilding
from dds.client.objects.home_terms import need_of
from dds.client.payment.books import read_books
from dds.client.read.content_stat import Usage
from dds.client.transfer.manifest import are_enough, spread_manifest
from dds.erasure.geometry import CUSTOM_CLASS
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotEnoughNodes, NotFoundError, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.replacement import paying
from dds.protocol.restoring import reference_of
from dds.storage.client_state.term_records import Need, pack_needs, unpack_needs
from dds.storage.fragments.manifest_order import anchors_of, named_segments
from dds.wire.annotations import Annotation, Purpose
from dds.wire.catalog import Entry
from dds.wire.manifest import Body, Manifest
from dds.wire.pack_manifest import MEMBER_RUNS_MAX, MEMBERS_MAX, pack_manifest
from dds.wire.withdrawals import withdrawal_name, withdrawal_of

SILENCES_MAX: Final = 16  # in a row; then a node is skipped for the rest of the page
PAGE_OBJECTS: Final = 4096  # they share their requests to the ledger


class Succession(forgotten.Succession, Protocol):
    """What this step uses of succession.py, which calls it."""

    root: SigningKey
    gives_up: bool
    inherited: dict[CID, Entry]
    failed: dict[CID, DDSError]


async def inherit_objects(succession: Succession, contents: Sequence[CID]) -> None:
    """Each object ends up in `succession.inherited` or `succession.failed`."""
    hints = {cid: None if cid in succession.unverified else succession.entries.get(cid) for cid in contents}
    for page in _pages(succession, hints):
        await page.find()
        await page.find_forgotten()
        # Also those of an object that is out of reach now: a thief's release must not run out meanwhile.
        await succession.move({at for cid in page.hints for at in page.needs.get(cid) or page.listed[cid]})
        succession.inherited |= await page.publish()
        succession.failed |= page.failed


async def inherit_remains(succession: Succession) -> None:
    """Give the heir what an owner has besides its objects: the manifests of removed ones, and annotations. Call it last."""
    new = succession.new
    await asyncio.to_thread(note_former, new.catalog, await former_keys(new.network), succession.root.public)
    tombstones = await asyncio.to_thread(new.catalog.deleted.since)
    latest = {CID(each.content): each for each in sorted(tombstones, key=lambda each: each.removed_ms)}
    gone = await asyncio.to_thread(lambda: [cid for cid in latest if not new.catalog.references(cid)])
    pending = succession.entries.keys() | succession.failed.keys()  # a repetition may still inherit these
    for page in _pages(succession, {cid: latest[cid].entry for cid in gone if cid not in succession.inherited}):
        await page.find(only_listed=True)
        # The heir's manifest must not bring a removed object online again. A restore signs it with a later date.
        erased = {
            cid: needs
            for cid, needs in page.needs.items()
            if latest[cid].is_erased or not (reference_of(latest[cid]).role.is_exclusive or cid in pending)
        }
        books = await read_books(new.ledger(), new.network.key.public, (at for each in erased.values() for at in each))
        for cid, needs in erased.items():  # an endowment may rely on the old manifest, which the heir's would hide
            if all(any(each.contract in books.endowed for each in paying(books.segments[at])) for at in needs):
                del page.manifests[cid]
        await page.publish(erased)
        succession.notes += [
            f"{latest[cid].entry.name}, which was removed, may not be restorable: {error.message}"
            for cid, error in page.failed.items()
            if not isinstance(error, NotFoundError)
        ]
    # A thief's claims would keep the heir from repacking, and its marks would silence the daily check.
    for purpose in (Purpose.BLOCKS, Purpose.CLAIM, Purpose.REMOVED) if succession.since_ms is None else (Purpose.BLOCKS,):
        await _copy_annotations(succession, purpose)


async def _copy_annotations(succession: Succession, purpose: Purpose) -> None:
    old = succession.old.network
    holders = succession.estate.holders
    found = await own_annotations(old, purpose, holders)

    async def copy(at: SegmentID) -> None:
        with suppress(UnavailableError):  # the old key's own goes on working until a repack
            keys = await indexed_keys(old, {at: found[at]}) if purpose == Purpose.BLOCKS else ()
            await annotate(succession.new.network, Annotation(purpose, at, keys), holders[at])

    await for_each([at for at in found if found[at]], copy)


def _pages(succession: Succession, hints: Mapping[CID, Entry | None]) -> Iterator[_Page]:
    """The objects of one segment stay together."""
    ordered = sorted(hints.items(), key=lambda each: ((each[1] and each[1].needs) or b"", each[0]))
    for at in range(0, len(ordered), PAGE_OBJECTS):
        some = dict(ordered[at : at + PAGE_OBJECTS])
        yield _Page(succession, some, {cid: unpack_needs((each and each.needs) or b"") for cid, each in some.items()})


@dataclass(slots=True)
class _Page:
    succession: Succession
    hints: Mapping[CID, Entry | None]  # trusted
    listed: Mapping[CID, Mapping[SegmentID, Need]]  # by the hints
    manifests: dict[CID, Manifest] = field(default_factory=dict)  # the heir's
    needs: dict[CID, Mapping[SegmentID, Need]] = field(default_factory=dict)
    failed: dict[CID, DDSError] = field(default_factory=dict)
    _silences: Counter[NodeID] = field(default_factory=Counter)

    async def find(self, *, only_listed: bool = False) -> None:
        """Search ever more segments, and those that a thief may have stored last."""
        estate = self.succession.estate
        await estate.look_up(at for each in self.listed.values() for at in each)
        if self.succession.since_ms is None:
            await for_each(self.hints, self._take_served)
        await estate.load({at for cid in self._missing() for at in self.listed[cid]})
        await self._rebuild(set())
        for with_late in () if only_listed else (False, True):
            if self._missing():
                await estate.read_history()
                allowed = estate.early.union(estate.late if with_late else ())
                await estate.load(allowed)
                await self._rebuild(allowed)

    async def find_forgotten(self) -> None:
        """Search again for what a restored ledger has forgotten. A partial object may have been found without that."""
        known = self.succession.estate.entries.keys()
        partial = [cid for cid, each in self.hints.items() if each and each.is_partial and self.listed[cid].keys() - known]
        outcome = await forgotten.recover_objects(self.succession, [*dict.fromkeys(self._missing() + partial)])
        for content, error in outcome.items():
            self.manifests.pop(content, None)
            self.failed[content] = error or NotFoundError("its segments lack its blocks")
        if None in outcome.values():
            await self.find()

    def _missing(self) -> list[CID]:
        """An outage ends an object's search: it must not lead to a worse copy."""
        absent = (cid for cid in self.hints if cid not in self.manifests)
        return [cid for cid in absent if cid not in self.failed or isinstance(self.failed[cid], NotFoundError)]

    async def _take_served(self, content: CID) -> None:
        """Without a thief, a signed manifest is right unless it is outdated."""
        network = self.succession.new.network
        estate = self.succession.estate
        signers = network.key.public, estate.account
        listed = self.listed[content]
        if not all(at in estate.entries for at in listed):
            return
        nodes = [node for at in list(listed)[-1:] for node in estate.holders[at]]
        with closing(Resolver(network)) as resolver, suppress(DDSError):
            async with aclosing(resolver.manifests(content, nodes)) as served:
                async for found in served:
                    if (manifest := found.manifest).publisher not in signers:
                        continue
                    bits = _bits([*await bodies_of(network, manifest), manifest.meta])
                    if listed and bits.keys() == listed.keys():
                        self._found(manifest, listed)
                        return
                    await estate.load(() if listed else bits)
                    if bits and not listed and all(at in estate.indexes and paying(estate.entries[at]) for at in bits):
                        self._found(manifest, {at: need_of(estate.indexes[at], rows) for at, rows in bits.items()})
                        return

    async def _rebuild(self, allowed: set[SegmentID]) -> None:
        estate = self.succession.estate
        outages = {at: error for at, error in estate.unread.items() if estate.entries[at].sponsors}
        early_outages = sorted(outages.keys() & allowed & estate.early)

        async def rebuild(content: CID) -> None:
            hint = self.hints[content]
            listed = self.listed[content]
            is_unverified = content in self.succession.unverified
            unread = [at for at in listed if at in outages] or ([] if is_unverified else early_outages)
            has_all = not unread and (bool(allowed) or all(at in estate.indexes for at in listed))
            try:
                work = Rebuilding(estate, content, allowed, listed, is_unverified)
                manifest, bodies = await work.run(is_partial=hint is not None and hint.is_partial and has_all)
            except DDSError as error:
                if isinstance(error, FormatError) and not unread and not allowed.isdisjoint(estate.late):
                    return  # no earlier segment has it, and a thief's claim must not block the end
                self.failed[content] = NotEnoughNodes(outages[unread[0]].message) if unread else error
                return
            bits = _bits([*bodies, manifest.meta])
            self._found(manifest, {at: need_of(estate.indexes[at], rows) for at, rows in bits.items()})

        await for_each(self._missing(), rebuild)

    def _found(self, manifest: Manifest, needs: Mapping[SegmentID, Need]) -> None:
        """Every repetition gives it the same date, so it neither replaces the heir's later one nor evades a withdrawal."""
        content = manifest.content
        hint = self.hints[content] or self.succession.entries.get(content)
        heir = PublisherID(self.succession.new.network.key.public)
        if manifest.publisher != heir or not manifest.created_ms:
            manifest = replace(manifest, publisher=heir, created_ms=hint.put_ms if hint else manifest.created_ms)
        self.manifests[content] = manifest
        self.needs[content] = needs
        self.failed.pop(content, None)

    async def publish(self, erased: Collection[CID] = ()) -> dict[CID, Entry]:
        """Return the entries of those that enough nodes serve. `erased` ones are withdrawn before they arrive."""
        groups = dict[object, list[Manifest]]()
        for content, each in self.manifests.items():
            fits = len(each.body.segments) == 1 and len(each.body.runs) <= MEMBER_RUNS_MAX and content not in erased
            groups.setdefault((each.body.segments, each.class_name, each.created_ms) if fits else content, []).append(each)
        parts = [
            sorted(group, key=lambda each: each.content)[at : at + MEMBERS_MAX]
            for group in groups.values()
            for at in range(0, len(group), MEMBERS_MAX)
        ]
        await for_each(parts, lambda part: self._send(part, is_erased=part[0].content in erased))
        keepers = await self._keepers({cid: cid for cid in self.manifests})
        lacking = {withdrawal_name(each): cid for cid, each in self.manifests.items() if cid not in keepers}
        withdrawn = await self._keepers(lacking)
        for cid in lacking.values():
            self.failed[cid] = NotFoundError("it was erased") if cid in withdrawn else self._why_refused(cid)
        await self.succession.new.network.announce_all(keepers)
        return {cid: self._entry(self.manifests[cid], nodes) for cid, nodes in keepers.items()}

    def _why_refused(self, content: CID) -> DDSError:
        """Nodes still serve a share from their trash, but take no manifest for it."""
        has_ended = not all(self.succession.estate.entries[at].sponsors for at in self.needs[content])
        if has_ended and not any(self._silences[node] for node in self._holders(self.manifests[content])):
            return NotFoundError("its term has ended, and its holders are deleting it")
        return NotEnoughNodes("too few of its holders have taken its new manifest")

    def _entry(self, said: Manifest, keepers: Sequence[NodeID]) -> Entry:
        needs = pack_needs(self.needs[said.content])
        put_ms = said.created_ms or self.succession.new.network.now_ms()
        entry = Entry(cid_text(said.content), said.content_bytes, said.class_name, said.kind, put_ms, b"".join(keepers), needs)
        if said.class_name != CUSTOM_CLASS or not self.needs[said.content]:
            return entry
        need = next(iter(self.needs[said.content].values()))  # this class has no geometry of its own
        return structs.replace(entry, tier=(need.k, need.n - need.k, None, None, None, None))

    def _holders(self, manifest: Manifest) -> list[NodeID]:
        holders = self.succession.estate.holders
        return sorted({node for at in anchors_of(manifest, holders.__contains__) for node in holders.get(at, ())})

    async def _send(self, part: Sequence[Manifest], *, is_erased: bool) -> None:
        network = self.succession.new.network
        signed = [(each, each.sign(network.key, network.name)) for each in part]
        raw = pack_manifest(signed).sign(network.key, network.name) if len(part) > 1 else signed[0][1]
        before = [withdrawal_of(part[0], named_segments(part[0])).sign(network.key, network.name)] if is_erased else []
        asked = [node for node in self._holders(part[0]) if self._silences[node] < SILENCES_MAX]
        nodes = asked
        silent = set[NodeID]()
        for each in (*before, raw):
            nodes = await spread_manifest(network, each, nodes, silent=silent)
        for node in asked:
            self._silences[node] = self._silences[node] + 1 if node in silent else 0

    async def _keepers(self, names: Mapping[CID, CID]) -> dict[CID, list[NodeID]]:
        """Ask each object's holders for the heir's manifest of that name. Returns those that enough holders have."""
        asked = dict[NodeID, list[CID]]()
        found = dict[CID, list[NodeID]]()
        for name, content in names.items():
            for node in self._holders(self.manifests[content]):
                asked.setdefault(node, []).append(name)

        async def ask(node: NodeID) -> None:
            for name in sorted(await with_manifest(self.succession.new.network, asked[node], [node])):
                found.setdefault(names[name], []).append(node)

        await for_each(asked, ask)
        kept = {}
        for cid, keepers in found.items():
            m = min(each.n - each.k for each in self.needs[cid].values())
            lacking = [self._silences[node] > 0 for node in self._holders(self.manifests[cid]) if node not in keepers]
            # The keepers pass it on when silent holders return. One that refuses has lost its share, and waiting cannot help.
            # A share without a holder is not waited for either: its repair may have no node to go to.
            vacant = max(0, m + 1 - len(keepers) - len(lacking))
            absent = min(sum(lacking), m // 2) + lacking.count(False) + vacant
            if self.succession.gives_up or are_enough(keepers, m, absent=absent):
                kept[cid] = keepers[: m + 1]
        return kept


def _bits(bodies: Sequence[Body]) -> dict[SegmentID, int]:
    usage = Usage()
    for body in bodies:
        usage.add(body)
    return usage.bits
