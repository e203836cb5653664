"""A ledger's history, epoch by epoch: its blocks must give the roots and events that they give in dds 0.4."""

from __future__ import annotations

import hashlib
from random import Random

from dds.ledger.rules.witnesses import beacon_commitment
from dds.ledger.tree import BucketTree
from dds.primitives.hashing import sha256
from dds.wire.codec import encode
from dds.wire.ledger import AddReceipts, Loss, LossFound, Redraw, ReportLoss, RetireNode, SetAsk
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import SLOT, Storage

EPOCHS = 45
PAUSE = {20: 3, 31: 9}  # epochs that go by without a block, from that one on
ROOTS = "0f557fcf7f1109d0473a843ee2670ea8b0c5cb487fe32f0cbf6c8d6b569360ca"
EVENTS = "2a9aa214c6cb1a7acde330ca7ed04630dd5959b50a38f653fed0ee8e33a34f01"


def test_a_history_gives_the_roots_and_events_that_it_gave(rules_11) -> None:
    """Verdicts, misses, withheld secrets, losses, redraws, asks, demand and two pauses."""
    rng, roots, events = Random(5), hashlib.sha256(), hashlib.sha256()
    params = small_params(down_epochs=5, vetted_epochs=6, vetted_audits=5, reservation_epochs=60, gone_epochs=720)
    ledger = Storage(12, params=params)
    ledger.open(term=60)
    stored = [b"%d" % number for number in range(6)]
    for name in stored:
        ledger.store(name)
    while ledger.epoch < EPOCHS:
        epoch = ledger.epoch
        up = [number for number in ledger.storing if rng.random() > 0.15 and number != 6 + epoch // 20]
        lost = stored[rng.randrange(len(stored))]
        held = ledger.segment(lost).assignments[0]
        losses = [LossFound(held.node, sha256(lost), 0)] if held.state == 1 and epoch % 9 == 4 else []
        for place, witness in enumerate(ledger.seated(epoch)):
            secret = sha256(b"%d %d" % (epoch, witness))
            ledger.report(witness, epoch, up, losses=losses, commit=beacon_commitment(ledger.nodes[witness].public, secret))
            if place != epoch % 5:
                ledger.report(witness, epoch, reveal=sha256(b"%d %d" % (epoch - 2, witness)))
        _change(ledger, rng, stored)
        before = len(ledger.events)
        ledger.to_epoch(epoch + PAUSE.get(epoch, 1), stepping=False)
        tree = BucketTree()
        tree.update(ledger.base)
        roots.update(tree.root)
        events.update(b"".join(encode(event) for event in ledger.events[before:]))
    ledger.assert_sound()
    named = {event.name for event in ledger.events}
    assert {"withheld", "slash-bond", "price", "redrawn", "slash-share"} <= named
    assert (roots.hexdigest(), events.hexdigest()) == (ROOTS, EVENTS)


def _change(ledger: Storage, rng: Random, stored: list[bytes]) -> None:
    """What publishers and nodes do between two epochs; what is refused changes nothing."""
    name = stored[rng.randrange(len(stored))]
    segment = ledger.segment(name)
    number = rng.choice(ledger.storing)
    match ledger.epoch % 4:
        case 0:
            ledger.send(ledger.nodes[number], SetAsk(number, rng.randrange(800, 1_300), 1 << 40, 10_000))
        case 1:
            ledger.send(ledger.anna, Redraw(sha256(name), [0]))
            if ledger.segment(name).assignments[0].state == 0:
                ledger.send(ledger.anna, AddReceipts(sha256(name), [ledger.late_receipt(0, name)]))
        case 2:
            ledger.reserve(count=2, size=SLOT << rng.randrange(6))
        case 3:
            holder = segment.assignments[1]
            if holder.node >= 0:
                ledger.send(ledger.nodes[holder.node], ReportLoss([Loss(sha256(name), 1)]))
    if ledger.epoch == 30:
        ledger.send(ledger.nodes[ledger.storing[-1]], RetireNode(ledger.storing[-1]))
