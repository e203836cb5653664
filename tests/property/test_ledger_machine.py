"""The whole ledger at random: every kind of transaction, good and broken, through epochs, pauses and slashes.

`ledger_moves.py` chooses what is done by looking at the state, `ledger_watch.py` checks every transaction, block and epoch
against models of its own. A failure names its seed, or the steps to it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random
from typing import Any, get_args

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from msgspec.structs import replace

from dds.ledger import inventory, quorums
from dds.ledger.machine import RULES
from dds.ledger.params import Params
from dds.ledger.records import EARNINGS, Earning, number_key
from dds.ledger.rules import (
    emission,
    holding,
    hosts,
    losses,
    rates,
    renewal,
    retrieval,
    sponsors,
    succession,
)
from dds.ledger.rules.funding import Paid
from dds.ledger.state import State
from dds.primitives.errors import FormatError
from dds.wire.ledger import MarkRestorePoint, Purchase, open_tx
from tests.support.effort import repeats
from tests.support.ledger.ledger_moves import (
    MOVES,
    act,
    audit_round,
    next_epoch,
    pause,
    play,
    play_price_swings,
    settle_in,
    spoil,
)
from tests.support.ledger.ledger_moves_locations import LIE
from tests.support.ledger.ledger_world import EPOCH_MS, World, root_of

SEEDS = (0, 1, 2, 3, 5, 11, 15, 17, 39)  # 5, 15 and 39 recover from a rollback, 15 has locations, 17 anchors, 39 payments
STEPS = 1_200
seeds = st.integers(0, 2**32 - 1)
names = st.sampled_from(sorted(MOVES))
Blocks = list[tuple[int, list[bytes]]]


@pytest.fixture(scope="module")
def worlds() -> dict[int, World]:
    """Fixed histories, by seed."""
    return {seed: played(seed) for seed in SEEDS}


def played(seed: int, steps: int = STEPS) -> World:
    try:
        return play(seed, steps)
    except AssertionError as error:
        raise AssertionError(f"make sim SEED={seed}, or play({seed}, {steps}): {error}") from error


# -- what a fixed run has exercised -----------------------------------------------------------------------------------------


def test_every_rule_was_carried_out_many_times(worlds: dict[int, World]) -> None:
    done = sum((world.done for world in worlds.values()), Counter[str]())
    on_money = {body.__name__ for body, rule in RULES.items() if rule.__module__ != hosts.__name__}  # see test_ledger_hosts.py
    on_money -= {"ProposePayout", "VotePayout", "WidenRoom", "ClaimShare"}  # see test_small_network_rules.py
    on_money -= {"AnnounceAbsence", "PauseIntake", "Rebalance"}  # see test_ledger_volunteers.py
    on_money -= {"SpendEndowment"}  # always refused: see test_endowments.py
    on_money -= {"PinDrafts"}  # see test_ledger_drafts.py
    on_money -= {"NameNode"}  # see test_ledger_names.py
    on_money -= {"DeclareRebuild"}  # see test_long_rebuild.py
    on_money -= {"AddKey", "RevokeKey", "MoveSegments", "RestoreEncoding"}  # see test_ledger_keys.py, test_ledger_replaced.py
    assert set(done) == on_money == set(MOVES)
    assert {name: times for name, times in done.items() if times < 15} == {}


def test_every_purchase_was_paid_from_an_account(worlds: dict[int, World]) -> None:
    bought = sum((world.watch.bought for world in worlds.values()), Counter[str]())
    assert set(bought) == {each.__name__ for each in get_args(Purchase)}


def test_refusals_of_many_kinds_occurred_and_most_transactions_were_good(worlds: dict[int, World]) -> None:
    refused = sum((world.refused for world in worlds.values()), Counter[str]())
    done = sum(sum(world.done.values()) for world in worlds.values())
    assert len(refused) >= 40, sorted(refused)
    assert 70 <= 100 * done / (done + sum(refused.values())) <= 95


def test_everything_that_moves_money_happened(worlds: dict[int, World]) -> None:
    """A history in which nobody is punished, or every subsidy is paid in full, would show little."""
    happened = sum((world.watch.happened for world in worlds.values()), Counter[str]())
    rare = {
        "node-faulted", "node-back", "slash", "slash-bond", "slash-share", "slash-to-repair", "jailed", "epoch-unknown", "pay",
        "subsidy", "withheld", "returned", "refund", "redrawn", "segment-ended", "retrieval", "endowment", "bond-released",
        "handing-over", "successor-ended", "taken-up", "slash-returned", "repair-pay", "witness-pay",
        "sponsored-reads", "reads-refunded", "paid", "held", "unheld",
    }  # fmt: skip
    assert {name: happened[name] for name in rare if happened[name] < 10} == {}
    assert min(world.watch.least_scale for world in worlds.values()) < 500_000, "emission never fell short"


def test_locations_were_observed_and_one_lying_witness_decided_none(worlds: dict[int, World]) -> None:
    world = worlds[15]
    assert world.watch.happened["node-located"] > 20 and world.watch.happened["database-named"]
    assert not [node for node in world.state.nodes() if LIE in (node.subnet, node.region) or node.subnet.startswith("net-")]


def test_money_is_conserved_while_prices_swing_and_new_holders_are_paid_the_gap() -> None:
    happened = sum((play_price_swings(seed, 900).watch.happened for seed in (1, 2, 3)), Counter[str]())
    assert min(happened[name] for name in ("repair-aid", "node-offline", "node-online")) >= 5


# -- where one block ends and the next begins -------------------------------------------------------------------------------


def one_by_one(blocks: Blocks) -> Iterator[tuple[int, list[bytes]]]:
    for time_ms, raws in blocks:
        yield from ((time_ms, [raw]) for raw in raws) if raws else [(time_ms, [])]


def with_ticks(blocks: Blocks) -> Iterator[tuple[int, list[bytes]]]:
    """Empty blocks through every pause and around every transaction."""
    before = 0
    for time_ms, raws in blocks:
        yield from ((tick, []) for tick in range(before + EPOCH_MS // 2, time_ms, EPOCH_MS // 2))
        yield from ((time_ms, part) for raw in raws for part in ([], [raw]))
        before = time_ms


def is_restore_point(raw: bytes, network: str) -> bool:
    with suppress(FormatError):
        return isinstance(open_tx(raw, network).body, MarkRestorePoint)
    return False


def joined(blocks: Blocks, network: str) -> Iterator[tuple[int, list[bytes]]]:
    """One block an epoch, at the time of its first transaction; epochs in which nothing was sent leave none.
    A restore point records its time, so it begins another.
    """
    merged: list[tuple[int, list[bytes]]] = []
    for time_ms, raws in (each for each in blocks if each[1]):
        if (
            not merged
            or merged[-1][0] // EPOCH_MS != time_ms // EPOCH_MS
            or any(is_restore_point(raw, network) for raw in raws)
        ):
            merged.append((time_ms, []))
        merged[-1][1].extend(raws)
    assert len(merged) < len(blocks) / 2
    yield from merged
    yield blocks[-1][0], []


@pytest.mark.parametrize(("seed", "split"), [(0, with_ticks), (0, joined), (3, one_by_one)])
def test_the_same_transactions_give_the_same_root_however_blocks_are_cut(
    worlds: dict[int, World], seed: int, split: Callable[[Blocks], Any]
) -> None:
    world = worlds[seed]
    cut = joined(world.blocks, world.chain.network) if split is joined else split(world.blocks)
    assert root_of(world.genesis, list(cut)) == world.root, f"play({seed}, {STEPS})"


# -- the models can tell ----------------------------------------------------------------------------------------------------


def _all_passed(standing: Any, first: int, end: int) -> tuple[int, int]:
    return end - first, 0


def _counted_as_passed(state: State, number: int, counted: Any = rates._counted) -> Earning:
    """The rent of missed epochs is the node's too; no money is lost by that."""
    reserve, missed = state.chain.repair_reserve, (state.find(EARNINGS, number_key(number)) or Earning()).missed
    found = counted(state, number)
    rates.move_between(state, found.missed - missed)
    state.set_chain(repair_reserve=reserve)
    return replace(found, due=found.due + found.missed - missed, missed=missed)


