"""Selects the sealed segments for which an epoch's witnesses request possession proofs (folds), and the suspect shares.

Pure. Everything is derived from the beacon and the due scans, so all witnesses check the same bytes; without a due scan nothing
is selected. A suspect share is read before it is judged.
Source: docs/spec/proofs.md, "Folds for witnesses".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import EpochRecord, Holding, Segment
from dds.ledger.seals import due_stripes
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import KIB
from dds.proofs.challenge import SegmentFacts
from dds.proofs.possession import agreeing

ROUNDS_APART_MS_MIN: Final = 60_000  # with shorter epochs, some epochs have no round
SCANNED_PER_FOLDED: Final = 128  # segments
SEGMENTS_MAX: Final = 8  # per epoch
FOLDED_BYTES_PER_S: Final = 256 * KIB  # per second of an epoch, per holder and segment, for all witnesses together
STRIPES_MAX: Final = 16
DOUBTED_SHARES_MAX: Final = 4  # suspect shares that are read per segment


@dataclass(frozen=True, slots=True)
class Folding:
    """The stripes to prove, all of one geometry. `holders`: node numbers by index, if assigned before the epoch."""

    segment_id: bytes
    facts: SegmentFacts
    k: int
    m: int
    stripes: tuple[int, ...]
    holders: Mapping[int, int]


def has_folds(epoch: int, epoch_ms: int) -> bool:
    return epoch % -(-ROUNDS_APART_MS_MIN // epoch_ms) == 0


def drawn_segments(beacon: bytes, scanned: Collection[bytes]) -> list[bytes]:
    """Sample the segments that some node has to scan."""
    count = min(SEGMENTS_MAX, -(-len(scanned) // SCANNED_PER_FOLDED))
    return sorted(scanned, key=partial(_rank, beacon))[:count]


def folding_of(segment_id: bytes, segment: Segment, epoch: int, record: EpochRecord, params: Params) -> Folding | None:
    """Select a segment's stripes to prove; None if no stripe is due to be sealed."""
    due = due_stripes(segment, epoch, params.seal_epochs) & ~segment.released
    runs = {stripe: run for stripe, run in rent.shapes(segment.stripes) if due >> stripe & 1}
    if not runs:
        return None
    order = sorted(runs, key=lambda stripe: _rank(record.beacon, segment_id + bytes((0, stripe))))
    k, m = runs[order[0]].k, runs[order[0]].m
    alike = [stripe for stripe in order if (runs[stripe].k, runs[stripe].m) == (k, m)]
    room_bytes = FOLDED_BYTES_PER_S * params.epoch_ms // (1000 * len(record.committee))
    count = max(1, min(STRIPES_MAX, room_bytes // max(runs[stripe].slot_bytes for stripe in alike)))
    holders = {
        index: each.node
        for index, each in enumerate(segment.assignments[: k + m])
        if each.state == Holding.ACTIVE and each.first_epoch <= epoch
    }
    facts = SegmentFacts(segment.segment_root, segment.stripes, segment.registered_epoch)
    return Folding(segment_id, facts, k, m, tuple(sorted(alike[:count])), holders)


def doubted(beacon: bytes, folding: Folding, folds: Mapping[int, bytes | None]) -> list[int]:
    """The indices whose shares are read. `folds` has the reachable holders; those that gave no proof (None) come first."""
    agreed = agreeing(folding.k, folding.m, {index: fold for index, fold in folds.items() if fold is not None})

    def turn(index: int) -> tuple[bool, bytes]:
        return folds[index] is not None, _rank(beacon, folding.segment_id + bytes((1, index)))

    return sorted(folds.keys() - agreed, key=turn)[:DOUBTED_SHARES_MAX]


def owes_leaves(folding: Folding, folds: Mapping[int, bytes | None], index: int) -> bool:
    """Whether a holder must show its share: it gave no proof, or one that disagrees with the others' codeword.

    If the proofs form no codeword, any proof is enough.
    """
    given = {at: fold for at, fold in folds.items() if fold is not None}
    agreed = agreeing(folding.k, folding.m, given)
    return index not in given or (bool(agreed) and index not in agreed)


def _rank(beacon: bytes, what: bytes) -> bytes:
    return tagged_hash(b"dds/fold-order/v1", beacon, what)
