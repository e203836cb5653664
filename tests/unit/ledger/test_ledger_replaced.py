"""What a working key re-encodes can be restored with its prepaid time, and nobody else relies on it meanwhile."""

import pytest

from dds.erasure.geometry import SHARES_CONTRACT
from dds.ledger.records import ENDED, HELD_REFUNDS, REPLACED, SEGMENTS, Course, contract_id, recovery_id, reservation_id
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import RECORD, ROOT, SLOT, STRIPES
from tests.unit.ledger import test_ledger_rooms as rooms
from tests.unit.ledger.test_ledger_keys import HEIR, KEY, PARTS, has, prepay, protected, succeed
from tests.unit.ledger.test_ledger_notice import NOTICE, YEAR, wait
from tests.unit.ledger.test_ledger_payments import ONE, PRICE_MAX, payment

NOISE = sha256(b"noise")


def noise(ledger, key):
    ledger.ok(key, payment(wire.Reserve(ledger.contract_id(key), 1, 3, 1, 2 * SLOT), term_epochs=1))
    made = reservation_id(ledger.contract_id(key), ledger.contract(key).reservations - 1)
    receipts = [ledger.receipt(*each, made, segment_root=NOISE) for each in enumerate(ledger.reservation(made).chosen)]
    return ledger.entry(made, receipts, segment_root=NOISE)


def reencode(ledger, term=1):
    ledger.ok(KEY, payment(wire.Reencode(noise(ledger, KEY)), term_epochs=term))


def restoring(ledger, old, since_ms=0):
    named = recovery_id(ledger.state.chain.network, KEY.public, ledger.epoch, ONE, RECORD)
    receipts = [ledger.receipt(at, each.node, named) for at, each in enumerate(old.assignments)]
    return wire.RestoreEncoding(KEY.public, since_ms, ledger.epoch, ledger.entry(named, receipts))


def restore(ledger, old):
    assert ledger.send(ledger.anna, restoring(ledger, old)).code == "not-revoked"
    succeed(ledger, KEY, HEIR, 0)
    assert ledger.send(ledger.bert, restoring(ledger, old)).code == "not-the-root"
    assert ledger.send(ledger.anna, restoring(ledger, old, ledger.state.time_ms + 1)).code == "not-replaced"
    ledger.ok(ledger.anna, restoring(ledger, old))
    assert ledger.send(ledger.anna, restoring(ledger, old)).code == "not-replaced"
    succeed(ledger, KEY, HEIR, 0)


def stop_renewing(ledger):
    ledger.ok(KEY, wire.SetRenewing(ledger.contract_id(KEY), False))


@pytest.mark.parametrize("days", [0, 1, 2, 3, NOTICE - 4])
def test_the_first_of_many_replaced_encodings_returns_whether_or_not_the_last_has_ended(days):
    ledger = protected()
    old = ledger.segment()
    stop_renewing(ledger)
    for _ in range(5):
        wait(ledger, 1)
        reencode(ledger)
    wait(ledger, days)
    restore(ledger, old)
    wait(ledger, 2 * NOTICE)
    (entry,) = ledger.segment().sponsors
    assert (ledger.segment().segment_root, entry.contract) == (ROOT, ledger.contract_id(HEIR))
    assert entry.end_epoch == old.sponsors[0].end_epoch


@pytest.mark.parametrize("term", [NOTICE + 5, YEAR])
def test_after_the_notice_the_key_is_repaid_no_more_than_it_has_paid(term):
    ledger = protected()
    money = has(ledger, KEY)
    reencode(ledger, term)
    paid = money - has(ledger, KEY)
    wait(ledger, NOTICE)
    assert has(ledger, KEY) == money - paid
    wait(ledger, 1)
    assert money - paid // 5 < has(ledger, KEY) < money
    held = ledger.state.find(HELD_REFUNDS, KEY.public)
    assert (held is not None and held.total > paid, ledger.state.find(REPLACED, ONE)) == (term < YEAR, None)