def _nothing_taken(*args: Any, **kwargs: Any) -> None:
    pass


def _whole_budget(params: Params, genesis_supply: int, epoch: int) -> int:
    return params.supply_cap


PLANTED: list[tuple[Any, str, Any]] = [
    (rates, "_counted", _counted_as_passed),
    (holding, "share_ppm", lambda amount, ppm: amount),
    (holding, "take_collateral", _nothing_taken),
    (holding, "_return", _nothing_taken),
    (holding, "charge", lambda state, segment: replace(segment, charged=rates.rent_of(state).clock)),
    (sponsors, "count_sponsored", _nothing_taken),
    (emission, "released", _whole_budget),
    (retrieval, "_take", _nothing_taken),
    (inventory, "end_segment", _nothing_taken),
    (quorums, "quorum", lambda params, members: 1),
    (rates, "_change_rate", _nothing_taken),
    (rates, "owe", _nothing_taken),
    (rates, "subsidy", lambda params, pay: pay),
    (losses, "share_ppm", lambda amount, ppm: amount),
    (losses, "_burn", _nothing_taken),
    (losses, "passes_in", _all_passed),
    (succession, "promise", _nothing_taken),
    (holding, "return_gift", lambda state, contract, left: left),
    (holding, "pay_part", lambda state, entry: entry),
    (renewal, "book_rent", lambda state, contract, cost, segment, **told: Paid(cost.rent, cost.reserve, 0)),
]


