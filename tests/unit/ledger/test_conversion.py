"""A ledger of an earlier release is converted in one block, and keeps its balances, dates, holders and events."""

from __future__ import annotations

import errno
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from dds.engines.replica import CONVERSION, Replica
from dds.ledger.audit_money import check_state
from dds.ledger.events import Event
from dds.ledger.genesis import genesis_bytes, hash_of, new_genesis, read_genesis
from dds.ledger.migrations.price_limits import TIB
from dds.ledger.months import month_price
from dds.ledger.params import Params
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    EARNINGS,
    EPOCHS,
    NODES,
    RENT,
    RESERVATIONS,
    SEGMENTS,
    STANDINGS,
    UPGRADE,
    VOTERS,
    Holding,
    Rent,
    Reservation,
    Run,
    Standing,
    number_key,
)
from dds.ledger.rent import UNIT
from dds.ledger.rules.rates import rates, told_in_epochs
from dds.ledger.rules.upgrade import NEWEST, OLDEST, Unconverted
from dds.placement.selection import Bend
from dds.primitives.errors import CorruptError, DiskFullError
from dds.wire.codec import decode
from dds.wire.ledger import CollectPay, Deposit, RedeemVouchers, SetContract, Transfer
from dds.wire.vouchers import Voucher, sign_voucher
from tests.support.ledger.stored_ledger import RULES_1, RULES_6, RULES_10, UNCONVERTED, VOTED, StoredLedger, records_of

Opening = Callable[[str], StoredLedger]
PRICE = Params().price_start


@pytest.fixture
def opened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Opening]:
    with ExitStack() as stack:
        yield lambda name: stack.enter_context(closing(StoredLedger(name, tmp_path_factory.mktemp("ledger"))))


def dates(old: StoredLedger) -> dict[tuple[bytes, bytes], int]:
    epoch, clock = old.replica.epoch, (old.replica.find(RENT) or Rent()).clock
    told = {at: told_in_epochs(each, epoch, clock) if each.charged >= 0 else each for at, each in old.table(SEGMENTS).items()}
    return {(at, entry.contract): entry.end_epoch for at, each in told.items() for entry in each.sponsors}


def holders(old: StoredLedger) -> dict[bytes, object]:
    return {at: each.assignments for at, each in old.table(SEGMENTS).items()}


def balances(old: StoredLedger) -> dict[bytes, int]:
    escrows = {at: each.escrow for at, each in old.table(CONTRACTS).items()}
    return escrows | {at: each.balance for at, each in old.table(ACCOUNTS).items()}


@pytest.mark.parametrize("name", UNCONVERTED)
def test_a_stored_ledger_keeps_its_balances_dates_holders_and_events(opened: Opening, name: str) -> None:
    old = opened(name)
    replica, root, height = old.replica, old.replica.root, old.replica.height
    money, ends, held, events = balances(old), dates(old), holders(old), replica.events(limit=10**6)
    assert replica.needs_conversion and ends and events
    old.convert()

    assert not replica.needs_conversion and replica.find(UPGRADE).version == OLDEST and replica.find(VOTERS).bonds
    assert balances(old) == money and holders(old) == held
    assert dates(old) == {at: end + (name == VOTED) for at, end in ends.items()}, "rules 1 had not charged the last epoch"
    assert replica.events(limit=len(events)) == events
    assert replica.replayable().first_height == height + 2
    with closing(Replica.open(old.files.root / f"ledger-before-conversion-{height}.sqlite", replica.genesis)) as copy:
        assert (copy.height, copy.recompute_root(), copy.events(limit=10**6)) == (height, root, events)

    if not replica.find(EPOCHS, number_key(replica.epoch)):  # it had no committee yet
        old.apply(1)
    old.pass_epoch()
    clock = (replica.find(RENT) or Rent()).clock
    for _ in range(6):
        old.pass_epoch()
    assert replica.find(RENT).clock == clock + 6, "the epoch of the conversion gets its verdict too"
    numbers = {each.node_id: each.number for each in old.table(NODES).values()}
    assert "" in {old.send(key, CollectPay(numbers[key.public])) for key in old.nodes}
    assert check_state(records_of(replica).items()) == []


