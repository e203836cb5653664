"""Moves of a living ledger about observed locations. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from random import Random

from dds.primitives.hashing import sha256
from dds.wire.ledger import ReportLocations, Sighting
from tests.support.ledger.ledger_moves_money import Attempt, node_of, nodes_of
from tests.support.ledger.ledger_world import World

LIE = "invented"
STAY_EPOCHS = 12


def report_locations(w: World, rng: Random) -> Attempt | None:
    """A third of the nodes share a subnet, which ones changes now and then, and one answers nobody. The first witness lies."""
    record = w.epoch_record(w.epoch)
    if record is None or not record.committee:
        return None
    witness, period = rng.choice(record.committee), w.epoch // STAY_EPOCHS
    is_liar = witness == 0 and len(record.committee) > 1

    def seen(number: int) -> Sighting:
        subnet = None if number == period else "rack" if (number + period) % 3 == 0 else f"own-{number}"
        return Sighting(number, LIE, LIE) if is_liar else Sighting(number, subnet, subnet and f"region-{number % 3}")

    database = sha256(b"database") if period % 2 else b""
    return w.keys[node_of(w, witness).node_id], ReportLocations(database, [seen(node.number) for node in nodes_of(w)])
