"""Counts a node's traffic into its history, and against the monthly cap. Source: docs/manual/node.md, "Traffic"."""

from __future__ import annotations

from datetime import date
from typing import Final

from dds.node.context import NodeContext
from dds.primitives.units import human_bytes
from dds.protocol.node_history import Cap, NodeHistory, cap_reached, day_of, month_around, start_ms
from dds.protocol.traffic_reserve import are_free_reads_spent
from dds.protocol.verdict import STORE, Finding
from dds.storage.homes.home import NodeConfig

EFFECTS: Final = {
    Cap.NEW_DATA: "accepts no new data",
    Cap.READS: "accepts no new data and serves no readers",
    Cap.REPAIRS: "serves only audits, metadata and urgent repairs",
}


class Traffic:
    def __init__(self, node: NodeContext, history: NodeHistory) -> None:
        self._gates = node.bandwidth
        self._history = history
        self._free_bytes = 0  # read by strangers this month, as the history has it
        self._new_free_bytes = 0
        self._spent_day: date | None = None
        self._sent = self._received = 0  # of the gates' counts, what the history has
        self.cap_bytes = self._earlier_bytes = self._until_ms = 0

    @property
    def counted_bytes(self) -> int:
        """Since the start."""
        return self._gates.up.counted_bytes + self._gates.down.counted_bytes

    @property
    def used_bytes(self) -> int:
        """In this month."""
        return self._earlier_bytes + self.counted_bytes

    def reached(self) -> Cap:
        return cap_reached(self.used_bytes, self.cap_bytes)

    def can_spare(self, size_bytes: int) -> bool:
        """Whether work that nobody pays for may send this much: only within the first half of the cap."""
        return not self.cap_bytes or self.used_bytes + size_bytes <= self.cap_bytes // 2

    def count_free(self, size_bytes: int) -> None:
        self._new_free_bytes += size_bytes

    def refuses_strangers(self) -> bool:
        return are_free_reads_spent(self._free_bytes + self._new_free_bytes, self.cap_bytes)

    def note_spent_reserve(self, now_ms: int) -> None:
        self._spent_day = day_of(now_ms)

    def refuses_probes(self) -> bool:
        """Whether strangers have also used up today's reserve. Witnesses excuse that only if the node pauses its intake."""
        return self._spent_day is not None and self.refuses_strangers()

    def record(self, config: NodeConfig, now_ms: int) -> None:
        if self._spent_day != day_of(now_ms):
            self._spent_day = None
        self._history.add(now_ms, free_read_bytes=self._new_free_bytes)
        self._new_free_bytes = 0
        self._free_bytes = self._history.free_read_bytes(now_ms, config.traffic_reset_day)
        sent, received = self._gates.up.counted_bytes, self._gates.down.counted_bytes
        self._history.add(now_ms, sent_bytes=sent - self._sent, received_bytes=received - self._received)
        self._sent, self._received, self.cap_bytes = sent, received, config.monthly_traffic_bytes
        self._earlier_bytes = self._history.traffic_bytes(now_ms, config.traffic_reset_day) - self.counted_bytes
        self._until_ms = start_ms(month_around(day_of(now_ms), config.traffic_reset_day)[1])

    def findings(self) -> list[Finding]:
        todo = "to raise it: dds node set --traffic SIZE"
        if not (reached := self.reached()):
            found = (
                f"free reads have used their half of the monthly traffic cap, and are refused until {day_of(self._until_ms)}"
            )
            spent = Finding("free-reads-spent", found, todo, STORE, is_problem=False, until_ms=self._until_ms)
            return [spent] if self.refuses_strangers() else []
        used = f"{reached} % of the monthly traffic cap of {human_bytes(self.cap_bytes)} is used"
        found = f"{used}, so the node {EFFECTS[reached]} until {day_of(self._until_ms)}"
        if reached == Cap.NEW_DATA:
            return [Finding("traffic-low", found, todo, STORE, is_problem=False, until_ms=self._until_ms)]
        return [Finding("traffic-cap", found, todo, STORE, until_ms=self._until_ms)]
