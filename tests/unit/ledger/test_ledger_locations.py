"""Witnesses' majorities set a node's subnet and region, and selection and handovers count them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import pytest
from msgspec.structs import replace

from dds.ledger.awaited import awaited
from dds.ledger.records import LOCATION_VOTES, SURVEY, number_key, receipt_contract
from dds.ledger.rules.node_selection import Draws
from dds.ledger.rules.weights import Wanted
from dds.placement.explain import redo
from dds.placement.subnet import UNOBSERVED
from dds.primitives.hashing import sha256
from dds.wire.ledger import CONSENT_TAG, AddReceipts, HandOver, RegisterNode, ReportLocations, Sighting
from tests.support.ledger.ledger_storage import PRICE_MAX, Storage, key_of

NODE, WITNESSES = 5, 5
MAJORITY, MINORITY = (0, 1, 2), (3, 4)
DATABASE = sha256(b"address database")


def network(storers: int = 6) -> Storage:
    ledger = Storage(storers, witnesses=WITNESSES)
    ledger.open(term=500)
    ledger.pass_until(1)
    return ledger


def see(
    ledger: Storage, witnesses: Iterable[int], subnets: Mapping[int, str | None], region: str = "", database: bytes = b""
) -> None:
    sightings = [Sighting(number, subnet, region or None) for number, subnet in sorted(subnets.items())]
    for number in witnesses:
        ledger.ok(ledger.nodes[number], ReportLocations(database, sightings))


def apart(numbers: Iterable[int]) -> dict[int, str | None]:
    return {number: f"own-{number}" for number in numbers}


def test_16_nodes_on_one_subnet_with_false_labels_get_one_fragment_of_a_segment() -> None:
    """Each has its own operator, subnet and region, and a hundred times the weight. The honest ones are all in one region."""
    ledger = network(40)
    rack, honest = ledger.storing[:16], ledger.storing[16:]
    for number in rack:
        ledger.state.put_node(replace(ledger.node(number), region=f"invented-{number}", capacity_bytes=100 << 40))
    ledger.state.keep()
    in_rack = {ledger.nodes[number].public for number in rack}

    def most_in_rack() -> int:
        draws = Draws(ledger.state, Wanted("ssn", 1, PRICE_MAX, 1))
        drawings = [draws.draw(16, 6, bytes([seed])) for seed in range(8)]
        assert all(redo(each) == each.found and len(each.found.spares) == 8 for each in drawings)
        return max(len(in_rack.intersection([*each.found.chosen, *each.found.spares])) for each in drawings)

    assert most_in_rack() >= 11
    see(ledger, MAJORITY, apart(honest))
    assert most_in_rack() == 1, "while they do not answer witnesses"
    see(ledger, MINORITY, apart(rack))
    assert most_in_rack() == 1, "while their own witnesses vouch for them"
    see(ledger, MAJORITY, dict.fromkeys(rack, "rack"))
    assert most_in_rack() == 1


def test_one_operator_with_many_subnets_does_not_get_a_segment_that_a_lan_of_many_operators_could_hold() -> None:
    ledger = network(32)
    lan, scattered = ledger.storing[:16], ledger.storing[16:]
    for number in scattered:
        ledger.state.put_node(replace(ledger.node(number), operator=ledger.node(scattered[0]).operator))
    ledger.state.keep()
    see(ledger, MAJORITY, dict.fromkeys(lan, "lan") | apart(scattered))
    draws, theirs = Draws(ledger.state, Wanted("ssn", 1, PRICE_MAX, 1)), {ledger.nodes[number].public for number in scattered}
    assert max(len(theirs.intersection(draws.draw(16, 6, bytes([seed])).found.chosen)) for seed in range(4)) <= 6


def test_a_minority_changes_nothing_and_only_dissent_is_stored() -> None:
    ledger = network()
    see(ledger, MINORITY * 2, {NODE: "lie"})
    assert ledger.node(NODE).subnet == f"s{NODE}" and ledger.state.find(SURVEY) is None
    see(ledger, MAJORITY, {NODE: "true"})
    assert [ledger.node(number).subnet for number in (NODE, NODE + 1)] == ["true", UNOBSERVED]
    see(ledger, MINORITY, {NODE: None})
    assert ledger.node(NODE).subnet == "true"
    see(ledger, MINORITY, {NODE: "true"})
    assert ledger.state.find(LOCATION_VOTES, number_key(NODE)) is None
    ledger.assert_sound()


def test_a_node_that_moves_hides_or_shows_each_witness_another_subnet_loses_its_own() -> None:
    ledger = network()
    for seen, expected in [("aaa", "a"), ("bbb", "b"), ("cde", UNOBSERVED), ("bbb", "b"), ([None] * 3, UNOBSERVED)]:
        for witness, subnet in zip(MAJORITY, seen, strict=True):
            see(ledger, [witness], {NODE: subnet})
        assert ledger.node(NODE).subnet == expected


def test_the_votes_of_former_witnesses_do_not_count() -> None:
    ledger = network()
    see(ledger, MINORITY, {NODE: "lie"})
    for number in MINORITY:
        ledger.state.put_node(replace(ledger.node(number), roles=("ssn",)))
    ledger.state.keep()
    ledger.pass_until(2)
    see(ledger, [0], {NODE: "lie"})
    assert ledger.state.find(SURVEY) is None


def test_a_new_node_cannot_declare_its_subnet() -> None:
    ledger, key = network(), key_of("newcomer")
    see(ledger, MAJORITY, apart(ledger.storing))
    operator = ledger.operators[0]
    consent = key.sign_tagged(CONSENT_TAG, ledger.state.chain.network, operator.public)
    ledger.ok(operator, RegisterNode(key.public, consent, ["ssn"], "r", "claimed", 1 << 30, operator.public, 1, 100, 0))
    assert ledger.state.nodes()[-1].subnet == UNOBSERVED


def test_regions_are_taken_only_from_the_database_that_a_majority_has() -> None:
    ledger = network()
    see(ledger, MAJORITY, {NODE: "a"}, "DE")
    see(ledger, MINORITY, {}, database=DATABASE)
    assert ledger.node(NODE).region == "r" and not ledger.named("database-named")
    see(ledger, [0], {}, database=DATABASE)
    see(ledger, (1, 2), {NODE: "a"}, "DE", sha256(b"another"))
    see(ledger, [0], {NODE: "a"}, "DE", DATABASE)
    assert ledger.node(NODE).region == "r" and len(ledger.named("database-named")) == 1
    see(ledger, MINORITY, {NODE: "a"}, "DE", DATABASE)
    assert ledger.node(NODE).region == "DE"


@pytest.mark.parametrize(
    ("sender", "nodes", "code"),
    [
        (NODE, [NODE], "not-a-witness"),
        (0, [NODE, NODE], "not-ascending"),
        (0, [99], "no-such-node"),
    ],
)
def test_bad_reports_are_refused(sender: int, nodes: list[int], code: str) -> None:
    ledger = network()
    assert ledger.send(ledger.nodes[sender], ReportLocations(b"", [Sighting(each, "a") for each in nodes])).code == code


def test_anybody_moves_the_surplus_of_a_subnet_to_emptier_ones_and_no_holder_pays() -> None:
    ledger = network()
    _, holders = ledger.store()
    others = [number for number in ledger.storing if number not in holders]

    def request(*indices: int) -> str:
        return ledger.send(ledger.bert, HandOver(sha256(b"one"), list(indices))).code

    see(ledger, MAJORITY, dict.fromkeys(ledger.storing, "rack"))
    ledger.pass_until(2)
    assert request(2) == "not-the-holder", "the network has no other subnet"
    see(ledger, MAJORITY, apart(others[:2]))
    ledger.pass_until(3)
    assert request(0) == "not-the-holder", "one may stay"
    see(ledger, MAJORITY, {others[1]: "rack"})
    assert request(1, 2) == "not-enough-nodes", "one successor would be in the same subnet"
    see(ledger, MAJORITY, apart(others[:2]))
    assert request(1, 2) == ""
    ledger.pass_until(6)
    ledger.ok(ledger.bert, AddReceipts(sha256(b"one"), [successor_receipt(ledger, index) for index in (1, 2)]))
    assert {each.node for each in ledger.segment().assignments} == {holders[0], *others[:2]}
    assert request(2) == "not-the-holder" and not ledger.named("slash")
    ledger.assert_sound()


def successor_receipt(ledger: Storage, index: int) -> bytes:
    segment = ledger.segment()
    taker = awaited(segment)[index]
    return ledger.receipt(index, taker.node, receipt_contract(segment.reservation, taker.draw))
