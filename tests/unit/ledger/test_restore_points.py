"""A key can only append to its restore points."""

from dds.ledger.ended import remains
from dds.ledger.params import Params
from dds.ledger.point_records import point_id, series_id
from dds.ledger.records import POINT_SERIES, RESTORE_POINTS, Ended
from dds.ledger.rules import restore_points
from dds.protocol.restoring import UndoPeriod, restorable_until
from dds.protocol.terms import LedgerSnapshot
from dds.wire.ledger import MarkRestorePoint, SetNotice
from tests.unit.ledger.test_ledger_notice import NOTICE, stored, wait

SCOPE = bytes(32)


def mark(ledger, note):
    return ledger.send(ledger.anna, MarkRestorePoint(SCOPE, note)).code


def notes(ledger):
    name = series_id(ledger.anna.public, SCOPE)
    numbers = range(ledger.state.find(POINT_SERIES, name).end)
    return [point.note for each in numbers if (point := ledger.state.find(RESTORE_POINTS, point_id(name, each)))]


def test_a_point_stays_for_a_notice_period_after_it_is_superseded():
    ledger = stored()
    mark(ledger, b"old")
    wait(ledger, 2 * NOTICE)
    ledger.ok(ledger.anna, SetNotice(1))
    mark(ledger, b"wrong")
    wait(ledger, NOTICE)
    mark(ledger, b"later")
    assert notes(ledger) == [b"old", b"wrong", b"later"]
    wait(ledger, 1)
    mark(ledger, b"last")
    assert notes(ledger) == [b"wrong", b"later", b"last"]


def test_a_point_outlasts_an_outage_as_the_notice_does():
    ledger = stored()
    mark(ledger, b"good")
    mark(ledger, b"wrong")
    ledger.to_epoch(ledger.epoch + 2 * NOTICE, stepping=False)
    mark(ledger, b"later")
    assert notes(ledger) == [b"good", b"wrong", b"later"]


def test_neither_a_flood_nor_a_stranger_pushes_a_point_out(monkeypatch):
    monkeypatch.setattr(restore_points, "POINTS_MAX", 2)
    ledger = stored()
    ledger.ok(ledger.bert, MarkRestorePoint(SCOPE, b"another account's"))
    assert [mark(ledger, note) for note in (b"good", b"flood", b"flood")] == ["", "", "too-many-points"]
    assert notes(ledger) == [b"good", b"flood"]


def test_a_removal_ages_only_while_the_rent_clock_runs():
    period = UndoPeriod(10, [range(5, 8), range(12, 30), range(33, 34)])
    running = [each for each in range(60) if not any(each in pause for pause in period.pauses_ms)]
    for removed in range(40):
        assert period.end_ms(removed) == [each for each in running if each >= removed][9] + 1
    for now in range(31, 60):
        assert period.start_ms(now) == [each for each in running if each < now][-10]


def test_what_ended_before_the_ledgers_conversion_is_restorable_for_one_grace_period():
    ledger = stored()
    params, at, ended_epoch = Params(), bytes(32), 1_000
    grace = params.grace_ms // params.epoch_ms
    record = Ended(remains(ledger.segment()), until_clock=ended_epoch + 4 * grace, is_removed=True)
    books = LedgerSnapshot(params, ledger.state.chain, ended_epoch + 5, {}, {}, clock=ended_epoch + 5)
    assert restorable_until(books, {at: record}, {at: 1}) == ended_epoch + grace
