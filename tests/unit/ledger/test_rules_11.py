"""A ledger keeps rules 11 until the vote, and loses nothing by the change. tests/vectors/blocks pins what those rules do."""

from msgspec import msgpack

from dds.ledger.records import HELD_REFUNDS, REPLACED, UPGRADE, Segment, Upgrade, encoded
from dds.ledger.rules.upgrade import NEWEST
from dds.wire import ledger as wire
from tests.support.ledger.ledger_storage import DEPOSIT, PRICE_MAX, TERM, Storage
from tests.support.ledger.rated_ledger import is_stored
from tests.unit.ledger.test_ledger_keys import HEIR, KEY, erase, has, protected, succeed
from tests.unit.ledger.test_ledger_notice import NOTICE, stored, wait
from tests.unit.ledger.test_ledger_payments import ONE
from tests.unit.ledger.test_ledger_replaced import reencode


def vote(ledger):
    """Returns the epochs until the change."""
    for key in ledger.nodes:
        ledger.send(key, wire.AcceptRules(NEWEST))
    return ledger.state.find(UPGRADE).next_epoch - ledger.epoch


def test_refunds_go_to_the_root_until_the_change(rules_11):
    ledger = protected()
    withdrawal, money = wire.WithdrawEscrow(ledger.contract_id(KEY), DEPOSIT // 2), has(ledger, KEY)
    wait(ledger, vote(ledger) - 1)
    ledger.ok(KEY, withdrawal)
    assert has(ledger, ledger.anna) == withdrawal.amount and ledger.state.find(HELD_REFUNDS, KEY.public) is None
    wait(ledger, 1)
    assert ledger.state.find(UPGRADE) == Upgrade(NEWEST) and ledger.named("rules-hold")
    ledger.ok(KEY, withdrawal)
    wait(ledger, NOTICE + 1)
    assert (has(ledger, ledger.anna), has(ledger, KEY)) == (withdrawal.amount, money + withdrawal.amount)


def test_a_revocation_takes_a_withdrawal_back_from_the_root(rules_11):
    ledger = protected()
    ledger.ok(KEY, wire.WithdrawEscrow(ledger.contract_id(KEY), DEPOSIT))
    succeed(ledger, KEY, HEIR, 0)
    assert (has(ledger, ledger.anna), ledger.contract(HEIR).escrow) == (0, DEPOSIT)


def test_a_replaced_encoding_has_the_fields_that_release_0_4_reads(rules_11):
    ledger = protected()
    reencode(ledger, NOTICE)
    (((segment, *_),),) = msgpack.decode(encoded(ledger.state.find(REPLACED, ONE)))
    assert (len(segment), *map(len, segment[Segment.__struct_fields__.index("sponsors")])) == (24, 22)


def test_a_cancellation_has_no_notice_and_blocks_reopening(rules_11):
    ledger = stored()
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    assert ledger.send(ledger.anna, wire.OpenContract("standard", 2, 1, TERM, PRICE_MAX, 0)).code == "contract-in-use"
    ledger.ok(ledger.anna, wire.Settle([ONE]))
    assert not ledger.segment().sponsors
    ledger.open()


def test_an_erasure_keeps_its_date_across_the_change_and_a_pause(rules_11):
    ledger = protected()
    wait(ledger, vote(ledger) - 2)
    erase(ledger)
    ledger.to_epoch(ledger.segment().sponsors[0].erased_by + 5, stepping=False)
    assert ledger.state.find(UPGRADE).version == NEWEST and not is_stored(ledger)
    ledger.assert_sound()


def test_a_long_pause_costs_no_more_than_a_short_one(monkeypatch):
    def reads(epochs):
        ledger, keys = Storage(), []
        find = ledger.state.find
        monkeypatch.setattr(ledger.state, "find", lambda table, key=b"": keys.append(key) or find(table, key))
        ledger.to_epoch(epochs, stepping=False)
        return len(keys)

    assert reads(1_000_000) == reads(10_000)
