"""Decides whether a head or log that the ledger no longer lists is gone, so that an empty one may take its place.

Source: docs/spec/reading.md, "Heads, logs and the ledger".
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.lookup import Presence

GIVE_UP_HINT: Final = (
    "try again when they are back. If they are gone for good, its owner adds --give-up-unreachable to 'dds publish', "
    "'dds catalog sync --rebuild', 'dds s3 repair' or 'dds gateway repair'"
)

_written_off: Final = ContextVar[tuple[SegmentID, ...]]("written_off", default=())


@contextmanager
def writing_off(anchor: SegmentID, *more: SegmentID) -> Iterator[None]:
    """On the owner's word: if this anchor has expired, nothing inside the block waits for its holders."""
    before = _written_off.get()
    _written_off.set((*before, anchor, *more))
    try:
        yield
    finally:
        _written_off.set(before)


def is_written_off(anchor: SegmentID) -> bool:
    return anchor in _written_off.get()


async def expired_presence(network: Network, anchor: SegmentID) -> Presence:
    """Whether enough holders still have an expired anchor. Raises DDSError if the ledger cannot be read."""
    from dds.client.discovery.survival import segment_survival  # most reads never need the ledger's modules

    presence = (await segment_survival(network, anchor)).presence
    return Presence.ABSENT if presence is Presence.UNKNOWN and is_written_off(anchor) else presence


def unanswered(name: str) -> UnavailableError:
    return UnavailableError(f"{name} has expired, and its holders do not answer", hint=GIVE_UP_HINT, is_expired=True)
