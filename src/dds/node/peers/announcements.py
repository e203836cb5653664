"""A node's DHT announcements and their queue, announce.sqlite in the node's directory.

The node announces the fragment indices that it holds of each segment, and the objects whose manifests it holds.
protocol/announce.py schedules them. A crash may lose the newest entries, so at every start the store's holdings are offered to
the queue again; existing entries keep their due time.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.node.part import Part
from dds.node.peers.announce import Announcer
from dds.primitives.cid import CID, CODEC_NAMES, cid_from_digest
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.protocol.announce import ANNOUNCEMENTS_MAX, Announcement
from dds.protocol.providers import is_index_enough
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.announce_queue import KEPT_PERCENT, AnnounceQueue
from dds.wire.discovery import CONTENT_PROVIDER, SEGMENT_PROVIDER

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

QUEUE_FILE: Final = "announce.sqlite"
OLD_STATE_FILE: Final = "announce.state"
OFFERED_MAX: Final = ANNOUNCEMENTS_MAX * KEPT_PERCENT // 100
REBUILD_POLL_S: Final = 60.0
RULES_RETRY_S: Final = 10.0  # until the ledger answers, holdings are announced
SLICE_PAUSE_S: Final = 0.02  # so that the node serves while it starts

_log: Final = logging.getLogger("dds.announce")


def open_announce_queue(directory: Path) -> AnnounceQueue:
    """Open the queue, importing that of an older release. May block on the disk.

    Raises:
        ConfigError, StorageError
    """
    queue = AnnounceQueue(directory / QUEUE_FILE)
    old = directory / OLD_STATE_FILE
    try:
        queue.take_over(old, wall_clock_ms())
    except FormatError as error:  # nothing is lost: the store offers all that it holds
        _log.warning("moved the unreadable old queue %s aside: %s", old, error)
        old.rename(old.with_suffix(".unread"))
    except BaseException:
        queue.close()
        raise
    return queue


def still_held(store: FragmentStore, announcements: Sequence[Announcement]) -> list[bool]:
    """Return whether the store still holds each announcement's data. May block on the disk.

    Raises:
        StorageError
    """
    segments = [SegmentID(each.subject) for each in announcements if each.code == SEGMENT_PROVIDER.code]
    indices = iter(store.holding(segments))
    verdicts = []
    for each in announcements:
        if each.code == SEGMENT_PROVIDER.code:
            verdicts.append(int(each.detail) in next(indices))
        elif each.code == CONTENT_PROVIDER.code and each.detail == "manifest":
            verdicts.append(store.has_manifest(CID(each.subject)))
        else:
            verdicts.append(True)
    return verdicts


class HoldingsAnnouncer(Part):
    """Offers what the store holds to the announcer, after the start and after each rebuild of its queue, unless the
    ledger's rules make that unnecessary.
    """

    def __init__(self, store: FragmentStore, announcer: Announcer, ledger: LedgerClient | None = None) -> None:
        self._store, self._announcer, self._ledger = store, announcer, ledger
        announcer.omits_holdings = lambda: ledger is not None and is_index_enough(ledger.upgrade.version)

    def jobs(self) -> Mapping[str, Worker]:
        offered_at = None

        async def offer() -> Wait | None:
            """At the start, and whenever the announcer's queue has been rebuilt."""
            nonlocal offered_at
            retry = None
            if self._ledger is not None and not self._announcer.omits_holdings():
                try:
                    await self._ledger.signed_networks()  # reads the rules, at most once an epoch
                except DDSError:
                    retry = Wait(RULES_RETRY_S)
            if (rebuilds := self._announcer.rebuilds) != offered_at and not self._announcer.omits_holdings():
                await announce_all_held(self._store, self._announcer)
                offered_at = rebuilds
            return retry

        return {"announce": Worker(offer, Wait(REBUILD_POLL_S), first=NOW)}


async def announce_all_held(store: FragmentStore, announcer: Announcer) -> None:
    """Offer all holdings until the queue is full. The order of slices is random, so holders offer different ones."""
    if not await asyncio.to_thread(_held_in_slices, store, 0, 255, 1):
        return
    for first_byte in random.SystemRandom().sample(range(256), 256):
        if (room := OFFERED_MAX - len(announcer)) <= 0:
            return
        if held := await asyncio.to_thread(_held_in_slices, store, first_byte, first_byte, room):
            await announcer.offer(held)
            await asyncio.sleep(SLICE_PAUSE_S)


def _held_in_slices(store: FragmentStore, first: int, last: int, limit: int) -> list[Announcement]:
    """Manifests and shares whose digest or id begins with a byte from `first` to `last`."""
    low, high = bytes((first,)).ljust(ID_BYTES, b"\x00"), bytes((last,)).ljust(ID_BYTES, b"\xff")
    held = [
        Announcement(CONTENT_PROVIDER.code, content, "manifest")
        for codec in CODEC_NAMES
        for content in store.contents_between(cid_from_digest(low, codec), cid_from_digest(high, codec), limit)
    ]
    shares = store.shares_between(low, high, limit)
    return [*held, *(Announcement(SEGMENT_PROVIDER.code, segment, str(index)) for segment, index in shares)][:limit]
