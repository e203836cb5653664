"""Frozen draws from a roster: the roster's bytes and the order of words must stay, or past placements could not be checked."""

from __future__ import annotations

import hashlib

from dds.ledger.records import ROSTERS
from dds.ledger.rules.node_selection import Draws
from dds.primitives.units import GIB
from tests.support.ledger.dealt_network import WANTED, network

ROSTER = "c7912a89e7ce16220326d7c1beeaeb61be01075a11c1c678d83a55e82a211bba"  # SHA-256 of its entries, by key
DRAWN = "ffff7ca59529aa637f65d3980c2b1176cb3e79f4461f4b1691125542c40d789d"  # of the nodes of three draws, spares too


def test_a_roster_and_what_is_dealt_from_it_are_as_they_were() -> None:
    state = network([GIB * (1 + at % 7) for at in range(600)])
    entries = [key + value for key, value in state.changes().items() if key[:1] == ROSTERS.prefix and value]
    draws = Draws(state, WANTED)
    drawn = [draws.draw(16, 6, b"frozen %d" % at).found for at in range(3)]
    nodes = b"".join(node for each in drawn for node in (*each.chosen, *each.spares))
    assert hashlib.sha256(b"".join(entries)).hexdigest() == ROSTER
    assert hashlib.sha256(nodes).hexdigest() == DRAWN
