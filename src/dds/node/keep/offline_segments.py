"""Withholds the data of removed objects from strangers, who can learn their segments from the ledger.

A segment is *offline* while everybody who paid for it has released it and has withdrawn an object in it, and no manifest here
still leads to it. Its owners, holders and witnesses go on reading it. In doubt, everybody does.

Source: docs/spec/erasure.md, "Offline segments".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from cachetools import FIFOCache

from dds.ledger import rules_11
from dds.ledger.notice import discard_epoch
from dds.ledger.records import CHAIN, CONTRACTS, ENDED, EPOCHS, NODES, SEGMENTS, UPGRADE, WORKING_KEYS, Segment, number_key
from dds.ledger_client.heirs import last_heir
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import ContentRefused, DDSError
from dds.primitives.ids import SegmentID
from dds.protocol.replacement import paying
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import anchored, has_any_withdrawal, has_withdrawal
from dds.storage.fragments.manifest_fallbacks import is_fallback
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import named_segments, parse_stored
from dds.storage.fragments.served_manifests import own_manifest, served_manifests
from dds.wire.annotations import KIND as ANNOTATION
from dds.wire.pack_manifest import member_contents
from dds.wire.withdrawals import KIND as WITHDRAWAL

ONLINE_S: Final = 30.0  # for which a segment is served without asking the ledger again; also after the ledger has failed
OFFLINE_S: Final = 1.0  # for which it is withheld; its removal may have been undone
LEDGER_S: Final = 5.0
LOOKUPS_MAX: Final = 4  # concurrent
REMEMBERED_MAX: Final = 4096  # segments
SEGMENTS_PER_FRAGMENT_MAX: Final = 16  # a fragment that more segments have in common is served

Suspects = Mapping[bytes, Collection[SegmentID]]  # by fragment root


class _Verdict(NamedTuple):
    until_s: float
    readers: Collection[bytes] | None  # None: everybody


def offline_error() -> ContentRefused:
    return ContentRefused("its owner has removed this data")


class OfflineSegments:
    def __init__(self, store: FragmentStore, ledger: LedgerPort) -> None:
        self._store, self._ledger = store, ledger
        self._verdicts = FIFOCache[SegmentID, _Verdict](REMEMBERED_MAX)
        self._turns = WeakValueDictionary[SegmentID, asyncio.Lock]()
        self._lookups = asyncio.Semaphore(LOOKUPS_MAX)
        self._outage_until_s = 0.0

    def suspects(self, roots: Iterable[bytes]) -> Suspects:
        """Return the fragments whose segments are all named by withdrawals. Blocks on the disk."""
        query = "SELECT DISTINCT segment FROM refs JOIN holds USING(hid) WHERE root = ? LIMIT ?"
        found = {}
        for root in dict.fromkeys(roots):
            segments = [SegmentID(each) for (each,) in self._store.query(query, (root, SEGMENTS_PER_FRAGMENT_MAX + 1))]
            if 0 < len(segments) <= SEGMENTS_PER_FRAGMENT_MAX and all(has_any_withdrawal(self._store, at) for at in segments):
                found[root] = segments
        return found

    async def withheld(self, suspects: Suspects, reader: bytes | None) -> set[bytes]:
        """Return the fragments that this reader must not get."""
        segments = dict.fromkeys(segment for some in suspects.values() for segment in some)
        closed = {segment for segment in segments if await self._is_closed(segment, reader)}
        return {root for root, some in suspects.items() if closed.issuperset(some)}

    async def check(self, segment: SegmentID, reader: bytes) -> None:
        """
        Raises:
            ContentRefused: the segment is offline for this reader.
        """
        if await asyncio.to_thread(has_any_withdrawal, self._store, segment) and await self._is_closed(segment, reader):
            raise offline_error()

    async def _is_closed(self, segment: SegmentID, reader: bytes | None) -> bool:
        now = asyncio.get_running_loop().time
        async with self._turns.setdefault(segment, asyncio.Lock()):
            if (verdict := self._verdicts.get(segment)) is None or now() >= verdict.until_s:
                readers = await self._try_readers(segment)
                verdict = self._verdicts[segment] = _Verdict(now() + (ONLINE_S if readers is None else OFFLINE_S), readers)
        return verdict.readers is not None and reader not in verdict.readers

    async def _try_readers(self, segment: SegmentID) -> set[bytes] | None:
        now = asyncio.get_running_loop().time
        async with self._lookups:
            if now() >= self._outage_until_s:
                with suppress(DDSError, TimeoutError):
                    async with asyncio.timeout(LEDGER_S):
                        return await self._readers(segment)
                self._outage_until_s = now() + ONLINE_S
        return None

    async def _readers(self, segment: SegmentID) -> set[bytes] | None:
        """Return who may read the segment; None if it is not offline."""
        ledger = self._ledger
        upgrade, chain, entry, ended = await ledger.find_many(
            [(UPGRADE, b""), (CHAIN, b""), (SEGMENTS, segment), (ENDED, segment)]
        )
        if rules_11.govern(upgrade) or paying(entry):  # a witness of release 0.4 would report the refusal
            return None
        if entry is None and ended is not None and (ended.is_removed or discard_epoch(None, ended) is not None):
            entry = ended.segment
        if entry is None:  # it has expired
            return None
        contracts = await ledger.find_many([(CONTRACTS, each.contract) for each in entry.sponsors]) if entry.sponsors else []
        lapses = [each for each in entry.lapses if each.until_epoch > chain.epoch or not entry.sponsors]
        owners = sorted({each.publisher if each else b"" for each in (*contracts, *lapses)})
        if not owners or not await asyncio.to_thread(self._is_withdrawn, segment, owners):
            return None
        return await self._keys_of(owners) | await self._nodes_of(entry, chain.epoch)

    def _is_withdrawn(self, segment: SegmentID, owners: Collection[bytes]) -> bool:
        return all(has_withdrawal(self._store, segment, each) for each in owners) and not self._is_listed(segment)

    def _is_listed(self, segment: SegmentID) -> bool:
        """Whether an object that was not withdrawn is read from the segment. After a repack, only a fallback names it."""
        for row in anchored(self._store, segment, Rank.OWNED):
            manifest = None if is_fallback(row.cid) else parse_stored(self._store.read_back(row.blob))
            if manifest is None or manifest.kind in (ANNOTATION, WITHDRAWAL):
                continue
            for content in member_contents(manifest) or [manifest.content]:
                served = map(own_manifest, served_manifests(self._store, content, segment))
                preferred = next((each for each in served if each.publisher == manifest.publisher), None)
                if preferred is not None and segment in named_segments(preferred):
                    return True
        return False

    async def _keys_of(self, owners: Collection[bytes]) -> set[bytes]:
        """A revoked key's place is taken by its heir. The root of a working key can revoke it, and so may read too."""
        keys = [await last_heir(self._ledger, each) for each in owners]
        return {*keys, *(each.root for each in await self._ledger.find_many([(WORKING_KEYS, each) for each in keys]) if each)}

    async def _nodes_of(self, entry: Segment, epoch: int) -> set[bytes]:
        """The segment's holders, those who are taking an index over or back, and the witnesses of this epoch and the last."""
        epochs = await self._ledger.find_many([(EPOCHS, number_key(each)) for each in (max(0, epoch - 1), epoch)])
        holders = (*entry.assignments, *(each.taker for each in entry.successors))
        numbers = {each.node for each in holders} | {each.node for each in entry.lost}
        numbers |= {number for each in epochs if each for number in each.committee}
        found = await self._ledger.find_many([(NODES, number_key(each)) for each in sorted(numbers) if each >= 0])
        return {each.node_id for each in found if each}
