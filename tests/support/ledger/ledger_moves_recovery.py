"""Moves of a living ledger for segments that it has lost or ended. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from random import Random

from dds.ledger import rent
from dds.ledger.records import (
    ENDED,
    NODES,
    OPERATORS,
    ROLLBACKS,
    SEGMENTS,
    Holding,
    NumberOf,
    is_recovery_open,
    recovery_id,
    room_of,
)
from dds.placement.roles import storage_role
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_money import Attempt, free_escrow, living_contracts
from tests.support.ledger.ledger_moves_storing import GEOMETRIES, _receipt
from tests.support.ledger.ledger_world import World


def report_rollback(w: World, rng: Random) -> Attempt | None:
    able = [key for key, found in w.all(OPERATORS) if found.bond > 0 and w.get(ROLLBACKS, key) != NumberOf(w.epoch)]
    return (w.keys[rng.choice(able)], wire.ReportRollback()) if able else None


def register_held(w: World, rng: Random) -> Attempt | None:
    """With any nodes of the role, fit or not."""
    if not is_recovery_open(w.get(ROLLBACKS, b""), w.epoch):
        return None
    (width, _, stripes), term = rng.choice(GEOMETRIES), rng.randint(1, 12)
    size = rent.sponsored_bytes(stripes, (1 << 64) - 1)
    for name, contract in living_contracts(w):
        role = storage_role(contract.class_name)
        price, nodes = w.chain.lane(role).price, [node for _, node in w.all(NODES) if role in node.roles]
        if price <= contract.price_max and rent.quote(w.params, [size], price, term).total <= free_escrow(contract):
            segment = sha256(f"segment {w.name()}".encode()), sha256(name)
            identifier = recovery_id(w.chain.network, name, w.epoch, segment[0], sha256(segment[0]))
            holders = rng.sample(nodes, min(width, len(nodes)))
            receipts = [_receipt(w, node, identifier, segment, index, stripes) for index, node in enumerate(holders)]
            entry = wire.SegmentEntry(identifier, *segment, sha256(segment[0]), list(stripes), receipts)
            return w.keys[contract.publisher], wire.RegisterHeld(name, w.epoch, term, entry)
    return None


def revive_segment(w: World, rng: Random) -> Attempt | None:
    """Any stripes of an ended segment, or with a released one of a living segment; mostly with all of its holders."""
    found = {name: each.segment for name, each in w.all(ENDED)} | dict(w.all(SEGMENTS))
    able = [(name, each) for name, each in found.items() if w.get(SEGMENTS, name) is None or each.released]
    if not able:
        return None
    (segment_id, last), term, nodes = rng.choice(able), rng.randint(1, 12), {node.number: node for _, node in w.all(NODES)}
    stripes = rng.randrange(1, 1 << rent.stripe_count(last.stripes)) | last.released & -last.released
    price, longest = w.chain.lane(last.role).price, max((each.end_epoch for each in last.sponsors), default=0)
    most = rent.quote(w.params, [rent.sponsored_bytes(last.stripes, (1 << 64) - 1)], 2 * price, term + longest).total
    for name, contract in living_contracts(w):
        if storage_role(contract.class_name) == last.role and price <= contract.price_max and most <= free_escrow(contract):
            identifier = recovery_id(w.chain.network, name, w.epoch, segment_id, last.encoding_hash)
            receipts = [
                _receipt(w, nodes[each.node], identifier, (segment_id, last.segment_root), index, last.stripes, room_of(last))
                for index, each in enumerate(last.assignments)
                if each.state == Holding.ACTIVE and rng.randrange(10)
            ]
            entry = wire.SegmentEntry(identifier, segment_id, last.segment_root, last.encoding_hash, [*last.stripes], receipts)
            return w.keys[contract.publisher], wire.ReviveSegment(name, w.epoch, term, entry, stripes.to_bytes(8, "little"))
    return None
