"""How often cheating is seen, beside what the formula says (the baseline); and what an honest node loses among faults.

Stores, provers and witnesses' rounds are the product's, in one process; beacons and faults come from a seed.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from random import Random
from unittest.mock import patch

from benchmarks.rows import Row
from dds.node.audit.auditor import ATTEMPTS_MAX, prove
from dds.node.audit.scanning import Scan
from dds.primitives.errors import DDSError
from dds.primitives.units import GIB, LEAF_BYTES
from dds.proofs.audit import Outcome, verify
from dds.proofs.challenge import SegmentFacts, audit_seed, drawn_leaves, target_of
from dds.proofs.fold import Fold
from dds.proofs.scan import is_opened
from dds.protocol.audit_round import (
    Accuse,
    AuditRound,
    Close,
    Derive,
    Derived,
    Held,
    Keep,
    LookAgain,
    LookedAgain,
    MessageCame,
    Recheck,
    Refuse,
)
from dds.storage.fragment_store import FragmentStore, StoreConfig
from dds.wire.codec import encode
from dds.wire.scan import OPENED_LEAVES, ScanMessage
from dds.wire.segment import ENCODING_TAG
from dds.wire.signed import sign
from tests.audit_kit import BEACON, EPOCH, HOLDER, NETWORK, answer, runs_of
from tests.scan_kit import ANSWER, ASKED, holding, scanned, tell, watching
from tests.store_kit import segment_of

TRIALS = 300
NODE_EPOCHS = 100_000
WITNESSES, QUORUM = 3, 2
LOST, RESTARTED, SLOW = 0.03, 0.01, 0.05  # of messages, each way; of a witness, before a message; of a node's epochs


def dropping(store: FragmentStore, rng: Random) -> Iterator[Row]:
    """A node with a hundred sealed fragments of one leaf each deletes their files."""
    segments = {}
    for name in range(10):
        share = [rng.randbytes(LEAF_BYTES) for _ in range(10)]
        encoding = segment_of(share, name=str(name))
        store.commit(bytes(16), b"owner", encoding, sign(HOLDER, ENCODING_TAG, NETWORK, encoding.encode()), 0, share)
        segments[encoding.segment_id] = SegmentFacts(encoding.root(), runs_of(encoding), 0)
        for root in store.unsealed(encoding.segment_id, encoding.root()):
            store.seal(root, HOLDER.public)
    leaves = [target_of(facts.stripes, name, 0, leaf, 0) for name, facts in segments.items() for leaf in range(10)]
    whole = replace(ASKED, segments=segments, scan=tuple((name, 0, 0) for name in sorted(segments)))
    files = sorted(store.home.frags.glob("*/*"))

    def passes_audit() -> bool:
        drawn = drawn_leaves(audit_seed(rng.randbytes(32), HOLDER.public, bytes(32)), len(leaves), 20)
        asked = replace(whole, targets=tuple(sorted(leaves[at] for at in drawn)))
        return verify(answer(prove(store, asked)), asked).passed == set(asked.targets)

    def passes_scan(scan: Scan) -> bool:
        draw = rng.randbytes(32)
        with suppress(DDSError):
            return is_opened(whole, scan.root(), draw, scan.open(draw))
        return False

    assert passes_audit() and passes_scan(scanned(store, whole))
    for percent in (1, 10, 100):
        for file in files[:percent]:
            file.unlink(missing_ok=True)
        scan, kept = Scan(store, whole), 1 - percent / 100
        for number in range(len(leaves)):
            with suppress(DDSError):
                scan.read(number)
        yield _seen(f"{percent} % deleted: seen by one audit", [passes_audit() for _ in range(TRIALS)], kept**20)
        passed = [passes_scan(scan) for _ in range(TRIALS)]
        yield _seen(f"{percent} % of the seals lacking: seen by one witness", passed, kept**OPENED_LEAVES)


def rotting(rng: Random) -> Row:
    def passes() -> bool:
        data, fold = bytearray(rng.randbytes(100_000)), Fold(rng.randbytes(32))
        fold.add(0, bytes(data))
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        fold.add(0, bytes(data))
        return not any(fold.digest())  # the XOR of the true fold and the rotten one

    return _seen("one bit wrong: seen by a fold", [passes() for _ in range(TRIALS)], 2**-62)


def _seen(name: str, passed: list[bool], chance: float) -> Row:
    return Row(name, 100 * passed.count(False) / len(passed), "%", 100 * (1 - chance))


class _Witness:
    """A round, and what it has on its disk."""

    def __init__(self) -> None:
        self.kept: Keep | None = None
        self.against = 0  # refusals, accusations and votes for a loss
        self.restart()

    def restart(self) -> None:
        self.round = AuditRound(EPOCH, BEACON, {HOLDER.public: ASKED.number})
        if self.kept:
            self.round.restore(self.kept.number, self.kept.asked, self.kept.proven)

    def step(self, event: object) -> None:
        for effect in self.round.step(event):
            match effect:
                case Derive():
                    self.step(Derived(HOLDER.public, ASKED))
                case Recheck():  # a slow disk answers too late
                    self.step(LookedAgain(HOLDER.public, ((effect.targets[0], Held.OFFLINE),)))
                case Keep():
                    self.kept = effect
            self.against += isinstance(effect, Refuse | Accuse) + len(getattr(effect, "losses", ()))

    def hears(self, came: MessageCame, rng: Random) -> bool:
        if rng.random() < RESTARTED:
            self.restart()
        if rng.random() < LOST:
            return False
        self.step(came)
        return rng.random() >= LOST


def honest(directory: Path, rng: Random) -> Iterator[Row]:
    """The same challenge each time, so that its proofs are checked once. A slow node has time for one attempt, at the end."""
    with holding(directory) as store:
        scan = scanned(store)
        openings = scan.open(tell(watching(), scan.root(), [])[0].reply.draw)
    scans = [
        MessageCame(1, HOLDER.public, encode(ScanMessage(1, EPOCH, scan.root(), each)), b"secret") for each in ([], openings)
    ]
    judged, opened = verify(ANSWER, ASKED), cache(lambda root, draw: is_opened(ASKED, root, draw, openings))
    against = unpaid = 0
    with patch.multiple("dds.protocol.audit_round", verify=lambda *_: judged, is_opened=lambda *given: opened(*given[1:3])):
        for _ in range(NODE_EPOCHS):
            is_slow, passes = rng.random() < SLOW, 0
            for witness in (_Witness() for _ in range(WITNESSES)):
                if is_slow:
                    witness.step(LookAgain())
                for talk in rng.sample([[MessageCame(1, HOLDER.public, ANSWER)], scans], 2):
                    any(all(witness.hears(came, rng) for came in talk) for _ in range(1 if is_slow else ATTEMPTS_MAX))
                witness.step(Close())
                passes += witness.round.outcome(HOLDER.public) is Outcome.PASS
                against += witness.against
            unpaid += passes < QUORUM
    yield Row(f"{NODE_EPOCHS:,} honest node-epochs: words against the node", against, "")
    yield Row(f"{NODE_EPOCHS:,} honest node-epochs: not paid", unpaid, "")


def run() -> Iterator[Row]:
    rng = Random(1)
    with tempfile.TemporaryDirectory() as directory, patch("dds.node.audit.auditor._log.disabled", True):
        with FragmentStore(Path(directory) / "store", StoreConfig(GIB, packed_bytes_max=1)) as store:
            yield from dropping(store, rng)
        yield rotting(rng)
        yield from honest(Path(directory) / "honest", rng)
