"""Which address a node adopts, whom it asks, and what its record lists."""

from msgspec.structs import replace

from dds.client.checks.network import check_relays
from dds.primitives.ids import short_id
from dds.protocol.addresses import dht_addresses
from dds.protocol.peers import FROM_DHT, PeerTable
from dds.protocol.reach import (
    Line,
    Member,
    Sighting,
    dialable_members,
    line_of,
    needed_families,
    other_operators_first,
    published,
)
from dds.wire.discovery import NODE, relay_route, relays_of, sign_record
from tests.support.network.discovery_samples import NETWORK, node_id, node_record, signing_key

HERE, ELSEWHERE, NOW_MS = "5.9.1.7", "5.9.2.7", 1_700_000_000_000
OPEN = f"{HERE}:4001"


def record(number, *addresses, relays=(), **fields):
    made = node_record(signing_key(number), seq=NOW_MS)
    return replace(made, addresses=list(addresses), iroh=[relay_route(node_id(each)) for each in relays], **fields)


def members(*records):
    table = PeerTable(NETWORK, node_id(0), bytes(32))
    for number, each in enumerate(records, 1):
        table.offer(sign_record(signing_key(number), NODE, each), FROM_DHT, NOW_MS)
    assert len(table) == len(records)
    return [(each.node_id, [host for host, _ in each.addresses]) for each in dialable_members(table)]


def test_one_member_cannot_give_a_node_an_address_that_others_do_not_see():
    liar = Sighting("liar", ELSEWHERE, f"{ELSEWHERE}:4001")
    assert line_of([liar, Sighting("a", HERE, OPEN), Sighting("b", HERE, OPEN)]) == Line(HERE, OPEN)
    assert line_of([liar, Sighting("a", HERE, OPEN)]) == Line("")
    assert line_of([liar, liar, Sighting("a", HERE)]) == Line("")
    assert line_of([]) is None


def test_a_member_behind_the_same_router_counts_only_if_there_is_no_other():
    neighbour = Sighting("a", "192.168.1.1")
    assert line_of([neighbour, Sighting("b", HERE, OPEN)]) == Line(HERE, OPEN)
    assert line_of([neighbour]) == Line("192.168.1.1")


def test_a_port_is_open_only_if_most_observers_reach_it():
    assert line_of([Sighting("a", HERE, OPEN), Sighting("b", HERE)]) == Line(HERE)
    assert line_of([Sighting("a", HERE, OPEN), Sighting("b", HERE), Sighting("c", HERE, OPEN)]) == Line(HERE, OPEN)


def test_a_neighbour_behind_the_same_router_is_no_way_in():
    assert members(record(1, OPEN, "192.168.1.2:4001"), record(2, "192.168.1.3:4001")) == [(node_id(1), [HERE])]
    assert members(record(1, "192.168.1.2:4001"), record(2, "127.0.0.1:4001")) == [(node_id(1), ["192.168.1.2"])]


def test_a_relayed_peer_counts_only_with_a_public_address_of_its_own_and_comes_last():
    behind, half = record(1, OPEN, "192.168.1.3:4001", relays=[3]), record(2, "[2a01:4f8::2]:4001", OPEN, relays=[3])
    assert members(behind, half, record(3, OPEN)) == [(node_id(3), [HERE]), (node_id(2), ["2a01:4f8::2"])]


def test_other_operators_come_first():
    found = other_operators_first([Member(node_id(at), name, ()) for at, name in enumerate("mmaab")], ["m"])
    assert "".join(each.operator for each in found) == "abmam"


def test_ipv6_is_needed_only_for_a_peer_without_ipv4():
    assert needed_families([record(1, OPEN)]) == {4}
    assert needed_families([record(1, OPEN), record(2, OPEN, software="dds/0.4.0+v6only+hints+index")]) == {4, 6}


def test_a_record_lists_both_relays_in_every_missing_family_before_anything_unconfirmed():
    relays = [{4: "a4", 6: "a6"}, {4: "b4", 6: "b6"}]
    assert published([], relays, {4}, ["lan"]) == ["a4", "b4", "lan", "a6"]
    assert published([], relays, {4, 6}, ["lan"]) == ["a4", "b4", "a6", "b6"]
    assert published(["own6"], relays, {4}, ["own6"]) == ["own6", "a4", "b4"]
    assert published(["line"], [], (), ["stale", "lan"]) == ["line", "stale", "lan"]


def test_a_relayed_node_is_no_way_into_the_dht():
    assert dht_addresses(record(1, OPEN, dht=OPEN)) == [(HERE, 4001)]
    assert dht_addresses(record(1, OPEN, "192.168.1.2:4001", dht="192.168.1.2:4001", relays=[2])) == []


def test_doctor_names_a_relay_on_which_nodes_depend_alone():
    records = [record(1, OPEN), record(2, OPEN, relays=[1]), record(3, OPEN, relays=[1]), record(4, OPEN, relays=[1, 5])]
    (check,) = check_relays(records)
    assert check.grade == "warn" and f"2 nodes can be reached only through node {short_id(node_id(1))}" in check.found
    assert check_relays(records[3:]) == []


def test_only_members_count_as_relays_among_the_routes_of_a_record():
    named = record(1, OPEN, relays=[2])
    named = replace(named, iroh=[*named.iroh, "https://relay.example.org", OPEN, f"https://{'7' * 52}.dds.invalid"])
    sign_record(signing_key(1), NODE, named)
    assert relays_of(named) == [node_id(2)]
