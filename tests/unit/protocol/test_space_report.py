"""What people are told of unequal disks, and of money that runs out."""

from dataclasses import replace

from dds.apps.cli.admin.top_screen import lines_of
from dds.client.overview import NodeRow, Picture
from dds.ledger.params import Params
from dds.ledger.records import Node, Operator
from dds.ledger_client.standing_text import standing_checks
from dds.primitives.money import TOKEN
from dds.protocol.offer import TIB, affordable_capacity, bond_needed, pool_needed
from dds.protocol.renewal_forecast import first_shortfall, held_back
from dds.protocol.space import Disk
from dds.protocol.space_report import space_of
from dds.protocol.terms import Budget, LedgerSnapshot
from tests.unit.ledger.test_renewal_budget import PUBLISHER, TERM, stored

PARAMS = Params()
FRIENDS = [Disk(number, size * TIB) for number, size in enumerate((16, 8, 4, 2, 2, 2, 2))]


def space(disks):
    return space_of(disks, {each.number: f"id-{each.number}" for each in disks}, "ssn")


def test_top_names_the_small_disks_and_what_the_large_ones_lose():
    found = space(FRIENDS)
    rows = [NodeRow(f"node-{each.number}", f"id-{each.number}", "running") for each in FRIENDS]
    lines = [" ".join(each.split()) for each in lines_of(Picture("friends", rows, spaces=[found]))]
    (limit,) = (each for each in lines if each.startswith("limit"))
    assert "node-3 (2.0 TiB)" in limit and "node-0" not in limit and "of larger disks cannot be used" in limit
    assert f"node-0 running {found.disks[0].usable_bytes / TIB:.1f} TiB" in lines and found.disks[0].usable_bytes < 9 * TIB
    assert [each.size_bytes for each in found.additions] == [2 * TIB, 16 * TIB]
    assert 0 < found.additions[0].adds_bytes < found.additions[1].adds_bytes


def test_a_disk_that_adds_parity_instead_of_space_says_so_and_so_does_a_put_beyond_the_usable_space():
    six, seven = (space([Disk(number, TIB) for number in range(count)]) for count in (6, 7))
    assert six.additions_text() == "1.0 TiB would add no space, but 1 more failure that new content survives"
    assert not six.beyond_text() and seven.beyond_text() == "with less parity, a put of up to 2.7 TiB fits"


def test_a_warning_comes_before_the_room_for_a_repair_is_gone_and_no_outage_brings_one():
    def told(percent, count=7, offline=0):
        disks = [Disk(at, TIB, TIB * percent // 100, is_online=at >= offline) for at in range(count)]
        return [each.is_problem for each in space(disks).findings()]

    assert [told(percent) for percent in (0, 50, 65, 80, 93)] == [[], [], [False], [False], [True]]
    assert [told(percent, count=3) for percent in (60, 75, 99)] == [[], [False], [True]]
    assert told(10, offline=3) == told(10, count=3, offline=1) == []


def test_an_affordable_capacity_is_staked_in_full_and_grows_with_the_balance():
    sizes = [affordable_capacity(PARAMS, 16 * TIB, PARAMS.price_start, tokens * TOKEN) for tokens in (100, 101, 200, 400)]
    assert sizes[0] is None and PARAMS.capacity_bytes_min < sizes[1] < sizes[2] < sizes[3] == 16 * TIB
    assert 179 * TOKEN < bond_needed(PARAMS, sizes[2]) + pool_needed(PARAMS, sizes[2], PARAMS.price_start) < 181 * TOKEN


def test_collateral_that_covers_only_part_of_the_capacity_is_a_warning():
    def pool(tokens):
        node = Node(
            3, b"n" * 32, b"o" * 32, b"p" * 32, ("ssn",), "r", "s", 0, 16 * TIB, term_epochs_max=9, pool_free=tokens * TOKEN
        )
        checks = standing_checks(node, None, Operator(bond=160 * TOKEN), 16 * TIB, PARAMS, 1, PARAMS.price_start)
        return next(each for each in checks if each.name == "pool")

    assert (pool(33).grade, pool(8).grade) == ("ok", "warn") and "covers 4.0 TiB of the 16.0 TiB" in pool(8).found


def test_income_postpones_the_shortfall_and_enough_of_it_ends_it():
    arena, name = stored(TOKEN)
    contracts = {arena.contract_id(PUBLISHER): arena.contract(PUBLISHER)}
    books = LedgerSnapshot(arena.state.params, arena.state.chain, arena.state.epoch, contracts, {name: arena.segment(name)})
    budget, cost = Budget(TOKEN, 0, contracts), 3 * books.chain.lane("ssn").price  # of 3 MiB for an epoch
    funded = replace(books, budget=replace(budget, balance=held_back(books, budget) + 300 * cost))
    alone, halved, covered = (first_shortfall(funded, income, 2000) for income in (0, cost // 2, 2 * cost))
    assert 250 < alone - books.epoch <= 300 and 500 < halved - books.epoch <= 600 and covered is None
    assert first_shortfall(books, 2 * cost, 2000) <= books.epoch + 2 * TERM, "without a budget, income renews nothing"
