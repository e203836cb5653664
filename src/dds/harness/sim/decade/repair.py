"""Carries out the repairs that the product's checkers queue. A repair takes less than an epoch and moves no bytes."""

from __future__ import annotations

from dataclasses import dataclass

from dds.harness.sim.decade.network import Host, Network, Stored
from dds.harness.sim.repair import Checkers
from dds.ledger.awaited import awaited
from dds.ledger.records import receipt_contract
from dds.primitives.ids import NodeID
from dds.protocol.repair.assigned import Assigned
from dds.protocol.repair.checker import Checker
from dds.wire.ledger import AddReceipts, HandOver, Redraw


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

    def step(self) -> None:
        network = self.network
        now_ms = network.epoch * network.ledger.params.epoch_ms
        for number, checker in self.checkers.check(network.stored, now_ms).items():
            if (host := network.hosts[number]).is_online:
                self._work(host, checker, now_ms)
        self.checkers.hear()

    def _work(self, host: Host, checker: Checker, now_ms: int) -> None:
        while (entry := checker.queue.take(now_ms)) is not None:
            is_due = checker.is_due(self.checkers.row(entry.segment_id))
            checker.finish(
                entry.segment_id, self._repair(host, self.network.stored[entry.segment_id]) if is_due else "", now_ms
            )

    def _repair(self, repairer: Host, stored: Stored) -> str:
        """Repair a segment. Returns why it is still not healthy, or ""."""
        network, answers, known = self.network, Answers.of(stored), self.checkers.assigned(stored.segment_id)
        assert known is not None, "it is due"
        if len(stored.indices(online=True)) < stored.k:
            return "too few shares are online"
        for request, indices in ((Redraw, Assigned.to_draw), (HandOver, Assigned.to_hand_over)):
            if wanted := sorted(indices(known, answers)):
                result = network.send(repairer.key, request(stored.segment_id, wanted))
                if not result.ok:
                    return result.code
                known = self.checkers.assigned(stored.segment_id) or known
        missing, waiting = known.missing(answers), awaited(known.entry)
        receipts = [
            network.receipt(stored, host, index, receipt_contract(known.entry.reservation, waiting[index].draw))
            for index in missing
            if index in known.pending and (host := network.hosts[waiting[index].node]).is_online
        ]
        if receipts:
            result = network.send(repairer.key, AddReceipts(stored.segment_id, receipts))
            if not result.ok:
                return result.code
            network.counts["shares repaired"] += len(receipts)
        return "" if len(receipts) == len(missing) else "some receivers are offline"
