"""New content cannot take the last of a node's capacity: repairs and upkeep need it."""

from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from tests.support.ledger.ledger_storage import SLOT, Storage
from tests.unit.ledger.test_ledger_payments import code, put

SIZE = 2 * SLOT  # of an index
CAPACITY = 400 * SIZE


def how_many(ledger, purchase):
    count = 0
    while (refusal := code(ledger, purchase)) == "":
        count += 1
    assert refusal == "not-enough-nodes"
    return count


def nearly_full(storers, free):
    """Open reservations hold all but `free` indices of every node."""
    ledger = Storage(storers)
    ledger.open()
    for number in ledger.storing:
        node = ledger.node(number)
        ledger.ok(ledger.operators[number], wire.SetAsk(number, node.ask_price, CAPACITY, node.term_epochs_max))
    for size in (CAPACITY // 16,) * 15 + (CAPACITY // 16 - free * SIZE,):
        assert code(ledger, wire.Reserve(ledger.contract_id(), 1, storers, 1, size)) == ""
    return ledger


def test_content_leaves_room_for_repacks_and_those_for_upkeep():
    ledger = nearly_full(3, free=10)
    shape = ledger.contract_id(), 1, 3, 1, SIZE
    assert code(ledger, wire.Reserve(ledger.contract_id(), 7, 3, 1, SIZE)) == "not-enough-nodes"
    purchases = wire.Reserve(*shape), wire.ReserveUpkeep(*shape, is_repack=True), wire.ReserveUpkeep(*shape, is_repack=False)
    assert [how_many(ledger, each) for each in purchases] == [6, 2, 2]


def test_the_repair_of_an_endangered_segment_may_take_all():
    ledger = nearly_full(4, free=5)
    put(ledger)  # 2 + 1, so one loss endangers it
    assert code(ledger, wire.ReserveUpkeep(ledger.contract_id(), 1, 4, 1, 4 * SIZE, is_repack=False)) == ""
    ledger.ok(ledger.nodes[ledger.segment().assignments[0].node], wire.ReportLoss([wire.Loss(sha256(b"one"), 0)]))
    ledger.ok(ledger.bert, wire.Redraw(sha256(b"one"), [0]))
    assert ledger.node(ledger.segment().assignments[0].node).promised_bytes == CAPACITY
