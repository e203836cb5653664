"""What nodes do about shares that the ledger does not assign to them: reclaim them, or garbage-collect them.

The product decides what may be deleted (`protocol/garbage_collection.py`, `protocol/rollback.py`). Nodes check once a day.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.ledger.records import NODES, SEGMENTS, STANDINGS, Holding, Segment, number_key
from dds.primitives.ids import SegmentID
from dds.protocol.garbage_collection import Fate, Holder, Noted, asked_about, fate_of, may_go
from dds.wire.ledger import Loss, TakeUp
from harness.sim.decade.network import Host, Network, Stored
from harness.sim.decade.scenario import WEEK_EPOCHS
from harness.sim.rollback import Guard
from harness.sim.upload_run import Violation

TRASH_EPOCHS: Final = WEEK_EPOCHS  # the default of `trash_window_s`


@dataclass(slots=True)
class Unassigned:
    """The epochs since which a share has been unassigned."""

    since: int
    ended: int | None = None
    trashed: int | None = None


class ShareKeeping:
    def __init__(self, network: Network) -> None:
        self.network, self.guard = network, Guard(network.ledger)
        self._unassigned: dict[tuple[SegmentID, Host, int], Unassigned] = {}
        self._settled: dict[SegmentID, Segment] = {}  # entries under which every share of the segment was assigned

    def notice_restore(self) -> None:
        network = self.network
        shares = [(stored.segment_id, *share) for stored in network.stored.values() for share in stored.shares]
        self.guard.notice_restore(network.epoch * network.ledger.params.epoch_ms, shares)

    def check(self) -> None:
        """
        Raises:
            Violation: a living node lacks a share that the ledger pays it for.
        """
        for stored in list(self.network.stored.values()):
            entry = self.network.ledger.find(SEGMENTS, stored.segment_id)
            if entry is None or self._settled.get(stored.segment_id) is not entry:
                self._check_segment(stored, entry)
            if not stored.shares and stored.funded_until <= self.network.epoch:
                del self.network.stored[stored.segment_id]

    def _check_segment(self, stored: Stored, entry: Segment | None) -> None:
        network, told = self.network, self.network.ledger.told(stored.segment_id)
        paid = () if entry is None or not entry.sponsors else entry.assignments
        assigned = {(network.hosts[each.node], index) for index, each in enumerate(paid) if each.state == Holding.ACTIVE}
        if any(not host.is_dead for host, _ in assigned - stored.shares.keys()):
            raise Violation("a node has deleted a share that the ledger pays it for")
        for host, index in list(stored.shares):
            name, is_assigned = (stored.segment_id, host, index), (host, index) in assigned
            is_protected = self.guard.protects(name, told, is_assigned=is_assigned)
            if is_assigned or is_protected:
                self._unassigned.pop(name, None)
            if not is_assigned and host.is_online and not self._take_up(stored, told, host, index) and not is_protected:
                self._collect(stored, told, host, index)
        if entry is not None and assigned >= stored.shares.keys():
            self._settled[stored.segment_id] = entry

    def _take_up(self, stored: Stored, entry: Segment | None, host: Host, index: int) -> bool:
        if entry is None or not entry.sponsors or entry.assignments[index].state == Holding.ACTIVE:
            return False
        is_its = any((lost.index, lost.node) == (index, host.number) for lost in entry.lost)
        is_taken = is_its and self.network.send(host.key, TakeUp([Loss(stored.segment_id, index)])).ok
        self.network.counts["shares taken up again"] += is_taken
        return is_taken

    def _collect(self, stored: Stored, entry: Segment | None, host: Host, index: int) -> None:
        ledger, epoch, name = self.network.ledger, self.network.epoch, (stored.segment_id, host, index)
        share = entry, stored.segment_id, index, host.number
        keys = {number: number_key(number) for number in asked_about(*share)}
        holders = {number: Holder(ledger.find(NODES, key), ledger.find(STANDINGS, key)) for number, key in keys.items()}
        fate = fate_of(*share, epoch, ledger.params, holders)
        state = self._unassigned.setdefault(name, Unassigned(epoch))
        state.ended = (state.ended or epoch) if fate == Fate.ENDED else None
        goes = may_go(fate, Noted(state.since, epoch - (state.ended or epoch)), epoch, ledger.params, is_short=False)
        state.trashed = (state.trashed or epoch) if goes else None
        if state.trashed is not None and epoch >= state.trashed + TRASH_EPOCHS:
            del stored.shares[host, index], self._unassigned[name]
            self.guard.forget(name)
            self.network.counts["shares deleted"] += 1
