"""When others' roots and clocks confirm a ledger host."""

import pytest

from dds.protocol.ledger_checks import Clock, RootTally, agreed_time_ms

NOW, LATER = 10**12, 2 * 10**12


@pytest.mark.parametrize(
    ("agreeing", "objecting", "unknown", "confirms"),
    [
        ("abc", "d", "e", True),
        ("ab", "", "a", True),
        ("ab", "", "c", False),
        ("ab", "c", "", False),
        ("abc", "def", "", False),
        ("", "", "", False),
    ],
)
def test_a_root_needs_three_operators_or_all(agreeing, objecting, unknown, confirms):
    assert RootTally(set(agreeing), set(objecting), set(unknown)).confirms == confirms


def test_neither_new_bonds_nor_one_node_set_the_time():
    assert agreed_time_ms(NOW, [Clock(LATER, 1)] * 2 + [Clock(NOW, 1)]) == LATER
    assert agreed_time_ms(NOW, [Clock(LATER, 1)] * 8 + [Clock(NOW, 10)] * 3) is None
    assert agreed_time_ms(NOW, [Clock(LATER, 1)]) is None
    assert agreed_time_ms(NOW, []) is None
