"""The vote for future rules: decided by earned votes, and known in advance. A host that lacks them stops."""

from __future__ import annotations

import msgspec
import pytest

from dds.ledger.genesis import GenesisAccount, apply_genesis, genesis_bytes, hash_of, new_genesis, read_genesis
from dds.ledger.machine import Context, apply_block, begin_block
from dds.ledger.params import Params
from dds.ledger.records import UPGRADE
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.state import State
from dds.node.audit import accepting
from dds.node.audit.accepting import RulesAcceptor
from dds.primitives.errors import LedgerRefused, UnsupportedVersion
from dds.primitives.money import TOKEN
from dds.wire.ledger import AcceptRules, Transfer, sign_tx
from tests.support.ledger.ledger_storage import Storage
from tests.support.ledger.ledger_world import World, key_of

ANNA, BERT = key_of("anna"), key_of("bert")
NEXT = NEWEST + 1


def accepted(world: World, version: int, operators: int = 8) -> list[str]:
    """What the ledger said to the first so many operators' acceptance."""
    return [event.name for key in world.operators[:operators] for event in world.send(key, AcceptRules(version)).events]


def test_a_transfer_signed_on_one_ledger_moves_nothing_on_another_of_the_same_name():
    funded = GenesisAccount(ANNA.public, 5 * TOKEN)
    trial, real = (new_genesis("blogs", Params(genesis_ms=began), (funded,)) for began in (0, 3_600_000))
    paid = sign_tx(ANNA, f"blogs#{hash_of(trial).hex()}", 0, Transfer(BERT.public, TOKEN))
    codes = []
    for genesis in (trial, real):
        state = fresh(genesis)
        codes.append(apply_block(state, [paid], Context(1, 3_600_000)).results[0].code)
    assert codes == ["", "integrity"]


def fresh(genesis):
    state = State({})
    apply_genesis(state, genesis)
    return state


def test_two_thirds_of_the_votes_decide_and_everybody_knows_the_epoch_before_it_comes():
    world = World()  # of 18 votes, operator 0 has two, operators 1 and 2 three each, and the others two
    assert "rules-decided" not in accepted(world, NEXT, operators=4)
    decided = [event.name for event in world.send(world.operators[7], AcceptRules(NEXT)).events]
    assert decided == ["rules-accepted", "rules-decided"]
    upgrade = world.get(UPGRADE)
    assert (upgrade.version, upgrade.next_version, upgrade.next_epoch) == (
        NEWEST,
        NEXT,
        world.epoch + world.params.unbonding_epochs,
    )
    world.end_block(epochs=world.params.unbonding_epochs - 1)
    assert world.get(UPGRADE) == upgrade


@pytest.mark.parametrize("steps", [[9], [1] * 6, [3, 6], [5, 4]])
def test_a_host_stops_whichever_epochs_its_blocks_saw(steps):
    world = World()
    accepted(world, NEXT)
    for step in steps[:-1]:
        world.end_block(epochs=step)
    with pytest.raises(UnsupportedVersion):
        world.end_block(epochs=steps[-1])


def test_who_does_not_know_the_rules_to_come_stops_there_and_is_told_what_to_do():
    world = World()
    accepted(world, NEXT)
    before = world.epoch + world.params.unbonding_epochs - 1
    world.end_block(epochs=before)
    with pytest.raises(UnsupportedVersion, match=f"now uses rules {NEXT}") as stopped:
        begin_block(world.state, Context(9, (before + 1) * world.params.epoch_ms))
    assert stopped.value.hint == "upgrade dds"


def test_who_accepts_later_rules_accepts_those_before_them() -> None:
    world = World()
    for operator, version in zip(world.operators, [NEXT + 1, NEXT] * 4, strict=True):
        world.send(operator, AcceptRules(version))
    assert world.get(UPGRADE).next_version == NEXT


def test_an_epoch_that_was_decided_stays_whoever_changes_his_mind() -> None:
    world = World()
    accepted(world, NEXT)
    decided = world.get(UPGRADE)
    world.end_block(epochs=1)
    for version in (NEWEST, NEXT):
        assert world.send(world.operators[0], AcceptRules(version)).ok
    assert world.get(UPGRADE) == decided


def test_an_operator_can_take_it_back_and_who_has_no_bond_has_no_say():
    world = World()
    accepted(world, NEXT, operators=4)
    assert world.send(world.operators[3], AcceptRules(NEWEST)).ok
    assert "rules-decided" not in [event.name for event in world.send(world.operators[7], AcceptRules(NEXT)).events]
    assert world.send(world.publishers[0], AcceptRules(NEXT)).code == "not-an-operator"
    assert world.send(world.operators[0], AcceptRules(NEXT)).code == "known-already"


def test_a_genesis_of_later_rules_is_refused_with_what_to_do():
    later = msgspec.structs.replace(new_genesis("blogs", Params()), rules=NEXT)
    with pytest.raises(UnsupportedVersion) as refused:
        read_genesis(genesis_bytes(later))
    assert refused.value.hint == "upgrade dds"


# -- nodes vote -------------------------------------------------------------------------------------------------------------


class Port:
    """A ledger as a node asks it."""

    def __init__(self, ledger: Storage) -> None:
        self.ledger = ledger

    async def find_many(self, wanted):
        return [self.ledger.state.find(table, identifier) for table, identifier in wanted]

    async def submit(self, key, body):
        result = self.ledger.send(key, body)
        if not result.ok:
            raise LedgerRefused(result.code, result.message)


async def nodes_look(ledger: Storage, newest: dict[int, int]) -> list[int]:
    """Every node says what its operator accepts, `rules_max` by node; who said something new."""
    numbers = range(len(ledger.nodes))
    return [at for at in numbers if await RulesAcceptor(ledger.nodes[at], Port(ledger), newest.get(at, 0)).look()]


async def test_nodes_accept_the_rules_that_they_know_unless_their_operators_hold_back(monkeypatch):
    monkeypatch.setattr(accepting, "NEWEST", NEXT)
    ledger = Storage(6)
    ledger.pass_until(4)
    stayed = dict.fromkeys((0, 4, 5, 6), NEWEST)  # four of ten set rules_max
    assert await nodes_look(ledger, stayed) == [1, 2, 3, 7, 8, 9]
    assert ledger.state.find(UPGRADE).next_version == 0, "six tenths are not two thirds"
    assert await nodes_look(ledger, stayed | {0: 0}) == [0]
    assert await nodes_look(ledger, stayed | {0: 0}) == [], "it is said once"
    upgrade = ledger.state.find(UPGRADE)
    assert (upgrade.next_version, upgrade.next_epoch) == (NEXT, 4 + ledger.params.unbonding_epochs)
