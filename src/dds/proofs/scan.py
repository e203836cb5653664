"""Scans: a node hashes every sealed leaf of some shares under the epoch's salt, then opens the root at the witness's choices.

A node that keeps its sealed copies only reads them; one that does not must seal them all again. Defines the tree, the opened
positions and their verification; pure and total. ledger/scans.py selects the shares. Source: docs/spec/proofs.md, "Scans".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate, islice

from dds.erasure.fragment_tree import leaf_range
from dds.primitives.hashing import tagged_hash, xof_integers
from dds.primitives.merkle import leaf_hash, verify_path
from dds.primitives.units import LEAF_BYTES
from dds.proofs.audit import Asked, statement_holds
from dds.proofs.sealing import seal_key, unseal_leaves
from dds.wire.audit import LeafStatement
from dds.wire.scan import OPENED_LEAVES, Opening
from dds.wire.segment import leaf_count_of


@dataclass(frozen=True, slots=True)
class Scanned:
    """One fragment of a scan."""

    segment_id: bytes
    index: int
    stripe: int
    size: int  # bytes, unsealed


def fragments_of(asked: Asked) -> list[Scanned]:
    """The scanned fragments, in the order of the tree."""
    return [
        Scanned(segment_id, index, stripe, run.slot_bytes)
        for segment_id, index, released in asked.scan
        for stripe, run in enumerate(run for run in asked.segments[segment_id].stripes for _ in range(run.count))
        if index < run.k + run.m and not released >> stripe & 1
    ]


def salted_hashes(asked: Asked, sealed: bytes) -> list[bytes]:
    """Hash complete sealed leaves. The salt comes first, so that no partial hash can be stored instead of its leaf."""
    salt, view = tagged_hash(b"dds/scan-salt/v1", asked.beacon, asked.node_id), memoryview(sealed)
    return [leaf_hash(salt + view[at : at + LEAF_BYTES]) for at in range(0, len(view), LEAF_BYTES)]


def places_of(fragments: Sequence[Scanned], draw: bytes) -> list[tuple[int, int]]:
    """Return the fragment number and the leaf index of each sampled position."""
    starts = [0, *accumulate(leaf_count_of(each.size) for each in fragments)]
    drawn = list(islice(xof_integers(draw, starts[-1]), OPENED_LEAVES))
    numbers = [bisect_right(starts, leaf) - 1 for leaf in drawn]
    return [(number, leaf - starts[number]) for number, leaf in zip(numbers, drawn, strict=True)]


def is_opened(asked: Asked, root: bytes, draw: bytes, openings: Sequence[Opening]) -> bool:
    """Whether `root` commits, at every sampled position, to this node's sealed copy of the leaf in the ledger's root."""
    fragments = fragments_of(asked)
    return len(openings) == OPENED_LEAVES and all(
        verify_path(leaf_hash(opening.salted_root), number, len(fragments), opening.top_path, root)
        and _holds(asked, fragments[number], leaf, opening)
        for (number, leaf), opening in zip(places_of(fragments, draw), openings, strict=True)
    )


def _holds(asked: Asked, fragment: Scanned, leaf: int, opening: Opening) -> bool:
    (salted,), facts = salted_hashes(asked, opening.sealed), asked.segments[fragment.segment_id]
    if not verify_path(salted, leaf, leaf_count_of(fragment.size), opening.salted_path, opening.salted_root):
        return False
    plain = unseal_leaves(seal_key(asked.node_id, opening.fragment_root), opening.sealed, leaf)
    first, behind = leaf_range(fragment.size, leaf)
    where = fragment.segment_id, facts.segment_root, fragment.index, fragment.stripe, leaf
    statement = LeafStatement(*where, plain[: behind - first], opening.fragment_root, opening.path, opening.record_path)
    return not any(plain[behind - first :]) and statement_holds(statement, facts)
