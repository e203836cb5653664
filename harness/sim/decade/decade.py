"""Runs the scenario epoch by epoch, and reports whether the network kept its promises."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from statistics import median_low
from typing import Final

from dds.ledger.genesis import new_genesis
from dds.ledger.records import RENT, Rent
from dds.wire.ledger import Heartbeat
from harness.sim.decade import scenario as events
from harness.sim.decade.disks import disk_sizes, params_of, quote, scale_of
from harness.sim.decade.health import Health, Sample, Shape
from harness.sim.decade.network import Network
from harness.sim.decade.operators import Operators, first_hosts, genesis_entries
from harness.sim.decade.outages import OutageRepairs
from harness.sim.decade.publishers import Publishers, genesis_accounts
from harness.sim.decade.repair import Repairs
from harness.sim.decade.scenario import Scenario
from harness.sim.decade.shares import ShareKeeping
from harness.sim.ledger import Backup, Ledger
from harness.sim.upload_run import Violation

GAIN_YEARS_MIN: Final = 1.0  # a death forfeits 15 days of rent: in a shorter run only the median operator has to gain


@dataclass(frozen=True, slots=True)
class Report:
    """`broken` is empty if every promise held; otherwise the run ended in `epoch`. Money in base units."""

    scenario: Scenario
    seed: int
    broken: str
    epoch: int
    samples: tuple[Sample, ...]
    fewest: dict[Shape, int]  # the fewest shares that a funded segment ever had
    counts: Counter[str]
    refusals: Counter[str]
    unfindable_epochs_max: int
    due_epochs_max: int  # the longest wait for a repair
    unjudged_epochs: int  # without a quorum of witnesses, or undone by the restore
    gains: tuple[int, ...]  # by operator
    fines: tuple[int, ...]
    money: Counter[str]  # by the name of the events that moved it
    disk_bytes: tuple[int, ...] = ()  # by node, at full scale
    used_parts: tuple[float, ...] = ()  # of the usable space, at each sample


def play(seed: int, scenario: Scenario, on_sample: Callable[[Sample], None] = lambda _: None) -> Report:
    return Decade(seed, scenario, on_sample).run()


class Decade:
    def __init__(self, seed: int, scenario: Scenario, on_sample: Callable[[Sample], None]) -> None:
        self.seed, self.scenario, self._on_sample = seed, scenario, on_sample
        rng = Random(seed)  # noqa: S311 - replayable
        hosts = first_hosts(scenario, disk_sizes(scenario, rng) if scenario.is_filled else ())
        self._sizes = tuple(host.capacity_bytes * scale_of(scenario) for host in hosts)
        self._used_parts: list[float] = []
        accounts, operators, nodes = genesis_entries(hosts)
        entries = (*accounts, *genesis_accounts()), tuple(operators), tuple(nodes)
        self.ledger = Ledger(new_genesis(f"decade-{seed}", params_of(scenario), *entries))
        self.network = network = Network(scenario, self.ledger, rng)
        self.operators, self.publishers = Operators(network, hosts), Publishers(network)
        self.repairs, self.keeping, self.health = Repairs(network), ShareKeeping(network), Health(network)
        self._outages = OutageRepairs(network)
        self.samples: list[Sample] = []
        self._backup: Backup | None = None
        self._passed = 0  # a bit for each node that passed the last epoch's audit
        restored = scenario.epoch_of(events.LEDGER_RESTORED)
        self._events: list[tuple[int, Callable[[], object]]] = [
            (scenario.epoch_of(events.PUBLISHERS_GONE), self._publishers_go),
            (scenario.epoch_of(events.REGION_LOST), self.operators.lose_region),
            (scenario.epoch_of(events.WITNESSES_LOST), self.operators.lose_half_the_witnesses),
            (restored - events.BACKUP_AGE_EPOCHS, self._back_up),
            (restored - events.BACKUP_AGE_EPOCHS // 2, self.publishers.put_for_a_term),  # which the restore undoes
            (restored, self._restore),
            (restored + scenario.term_epochs * 3 // 4, self.publishers.register_lost),  # after grace and trash would have ended
        ]

    def run(self) -> Report:
        network, broken = self.network, ""
        try:
            self.publishers.open_contracts()
            for epoch in range(1, self.scenario.epochs + 1):
                self._step(epoch)
            self._settle()
        except Violation as violation:
            broken = str(violation)
        self._sample()
        clock = (self.ledger.find(RENT) or Rent()).clock
        return Report(
            self.scenario,
            self.seed,
            broken,
            network.epoch,
            tuple(self.samples),
            self.health.fewest,
            network.counts,
            network.refusals,
            self.health.unfindable_epochs_max,
            self.health.due_epochs_max,
            max(0, network.epoch - 2 - clock),  # the last two epochs are still open
            tuple(self.operators.gains()),
            tuple(self.operators.fines()),
            network.money,
            self._sizes,
            tuple(self._used_parts),
        )

    def _step(self, epoch: int) -> None:
        network = self.network
        network.epoch = epoch
        network.count_money(self.ledger.turn(epoch * self.ledger.params.epoch_ms))
        self.operators.step()
        for at, event in self._events:
            if at == epoch and not self.scenario.is_as_modelled:
                event()
        self.health.check()
        self._audit()
        self.repairs.step()
        self._outages.step()
        if epoch % events.DAY_EPOCHS == 0:
            self.keeping.check()
        if self.publishers.unstored:
            self.publishers.put_funded()
        rounds, rest = divmod(epoch, self.scenario.round_epochs)
        if not rest:
            self.publishers.fill()
            self.operators.follow_market()
            if rounds % 4 == 0:
                self.operators.collect_pay()
            self.health.check_all()
            self._sample()

    def _audit(self) -> None:
        """Witnesses report on the epoch before. A node passed if it was online: `ShareKeeping` checks its shares."""
        network, audited = self.network, self.ledger.audited()
        for key, report in self.ledger.reports(network.epoch - 1, network.witnesses, self._passed):
            network.send(key, report)
        self._passed = network.online & audited
        if self.ledger.is_heartbeat_time():
            for host in self.operators.living:
                if host.is_online and host.number >= 0 and self.ledger.is_heartbeat_due(host.number, audited):
                    network.send(host.key, Heartbeat())

    def _publishers_go(self) -> None:
        if self.publishers.unstored:
            raise Violation(f"{self.publishers.unstored} segments could not be stored")

    def _back_up(self) -> None:
        self._backup = self.ledger.backup()

    def _restore(self) -> None:
        assert self._backup is not None
        self.ledger.restore(self._backup)
        self.ledger.turn(self.network.epoch * self.ledger.params.epoch_ms)
        self.operators.report_rollback()
        self.keeping.notice_restore()
        self._passed = self.network.online
        self.health.check_all()

    def _settle(self) -> None:
        self.health.check_all()
        self.operators.collect_pay()
        if problems := self.ledger.problems():
            raise Violation(f"the ledger's sums: {problems[0]}")
        gains = self.operators.gains()
        if (min(gains) if self.scenario.years >= GAIN_YEARS_MIN else median_low(gains)) <= 0:
            raise Violation(f"{sum(gain <= 0 for gain in gains)} honest operators gained nothing")

    def _sample(self) -> None:
        gains, price = self.operators.gains(), self.ledger.chain.lane("ssn").price
        health = self.health.take_spare_min(), self.health.spare_mean
        sample = Sample(self.network.epoch, *health, price, min(gains), median_low(gains), *self.publishers.funds())
        self.samples.append(sample)
        if shown := quote(self.network):
            self._used_parts.append(shown.used_bytes / shown.usable_bytes)
        self._on_sample(sample)
