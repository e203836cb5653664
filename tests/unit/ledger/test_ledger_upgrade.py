"""A living ledger gets new rules: decided by bond, known in advance, the same for everybody who applies its blocks."""

from __future__ import annotations

import msgspec
import pytest

from dds.ledger.awaited import awaited
from dds.ledger.genesis import GenesisAccount, apply_genesis, genesis_bytes, hash_of, new_genesis, read_genesis
from dds.ledger.machine import Context, apply_block, apply_raw, begin_block
from dds.ledger.params import Params
from dds.ledger.records import SEGMENTS, UPGRADE, receipt_contract
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.state import State
from dds.node.audit.accepting import RulesAcceptor
from dds.primitives.errors import LedgerRefused, UnsupportedVersion
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.wire.ledger import AcceptRules, AddReceipts, Deposit, HandOver, RedeemVouchers, Transfer, sign_tx
from dds.wire.vouchers import Voucher, sign_voucher
from tests.support.ledger.ledger_storage import Storage
from tests.support.ledger.ledger_world import NETWORK, World, key_of, root_of

ANNA, BERT = key_of("anna"), key_of("bert")
ONE = sha256(b"one")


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
        codes.append(apply_block(state, [paid], Context(1, 3_600_000, genesis=hash_of(genesis))).results[0].code)
    assert codes == ["", "integrity"]


def fresh(genesis):
    state = State({})
    apply_genesis(state, genesis)
    return state


def test_two_thirds_of_the_bond_decide_and_everybody_knows_the_epoch_before_it_comes():
    world = World()  # the bonds are 2, 3, ... 9 times the least
    assert "rules-decided" not in accepted(world, 2, operators=6)
    decided = [event.name for event in world.send(world.operators[7], AcceptRules(2)).events]
    assert decided == ["rules-accepted", "rules-decided"]
    upgrade = world.get(UPGRADE)
    assert (upgrade.version, upgrade.next_version, upgrade.next_epoch) == (1, 2, world.epoch + world.params.unbonding_epochs)
    world.end_block(epochs=world.params.unbonding_epochs - 1)
    assert (world.state.rules, world.chain.network) == (1, NETWORK)
    world.end_block(epochs=1)
    assert (world.state.rules, world.chain.network) == (2, f"{NETWORK}#{hash_of(world.genesis).hex()}")


@pytest.mark.parametrize("steps", [[9], [1] * 9, [3, 6], [7, 2]])
def test_it_makes_no_difference_which_epochs_blocks_saw(steps):
    def played(steps):
        world = World()
        accepted(world, 2)
        for step in steps:
            world.end_block(epochs=step)
        world.end_block()
        return world.state.rules, dict(world.tables)

    assert played(steps) == played([6, 3])


def test_what_was_promised_under_the_old_rules_is_paid_as_long_as_evidence_holds():
    world = World()
    reader, node = world.readers[0], world.nodes[0]
    assert world.send(reader, Deposit(10**6)).ok
    promised = [sign_voucher(reader, Voucher(1, NETWORK, reader.public, node.public, amount, 0)) for amount in (100, 300, 500)]
    accepted(world, 2)
    old = world.sign(reader, Transfer(ANNA.public, 1))
    world.end_block(epochs=world.params.unbonding_epochs)
    assert apply_raw(world.state, old).code == "integrity"  # a transaction is signed anew, a promise cannot be
    assert world.send(node, RedeemVouchers([promised[0]], [])).ok
    world.end_block(epochs=world.params.evidence_epochs - 1)
    assert world.send(node, RedeemVouchers([promised[1]], [])).ok
    world.end_block(epochs=1)
    assert world.send(node, RedeemVouchers([promised[2]], [])).code == "bad-voucher"


def test_who_does_not_know_the_rules_to_come_stops_there_and_is_told_what_to_do():
    world = World()
    accepted(world, NEWEST + 1)
    before = world.epoch + world.params.unbonding_epochs - 1
    world.end_block(epochs=before)
    with pytest.raises(UnsupportedVersion, match=f"now uses rules {NEWEST + 1}") as stopped:
        begin_block(world.state, Context(9, (before + 1) * world.params.epoch_ms, genesis=hash_of(world.genesis)))
    assert stopped.value.hint == "upgrade dds"


