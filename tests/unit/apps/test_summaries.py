"""What a put and `dds node status` tell a person, and how amounts are rounded for reading."""

from dataclasses import replace
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.apps.cli.common.ledger_text import Tokens, table
from dds.apps.cli.content import get
from dds.apps.cli.content.put import summary
from dds.apps.cli.nodes.node_status import health_facts
from dds.client.results import GetResult, PutResult
from dds.placement.selection import Bend
from dds.primitives.cid import cid_of
from dds.primitives.money import AMOUNT_MAX, MILLION, TOKEN, about_tokens, short_tokens
from dds.primitives.units import GIB, MIB
from dds.protocol.safety import Place, fatal_losses
from dds.runtime.dates import date_text
from dds.wire.origin import Payment

UNTIL_MS = 1_800_000_000_000
PUT = PutResult(
    content=cid_of(b"site"),
    kind="directory",
    files=12,
    content_bytes=3 * MIB,
    dag_bytes=3 * MIB,
    unique_bytes=3 * MIB,
    stored_bytes=2 * MIB,
    encoded_bytes=4 * MIB,
    sent_bytes=4 * MIB,
    reused_bytes=0,
    segments=1,
    nodes=16,
    regions=5,
    operators=10,
    seconds=0.4,
    payment=Payment(bytes(32), 1325, 720, 5_000_000, 36_391, 100_000, 1, 0, UNTIL_MS),
    class_name="standard",
    parity=6,
)


def test_a_put_states_size_safety_cost_and_end_date_in_three_lines() -> None:
    assert summary(PUT) == [
        "stored 12 files, 3.0 MiB in 0.4 s",
        "on 16 nodes in 5 regions; survives the loss of any 6 nodes",
        f"paid 5.136 microECHO; stored until {date_text(UNTIL_MS)} or later",
    ]
    assert summary(replace(PUT, payment=None)) == summary(PUT)[:2]
    assert "saved 0 B by deduplication, 1.0 MiB by compression" in summary(PUT, verbose=True)


def test_a_put_claims_only_the_safety_that_it_has_reached_and_keeps_its_notes() -> None:
    lines = summary(replace(PUT, losses_survived=4, notes=["the daemon uploads the rest"]))
    assert lines[1].endswith("any 4 nodes") and lines[-1] == "note: the daemon uploads the rest"
    assert "survives" not in summary(replace(PUT, parity=None))[1]
    assert summary(replace(PUT, links_losses_survived=5))[1].endswith("5 nodes. The catalog limits that; with its link, any 6")
    assert summary(replace(PUT, links_losses_survived=0))[1].endswith("catalog unreadable. With its link, it survives any 6")
    assert "this machine only" in summary(replace(PUT, on_network=False))[0]


@pytest.mark.parametrize(
    ("amount", "down", "up"),
    [
        (0, "0 ECHO", "0 ECHO"),
        (7, "7 picoECHO", "7 picoECHO"),
        (1_000, "0.001 microECHO", "0.001 microECHO"),
        (5_136_391, "5.136 microECHO", "5.137 microECHO"),
        (-5_136_391, "-5.136 microECHO", "-5.137 microECHO"),
        (999_999_999, "999.9 microECHO", "0.001 ECHO"),
        (1_234_567_890_123, "1.234 ECHO", "1.235 ECHO"),
        (10**6 * TOKEN - 1, "999,999.99 ECHO", "1,000,000 ECHO"),
    ],
)
def test_amounts_are_short_and_in_a_unit_that_fits(amount: int, down: str, up: str) -> None:
    assert (short_tokens(amount), short_tokens(amount, up=True)) == (down, up)


@given(st.integers(0, AMOUNT_MAX))
def test_a_limit_is_never_rounded_down_and_a_holding_never_up(amount: int) -> None:
    def units(text: str) -> Decimal:
        number, unit = text.replace(",", "").split()[-2:]
        return Decimal(number) * {"ECHO": TOKEN, "microECHO": MILLION, "picoECHO": 1}[unit]

    low, high = units(short_tokens(amount)), units(short_tokens(amount, up=True))
    assert low <= amount <= high and (high - low) * 1000 <= amount
    assert about_tokens(amount).startswith("about ") == (units(about_tokens(amount)) != amount)


def test_the_amounts_of_a_table_have_one_unit() -> None:
    rows = [[Tokens(5 * MILLION), Tokens(12, signed=True)], [Tokens(0), Tokens(-3 * MILLION, signed=True)]]
    assert " ".join(table("ab", rows).split()[2:]) == "5 microECHO +0.000012 microECHO 0 microECHO -3 microECHO"
    assert table("ab", rows, unit_of=TOKEN).splitlines()[1].split() == ["0.000005", "ECHO", "+0.000000000012", "ECHO"]


def test_a_nodes_health_is_one_readable_fact_per_line() -> None:
    health = {"ok": True, "version": "1.0", "uptime_s": 7200.4, "peers": 9, "peers_answering": 8, "free_bytes": GIB, "new": {}}
    assert health_facts(health) == [
        ("version", "1.0"),
        ("uptime", "2 h"),
        ("peers", "9 known, 8 responding"),
        ("free", "1.0 GiB"),
    ]
    assert health_facts({}) == []


def test_a_daemons_put_takes_its_exception_from_the_relaxed_rules() -> None:
    put = replace(PUT, notes=[Bend("subnet", 1, 7).describe(6), Bend("region", 5, 6).describe(6)])
    _, safety, _ = summary(put)
    assert safety.endswith("any 6 nodes, but not a whole subnet")
    assert "few subnets, so one was chosen for 7 fragments of a segment, and losing it" in summary(put, verbose=True)[-2]


@pytest.mark.parametrize(("owners", "fatal"), [("aabb", []), ("aaab", ["operator"])])
def test_a_loss_is_fatal_if_it_leaves_fewer_fragments_than_are_needed(owners: str, fatal: list[str]) -> None:
    assert fatal_losses([(2, [Place(str(at), owner, str(at)) for at, owner in enumerate(owners)])]) == fatal


def test_the_rate_of_a_resumed_get_counts_only_this_run() -> None:
    got = GetResult(PUT.content, "file", 1, 100 * MIB, 4 * MIB, 2.0, 0, resumed_bytes=90 * MIB, present_bytes=6 * MIB)
    assert "(2.0 MiB/s)" in get.summary(got)[0]


def test_a_get_counts_files_as_a_put_does() -> None:
    got = GetResult(PUT.content, "directory", 13, MIB, MIB, 2.0, 0, symlinks=1)
    assert get.summary(got)[0].startswith("12 files, 1 symbolic link, ")
