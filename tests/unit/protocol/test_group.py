"""Who counts among the holders of a head or a log, case by case. Four holders, of which two are a quorum."""

from __future__ import annotations

import pytest

from dds.primitives.ids import NodeID
from dds.protocol.group import Encoding, Group, Holder, has_caught_up, is_handed_over, is_heard
from dds.protocol.heads import Replica
from dds.wire.standing import UNDATED, Seat, Standing

OLDEST, FORMER, PRESENT = (Encoding(bytes([number]), number, 3) for number in range(3))
NODES = [NodeID(bytes([number])) for number in range(12)]
FIRST_GROUP = Group(4, tuple(Holder(*each) for each in enumerate(NODES[:4])), 0, PRESENT)
MOVED = Group(4, tuple(Holder(*each, b"moved") for each in enumerate(NODES[:4])), 4, PRESENT, FORMER)


def answers(*states: tuple[Encoding, str]) -> dict[NodeID, Replica]:
    """Of the present holders, the former ones and those before. Each is sure (s), in doubt (d), without a seat (n), stored
    without one (o) or silent (-)."""
    found = {}
    for encoding, letters in states:
        for share, letter in enumerate(letters):
            seat = Seat(encoding.root, encoding.epoch, share, 4, 2) if letter in "sd" else None
            standing = Standing(letter in "so", False, Seat() if letter == "o" else seat, (encoding.root,))
            if letter != "-":
                found[NODES[4 * (2 - encoding.epoch) + share]] = Replica(joined=b"moved" if seat else b"", standing=standing)
    return found


@pytest.mark.parametrize(("present", "expected"), [("ss--", 2), ("sd--", 1), ("ddd-", 0), ("dddn", 4), ("oo--", 2)])
def test_a_holder_in_doubt_counts_only_if_all_answer(present: str, expected: int) -> None:
    assert FIRST_GROUP.votes(answers((PRESENT, present))) == expected


@pytest.mark.parametrize(
    ("present", "at_once", "overdue"),
    [("dss-", True, True), ("ddd-", True, True), ("ds--", False, True), ("ns--", False, False), ("nnnn", True, True)],
)
def test_doubt_ends_with_one_more_than_a_quorum_or_in_time(present: str, at_once: bool, overdue: bool) -> None:
    heard = answers((PRESENT, present))
    assert [has_caught_up(FIRST_GROUP, 2, 0, heard, is_overdue=each) for each in (False, True)] == [at_once, overdue]


@pytest.mark.parametrize(
    ("present", "former", "oldest", "expected"),
    [
        ("nnn-", "ss--", "", True),
        ("nnn-", "oo--", "", True),
        ("nnn-", "sd--", "", False),  # one was offline during the move, and may have been restored
        ("nn--", "ssss", "", False),  # the silent ones may have taken writes
        ("nnnn", "nnnn", "", False),
        ("nnnn", "nnn-", "ss--", True),  # it has moved again before anybody caught up
        ("nnnn", "n---", "ssss", False),
        ("nnnn", "snn-", "", True),
        ("nnns", "", "", True),
    ],
)
def test_a_new_holder_needs_the_last_encoding_that_took_writes(present: str, former: str, oldest: str, expected: bool) -> None:
    assert has_caught_up(MOVED, 2, 2, answers((PRESENT, present), (FORMER, former), (OLDEST, oldest))) == expected


def test_a_seat_of_an_earlier_registration_of_the_same_encoding_is_another() -> None:
    assert FORMER.has(Seat(FORMER.root, UNDATED)) and not FORMER.has(Seat(FORMER.root, FORMER.epoch - 1))


@pytest.mark.parametrize(("present", "expected"), [("ss--", True), ("ssn-", False), ("s---", False)])
def test_a_former_holder_waits_for_every_successor_that_answers(present: str, expected: bool) -> None:
    assert is_handed_over(MOVED, 2, answers((PRESENT, present))) == expected


def test_three_hung_holders_of_sixteen_cost_a_log_no_wait() -> None:
    assert [is_heard(7, silent) for silent in (0, 3, 4)] == [True, True, False] and not is_heard(3, 1)