@pytest.mark.parametrize(
    ("name", "root"),
    [
        (RULES_1, "d58a061878f45431c8ca0d60419c4180070928f4273a92d0b9755f23a11b3209"),
        (RULES_6, "2ebe3452fb921570b2044198852ed12fdca72555eee7a695aa15854b776ef581"),
        (RULES_10, "d957812cc47313fea89070681fb816e30c21bd731e277cfddb4b218e97282b57"),
        (VOTED, "b939cbcaaf3c65149f7a8e710a84d2a635cda83810180cf63ba841d350cbf384"),
    ],
)
def test_every_host_and_release_converts_to_the_same_root(opened: Opening, name: str, root: str) -> None:
    old = opened(name)
    old.convert()
    assert old.replica.root.hex() == root


def test_a_ledger_that_began_with_rules_11_is_not_converted(tmp_path: Path) -> None:
    with closing(Replica.open(tmp_path / "ledger.sqlite", new_genesis("blogs", Params(genesis_ms=5), rules=OLDEST))) as replica:
        assert (
            not replica.needs_conversion
            and replica.root.hex() == "390f55c1a6999f79b637acb4e193e41ed7faf3bd9b6f9cab5f0edbe822e83aea"
        )
        assert not replica.apply(1, 5, [CONVERSION]).results[0].ok
        replica.commit()
        assert (
            replica.root.hex() == "390f55c1a6999f79b637acb4e193e41ed7faf3bd9b6f9cab5f0edbe822e83aea"
            and replica.replayable().first_height == 1
        )
    assert not list(tmp_path.glob("*-before-*"))


def test_an_old_genesis_keeps_its_hash() -> None:
    raw = genesis_bytes(new_genesis("blogs", Params(genesis_ms=5), rules=2))
    assert hash_of(read_genesis(raw)).hex() == "bd2c8671add66bed6caf241281926ea8c50f2da1d14e694e70d0705130f25b46"
    assert len(msgspec.msgpack.decode(genesis_bytes(new_genesis("blogs", Params(genesis_ms=5), rules=3)))[2]) == 57


def test_an_unconverted_ledger_takes_no_other_block_with_an_effect(opened: Opening) -> None:
    old = opened(RULES_10)
    root, paying = old.replica.root, old.sign(old.owner, Transfer(old.nodes[0].public, 1))
    for epochs, txs in ((1, ()), (0, (paying,)), (0, (CONVERSION, paying))):
        with pytest.raises(Unconverted, match="made by an earlier release"):
            old.apply(epochs, *txs)
    old.apply(0)
    assert old.replica.root == root


def test_a_state_that_fails_the_audit_is_not_replaced(opened: Opening) -> None:
    old = opened(RULES_10)
    account = old.replica.find(ACCOUNTS, old.owner.public)
    old.rewrite({ACCOUNTS.key(old.owner.public): replace(account, balance=account.balance + 1)})
    root = old.replica.root
    with pytest.raises(CorruptError, match="conservation"):
        old.convert()
    assert old.replica.recompute_root() == root and old.replica.needs_conversion


def test_without_space_for_the_copy_nothing_changes(opened: Opening, monkeypatch: pytest.MonkeyPatch) -> None:
    def fsync(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    old = opened(RULES_10)
    root = old.replica.root
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fsync)
        with pytest.raises(DiskFullError):
            old.convert()
    assert old.replica.recompute_root() == root and not list(old.files.root.glob("*-before-*"))
    old.convert()
    assert not old.replica.needs_conversion


