"""Moves of a living ledger after a rollback. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from random import Random

from dds.ledger import rent
from dds.ledger.records import NODES, OPERATORS, ROLLBACKS, NumberOf, recovery_id
from dds.ledger.rules.recovery import is_open
from dds.ledger.rules.upgrade import UNATTENDED
from dds.placement.roles import storage_role
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_money import Attempt, free_escrow, living_contracts
from tests.support.ledger.ledger_moves_storing import GEOMETRIES, _receipt
from tests.support.ledger.ledger_world import World


def report_rollback(w: World, rng: Random) -> Attempt | None:
    able = [key for key, found in w.all(OPERATORS) if found.bond > 0 and w.get(ROLLBACKS, key) != NumberOf(w.epoch)]
    return (w.keys[rng.choice(able)], wire.ReportRollback()) if able and w.state.rules >= UNATTENDED else None


def register_held(w: World, rng: Random) -> Attempt | None:
    """With any nodes of the role, fit or not."""
    if not is_open(w.get(ROLLBACKS, b""), w.epoch):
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
