"""Deduplication fingerprints ("hooks"): the few announced blocks through which a similar put finds a whole segment.

Decides which blocks are announced and which a put looks up. client/discovery/fingerprints.py does the requests, and
client/write/dedup.py verifies the results. Source: docs/spec/deduplication.md; Lillibridge et al., "Sparse Indexing", FAST
2009: duplicate blocks come in runs, so one sampled block leads to a segment whose index has its neighbours.

Blocks are sampled by digest, so both sides choose the same ones independently. Three more blocks cover what sampling misses:
the segment's first, which identical content also starts with, and the two opening blocks with the smallest digests (two sets
with Jaccard similarity J have the same minimum with probability J: Broder 1997).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from dds.primitives.cid import CID, digest_of
from dds.primitives.units import MIB

HOOK_ZERO_BITS: Final = 5  # a digest with this many leading zero bits is sampled: one in 32
OPENING_BYTES: Final = 32 * MIB  # raw bytes at the start of a segment or object
OPENING_HOOKS: Final = 2  # fingerprints taken from the opening, by smallest digest
HOOKS_FREE: Final = 8  # fingerprints per segment, or lookups per object, whatever its size
BYTES_PER_HOOK: Final = 4 * MIB  # raw bytes per further fingerprint: sampling all small blocks costs more than it saves
HOOKS_PER_SEGMENT_MAX: Final = 128
HOOKED_BYTES_MIN: Final = MIB  # raw bytes; uploading less is faster than looking it up


def is_sampled(block: CID) -> bool:
    return digest_of(block)[0] >> (8 - HOOK_ZERO_BITS) == 0


@dataclass(slots=True)
class Opening:
    """Tracks the first blocks of a segment or object as they arrive."""

    first: CID | None = None
    smallest: tuple[CID, ...] = ()
    seen_bytes: int = 0

    @property
    def is_full(self) -> bool:
        return self.seen_bytes >= OPENING_BYTES

    def add(self, block: CID, raw_bytes: int) -> None:
        if not self.is_full:
            self.first = self.first or block
            if len(self.smallest) < OPENING_HOOKS or digest_of(block) <= digest_of(self.smallest[-1]):
                self.smallest = tuple(sorted({*self.smallest, block}, key=digest_of)[:OPENING_HOOKS])
            self.seen_bytes += raw_bytes


def hooks_of(blocks: Sequence[tuple[CID, int]]) -> list[CID]:
    """The blocks of a segment to announce, most useful first; none if the segment is under HOOKED_BYTES_MIN.

    Args:
        blocks: (CID, raw bytes) of the whole segment, in index order.
    """
    raw_bytes = sum(size for _, size in blocks)
    if raw_bytes < HOOKED_BYTES_MIN:
        return []
    opening = Opening()
    for block, size in blocks:
        opening.add(block, size)
    sampled = sorted((block for block, _ in blocks if is_sampled(block)), key=digest_of)
    chosen = (opening.first, *opening.smallest, *sampled)
    most = min(HOOKS_FREE + raw_bytes // BYTES_PER_HOOK, HOOKS_PER_SEGMENT_MAX)
    return list(dict.fromkeys(block for block in chosen if block is not None))[:most]


class Lookups:
    """Chooses the blocks that a put looks up, batch by batch as the object is read."""

    def __init__(self) -> None:
        self._opening: Opening | None = Opening()  # None once the opening is over
        self._allowed = float(HOOKS_FREE)
        self._is_small = False

    def of(self, blocks: Mapping[CID, int], *, is_last: bool) -> list[CID]:
        """Choose among the next batch of blocks, given with their raw sizes."""
        chosen = [*self._of_opening(blocks, is_last), *sorted(filter(is_sampled, blocks), key=digest_of)]
        self._allowed += sum(blocks.values()) / BYTES_PER_HOOK
        if self._is_small:
            return []
        chosen = list(dict.fromkeys(chosen))[: int(self._allowed)]
        self._allowed -= len(chosen)
        return chosen

    def _of_opening(self, blocks: Mapping[CID, int], is_last: bool) -> list[CID]:
        """The object's first block immediately, and the opening's smallest digests once it is complete."""
        opening = self._opening
        if opening is None:
            return []
        chosen = [] if opening.first is not None else list(islice(blocks, 1))
        for block, size in blocks.items():
            opening.add(block, size)
        if is_last or opening.is_full:
            self._opening = None
            self._is_small = opening.seen_bytes < HOOKED_BYTES_MIN
            chosen += opening.smallest
        return chosen