def test_without_space_for_the_block_nothing_changes(opened: Opening) -> None:
    class Full(sqlite3.Connection):
        def execute(self, query: str, *values: object) -> sqlite3.Cursor:
            if query == "COMMIT":
                error = sqlite3.OperationalError("database or disk is full")
                error.sqlite_errorcode = sqlite3.SQLITE_FULL
                raise error
            return super().execute(query, *values)

    old = opened(RULES_1)
    root = old.replica.root
    old.close()
    with closing(Replica.open(old.files.store_file, old.files.genesis(), factory=Full)) as old.replica:
        with pytest.raises(DiskFullError):
            old.convert()
        assert old.replica.recompute_root() == root and not old.replica.store.converted_height()


@pytest.mark.parametrize("name", [RULES_1, RULES_10])
@pytest.mark.parametrize(
    ("limit", "is_lifted"),
    [(2 * PRICE, True), (2 * 1_467, True), (3_000, False), (2_935, False), (1_590, False)],
    ids=["the default", "the default during a peak", "round", "odd", "below any default"],
)
def test_only_default_price_limits_are_lifted(opened: Opening, name: str, limit: int, is_lifted: bool) -> None:
    old = opened(name)
    at, contract = min(old.table(CONTRACTS).items())
    old.rewrite({CONTRACTS.key(at): replace(contract, price_max=limit)})
    old.convert()
    assert old.replica.find(CONTRACTS, at).price_max == (NO_LIMIT if is_lifted else limit)


