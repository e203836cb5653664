"""Resolves a name: asks the holders, takes the highest sequence, writes it back and remembers it.

Needs neither the ledger nor the publisher. Decides when an absence is certain. Source: docs/spec/heads.md, "Reading".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from cachetools import FIFOCache

from dds.client.discovery.holders import LEDGER_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.replicated.expired import expired_presence, is_written_off, unanswered
from dds.client.replicated.heads.holders import Poll, has_lapsed, ledger_group
from dds.primitives.errors import ConfigError, DDSError, StorageError, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.protocol.heads import Replica, is_read
from dds.protocol.lookup import Lookup, Presence, after_poll
from dds.storage.node_state.head_store import HeadStore
from dds.wire.heads import NOTHING, Numbered, anchor_of, verify_record

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

log = logging.getLogger(__name__)

REMEMBERED_MAX: Final = 4096  # names; those whose record changed longest ago are forgotten
HOLDERS_KEPT_MAX: Final = 256  # names


class Resolver:
    """`memory` keeps the records that the home has seen, so that a name never goes back to an older one."""

    def __init__(self, network: Network, memory: HeadStore) -> None:
        self._network, self._memory = network, memory
        self.holders = FIFOCache[bytes, tuple[int, list[NodeID]]](HOLDERS_KEPT_MAX)  # by key, from its last lookup

    async def resolve(self, key: bytes, *, allow_stale: bool, thorough: bool = False) -> Numbered:
        """Return the newest record, or NOTHING if the head certainly has none. See `Heads.resolve`.

        Raises:
            UnavailableError: too few holders answer; with `allow_stale` only if no record is known at all.
        """
        found = await self.look_up(key, allow_stale=allow_stale, thorough=thorough)
        return found.seen or found.certain() or NOTHING

    async def look_up(self, key: bytes, *, allow_stale: bool = False, thorough: bool = False) -> Lookup[Numbered]:
        """Only with `allow_stale` does an unknown result come with a record."""
        await self._network.keep_current()
        poll = Poll(self._network, anchor_of(key).segment, key)
        doubt = await self._find(poll)
        if doubt is None and poll.answers and (thorough or poll.newest == NOTHING):
            await poll.hear()
        self.holders[key] = poll.holders
        if doubt is None and not poll.answers:  # never created, or expired
            return Lookup()
        remembered = await self.remembered(key)
        newest = max(poll.newest, remembered)
        if doubt is not None and (newest == NOTHING or not allow_stale):
            return Lookup(doubt=doubt)
        if newest != remembered:
            await self.remember(key, newest)
        if behind := [node for node, replica in poll.answers.items() if replica.record < newest]:
            self._network.in_background(Poll(self._network, anchor_of(key).segment, key, Replica(record=newest)).tell(behind))
        return Lookup(None if newest == NOTHING else newest, doubt)

    async def _find(self, poll: Poll) -> UnavailableError | None:
        """Ask nodes until the newest record, or its absence, is certain. Returns why it is not."""

        def seems_absent() -> bool:
            return not poll.answers and 2 * poll.silent < len(poll.asked)

        ledger = self._network.configured_ledger()
        if ledger is None:
            await poll.search(poll.has_record)
            is_absent = not poll.answers and after_poll(len(poll.asked), poll.silent) is Presence.ABSENT
            return None if poll.has_quorum() or is_absent else _too_few(poll)
        await poll.search(lambda: poll.has_quorum() or seems_absent())
        if poll.has_record() or (doubt := await self._confirm(poll, ledger)) is None:
            return None
        await poll.search(poll.has_record)
        return None if poll.has_record() else doubt

    async def _confirm(self, poll: Poll, ledger: LedgerClient) -> UnavailableError | None:
        """Ask the holders that the ledger names. Returns why the result is uncertain."""
        anchor = anchor_of(poll.key).segment
        try:
            async with asyncio.timeout(self._network.connections.wait_s(LEDGER_TIMEOUT_S)):
                group = await ledger_group(ledger, anchor)
                is_expired = group is None and poll.silent > 0 and await has_lapsed(ledger, anchor)
            if is_expired:
                return await self._confirm_expired(poll)
        except (DDSError, TimeoutError) as error:
            log.debug("the ledger names no holders of a head: %s", error)
            return _too_few(poll)
        if group is None:  # a restored ledger may have forgotten an anchor that nodes still have
            return None if 2 * poll.silent < len(poll.asked) else _too_few(poll)
        await poll.ask_group(group, lambda: is_read(group, poll.answers))
        return None if is_read(group, poll.answers) else _too_few(poll)

    async def _confirm_expired(self, poll: Poll) -> UnavailableError | None:
        """The silent nodes may be its holders, however few they are."""
        anchor = anchor_of(poll.key).segment
        has_heard_most = 2 * poll.silent < len(poll.asked) or is_written_off(anchor)
        if has_heard_most and (poll.newest != NOTHING or poll.has_quorum()):
            return None
        is_gone = await expired_presence(self._network, anchor) is Presence.ABSENT
        return None if is_gone else unanswered(key_text(ed25519_key(poll.key)))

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


def _too_few(poll: Poll) -> UnavailableError:
    return UnavailableError(
        f"cannot resolve {key_text(ed25519_key(poll.key))}: too few of the nodes that may hold it answer",
        hint="check the name, or try again later; 'dds doctor' checks the connection",
    )