@pytest.mark.parametrize(("module", "name", "fault"), PLANTED, ids=[f"{m.__name__.split('.')[-1]}.{n}" for m, n, _ in PLANTED])
def test_a_fault_planted_in_a_rule_is_found(module: Any, name: str, fault: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, name, fault)
    with pytest.raises((AssertionError, IndexError, KeyError)):
        [play(seed, STEPS // 3) for seed in ((14, *SEEDS[::-1]) if module is losses else SEEDS)]  # 14 must keep a slash


# -- Hypothesis looks for itself --------------------------------------------------------------------------------------------


class Lives(RuleBasedStateMachine):
    """Each step has a seed of its own, so that a failure shrinks to few of them."""

    @initialize(seed=seeds)
    def begin(self, seed: int) -> None:
        self.world = World()
        settle_in(self.world, Random(seed))

    @rule(name=names, seed=seeds)
    def good(self, name: str, seed: int) -> None:
        act(self.world, Random(seed), name)

    @rule(name=names, seed=seeds)
    def also_good(self, name: str, seed: int) -> None:
        act(self.world, Random(seed), name)

    @rule(name=names, seed=seeds)
    def broken(self, name: str, seed: int) -> None:
        spoil(self.world, Random(seed), name)

    @rule(seed=seeds)
    def witnesses_report(self, seed: int) -> None:
        audit_round(self.world, Random(seed))

    @rule(seed=seeds)
    def the_next_epoch(self, seed: int) -> None:
        next_epoch(self.world, Random(seed))

    @rule(seed=seeds)
    def a_pause(self, seed: int) -> None:
        pause(self.world, Random(seed))

    @rule()
    def end_of_a_block(self) -> None:
        self.world.end_block()

    def teardown(self) -> None:
        if hasattr(self, "world"):
            self.world.end_block()


def test_nothing_that_can_be_done_breaks_the_ledger() -> None:
    quick = settings(
        max_examples=repeats(25),
        stateful_step_count=50,
        deadline=None,
        derandomize=True,
        phases=[Phase.generate, Phase.shrink],
        suppress_health_check=[HealthCheck.too_slow],
    )
    run_state_machine_as_test(Lives, settings=quick)
