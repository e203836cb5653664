"""What a node announces in the DHT, and where its announcements wait: announce.sqlite in the node's directory.

Decides what is announced: the fragment indices held of every segment and the contents whose manifests are held, and whether
that is still so. Does not decide when (protocol/announce.py). News may be a moment behind at a crash, so at every start what
the store holds is offered to the queue again; what it knows keeps its time.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from dds.node.part import Job, Part
from dds.node.peers.announce import Announcer
from dds.primitives.cid import CID, CODEC_NAMES, cid_from_digest
from dds.primitives.errors import FormatError
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.protocol.announce import ANNOUNCEMENTS_MAX, Announcement
from dds.storage.announce_queue import KEPT_PERCENT, AnnounceQueue
from dds.storage.clock import wall_clock_ms
from dds.storage.fragment_store import FragmentStore
from dds.wire.discovery import CONTENT_PROVIDER, SEGMENT_PROVIDER

QUEUE_FILE: Final = "announce.sqlite"
OLD_STATE_FILE: Final = "announce.state"
OFFERED_MAX: Final = ANNOUNCEMENTS_MAX * KEPT_PERCENT // 100
SLICE_PAUSE_S: Final = 0.02  # so that the node serves while it starts

_log: Final = logging.getLogger("dds.announce")


def open_announce_queue(directory: Path) -> AnnounceQueue:
    """A node's queue; what an older release left behind is taken over. May block on the disk.

    Raises:
        ConfigError, StorageError
    """
    queue = AnnounceQueue(directory / QUEUE_FILE)
    old = directory / OLD_STATE_FILE
    try:
        queue.take_over(old, wall_clock_ms())
    except FormatError as error:  # nothing is lost: the store offers all that it holds
        _log.warning("the old queue %s cannot be read and is put aside: %s", old, error)
        old.rename(old.with_suffix(".unread"))
    except BaseException:
        queue.close()
        raise
    return queue


def still_held(store: FragmentStore, announcements: Sequence[Announcement]) -> list[bool]:
    """Of each announcement whether the store still holds what it says. May block on the disk.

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


class AllHeld(Part):
    """Offers what the store holds to the announcer, once after the start."""

    def __init__(self, store: FragmentStore, announcer: Announcer) -> None:
        self._store, self._announcer = store, announcer

    def jobs(self) -> Mapping[str, Job]:
        return {"announce": lambda: announce_all_held(self._store, self._announcer)}


async def announce_all_held(store: FragmentStore, announcer: Announcer) -> None:
    """As far as the queue has room. Slices of the store come in random order, so holders offer different ones."""
    for first_byte in random.SystemRandom().sample(range(256), 256):
        if (room := OFFERED_MAX - len(announcer)) <= 0:
            return
        if held := await asyncio.to_thread(_held_in_slice, store, first_byte, room):
            await announcer.offer(held)
            await asyncio.sleep(SLICE_PAUSE_S)


def _held_in_slice(store: FragmentStore, first_byte: int, limit: int) -> list[Announcement]:
    """Manifests and shares whose digest or id begins with this byte."""
    low, high = (bytes((first_byte,)).ljust(ID_BYTES, fill) for fill in (b"\x00", b"\xff"))
    held = [
        Announcement(CONTENT_PROVIDER.code, content, "manifest")
        for codec in CODEC_NAMES
        for content in store.contents_between(cid_from_digest(low, codec), cid_from_digest(high, codec), limit)
    ]
    shares = store.shares_between(low, high, limit)
    return [*held, *(Announcement(SEGMENT_PROVIDER.code, segment, str(index)) for segment, index in shares)][:limit]
