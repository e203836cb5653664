"""The shares that a node must scan in an epoch, in addition to its challenged leaves.

They are derived from the epoch's frozen state, so a node and its witnesses agree at any time within it. A sealed copy follows
from node and fragment, and a verdict is still one bit, so the ledger stores nothing extra.
Source: docs/spec/proofs.md, "Scans".
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from dds.ledger import rent
from dds.ledger.facts import Reader, asked_of, each
from dds.ledger.inventory import find_held, inventory_root, locate, total_assignments, total_leaves
from dds.ledger.records import PARAMS, SEGMENTS, UPGRADE, audited_room
from dds.ledger.seals import due_stripes
from dds.primitives.hashing import xof_integers
from dds.primitives.units import MIB, STRIPES_PER_SEGMENT_MAX
from dds.proofs.audit import Asked
from dds.proofs.challenge import SegmentFacts, audit_seed, drawn_leaves
from dds.wire.scan import SCAN_SHARES_MAX

TARGETS_MAX: Final = 127  # besides a scan: a witness records 128 bits per node
SHARE_BYTES: Final = STRIPES_PER_SEGMENT_MAX * MIB  # a full share; a scan covers `scan_shares_max` times this
DRAWS_PER_SHARE_MAX: Final = 16  # small shares sampled instead of a full one; witnesses look up each


def challenge_of(reader: Reader, number: int, epoch: int) -> Asked | None:
    """Like `asked_of`, with the scan if one is due.

    Raises:
        NotLoaded: from `Entries` only.
    """
    found = each(lambda: asked_of(reader, number, epoch), lambda: reader.find(UPGRADE), lambda: reader.find(PARAMS))
    asked: Asked | None = found[0]
    upgrade, params = found[1:]
    if asked is None or upgrade is None or epoch < upgrade.since_epoch + params.seal_epochs:
        return asked
    wanted = -(-total_assignments(reader, number) // params.scan_epochs)
    draws = min(params.scan_shares_max, wanted)
    seed = audit_seed(asked.beacon, asked.node_id, inventory_root(reader, number))  # the audit's seed, whose entries are loaded
    leaves = drawn_leaves(seed, total_leaves(reader, number), draws)
    due = dict(filter(None, each(*(partial(_sealed, reader, number, epoch, params.seal_epochs, leaf) for leaf in leaves))))
    if not due:
        return asked
    room_bytes = params.scan_shares_max * SHARE_BYTES - sum(map(_scanned_bytes, due.items()))
    if room_bytes > 0:
        filling = draws * params.scan_shares_max * SHARE_BYTES // sum(map(_scanned_bytes, due.items()))
        most = min(wanted, filling, DRAWS_PER_SHARE_MAX * params.scan_shares_max, SCAN_SHARES_MAX)
        further = islice(xof_integers(seed, total_leaves(reader, number)), draws, max(draws, most))
        for share in each(*(partial(_sealed, reader, number, epoch, params.seal_epochs, leaf) for leaf in further)):
            if share is not None and share[0] not in due and (size := _scanned_bytes(share)) <= room_bytes:
                due[share[0]], room_bytes = share[1], room_bytes - size
    return replace(
        asked,
        targets=asked.targets[:TARGETS_MAX],
        segments={**asked.segments, **{segment_id: facts for (segment_id, _, _), facts in due.items()}},
        scan=tuple(sorted(due)),
    )


def _scanned_bytes(share: tuple[tuple[bytes, int, int], SegmentFacts]) -> int:
    (_, index, left_out), facts = share
    return rent.stripes_bytes(facts.stripes, index, left_out)


def _sealed(
    reader: Reader, number: int, epoch: int, seal_epochs: int, leaf: int
) -> tuple[tuple[bytes, int, int], SegmentFacts] | None:
    """The share that contains a leaf, with the stripes that its scan omits; None if it omits all."""
    segment_id, index, _ = locate(reader, number, leaf)
    held, segment = find_held(reader, number, segment_id, index), reader.find(SEGMENTS, segment_id)
    frozen = segment.former if segment is not None and segment.registered_epoch >= epoch else segment
    if held is None or frozen is None or audited_room(frozen, epoch) or not (due := due_stripes(frozen, epoch, seal_epochs)):
        return None
    left_out = held.released | (1 << rent.stripe_count(frozen.stripes)) - 1 & ~due
    if not rent.stripes_bytes(frozen.stripes, index, left_out):
        return None
    return (segment_id, index, left_out), SegmentFacts(frozen.segment_root, frozen.stripes, frozen.registered_epoch)
