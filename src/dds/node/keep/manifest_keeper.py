"""Periodically garbage-collects a node's manifests.

- A manifest is deleted if none of its segments is here, not even in the trash.
- It is kept (Rank.OWNED) if its publisher encoded or pays for one of its segments here.
- On a paid node it is deleted if the ledger shows that only others pay for its segments here.
- Of a fallback and the manifest that superseded it, one is deleted if the ledger shows that the other has outlived it.

A manifest is deleted only if it qualifies in two checks a full round apart, because a put sends its manifest before it pays and
a released share may be restored. Nothing is deleted if the ledger is unreachable or knows none of the segments. A manifest
of a segment from before the ledger stays.

Source: docs/spec/manifest.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dds.ledger.records import CONTRACTS, ENDOWMENTS, PREDECESSORS, SEGMENTS, Contract, Segment
from dds.ledger_client.watch import LedgerPort
from dds.node.keep.manifest_exchange import file_all
from dds.node.keep.service import has_encoded
from dds.node.part import Part
from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError, DDSError
from dds.primitives.hashing import sha256
from dds.primitives.ids import PublisherID, SegmentID
from dds.runtime.logs import event
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.fragments import strangers
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.heirs import heirs_of, note_heir
from dds.storage.fragments.manifest_anchors import unsettled_after
from dds.storage.fragments.manifest_fallbacks import is_fallback
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import named_segments, parse_stored
from dds.storage.fragments.served_manifests import own_manifest
from dds.wire.manifest import Manifest
from dds.wire.withdrawals import KIND as WITHDRAWAL

ROUND_S: Final = 6 * 3600.0
FIRST_S: Final = 600.0
MANIFESTS_PER_STEP: Final = 256  # rows of the index; only those in doubt are read
MANIFESTS_PER_CONTENT: Final = 32  # checked per round; 8 MiB in memory
STEP_PAUSE_S: Final = 0.1
SUSPECTS_MAX: Final = 1 << 16  # remembered from one round to the next; the rest waits for a later one
PREDECESSORS_S: Final = 3.0  # for the ledger to name a publisher's former keys
PREDECESSORS_PAUSE_S: Final = 5.0  # after it has failed to; manifests that arrive meanwhile do not wait for it
SEGMENTS_ASKED_MAX: Final = 16  # per manifest, looked up on the ledger
SEGMENTS_COMPARED_MAX: Final = 512  # the same for fallbacks; more than a put lists in a root section

_log: Final = logging.getLogger("dds.manifests")


class ManifestKeeper(Part):
    """`ledger` is set on a paid node. `is_rolled_back`: the ledger may have lost its record of the payers."""

    def __init__(self, store: FragmentStore, ledger: LedgerPort | None, is_rolled_back: Callable[[], bool] = bool) -> None:
        self._store, self._ledger, self._is_rolled_back = store, ledger, is_rolled_back
        self.pre_ledger: Callable[[Sequence[SegmentID]], set[SegmentID]] = lambda segments: set()  # blocks on the disk
        self._suspects: set[bytes] = set()  # hashes of manifests that were found superfluous in the last round
        self._making_room = asyncio.Lock()  # anyone can trigger it, so one at a time
        self._meeting = asyncio.Lock()  # the same
        self._unanswered_until_s = 0.0  # in loop time
        self._seed = b""  # varies which manifests of an object each round checks

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "manifests": Worker(self.look_through, Wait(ROUND_S), first=Wait(FIRST_S)),
            # After a crash or a rebuild of the index, the members of packs are served only once this has run.
            "manifest-index": Worker(partial(file_all, self._store), Wait(ROUND_S), first=NOW),
        }

    async def look_through(self) -> int:
        """Run one round. Returns the number of manifests deleted.

        Raises:
            StorageError
        """
        before, self._suspects = self._suspects, set()
        self._seed = sha256(self._seed)
        gone = 0
        after: CID | None = CID(b"")
        await file_all(self._store)
        while after is not None:
            contents, after = await asyncio.to_thread(unsettled_after, self._store, after, MANIFESTS_PER_STEP)
            for content in contents:
                gone += await self._look_at(content, before)
            await asyncio.sleep(STEP_PAUSE_S if after is not None else 0)
        if gone:
            event(_log, logging.INFO, "manifests went", count=gone)
        return gone

    async def make_room(self, refused: Manifest) -> bool:
        """Called when an object's manifest slots are full: promote the manifests whose publishers have paid since, without
        waiting for the next round. Returns whether any was promoted.
        """
        async with self._making_room:
            held = await asyncio.to_thread(self._store.known, named_segments(refused))
            payers = await self._payers(held) or set()
            paying = payers.intersection(await asyncio.to_thread(strangers.alone, self._store, refused.content))
            for publisher in paying:
                await asyncio.to_thread(strangers.own, self._store, refused.content, PublisherID(publisher))
        return bool(paying)

    async def meet(self, raws: Sequence[bytes]) -> None:
        """Call before these manifests are ranked: a publisher who seems a stranger may be an heir. If the ledger does not say,
        the next round asks again. Holders hand on all their manifests before they repair without the ledger, so each must
        not wait for it.
        """
        now = asyncio.get_running_loop().time
        if now() >= self._unanswered_until_s and not await self._learn_heirs(raws):
            self._unanswered_until_s = now() + PREDECESSORS_PAUSE_S

    async def _learn_heirs(self, raws: Sequence[bytes]) -> bool:
        """Returns False if that has failed."""
        if self._ledger is None or not raws:
            return True
        try:
            if publishers := await asyncio.to_thread(self._possible_heirs, raws):
                async with asyncio.timeout(PREDECESSORS_S), self._meeting:
                    found = await self._ledger.find_many([(PREDECESSORS, each) for each in publishers])
                for publisher, former in zip(publishers, found, strict=True):
                    if former is not None:
                        await asyncio.to_thread(note_heir, self._store, publisher, former.accounts)
        except DDSError, TimeoutError:
            return False
        return True

    def _possible_heirs(self, raws: Sequence[bytes]) -> list[PublisherID]:
        """A withdrawal may be meant for a former key's manifest, and a root may have taken its place back."""
        found = set()
        for manifest in filter(None, map(parse_stored, raws)):
            held = self._store.known(named_segments(manifest))
            is_in_doubt = manifest.kind == WITHDRAWAL or heirs_of(self._store, manifest.publisher)
            if held and (is_in_doubt or not has_encoded(self._store, manifest.publisher, held)):
                found.add(manifest.publisher)
        return sorted(found)

    async def _look_at(self, content: CID, before: set[bytes]) -> int:
        try:
            raws = await asyncio.to_thread(self._store.manifests, content, MANIFESTS_PER_CONTENT, self._seed)
        except CorruptError:
            return 0  # the scrub reports it
        return sum([await self._judge(content, raw, before) or await self._drop_outlived(content, raw, before) for raw in raws])

    async def _drop_outlived(self, name: CID, raw: bytes, before: set[bytes]) -> bool:
        """Compare a fallback with its publisher's preferred manifest. Returns whether either was deleted."""
        if not is_fallback(name):
            return False
        old = own_manifest(raw)
        if (preferred := await asyncio.to_thread(self._store.manifest_of, old.content, old.publisher)) is None:
            return False
        new = own_manifest(preferred)
        old_gaps, new_gaps = await self._unregistered(old), await self._unregistered(new)
        if old_gaps is None or new_gaps is None or bool(old_gaps) == bool(new_gaps):
            return False
        if await asyncio.to_thread(self._store.known, old_gaps or new_gaps):  # its put may resume, or it may be recovered
            return False
        ended = (name, old.publisher, raw) if old_gaps else (new.content, new.publisher, preferred)
        return (
            self._suspected(ended[0] + ended[2], before)
            and await self.is_ledger_verified()
            and await asyncio.to_thread(strangers.drop_ended, self._store, *ended)
        )

    async def _unregistered(self, manifest: Manifest) -> list[SegmentID] | None:
        """Return the manifest's segments that are not on the ledger; None if that is unknown."""
        named = named_segments(manifest)
        if self._ledger is None or len(named) > SEGMENTS_COMPARED_MAX or self._is_rolled_back():
            return None
        if await asyncio.to_thread(self.pre_ledger, named):
            return None
        try:
            entries = await self._ledger.find_many([(SEGMENTS, segment) for segment in named])
        except DDSError as error:
            event(_log, logging.WARNING, "a manifest's segments could not be looked up", error=error)
            return None
        return [segment for segment, entry in zip(named, entries, strict=True) if entry is None]

    async def _judge(self, name: CID, raw: bytes, before: set[bytes]) -> bool:
        """Returns whether the manifest was deleted. `name` is its ContentID, or its name as a fallback."""
        manifest = own_manifest(raw)
        named, key = named_segments(manifest), (name, manifest.publisher)
        held = await asyncio.to_thread(self._store.known, named)
        if not held:
            return self._suspected(raw, before) and await asyncio.to_thread(
                strangers.drop_unused, self._store, *key, raw, named
            )
        if await asyncio.to_thread(self._store.manifest_rank, *key) != Rank.ALONE:
            return False
        await self._learn_heirs([raw])
        is_owner = await asyncio.to_thread(has_encoded, self._store, manifest.publisher, held)
        payers = None if is_owner else await self._payers(held)
        if is_owner or (payers is not None and manifest.publisher in payers):
            await asyncio.to_thread(strangers.own, self._store, *key)
            return False
        pre_ledger = await asyncio.to_thread(self.pre_ledger, held)
        if payers is None or pre_ledger:
            return False
        if not self._suspected(raw, before) or not await self.is_ledger_verified():
            return False
        return await asyncio.to_thread(strangers.drop_unpaid, self._store, *key, raw)

    def _suspected(self, raw: bytes, before: set[bytes]) -> bool:
        """Mark the manifest as superfluous. Returns whether it was marked in the last round too."""
        mark = sha256(raw)
        if len(self._suspects) < SUSPECTS_MAX:
            self._suspects.add(mark)
        return mark in before

    async def _payers(self, held: Sequence[SegmentID]) -> set[bytes] | None:
        """Return the accounts that pay for these segments or sign for their endowments; None if any segment is unknown."""
        if self._ledger is None or len(held) > SEGMENTS_ASKED_MAX or self._is_rolled_back():
            return None
        try:
            entries: list[Segment | None] = await self._ledger.find_many([(SEGMENTS, segment) for segment in held])
            known = [entry for entry in entries if entry is not None and entry.sponsors]
            if len(known) < len(held):
                return None
            ids = list(dict.fromkeys(sponsor.contract for entry in known for sponsor in entry.sponsors))
            contracts: list[Contract | None] = await self._ledger.find_many([(CONTRACTS, each) for each in ids])
            keyless = [each for each, contract in zip(ids, contracts, strict=True) if contract and contract.publisher == each]
            pools = await self._ledger.find_many([(ENDOWMENTS, each) for each in keyless]) if keyless else []
        except DDSError as error:
            event(_log, logging.WARNING, "who pays for segments could not be looked up", error=error)
            return None
        publishers = {contract.publisher for contract in contracts if contract is not None}
        return None if None in contracts else publishers | {pool.manifest_key for pool in pools if pool is not None}
