"""Only a node and its operator name it, and a name changes nothing else on the ledger."""

import pytest

from dds.ledger.records import NAMES, NodeName
from dds.ledger_client.names import shown_name
from dds.primitives.errors import FormatError
from dds.primitives.node_names import NAME_CHARS_MAX
from dds.wire.codec import decode, encode
from dds.wire.ledger import NameNode
from tests.support.ledger.ledger_committee import Ledger


def name_of(ledger, number):
    return ledger.state.find(NAMES, ledger.nodes[number].public)


def test_only_the_node_and_its_operator_name_it():
    ledger = Ledger()
    for stranger in (ledger.anna, ledger.operators[2], ledger.nodes[2]):
        assert ledger.send(stranger, NameNode(1, "mine")).code == "not-the-operator"
    assert name_of(ledger, 1) is None
    assert ledger.send(ledger.nodes[1], NameNode(1, "attic")).ok
    assert ledger.send(ledger.nodes[2], NameNode(1, "")).code == "not-the-operator"
    assert name_of(ledger, 1) == NodeName("attic")
    assert ledger.send(ledger.operators[1], NameNode(1, "李")).ok
    assert (name_of(ledger, 1), name_of(ledger, 2)) == (NodeName("李"), None)
    assert ledger.send(ledger.nodes[1], NameNode(999, "attic")).code == "no-such-node"


def test_names_need_not_differ_and_an_empty_one_leaves_no_entry():
    ledger = Ledger()
    before = ledger.state.node(1)
    assert all(ledger.send(ledger.nodes[each], NameNode(each, "attic")).ok for each in (1, 2))
    assert ledger.state.node(1) == before
    assert ledger.send(ledger.nodes[1], NameNode(1, "")).ok and ledger.send(ledger.nodes[1], NameNode(1, "")).ok
    assert (name_of(ledger, 1), name_of(ledger, 2)) == (None, NodeName("attic"))


def test_the_ledger_bounds_a_name_and_readers_ignore_one_that_no_command_accepts():
    assert decode(encode(NameNode(1, "李" * NAME_CHARS_MAX)), NameNode)
    with pytest.raises(FormatError):
        decode(encode(NameNode(1, "a" * (NAME_CHARS_MAX + 1))), NameNode)
    ledger = Ledger()
    assert ledger.send(ledger.nodes[1], NameNode(1, "\x1b[2Jnode 2")).ok
    assert shown_name(name_of(ledger, 1)) == ""
