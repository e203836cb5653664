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

SMALL_BYTES_MAX: Final = MIB  # a larger copy is worth a segment of its own
SMALL_BLOCKS_MAX: Final = 256
PACK_BYTES_MAX: Final = 8 * MIB  # one 10+6 stripe with its index; renewing one post pays for its whole pack
PACK_BLOCKS_MAX: Final = 4000  # below the limit of a segment's index

Terms = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class Small:
    """A put that may wait for others."""

    job: str
    terms: Terms
    size_bytes: int
    blocks: int
    created_ms: int
    is_urgent: bool = False  # its owner asked to send it now


def is_small(put: OriginPut, size_bytes: int, blocks: int) -> bool:
    """Whether a put may wait for a pack. Without deduplication it could not use the pack's blocks."""
    return size_bytes <= SMALL_BYTES_MAX and blocks <= SMALL_BLOCKS_MAX and put.dedup != OFF


def terms_of(put: OriginPut) -> Terms:
    """Return the options that puts must have in common to share a segment."""
    return (put.class_name, put.k, put.m, put.term, put.price_max, put.dedup, put.sealed)


def send_by_ms(created_ms: int, window_ms: int, now_ms: int) -> int:
    """Return a put's deadline. A put dated in the future comes from a wrong clock, and is sent at once."""
    return now_ms if created_ms > now_ms else created_ms + window_ms


def close_packs(waiting: Iterable[Small], now_ms: int, window_ms: int) -> list[list[str]]:
    """Return the packs to send now, each with its jobs in arrival order. Other puts keep waiting."""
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
