"""Finds the manifests of an object that nodes serve, and withdraws this identity's. Source: docs/spec/erasure.md."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from dds.client.discovery.annotations import own_annotations
from dds.client.discovery.former_keys import former_keys
from dds.client.discovery.holders import find_addresses
from dds.client.discovery.manifest_search import ManifestSearch
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.objects.planner import Planner
from dds.client.objects.settling import shares_catalog
from dds.client.objects.sponsoring import _parts, locate
from dds.client.payment.books import active_holders, find_all, read_books
from dds.client.transfer.manifest import spread_manifest
from dds.ledger.records import SEGMENTS
from dds.ledger.rules.content_endowments import endowed_contract_id
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.protocol.keeping import outlasts_erasure, running
from dds.protocol.replacement import paying
from dds.storage.client_state.catalog import Catalog
from dds.storage.fragments.manifest_order import named_segments
from dds.wire.annotations import Purpose
from dds.wire.api import MANIFESTS_PER_REPLY_MAX
from dds.wire.log import LOGGED_CLASS
from dds.wire.manifest import Manifest, open_manifest
from dds.wire.withdrawals import withdrawal_of

HOLD_WAIT_S: Final = 5.0  # for an edit that shares a segment with the object
POLL_S: Final = 0.1
FORMER_SEGMENTS_MAX: Final = 256  # that the withdrawal of a former key's manifest names besides its own


class NeededElsewhereError(UnavailableError):
    """Another home of the key may have stored the same object, and would lose it with the manifest."""


@dataclass(slots=True)
class Withdrawal:
    """Of one object that the catalog, which has just been read, does not list. Call `run` once."""

    network: Network
    catalog: Catalog
    content: CID
    through_ms: int  # a later manifest is of a later put
    segments: set[SegmentID] = field(default_factory=set)  # that hold it, as far as is known
    logged: dict[Manifest, set[NodeID]] = field(default_factory=dict)  # its posts that these holders of the log serve
    missed: set[NodeID] = field(default_factory=set)  # holders that did not answer
    stays: str = ""  # why its bytes stay on the network
    withdrawn_ms: list[int] = field(default_factory=list)  # the dates of the manifests that it has withdrawn
    is_readable: bool = False  # for that reason, others can still read it too
    is_disputed: bool = False  # another home has relied on its segments. If that has ended, the home may still revive them
    _held_by: dict[SegmentID, list[NodeID]] = field(default_factory=dict)

    async def run(self) -> None:
        """
        Raises:
            UnavailableError: another put may rely on it, or its holders do not answer. RemoteError: nor does the ledger.
        """
        self.segments = set(await asyncio.to_thread(self.catalog.removed.segments, self.content))
        served = await self._served(await self._holders(self.segments))
        own = [each for each in served if each.publisher == self.network.key.public and each.created_ms <= self.through_ms]
        others = [each for each in served if each.publisher != self.network.key.public]
        keys = await former_keys(self.network) if others else ()
        inherited = [each for each in others if each.publisher in keys and each.class_name != LOGGED_CLASS]
        if len(inherited) < len(others):
            self.stays = "another publisher has stored it too, so it stays readable while they pay"
            self.is_readable = True
        self.logged = {each: served[each] for each in own if each.class_name == LOGGED_CLASS}
        stored = [each for each in own if each.class_name != LOGGED_CLASS and named_segments(each)]
        named = {segment for each in stored for segment in named_segments(each)}
        self.segments |= named
        if await self._may_withdraw(named):
            for each in stored:
                await self._withdraw(each, served[each], named)
            for each in filter(named_segments, inherited):
                # A thief may have chosen its segments, so it must not hold the erasure up.
                try:
                    await self._withdraw(
                        each, served[each], {named_segments(each)[0], *sorted(self.segments)[:FORMER_SEGMENTS_MAX]}
                    )
                except UnavailableError:
                    self.stays = "some nodes still serve a former key's manifest of it; erase it again later"
                    self.is_readable = True

    async def withdraw_logged(self, anchor: SegmentID) -> None:
        """After `run`, once the log shows that the post is removed. Holders of an earlier release go on serving it, and stay in
        `logged`. Raises as `run`.
        """
        for each, serving in self.logged.items():
            await self._withdraw(each, serving, {anchor})
        served = await self._served(sorted(set[NodeID]().union(*self.logged.values())))
        self.logged = {each: served[each] for each in self.logged if each in served}

    async def indexed_and_shared(self) -> list[SegmentID]:
        """After `run`: the segments that other objects keep, and whose pointers may still lead to its files."""
        network, shared = self.network, await asyncio.to_thread(self.catalog.terms.needed, self.segments)
        if not (shared and self.withdrawn_ms) or network.configured_ledger() is None:
            return []
        await self._holders(shared)
        found = await own_annotations(network, Purpose.BLOCKS, {at: self._held_by[at] for at in shared})
        return [at for at, holders in found.items() if holders]

    async def _holders(self, segments: Collection[SegmentID]) -> list[NodeID]:
        if (ledger := self.network.configured_ledger()) is None or not segments:
            return []
        new = sorted(set(segments) - self._held_by.keys())
        for at, entry in zip(new, await find_all(ledger, SEGMENTS, new), strict=True):
            self._held_by[at] = await active_holders(ledger, entry)
        await find_addresses(self.network, nodes := sorted({node for at in segments for node in self._held_by[at]}))
        return nodes

    async def _have_ended(self, segments: Sequence[SegmentID]) -> bool:
        ledger = self.network.configured_ledger()
        return ledger is not None and not any(each and each.sponsors for each in await find_all(ledger, SEGMENTS, segments))

    async def _served(self, hints: Sequence[NodeID]) -> dict[Manifest, set[NodeID]]:
        """Ask every node that a reader might ask."""
        network, nodes, found = self.network, dict[bytes, set[NodeID]](), dict[Manifest, set[NodeID]]()
        with closing(Resolver(network)) as resolver:
            search = ManifestSearch(network, self.content, hints, lambda: resolver.providers(self.content))
            async with aclosing(search.replies()) as replies:
                async for node, reply in replies:
                    for raw in reply.manifests[:MANIFESTS_PER_REPLY_MAX]:
                        nodes.setdefault(raw, set()).add(node)
        if search.answered.isdisjoint(hints or search.asked):
            raise UnavailableError("none of its holders answers")
        for raw, serving in nodes.items():
            with suppress(FormatError):
                if (manifest := open_manifest(raw, network.name)).content == self.content:
                    found[manifest] = serving
        if not any(each.publisher == network.key.public for each in found):
            search.require_answers()  # or the erasure would count as done
        return found

    async def _may_withdraw(self, named: set[SegmentID]) -> bool:
        """A put of the same bytes that is running, or that only another home lists, shows in the segments' holds and pins."""
        network, catalog = self.network, self.catalog
        if (ledger := network.configured_ledger()) is not None and self.segments:
            is_held = await self._stays_held(named)
            books = await read_books(ledger, network.key.public, sorted(self.segments), network.now_ms)
            payers = {each.contract for entry in books.segments.values() for each in paying(entry)} - books.contracts.keys()
            if named and payers & books.endowed.keys() and await self._endowment() in payers:
                self.stays = "it has an endowment, so it stays readable until that runs out"
                self.is_readable = True
                return False
            if payers and not self.stays:
                self.stays = "others pay for a segment that holds it, so nodes keep its bytes while they do"
            lasting = (outlasts_erasure(books, each, network.key.public, is_own=False) for each in books.segments.values())
            if not self.stays and any(lasting):
                self.stays = "others can still restore a segment that holds it, so nodes keep its bytes until then"
            known = await asyncio.to_thread(lambda: {*catalog.terms.needed(named), *catalog.keeping.vacated(named)})
            planner = Planner(ledger, network.key, catalog, network, shares_catalog(catalog), is_asked=True)
            if is_held:
                raise UnavailableError("a running put of this home uses its data")
            is_needed = (self.is_disputed and bool(named)) or any(running(books, each) for each in named - known)
            if is_needed or await planner.relied_on_elsewhere(books, named):
                raise NeededElsewhereError("another home of this key may have stored it too (see 'dds catalog check')")
        return not await asyncio.to_thread(catalog.references, self.content)

    async def _stays_held(self, named: set[SegmentID]) -> bool:
        """Wait briefly for the puts that are running. One that begins later has none of the manifests that were found."""
        running_now = partial(self.catalog.keeping.holders_of, named, self.network.now_ms())
        earlier = await asyncio.to_thread(running_now)
        for _ in range(round(HOLD_WAIT_S / POLL_S)):
            if not earlier:
                break
            await asyncio.sleep(POLL_S)
            earlier &= await asyncio.to_thread(running_now)
        return bool(earlier)

    async def _endowment(self) -> bytes:
        """The contract that the object's endowment would have. Those who paid into it may rely on this identity's manifest."""
        return endowed_contract_id(self.content, _parts(await locate(self.network, self.catalog, self.content)))

    async def _withdraw(self, manifest: Manifest, serving: set[NodeID], named: set[SegmentID]) -> None:
        """It names the segments of the object's other manifests too: a repack leaves its manifest with their holders."""
        network, own, missed = self.network, named_segments(manifest), set[NodeID]()
        segments = list(dict.fromkeys([own[0], *sorted(named.difference(own)), *own]))
        rows = (*manifest.body.segments, *manifest.meta.segments)
        nodes = sorted({*serving, *await self._holders(named), *(node for row in rows for node in row.holders)})
        await find_addresses(network, nodes)

        async def send(to: Sequence[NodeID]) -> list[NodeID]:
            withdrawal = replace(withdrawal_of(manifest, segments, missed), publisher=PublisherID(network.key.public))
            return await spread_manifest(network, withdrawal.sign(network.key, network.name), to, silent=missed)

        keepers = await send(nodes)
        if not (keepers or missed) and await self._have_ended(own):
            return  # nodes have deleted its data, and its manifest leads nowhere
        if not (await send(keepers) if missed else keepers):
            raise UnavailableError("none of its holders takes the withdrawal")
        self.missed |= missed
        self.withdrawn_ms.append(manifest.created_ms)
