"""Witnesses that lie to a real ledger, which draws six of twelve each epoch: they pass a cheat, and not an honest node."""

from __future__ import annotations

from collections.abc import Iterator
from math import comb

from dds.ledger.rules.standing import passes_in, standing_of
from dds.ledger.rules.witnesses import committee_of
from dds.wire.ledger import WitnessReport
from tests.attacks.rate import Rate
from tests.support.ledger.ledger_committee import bitmap, small_params
from tests.support.ledger.ledger_storage import Storage

WITNESSES, SEATS, QUORUM = 12, 6, 4


def seated(liars: int, least: int) -> float:
    """The chance that at least so many of them are drawn."""
    ways = sum(comb(liars, count) * comb(WITNESSES - liars, SEATS - count) for count in range(least, SEATS + 1))
    return ways / comb(WITNESSES, SEATS)


def rates(liars: int, trials: int) -> Iterator[Rate]:
    ledger = Storage(3, params=small_params(committee_max=SEATS), witnesses=WITNESSES)
    ledger.open(term=trials + 10)
    _, (cheat, victim, other) = ledger.store()
    epochs = range(ledger.epoch + 1, ledger.epoch + 1 + trials)
    for epoch in epochs:
        ledger.to_epoch(epoch)
        for witness in committee_of(ledger.state, epoch):
            passed = bitmap([cheat if witness < liars else victim, other])
            ledger.ok(ledger.nodes[witness], WitnessReport(epoch, passed, [], b"", b""))
    ledger.to_epoch(epochs.stop + 1)

    def paid(number: int) -> list[bool]:
        return [passes_in(standing_of(ledger.state, number), epoch, epoch + 1)[0] > 0 for epoch in epochs]

    assert all(paid(other))
    who = f"{liars} of {WITNESSES} witnesses"
    yield Rate(f"{who} pass a node that has nothing", paid(cheat), seated(liars, QUORUM))
    yield Rate(f"{who} deny an honest node", [not each for each in paid(victim)], seated(liars, SEATS - QUORUM + 1))
