"""Repair while the witnesses have no quorum, and the claims afterwards, by the decisions of protocol/repair/outage.py."""

from __future__ import annotations

from dds.ledger.outages import OUTAGE_EPOCHS
from dds.ledger.records import SEGMENTS, STANDINGS, VERDICTS, Standing, number_key
from dds.primitives.ids import SegmentID
from dds.protocol.neighbours import row_of
from dds.protocol.provisional_shares import settling
from dds.protocol.repair.outage import due_indices
from dds.protocol.repair.policy import VERDICT_EPOCHS
from dds.wire.ledger import ClaimShare, Loss
from harness.sim.decade.disks import has_room
from harness.sim.decade.network import Host, Network, Stored
from harness.sim.decade.scenario import DAY_EPOCHS


class OutageRepairs:
    def __init__(self, network: Network) -> None:
        self._network = network
        self._silent: dict[int, int] = {}  # epochs, by node number
        self._running: dict[tuple[SegmentID, int], int] = {}  # by segment and index: the epoch in which it is rebuilt

    def step(self) -> None:
        network, verdicts = self._network, self._network.ledger.find(VERDICTS)
        if verdicts is not None and network.epoch - verdicts.last_epoch >= OUTAGE_EPOCHS + VERDICT_EPOCHS:
            self._silent = {each: self._silent.get(each, -1) + 1 for each, host in network.hosts.items() if not host.is_online}
            for stored in network.stored.values():
                self._repair(stored)
            return
        self._silent, self._running = {}, {}
        for stored in (each for each in network.stored.values() if each.provisional):
            stored.provisional = [
                each for each in stored.provisional if each in stored.shares and not self._settle(stored, *each)
            ]

    def _repair(self, stored: Stored) -> None:
        network, scenario, there = self._network, self._network.scenario, stored.indices(online=True)
        if (
            len(there) < stored.k
            or (row := row_of(stored.segment_id, network.ledger.find(SEGMENTS, stored.segment_id))) is None
        ):
            return
        missing, holders = (
            sorted(due_indices(row, self._silent, network.ledger.params) - there),
            {host for host, _ in stored.shares},
        )
        others = (host for host in network.hosts.values() if host.is_online and host not in holders)
        free = (host for host in others if has_room(network, host, stored.share_bytes))
        for index, host in zip(missing, free, strict=False):
            days = scenario.conditions.repair_days(scenario.geometry, len(missing)) if scenario.link_bytes_per_s else 0
            if self._running.setdefault((stored.segment_id, index), network.epoch + round(days * DAY_EPOCHS)) <= network.epoch:
                del self._running[stored.segment_id, index]
                stored.shares[host, index] = None
                stored.provisional.append((host, index))
                network.counts["shares repaired without a quorum"] += 1

    def _settle(self, stored: Stored, host: Host, index: int) -> bool:
        """Whether the share is no longer provisional."""
        network, ledger = self._network, self._network.ledger
        if not host.is_online:
            return False
        if (entry := ledger.find(SEGMENTS, stored.segment_id)) is None or not entry.sponsors:
            return True
        standing = ledger.find(STANDINGS, number_key(entry.assignments[index].node)) or Standing()
        step = settling(entry, index, host.number, standing, ledger.find(VERDICTS), ledger.epoch, ledger.params)
        claim = ClaimShare(Loss(stored.segment_id, index), stored.root)
        return step.is_over or (step.may_claim and network.send(host.key, claim).ok)
