"""Carries out the repairs that the product's checkers queue. They move no bytes, but may take the time for that."""

from __future__ import annotations

from dataclasses import dataclass

from dds.client.maintenance.repair.places import NO_NODES
from dds.ledger.awaited import awaited
from dds.ledger.records import SEGMENTS, receipt_contract
from dds.ledger_client.disks import PAGE_NODES_MAX
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.repair.assigned import Assigned
from dds.protocol.repair.checker import NO_TAKER, Checker
from dds.protocol.repair_room import awaits_node
from dds.protocol.space import Disk
from dds.wire.ledger import AddReceipts, HandOver, Redraw
from harness.sim.decade.disks import read_disks
from harness.sim.decade.network import Host, Network, Stored
from harness.sim.decade.scenario import DAY_EPOCHS
from harness.sim.repair import Checkers


@dataclass(frozen=True, slots=True)
class Answers:
    """What the holders of a segment answer a repairer."""

    shares: set[tuple[int, bytes]]

    @classmethod
    def of(cls, stored: Stored) -> Answers:
        return cls({(index, host.key.public) for host, index in stored.shares if host.is_online})

    def has(self, index: int, node: NodeID, /) -> bool:
        return (index, node) in self.shares


class Repairs:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.checkers = Checkers(network.ledger)
        self._running: dict[tuple[SegmentID, int], int] = {}  # by segment and index: the epoch in which it is rebuilt

    def step(self) -> None:
        network = self.network
        now_ms = network.epoch * network.ledger.params.epoch_ms
        self._complete()
        for number, checker in self.checkers.check(network.stored, now_ms).items():
            if (host := network.hosts[number]).is_online:
                self._work(host, checker, now_ms)
        self.checkers.hear()

    def _work(self, host: Host, checker: Checker, now_ms: int) -> None:
        network, disks = self.network, list[Disk]()  # a node reads them once an epoch, unless they are many
        repair = self._begin if network.scenario.link_bytes_per_s else self._repair
        while (task := checker.queue.take(now_ms)) is not None:
            entry, problem = network.ledger.find(SEGMENTS, task.segment_id), ""
            if entry is not None and checker.is_due(self.checkers.row(task.segment_id)):
                disks = disks or (read_disks(network) if network.ledger.chain.nodes <= PAGE_NODES_MAX else [])
                silent = {each.node for each in entry.assignments} & checker.absences.silent.keys()
                is_futile = disks and awaits_node(entry, disks) and not any(network.online >> each & 1 for each in silent)
                problem = NO_TAKER if is_futile else repair(host, network.stored[task.segment_id])
            checker.finish(task.segment_id, problem, now_ms)

    def _begin(self, _repairer: Host, stored: Stored) -> str:
        """Start the clock for as many missing shares as there are nodes to take them."""
        network, answers, known = self.network, Answers.of(stored), self.checkers.assigned(stored.segment_id)
        assert known is not None, "it is due"
        wanted = {*known.to_draw(answers), *known.to_hand_over(answers), *known.pending}
        free = network.online.bit_count() - sum(answers.has(*each) for each in known.active.items())
        days = network.scenario.conditions.repair_days(network.scenario.geometry, max(1, len(wanted)))
        for index in sorted(wanted, key=lambda index: ((stored.segment_id, index) not in self._running, index))[:free]:
            self._running.setdefault((stored.segment_id, index), network.epoch + round(days * DAY_EPOCHS))
        return ""

    def _complete(self) -> None:
        for segment_id, index in [each for each, epoch in self._running.items() if epoch <= self.network.epoch]:
            del self._running[segment_id, index]
            if (stored := self.network.stored.get(segment_id)) is not None and self.checkers.row(segment_id) is not None:
                for host in [host for host, _ in stored.shares if host.is_online][:1]:
                    self._repair(host, stored, index)

    def _repair(self, repairer: Host, stored: Stored, only: int | None = None) -> str:
        """Repair a segment, or `only` one index. Returns why it is still not healthy, or ""."""
        network, answers, known = self.network, Answers.of(stored), self.checkers.assigned(stored.segment_id)
        assert known is not None, "it is due"
        if len(stored.indices(online=True)) < stored.k:
            return "too few shares are online"
        for request, indices in ((Redraw, Assigned.to_draw), (HandOver, Assigned.to_hand_over)):
            wanted = sorted(index for index in indices(known, answers) if only in (None, index))
            while wanted and not (result := network.send(repairer.key, request(stored.segment_id, wanted))).ok:
                if result.code != NO_NODES:
                    return result.code
                wanted.pop()
            known = self.checkers.assigned(stored.segment_id) or known if wanted else known
        missing, waiting = known.missing(answers), awaited(known.entry)
        receipts = [
            network.receipt(stored, host, index, receipt_contract(known.entry.reservation, waiting[index].draw))
            for index in missing
            if index in known.pending and only in (None, index) and (host := network.hosts[waiting[index].node]).is_online
        ]
        if receipts:
            result = network.send(repairer.key, AddReceipts(stored.segment_id, receipts))
            if not result.ok:
                return result.code
            network.counts["shares repaired"] += len(receipts)
        return "" if len(receipts) == len(missing) else "some receivers are offline"
