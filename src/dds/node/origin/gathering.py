"""Decides which small puts are batched together, and when. Pure; time is passed in.

A segment costs the ledger the same whether it holds one post or a thousand, so small puts are held until the oldest has waited
long enough, they fill a pack, or the owner flushes them. Only puts with the same payment terms can share a segment.
Source: docs/spec/origin.md, "Small puts go together".
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from dds.client.write.dedup import OFF
from dds.primitives.units import MIB
from dds.wire.origin import OriginPut

SMALL_BYTES_MAX: Final = MIB  # of a copy: a larger one is worth a segment of its own
SMALL_BLOCKS_MAX: Final = 256
PACK_BYTES_MAX: Final = 8 * MIB  # one stripe of 10 + 6, its index included: who renews one post pays for its whole pack
PACK_BLOCKS_MAX: Final = 4000  # fewer than a segment's index may have

Terms = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class Small:
    """A put that may wait for others."""

    job: str
    terms: Terms
    size_bytes: int
    blocks: int
    created_ms: int
    is_urgent: bool = False  # its owner said to send it


def is_small(put: OriginPut, size_bytes: int, blocks: int) -> bool:
    """Whether it may wait. Without deduplication it could not use what its pack has stored."""
    return size_bytes <= SMALL_BYTES_MAX and blocks <= SMALL_BLOCKS_MAX and put.dedup != OFF


def terms_of(put: OriginPut) -> Terms:
    """What must be the same for all that share a segment."""
    return (put.class_name, put.k, put.m, put.term, put.price_max, put.dedup, put.sealed)


def send_by_ms(created_ms: int, window_ms: int, now_ms: int) -> int:
    """When a put goes at the latest. One from the future was noted by a clock that was wrong: it goes at once."""
    return now_ms if created_ms > now_ms else created_ms + window_ms


def close_packs(waiting: Iterable[Small], now_ms: int, window_ms: int) -> list[list[str]]:
    """The packs that go now, each with its jobs in the order in which they came. What is in none goes on waiting."""
    closed: list[list[str]] = []
    groups: dict[Terms, list[Small]] = {}
    for small in sorted(waiting, key=lambda each: each.created_ms):
        group = groups.setdefault(small.terms, [])
        if group and not _fits([*group, small]):
            closed.append([each.job for each in group])
            group.clear()
        group.append(small)
    for group in groups.values():
        if any(each.is_urgent or send_by_ms(each.created_ms, window_ms, now_ms) <= now_ms for each in group):
            closed.append([each.job for each in group])
    return closed


def _fits(group: list[Small]) -> bool:
    return sum(each.size_bytes for each in group) <= PACK_BYTES_MAX and sum(each.blocks for each in group) <= PACK_BLOCKS_MAX
