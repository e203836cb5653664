"""Resolves a name: asks the holders, takes the highest sequence, writes it back and remembers it.

Needs neither the ledger nor the publisher. Decides when an absence is certain. Source: docs/spec/heads.md, "Reading".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.client.discovery.holders import LEDGER_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.replicated.heads.holders import Poll, has_lapsed, ledger_group
from dds.primitives.errors import ConfigError, DDSError, StorageError, UnavailableError
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.protocol.heads import Replica, is_read
from dds.protocol.lookup import Presence
from dds.storage.node_state.head_store import HeadStore
from dds.wire.heads import NOTHING, Numbered, anchor_of, verify_record

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

log = logging.getLogger(__name__)

REMEMBERED_MAX: Final = 4096  # names; those whose record changed longest ago are forgotten
SILENT_SHARE_MAX: Final = 8  # without a ledger, a head counts as absent only if at most one in this many nodes is unreachable


class Resolver:
    """`memory` keeps the records that the home has seen, so that a name never goes back to an older one."""

    def __init__(self, network: Network, memory: HeadStore) -> None:
        self._network, self._memory = network, memory

    async def resolve(self, key: bytes, *, allow_stale: bool, thorough: bool = False) -> Numbered:
        """Return the newest record, or NOTHING if the head certainly has none. See `Heads.resolve`.

        Raises:
            UnavailableError: too few holders answer; with `allow_stale` only if no record is known at all.
        """
        await self._network.keep_current()
        poll = Poll(self._network, anchor_of(key).segment, key)
        is_certain = await self._find(poll)
        if is_certain and poll.answers and (thorough or poll.newest == NOTHING):
            await poll.hear()
        if is_certain and not poll.answers:  # never created, or expired
            return NOTHING
        remembered = await self.remembered(key)
        newest = max(poll.newest, remembered)
        if not is_certain and (newest == NOTHING or not allow_stale):
            raise UnavailableError(
                f"cannot resolve {key_text(ed25519_key(key))}: too few of the nodes that may hold it answer",
                hint="check the name, or try again later; 'dds doctor' checks the connection",
            )
        if newest != remembered:
            await self.remember(key, newest)
        if behind := [node for node, replica in poll.answers.items() if replica.record < newest]:
            self._network.in_background(Poll(self._network, anchor_of(key).segment, key, Replica(record=newest)).tell(behind))
        return newest

    async def _find(self, poll: Poll) -> bool:
        """Ask nodes until the newest record, or its absence, is certain. Returns whether it is."""

        def seems_absent() -> bool:
            return not poll.answers and 2 * poll.silent < len(poll.asked)

        ledger = self._network.configured_ledger()
        if ledger is None:
            await poll.search(poll.has_record)
            return poll.has_quorum() or (seems_absent() and poll.silent <= len(poll.asked) // SILENT_SHARE_MAX)
        await poll.search(lambda: poll.has_quorum() or seems_absent())
        if poll.has_record() or await self._confirm(poll, ledger):
            return True
        await poll.search(poll.has_record)
        return poll.has_record()

    async def _confirm(self, poll: Poll, ledger: LedgerClient) -> bool:
        """Ask the holders that the ledger names. Returns whether the result is certain."""
        from dds.client.discovery.survival import segment_survival  # most reads never need the ledger's modules

        try:
            async with asyncio.timeout(self._network.connections.wait_s(LEDGER_TIMEOUT_S)):
                group = await ledger_group(ledger, anchor := anchor_of(poll.key).segment)
                is_doubtful = group is None and poll.silent > 0 and not poll.answers and await has_lapsed(ledger, anchor)
            if is_doubtful:  # the few silent nodes may be the holders of an expired head
                return (await segment_survival(self._network, anchor)).presence is Presence.ABSENT
        except (DDSError, TimeoutError) as error:
            log.debug("the ledger names no holders of a head: %s", error)
            return False
        if group is None:  # a restored ledger may have forgotten an anchor that nodes still have
            return 2 * poll.silent < len(poll.asked)
        await poll.ask_group(group, lambda: is_read(group, poll.answers))
        return is_read(group, poll.answers)

    async def remembered(self, key: bytes) -> Numbered:
        """Return the newest record that the home has seen. A read-only or damaged home may have none."""
        with suppress(DDSError):
            return verify_record(key, (await asyncio.to_thread(self._memory.get, anchor_of(key).segment)).replica.record.raw)
        return NOTHING

    async def remember(self, key: bytes, record: Numbered) -> None:
        def write(now_ms: int) -> None:
            anchor = anchor_of(key).segment
            self._memory.merge(anchor, key, Replica(record=record), now_ms)
            self._memory.schedule(anchor, now_ms)
            self._memory.keep_latest(REMEMBERED_MAX)

        try:
            await asyncio.to_thread(write, self._network.now_ms())
        except (StorageError, ConfigError) as error:
            log.info("the newest record of a name is not remembered: %s", error.message)