def test_who_accepts_later_rules_accepts_those_before_them() -> None:
    world = World()
    for operator, version in zip(world.operators, [3, 2] * 4, strict=True):
        world.send(operator, AcceptRules(version))
    assert world.get(UPGRADE).next_version == 2


def test_an_epoch_that_was_decided_stays_whoever_changes_his_mind() -> None:
    world = World()
    accepted(world, 2)
    decided = world.get(UPGRADE)
    world.end_block(epochs=1)
    for version in (1, 2):
        assert world.send(world.operators[0], AcceptRules(version)).ok
    assert world.get(UPGRADE) == decided


def test_an_operator_can_take_it_back_and_who_has_no_bond_has_no_say():
    world = World()
    accepted(world, 2, operators=6)
    assert world.send(world.operators[5], AcceptRules(1)).ok
    assert "rules-decided" not in [event.name for event in world.send(world.operators[7], AcceptRules(2)).events]
    assert world.send(world.publishers[0], AcceptRules(2)).code == "not-an-operator"
    assert world.send(world.operators[0], AcceptRules(2)).code == "known-already"


def test_a_genesis_of_later_rules_is_refused_with_what_to_do():
    later = new_genesis("blogs", Params(), rules=NEWEST + 1)
    with pytest.raises(UnsupportedVersion) as refused:
        read_genesis(genesis_bytes(later))
    assert refused.value.hint == "upgrade dds"


def test_the_history_with_the_change_in_it_gives_one_root():
    world = World()
    accepted(world, 2)
    world.end_block(epochs=world.params.unbonding_epochs)
    world.send(world.publishers[0], Transfer(ANNA.public, 5))
    world.end_block()
    assert root_of(world.genesis, world.blocks[:-1]) == world.root


# -- rules 3 ----------------------------------------------------------------------------------------------------------------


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


async def test_a_ledger_that_stores_goes_from_rules_2_to_3_when_enough_operators_want_it():
    ledger = Storage(6, rules=2)
    ledger.to_epoch(1)
    ledger.open(term=200)
    ledger.store()
    ledger.pass_until(4)
    stayed = {0: 2, 4: 2, 5: 2, 6: 2}  # four of ten set rules_max to 2
    assert await nodes_look(ledger, stayed) == [1, 2, 3, 7, 8, 9]
    assert ledger.state.find(UPGRADE).next_version == 0, "six tenths are not two thirds"
    assert await nodes_look(ledger, stayed | {0: 0}) == [0]
    assert await nodes_look(ledger, stayed | {0: 0}) == [], "it is said once"
    begins = ledger.state.find(UPGRADE).next_epoch
    assert begins == 4 + ledger.params.unbonding_epochs

    ledger.pass_until(begins - 1)
    one, stored, network = ledger.segment().assignments[0].node, ledger.base[SEGMENTS.key(ONE)], ledger.state.chain.network
    assert ledger.send(ledger.nodes[one], HandOver(ONE, [0])).code == "rules-to-come"
    ledger.pass_until(begins)
    assert ledger.base[SEGMENTS.key(ONE)] == stored and ledger.state.chain.network == network
    ledger.ok(ledger.nodes[one], HandOver(ONE, [0]))
    taker = awaited(ledger.segment())[0]
    contract = receipt_contract(ledger.segment().reservation, taker.draw)
    ledger.ok(ledger.bert, AddReceipts(ONE, [ledger.receipt(0, taker.node, contract)]))
    assert ledger.segment().assignments[0].node == taker.node
    assert ledger.base[SEGMENTS.key(ONE)][:1] == stored[:1], "an entry without a loss or a successor is spelled as before"
    ledger.assert_sound()


def test_a_genesis_of_rules_2_keeps_the_hash_that_the_release_with_these_rules_gave_it():
    genesis = new_genesis("blogs", Params(genesis_ms=5), rules=2)
    raw = genesis_bytes(genesis)
    assert len(msgspec.msgpack.decode(raw)[2]) == 56
    assert hash_of(read_genesis(raw)).hex() == "bd2c8671add66bed6caf241281926ea8c50f2da1d14e694e70d0705130f25b46"
    assert len(msgspec.msgpack.decode(genesis_bytes(new_genesis("blogs", Params(genesis_ms=5), rules=3)))[2]) == 57
