"""The append logs of a session: `client.logs`.

    key = client.logs.key("events", room_bytes=MIB)
    await client.logs.keep(key)
    log = await client.logs.open(key)
    records = await log.replay()
    position = await log.append(b"...")
    await log.truncate(position + 1, note=b"where the checkpoint is")

Source: docs/spec/log.md.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.replicated.expired import expired_presence, is_written_off, unanswered
from dds.client.replicated.heads.anchors import Anchors
from dds.client.replicated.heads.holders import has_lapsed
from dds.client.replicated.log.holders import Holders
from dds.client.replicated.log.keys import LogKey, derive_log_key
from dds.client.replicated.log.replay import Fetched, Logged, Replay, Salvage, listings, read_chain, read_log, read_unconfirmed
from dds.client.replicated.log.writer import Log
from dds.client.results import PutOptions, PutResult
from dds.client.write.storing import Storing
from dds.erasure.geometry import CUSTOM_CLASS, STANDARD
from dds.primitives.errors import (
    InputError,
    LogFenced,
    LogIncomplete,
    NotEnoughNodes,
    NotFoundError,
    RemoteError,
    UnavailableError,
)
from dds.protocol.log import marks_of, tail_of
from dds.protocol.lookup import Lookup, Presence
from dds.wire.rooms import Room

ANCHOR_ENDING: Final = ".log"  # follows the label in its catalog name


class Logs:
    def __init__(self, network: Network, anchors: Anchors, storing: Storing) -> None:
        self._network, self._anchors, self._storing = network, anchors, storing
        self._open: list[Log] = []

    def key(self, label: str, room_bytes: int) -> LogKey:
        """Derive a log's key, which is the same in every home of this identity on this network. It depends on `room_bytes`.

        Raises:
            InputError: the label is invalid, or the capacity is not a multiple of 256 KiB up to 12 MiB.
        """
        return derive_log_key(self._network.key, self._network.name, label, room_bytes)

    async def keep(
        self, key: LogKey, like: PutOptions | None = None, until_ms: int | None = None, *, renewal: str = ""
    ) -> PutResult | None:
        """Store the log's anchor if it has none, and return that put. Revive an expired anchor. Otherwise renew it if it ends
        before `until_ms`, or if this home does not pay for it yet. `like` gives the term, price limit and a custom geometry;
        `renewal` overrides the term of a renewal. No quote is shown.

        Raises:
            As `put` and `renew`.
        """
        like, name = like or PutOptions(), key.label + ANCHOR_ENDING
        if await self._find(key) is not None:
            if self._network.configured_ledger() is not None:
                await self._anchors.extend(key.label, key.anchor.content, renewal or like.term, until_ms, ANCHOR_ENDING)
            return None
        if await self.revive(key, like.term, until_ms):
            return None
        await self._require_gone(key, like)
        options = PutOptions(term=like.term, price_max=like.price_max, dedup="off", until_ms_min=until_ms or 0)
        if like.class_name == CUSTOM_CLASS:
            if (like.k or 0) > STANDARD.k:
                raise InputError(f"a log needs k of at most {STANDARD.k}: its holders' shares would not pay for it")
            options = replace(options, class_name=CUSTOM_CLASS, k=like.k, m=like.m)
        result = await self._storing.put_anchor(name, Room(key.signer.public, key.room_bytes), options)
        with suppress(NotEnoughNodes, LogFenced):  # the caller's own `open` reports it
            await self._drop_remains(key)
        return result

    async def _require_gone(self, key: LogKey, like: PutOptions) -> None:
        """A new anchor has other holders, so it would hide the records of one that was not found or not revived."""
        anchor = key.anchor.segment
        if is_written_off(anchor):
            return
        if self._network.configured_ledger() is None:
            (await self._anchors.claimed(anchor, like)).certain()
            return
        is_held = await self.has_lapsed(key) and await expired_presence(self._network, anchor) is Presence.PRESENT
        if is_held and await self.glimpse_claimed(key) and not await self.was_removed(key):
            raise UnavailableError(f"the log {key.label} has expired, and cannot be revived yet", hint="try again later")

    async def revive(self, key: LogKey, term: str, until_ms: int | None = None) -> bool:
        """See `Anchors.revive`."""
        return await self._anchors.revive(key.label + ANCHOR_ENDING, Room(key.signer.public, key.room_bytes), term, until_ms)

    async def has_lapsed(self, key: LogKey) -> bool:
        """Whether `revive` may bring back a log that has no anchor."""
        ledger = self._network.configured_ledger()
        return ledger is not None and await has_lapsed(ledger, await asyncio.to_thread(lambda: key.anchor.segment))

    async def was_removed(self, key: LogKey) -> bool:
        return await self._anchors.was_removed(key.anchor.content)

    async def glimpse_lapsed(self, key: LogKey) -> list[Logged]:
        """As `glimpse`, for a log that has no anchor. Asks the nodes that claim to still hold it."""
        return await self.glimpse_claimed(key) if await self.has_lapsed(key) else []

    async def glimpse_claimed(self, key: LogKey) -> list[Logged]:
        holders = Holders(self._network, None, key.anchor.segment, key.signer.public, key.room_bytes)
        return await read_unconfirmed(holders) if await holders.find() else []

    async def _drop_remains(self, key: LogKey) -> None:
        """Drop the remains of an expired log, which holders that were selected again may still have. This happens only if every
        holder has answered and none has the missing part.
        """
        seen = await self.salvage(key)
        if seen is not None and seen.gaps and not seen.silent:
            log = await self.open(key)
            if (left := await log.salvage()).gaps and not left.silent:
                await log.truncate(left.gaps[-1].stop if left.end > seen.end else left.end)

    async def open(self, key: LogKey, *, settle: bool = True) -> Log:
        """Become the log's only writer. Every later writer will find its current records, followed by this writer's.
        Without `settle` that holds only from the first write on, which saves a round trip.

        Raises:
            NotFoundError: `keep` was not called, or the anchor has expired. LogFenced: other writers keep opening it.
            NotEnoughNodes: more than m holders do not answer. RemoteError: the ledger is unreachable.
        """
        self._network.require_ledger()
        if (holders := await self._find(key)) is None:
            raise NotFoundError(f"the log {key.label} has expired, was removed or was never stored", hint="see: dds list")
        log = Log(self._network, key, holders)
        await log.open(settle=settle)
        self._open = [*(each for each in self._open if each.is_open), log]
        return log

    async def read(self, key: LogKey, fetched: Fetched | None = None) -> Replay | None:
        """Read without fencing; None if there is no anchor. The last records may be unacknowledged. Raises as `open`."""
        holders = await self._find(key)
        return None if holders is None else await read_log(holders, fetched)

    async def salvage(self, key: LogKey) -> Salvage | None:
        """As `read`, but wait for slow holders, and report missing batches as gaps instead of raising."""
        holders = await self._find(key)
        return None if holders is None else (await read_chain(holders, thorough=True)).salvage

    async def read_what_is_left(self, key: LogKey, fetched: Fetched | None = None) -> Salvage | None:
        """As `salvage`, but wait for slow holders only if records are missing."""
        try:
            seen = await self.read(key, fetched)
        except LogIncomplete:
            return await self.salvage(key)
        return None if seen is None else Salvage(*seen, [], 0)

    async def glimpse(self, key: LogKey) -> list[Logged]:
        """Read without a quorum or the ledger; see `read_unconfirmed`. A missing record proves nothing."""
        try:
            holders = await self._find(key)
        except RemoteError:
            return await self.glimpse_claimed(key)
        return [] if holders is None else await read_unconfirmed(holders)

    async def extent(self, key: LogKey) -> tuple[int, int] | None:
        """The positions at which `read` would start and end, without fetching the records."""
        if (holders := await self._find(key)) is None:
            return None
        replicas = (await listings(holders)).values()
        return marks_of(replicas).truncation.value.start.position, tail_of(replicas).end.position

    async def look_up(self, key: LogKey) -> Lookup[Holders]:
        """Find the holders of a log that is paid for. An expired one is unknown while its holders do not answer."""
        try:
            holders = await self._find(key)
            is_expired = holders is None and await self.has_lapsed(key)
            if is_expired and await expired_presence(self._network, key.anchor.segment) is Presence.UNKNOWN:
                return Lookup(doubt=unanswered(key.label + ANCHOR_ENDING))
        except (UnavailableError, RemoteError) as error:
            return Lookup(doubt=error)
        return Lookup(holders)

    async def exists(self, key: LogKey) -> bool:
        """Raises UnavailableError or RemoteError if that is unknown."""
        return (await self.look_up(key)).certain() is not None

    async def _find(self, key: LogKey) -> Holders | None:
        network = self._network
        await network.keep_current()
        anchor = await asyncio.to_thread(lambda: key.anchor)
        holders = Holders(network, network.configured_ledger(), anchor.segment, key.signer.public, key.room_bytes)
        holders.what = f"the log {key.label}"
        return holders if await holders.find() else None

    async def close(self) -> None:
        for log in self._open:
            await log.close()
