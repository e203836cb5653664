"""What an honest node loses among faults: its own schedule of attempts before three witnesses' rounds, in epochs of an hour."""

from __future__ import annotations

from functools import cache
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

from dds.ledger.params import HOUR_MS
from dds.node.audit.auditor import SPREAD_PART, pause_after
from dds.node.audit.audits import SEND_TIMEOUT_S
from dds.node.audit.witness import GRACE_PART, LOOK_AGAIN_PART
from dds.proofs.audit import Outcome, verify
from dds.proofs.scan import is_opened
from dds.protocol.audit_round import (
    Accuse,
    AuditRound,
    Close,
    Derive,
    Derived,
    Keep,
    LeafOutcome,
    MessageReceived,
    Recheck,
    RecheckDue,
    Rechecked,
    Refuse,
)
from dds.wire.codec import encode
from dds.wire.scan import ScanMessage
from tests.support.network.audit_kit import BEACON, EPOCH, HOLDER
from tests.support.network.scan_kit import ANSWER, ASKED, holding, scanned, tell, watching

WITNESSES, QUORUM = 3, 2
LOST, RESTARTED, SLOW = 0.03, 0.01, 0.05  # of messages, each way; of a witness, before a message; of a node's epochs
TIMEOUT_PART = SEND_TIMEOUT_S * 1000 / HOUR_MS  # what a lost message takes


class _Witness:
    """A round, and what it has on its disk."""

    def __init__(self) -> None:
        self.kept: Keep | None = None
        self.against = 0  # refusals, accusations and votes for a loss
        self.restart()

    def restart(self) -> None:
        self.round = AuditRound(EPOCH, BEACON, {HOLDER.public: ASKED.number})
        self.knows = False
        if self.kept:
            self.round.restore(self.kept.number, self.kept.asked, self.kept.proven)

    def step(self, event: object) -> None:
        for effect in self.round.step(event):
            match effect:
                case Derive():
                    self.knows = True
                    self.step(Derived(HOLDER.public, ASKED))
                case Recheck():  # a slow disk answers too late
                    self.step(Rechecked(HOLDER.public, ((effect.targets[0], LeafOutcome.OFFLINE),)))
                case Keep():
                    self.kept = effect
            self.against += isinstance(effect, Refuse | Accuse) + len(getattr(effect, "losses", ()))

    def hears(self, came: MessageReceived, now: float, rng: Random) -> bool:
        if rng.random() < RESTARTED:
            self.restart()
        if rng.random() < LOST or (now >= 1 and not self.knows):  # a past epoch's challenge cannot be derived
            return False
        self.step(came)
        return rng.random() >= LOST

    def is_told(self, talk: list[MessageReceived], now: float, rng: Random, *, again: bool) -> None:
        for attempt in count():
            if now >= 1 + GRACE_PART or all(self.hears(came, now, rng) for came in talk):
                return
            pause = pause_after(attempt, now + TIMEOUT_PART)
            if pause is None or not again:
                return
            now += TIMEOUT_PART + pause


def losses(directory: Path, rng: Random, epochs: int, *, late_again: bool = True) -> tuple[int, int]:
    """Words against the node, and epochs unpaid. The same challenge each time, so that its proofs are checked once.

    A slow node is ready when witnesses have asked it in vain, up to the epoch's very end. `late_again`: it tries again then.
    """
    with holding(directory) as store:
        scan = scanned(store)
        openings = scan.open(tell(watching(), scan.root(), [])[0].reply.draw)
    scans = [
        MessageReceived(1, HOLDER.public, encode(ScanMessage(1, EPOCH, scan.root(), each)), b"secret")
        for each in ([], openings)
    ]
    judged, opened = verify(ANSWER, ASKED), cache(lambda root, draw: is_opened(ASKED, root, draw, openings))
    against = unpaid = 0
    with patch.multiple("dds.protocol.audit_round", verify=lambda *_: judged, is_opened=lambda *given: opened(*given[1:3])):
        for _ in range(epochs):
            is_slow, passes = rng.random() < SLOW, 0
            ready = rng.uniform(LOOK_AGAIN_PART, 1) if is_slow else rng.uniform(0, SPREAD_PART)
            for witness in (_Witness() for _ in range(WITNESSES)):
                if is_slow:
                    witness.step(RecheckDue())
                for talk in rng.sample([[MessageReceived(1, HOLDER.public, ANSWER)], scans], 2):
                    witness.is_told(talk, ready, rng, again=late_again or not is_slow)
                witness.step(Close())
                passes += witness.round.outcome(HOLDER.public) is Outcome.PASS
                against += witness.against
            unpaid += passes < QUORUM
    return against, unpaid