@pytest.mark.parametrize("more", [0, 2])
def test_a_round_amount_of_tokens_counts_as_a_chosen_limit(opened: Opening, more: int) -> None:
    old = opened(RULES_1)
    params = old.replica.params
    unit = 10 ** (len(str(month_price(2 * PRICE, TIB, params))) - 2)
    amounts = ((each, month_price(each, TIB, params), month_price(each + 1, TIB, params)) for each in range(2_702, 4_000, 2))
    limit = next(each for each, low, high in amounts if each % 100 and -(-low // unit) * unit < high) + more
    ((at, contract),) = old.table(CONTRACTS).items()
    old.rewrite({CONTRACTS.key(at): replace(contract, price_max=limit)})
    old.convert()
    assert old.replica.find(CONTRACTS, at).price_max == (NO_LIMIT if more else limit)


def test_a_limit_that_was_chosen_after_the_vote_holds_and_so_does_a_new_one(opened: Opening) -> None:
    old = opened(VOTED)
    ((at, contract),) = old.table(CONTRACTS).items()
    old.rewrite({CONTRACTS.key(at): replace(contract, price_max=2 * PRICE, has_own_limit=True)})
    old.convert()
    assert old.replica.find(CONTRACTS, at) == replace(contract, price_max=2 * PRICE)
    assert old.send(old.owner, SetContract(at, contract.term_epochs, 2 * 1_467)) == ""
    assert old.replica.find(CONTRACTS, at) == replace(contract, price_max=2 * 1_467)


def test_what_was_signed_for_the_plain_name_is_paid_while_evidence_holds(opened: Opening) -> None:
    old = opened(RULES_1)
    name, reader, node = old.replica.network, old.owner, old.nodes[0]
    promised = [sign_voucher(reader, Voucher(1, name, reader.public, node.public, amount, 0)) for amount in (100, 300, 500)]
    old.convert()
    assert old.apply(0, old.sign(reader, Deposit(10**6), name)) == ["other-rules"]
    assert old.send(reader, Deposit(10**6)) == old.send(node, RedeemVouchers([promised[0]], [])) == ""
    old.apply(old.replica.params.evidence_epochs)
    assert old.send(node, RedeemVouchers([promised[1]], [])) == ""
    old.apply(1)
    assert old.send(node, RedeemVouchers([promised[2]], [])) == "bad-voucher"


def with_service(old: StoredLedger, passed: int, left: int) -> dict[int, int]:
    """Under rules 1, every node has passed so many unsettled epochs, and each term has `left` more.

    Returns each node's rent for one epoch, in numerators.
    """
    chain, first = old.replica.find(CHAIN), old.replica.epoch + 1
    records = {CHAIN.key(): replace(chain, epoch=first + passed + 1)}
    for number in range(chain.nodes):
        records[STANDINGS.key(number_key(number))] = Standing((Run(first, passed, 0),), passed, passed)
    rent: dict[int, int] = dict.fromkeys(range(chain.nodes), 0)
    for at, segment in old.table(SEGMENTS).items():
        sponsors = tuple(replace(each, start_epoch=first, end_epoch=first + passed + left) for each in segment.sponsors)
        held = tuple(replace(each, first_epoch=first, settled_epoch=first) for each in segment.assignments)
        records[SEGMENTS.key(at)] = segment = replace(segment, sponsors=sponsors, assignments=held)
        for number, rate in rates(replace(segment, charged=first)).items():
            rent[number] += rate
    old.rewrite(records)
    return rent


def pay_by_node(old: StoredLedger) -> dict[int, int]:
    events = [decode(row.event, Event) for row in old.replica.events(limit=10**6)]
    return {number: sum(each.delta for each in events if (each.name, each.node) == ("pay", number)) for number in range(3)}


def test_holders_are_paid_exactly_what_rules_1_owed_them(opened: Opening) -> None:
    old = opened(RULES_1)
    rent = with_service(old, passed=7, left=100)
    old.convert()
    for number, paid in pay_by_node(old).items():
        earning = old.replica.find(EARNINGS, number_key(number))
        assert paid > 0 and (paid + earning.due) * UNIT + earning.due_part == 7 * rent[number]
        assert earning.rate * UNIT + earning.rate_part == rent[number]
    assert {entry.end_epoch - each.charged for each in old.table(SEGMENTS).values() for entry in each.sponsors} == {100}


def test_a_term_that_ran_out_under_rules_1_gets_its_grace(opened: Opening) -> None:
    old = opened(RULES_1)
    rent = with_service(old, passed=7, left=-2)
    old.convert()
    assert all(0 <= 5 * rent[number] // UNIT - paid < 10 for number, paid in pay_by_node(old).items())
    for segment in old.table(SEGMENTS).values():
        assert segment.sponsors[0].end_epoch > segment.charged
        assert {each.state for each in segment.assignments} == {Holding.ACTIVE}


def test_a_contract_that_was_cancelled_under_rules_1_is_refunded(opened: Opening) -> None:
    old = opened(RULES_1)
    ((at, contract),) = old.table(CONTRACTS).items()
    rent = with_service(old, passed=7, left=100)
    cancelled = replace(contract, cancelled_epoch=old.replica.find(CHAIN).epoch - 6)
    prepaid = sum(entry.prepaid for each in old.table(SEGMENTS).values() for entry in each.sponsors)
    old.rewrite({CONTRACTS.key(at): cancelled})
    before = balances(old)[old.owner.public]
    old.convert()
    assert balances(old)[old.owner.public] - before >= prepaid - 3 * sum(rent.values()) // UNIT - 10
    assert not any(each.sponsors for each in old.table(SEGMENTS).values())


def test_an_open_reservation_keeps_its_relaxed_rules(opened: Opening) -> None:
    old = opened(RULES_6)
    bend, contract = Bend("operator", 1, 2), min(old.table(CONTRACTS))
    old.rewrite({RESERVATIONS.key(b"r" * 32): Reservation(contract, PRICE, 10**6, 1, (0, 1), (), (bend.describe(1),))})
    old.convert()
    assert old.replica.find(RESERVATIONS, b"r" * 32).relaxed_rules() == (bend,)


@pytest.mark.parametrize(("scheduled", "left"), [(OLDEST, 0), (NEWEST, NEWEST)])
def test_only_a_vote_for_later_rules_stays_scheduled(opened: Opening, scheduled: int, left: int) -> None:
    old = opened(RULES_10)
    old.rewrite({UPGRADE.key(): replace(old.replica.find(UPGRADE), next_version=scheduled, next_epoch=10**6)})
    old.convert()
    assert old.replica.find(UPGRADE).next_version == left
