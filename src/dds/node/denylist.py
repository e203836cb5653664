"""Hands the shares on the operator's denylist to other nodes, without losing collateral or redundancy.

Reads are refused as soon as an entry is listed (keep/service.py). This module finds the segments of listed content and
schedules the handover of those that the node holds. Until another node has a share,
this node keeps it and proves it to witnesses.
Source: docs/spec/repair.md, "Denylist".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence, Set
from functools import cached_property
from typing import Final

from dds.ledger_client.client import LedgerClient
from dds.node.exit.handover import ShareHandover
from dds.node.part import Part
from dds.node.repair.inventory import own_entry
from dds.node.repair.manifests import hand_on
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.runtime.logs import event
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.fragments.manifest_order import named_segments
from dds.storage.fragments.pack_members import all_manifests
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.node_state.denylist import DenylistFile, Refused

SEGMENTS_AT_ONCE: Final = 16
AGAIN_S: Final = 15.0  # before retrying a failed handover; doubled each time
AGAIN_S_MAX: Final = 3600.0  # the interval of full checks, since a repair may bring more shares

_log: Final = logging.getLogger("dds.refuse")


class Denylist(Part):
    def __init__(self, refused: DenylistFile, node: RepairContext, client: OwnClient, ledger: LedgerClient) -> None:
        self._refused, self._node, self._client, self._ledger = refused, node, client, ledger
        self._listed, self._retry_at_s, self._pause_s = Refused(), 0.0, AGAIN_S
        self.left = 0  # shares not handed over yet

    def health(self) -> Mapping[str, object]:
        """Empty if the denylist is empty."""
        listed = self._refused.look()
        return {"refused": {"listed": len(listed.contents) + len(listed.segments), "left": self.left}} if listed else {}

    def jobs(self) -> Mapping[str, Worker]:
        return {"refuse": self.run}

    @cached_property
    def run(self) -> Worker:
        return Worker(self._poll, Wait(until=self._is_due), first=NOW)

    def _is_due(self) -> bool:
        listed = self._refused.look()
        return listed != self._listed or (bool(listed) and asyncio.get_running_loop().time() >= self._retry_at_s)

    async def _poll(self) -> None:
        now, listed = asyncio.get_running_loop().time, self._refused.look()
        has_changed = listed != self._listed
        if has_changed:
            event(_log, logging.INFO, "denylist loaded", contents=len(listed.contents), segments=len(listed.segments))
            for problem in listed.problems:
                event(_log, logging.WARNING, "problem in the denylist", problem=problem)
        if has_changed or (listed and now() >= self._retry_at_s):
            self._pause_s = AGAIN_S if has_changed else min(AGAIN_S_MAX, 2 * self._pause_s)
            self._listed = listed
            self._retry_at_s = now() + (AGAIN_S_MAX if await self.give_away() else self._pause_s)

    async def give_away(self) -> bool:
        """Hand over the listed shares. Returns whether none is left."""
        is_known = True
        for content in sorted(self._refused.unknown()):
            try:
                self._refused.note(content, await self._segments_of(content))
            except DDSError as error:
                is_known = False
                event(
                    _log, logging.INFO, "cannot find the segments of denied content yet", content=cid_text(content), error=error
                )
        wanted = sorted(self._refused.segments())
        left = 0
        for at in range(0, len(wanted), SEGMENTS_AT_ONCE):
            batch = wanted[at : at + SEGMENTS_AT_ONCE]
            try:
                left += await self._hand_over(batch)
            except DDSError as error:
                left += len(batch)
                event(_log, logging.WARNING, "cannot hand over denied shares", error=error)
        self.left = left
        return is_known and not left

    async def _segments_of(self, content: CID) -> Sequence[SegmentID]:
        """Find an object's segments in a manifest from the network, else in a local one, else through the block index.

        Raises:
            DDSError: none is found.
        """
        from dds.client.read.get import Reading  # few nodes ever need these
        from dds.client.read.indexed_part import segments_of_part

        network = await self._client.network()
        try:
            _, rows = await Reading(network, content).segments()
        except UnavailableError:
            kept = await asyncio.to_thread(all_manifests, self._node.store, content, 1)
            return named_segments(own_manifest(kept[0])) if kept else sorted(await segments_of_part(network, content))
        return [row.segment_id for row in rows]

    async def _hand_over(self, batch: Sequence[SegmentID]) -> int:
        """Returns the number of shares that no node took."""
        node, network = await own_entry(self._ledger, self._node.key.public), await self._client.network()
        handing = ShareHandover(self._node.key, node.number, self._node.store, self._ledger, network, self._client.at_hand)
        outcomes = await handing.hand_over(batch)
        newcomers = {each.segment_id: [each.to] for each in outcomes if each.to is not None}
        if newcomers:
            await hand_on(network, self._node.store, newcomers)
        self._tell(len(newcomers), {each.problem for each in outcomes if each.problem})
        return sum(bool(each.problem) for each in outcomes)

    def _tell(self, made: int, problems: Set[str]) -> None:
        if made:
            event(_log, logging.INFO, "handed over denied shares", shares=made)
        for problem in sorted(problems):
            event(_log, logging.INFO, "denied shares are not handed over yet", why=problem)
