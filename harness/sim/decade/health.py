"""The invariants of the decade simulation, checked against the data on the nodes' disks.

A funded segment is lost when fewer than k of its shares are on living nodes. It is findable while k of the holders that the
ledger names are online and have their share. For a segment that the ledger does not have, the holders named by its manifest
count instead. Provisional shares count too. The DHT is not simulated and not relied on.
Outages may make a segment unfindable, but not for long. Nor may a
segment wait long for a repair that is due: surviving that would be luck. No segment may come within
`MARGIN_SHARES` of being lost. The last two hold only for a network with nodes to spare.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from dds.ledger.records import SEGMENTS, Holding
from dds.primitives.ids import SegmentID
from dds.protocol.repair.policy import levels
from harness.sim.decade.network import Network, Stored
from harness.sim.decade.publishers import CUSTOMER
from harness.sim.decade.scenario import DAY_EPOCHS, WEEK_EPOCHS
from harness.sim.upload_run import Violation

UNFINDABLE_EPOCHS_MAX: Final = DAY_EPOCHS
MARGIN_SHARES: Final = 2
DUE_EPOCHS_MAX: Final = 2 * WEEK_EPOCHS


class Shape(NamedTuple):
    k: int
    m: int
    is_room: bool

    def __str__(self) -> str:
        return f"{'rooms of ' if self.is_room else ''}{self.k}+{self.m}"


@dataclass(frozen=True, slots=True)
class Sample:
    """One point of the plot. Money in base units."""

    epoch: int
    spare_min: int  # shares beyond k on living nodes, for the worst funded segment since the last sample
    spare_mean: float
    price: int
    gain_min: int  # the lowest gain of any operator
    gain_median: int
    budgeted: int  # the remaining funds of the absent owners
    endowment: int


class Health:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.unfindable_epochs_max = self.due_epochs_max = 0
        self.spare_mean = 0.0
        self.fewest: dict[Shape, int] = {}  # the fewest shares that any funded segment ever had
        self._spare_min: int | None = None
        self._unfindable: dict[SegmentID, int] = {}  # since when
        self._due: dict[SegmentID, int] = {}  # since when
        self._online = 0

    def check(self) -> None:
        """Once an epoch, before repairs.

        Raises:
            Violation: a funded segment is lost, or has been unfindable or unrepaired for too long.
        """
        network = self.network
        went_offline, self._online = self._online & ~network.online, network.online
        if went_offline or self._unfindable or network.epoch % DAY_EPOCHS == 0:
            self.check_all()

    def check_all(self) -> None:
        funded = [each for each in self.network.stored.values() if self.network.epoch < each.funded_until]
        self._check_shares(funded)
        self._check_findable(funded)

    def _check_shares(self, funded: list[Stored]) -> None:
        epoch, scenario, due = self.network.epoch, self.network.scenario, {}
        counts = [len(each.indices()) for each in funded]
        if spare := [count - each.k for each, count in zip(funded, counts, strict=True)]:
            self._spare_min = min(spare if self._spare_min is None else [self._spare_min, *spare])
            self.spare_mean = sum(spare) / len(spare)
        for each, count in zip(funded, counts, strict=True):
            shape = Shape(each.k, each.m, each.room is not None)
            self.fewest[shape] = min(count, self.fewest.get(shape, count))
            if count < each.k:
                raise Violation(f"a segment funded by the {each.publisher} is lost: {count} of its shares are left")
            if count <= each.k + MARGIN_SHARES and scenario.has_spares:
                raise Violation(f"a segment of the {each.publisher} is close to its limit: {count} shares are left ({shape})")
            if count <= levels(each.k, each.m).due and self.network.ledger.find(SEGMENTS, each.segment_id) is not None:
                since = due[each.segment_id] = self._due.get(each.segment_id, epoch)
                self.due_epochs_max = max(self.due_epochs_max, epoch - since)
                if epoch - since > DUE_EPOCHS_MAX and scenario.has_spares:
                    raise Violation(f"a segment funded by the {each.publisher} was not repaired for two weeks: {count} shares")
        self._due = due

    def _check_findable(self, funded: list[Stored]) -> None:
        epoch = self.network.epoch
        found = {each.segment_id: count for each in funded if (count := self._findable(each)) < each.k}
        self._unfindable = {each: self._unfindable.get(each, epoch) for each in found}
        for segment_id, since in self._unfindable.items():
            self.unfindable_epochs_max = max(self.unfindable_epochs_max, epoch + 1 - since)
            if epoch - since >= UNFINDABLE_EPOCHS_MAX:
                publisher = self.network.stored[segment_id].publisher
                raise Violation(f"a segment funded by the {publisher} was unfindable for a day: {found[segment_id]} holders")

    def take_spare_min(self) -> int:
        """The minimum since the last call."""
        found, self._spare_min = self._spare_min, None
        return found or 0

    def _findable(self, stored: Stored) -> int:
        segment, hosts = self.network.ledger.find(SEGMENTS, stored.segment_id), self.network.hosts
        named = stored.first_holders
        if (segment is None or not segment.sponsors) and stored.publisher != CUSTOMER:
            raise Violation(f"the ledger has ended a segment that the {stored.publisher} still funds")
        if segment is not None:
            named = [(hosts[each.node], at) for at, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE]
        return len(
            {index for host, index in (*named, *stored.provisional) if host.is_online and (host, index) in stored.shares}
        )
