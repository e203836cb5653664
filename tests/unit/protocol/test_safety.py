"""The losses that `assess` states, against a search over all sets of lost nodes."""

from itertools import combinations
from random import Random

import pytest

from dds.protocol import safety
from dds.protocol.safety import Holder, Part, assess

NODES = [bytes([number]) * 32 for number in range(9)]


def survived(part):
    def is_readable(lost):
        return sum(each.node not in lost and not (each.relays and each.relays <= lost) for each in part.holders) >= part.k

    return next(count for count in range(10) if not all(is_readable({*lost}) for lost in combinations(NODES, count))) - 1


def random_part(random):
    ports = NODES[: random.randint(1, 5)]
    holders = [
        Holder(node, frozenset(() if node in ports else random.sample(ports, min(len(ports), random.randint(1, 2)))))
        for node in random.sample(NODES, random.randint(2, 9))
    ]
    return Part(random.randint(1, len(holders)), len(holders), len(holders), tuple(holders))


@pytest.mark.parametrize("is_exact", [True, False])
def test_the_stated_losses_are_survived(monkeypatch, is_exact):
    monkeypatch.setattr(safety, "RELAYS_SEARCHED_MAX", 9 * is_exact)
    monkeypatch.setattr(safety, "_losses_with_relays", safety._losses_with_relays.__wrapped__)
    for part in map(random_part, map(Random, range(300))):
        stated = assess([part]).losses_survived
        assert stated == survived(part) if is_exact else 0 <= stated <= survived(part), part


def test_an_unreadable_catalog_puts_an_object_at_risk_and_no_more():
    found = assess([Part(1, 5, 5)]).through(assess([Part(3, 7, 2)]), "the catalog")
    assert (found.verdict, found.losses_survived) == ("at-risk", -1) and "the catalog" in found.limit.text