def test_the_longest_of_the_restored_sponsorships_is_not_taken_for_a_thiefs():
    ledger = protected()
    ledger.ok(KEY, wire.OpenContract("hot", 1, 1, YEAR, PRICE_MAX, 0))
    ledger.ok(KEY, payment(wire.Prepay(contract_id(KEY.public, "hot"), PARTS), term_epochs=2 * YEAR))
    old = ledger.segment()
    assert old.sponsors[0].end_epoch < old.sponsors[1].end_epoch
    wait(ledger, 1)
    reencode(ledger)
    restore(ledger, old)
    assert [each.end_epoch for each in ledger.segment().sponsors if each.course != Course.LEAVING] == [
        old.sponsors[1].end_epoch
    ]


def test_nobody_else_pays_for_an_encoding_that_may_be_taken_back():
    ledger = protected()
    ledger.open(ledger.bert)
    reencode(ledger, YEAR)
    for body in prepay(ledger, ledger.bert, 5), wire.EndowContent(b"\x01\x55\x12\x20" + ONE, PARTS, 10**6, ONE):
        assert ledger.send(ledger.bert, body).code == "may-be-restored"
    wait(ledger, NOTICE + 1)
    ledger.ok(ledger.bert, prepay(ledger, ledger.bert, 5))


def test_an_expired_id_is_registered_again_only_by_its_key_and_not_for_good():
    ledger = protected(term=5)
    ledger.open(ledger.bert)
    old = ledger.segment()
    stop_renewing(ledger)
    wait(ledger, 6)
    assert ledger.state.find(SEGMENTS, ONE) is None
    assert ledger.send(ledger.bert, payment(wire.RegisterSegments([noise(ledger, ledger.bert)]))).code == "may-be-restored"
    ledger.ok(KEY, payment(wire.RegisterSegments([noise(ledger, KEY)])))
    wait(ledger, 5)
    restore(ledger, old)
    wait(ledger, 5)
    assert ledger.segment().segment_root == ROOT


def test_an_accomplice_cannot_reencode_what_the_key_has_let_expire():
    ledger = protected(term=5)
    ledger.open(ledger.bert)
    ledger.ok(ledger.bert, prepay(ledger, ledger.bert, YEAR))
    stop_renewing(ledger)
    wait(ledger, 10)
    assert ledger.send(ledger.bert, payment(wire.Reencode(noise(ledger, ledger.bert)))).code == "may-be-restored"
    wait(ledger, NOTICE)
    ledger.ok(ledger.bert, payment(wire.Reencode(noise(ledger, ledger.bert))))


def test_a_room_that_a_thief_moves_to_the_contract_of_shares_only_expires():
    ledger, shares = rooms.opened(grace_ms=7 * small_params().epoch_ms), contract_id(KEY.public, SHARES_CONTRACT)
    assert not rooms.register(ledger, rooms.BLANK, [rooms.ROOM] * 3)
    succeed(ledger, ledger.anna, KEY)
    ledger.ok(ledger.anna, wire.MoveSegments(ledger.anna.public, KEY.public, [rooms.ANCHOR], False))
    ledger.pass_until(8)
    ledger.ok(KEY, wire.OpenContract(SHARES_CONTRACT, 2, 1, 1, PRICE_MAX, 0))
    ledger.ok(KEY, wire.SetRenewing(shares, False))
    ledger.ok(KEY, payment(wire.Reserve(shares, 1, 3, 1, 2 * SLOT), term_epochs=1))
    made = reservation_id(shares, 0)
    holders = enumerate(ledger.reservation(made).chosen)
    receipts = [rooms.receipt(ledger, index, node, made, rooms.BLANK, rooms.ROOM) for index, node in holders]
    ledger.ok(KEY, payment(wire.Reencode(wire.SegmentEntry(made, rooms.ANCHOR, rooms.BLANK, RECORD, list(STRIPES), receipts))))
    ledger.pass_until(15)
    (lapse,) = ledger.state.find(ENDED, rooms.ANCHOR).segment.lapses
    assert not lapse.is_final and lapse.until_epoch > 8 + NOTICE
