"""Runs the product's rollback protection (`protocol/rollback.py`) for simulated nodes, and registers lost segments again.

Heads are not simulated: every node notices a restore at once.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence

from dds.ledger.records import CONTRACTS, Segment, recovery_id
from dds.primitives.keys import SigningKey
from dds.protocol.rollback import Paid, Protection, Rollback
from dds.wire.ledger import RegisterHeld, SegmentEntry, StripeRun
from harness.sim.ledger import Ledger


class Guard:
    """The nodes' records of how long their shares were paid. The caller names each share, together with its node."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._rollback: Rollback | None = None
        self._paid: dict[Hashable, Paid] = {}

    def notice_restore(self, now_ms: int, shares: Iterable[Hashable]) -> None:
        """`shares` are all the shares now on disks."""
        for share in shares:
            self._paid.setdefault(share, Paid())
        self._rollback = Rollback(now_ms, "restored", None, self._ledger.epoch, self._ledger.epoch)

    def protects(self, share: Hashable, entry: Segment | None, *, is_assigned: bool) -> bool:
        """Record the ledger's current view (`Ledger.told`), and return whether the share must be kept regardless."""
        protection = Protection(self._rollback, 0, self._ledger.epoch, self._ledger.epoch, self._ledger.params)
        paid = self._paid[share] = protection.updated(self._paid.get(share), entry, is_assigned=is_assigned)
        return protection.covers(paid)

    def forget(self, share: Hashable) -> None:
        self._paid.pop(share, None)


def register_held(
    ledger: Ledger,
    contract: bytes,
    segment_id: bytes,
    root: bytes,
    stripes: Sequence[StripeRun],
    holders: Mapping[int, SigningKey],
) -> RegisterHeld:
    """Register for one term of the contract. `holders` is ordered by index."""
    found = ledger.find(CONTRACTS, contract)
    assert found is not None, "the publisher has opened it"
    name = recovery_id(ledger.chain.network, contract, ledger.epoch, segment_id, root)
    receipts = [ledger.receipt(holders[index], name, segment_id, root, stripes, index) for index in sorted(holders)]
    entry = SegmentEntry(name, segment_id, root, root, list(stripes), receipts)
    return RegisterHeld(contract, ledger.epoch, found.term_epochs, entry)
