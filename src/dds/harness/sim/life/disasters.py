"""The large events of a simulated life: prices move, a publisher vanishes, and one disaster strikes.

The disaster is the loss of half the witnesses, the loss of a region with its disks, or a restore of the ledger from a backup.
While the network recovers from it, `Weather` begins no new fault.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Final, Protocol

from dds.harness.sim.life.envelope import DAY_EPOCHS, EPOCH_S, HOUR_S
from dds.harness.sim.life.keeping import Keepers
from dds.harness.sim.life.publishing import Publisher
from dds.harness.sim.life.weather import Weather
from dds.harness.sim.life.world import Steps, World
from dds.ledger.records import SEGMENTS, Holding
from dds.wire.ledger import ReportRollback

PRICES_CHANCE: Final = 0.5  # of all lives
PUBLISHER_CHANCE: Final = 0.5
EARLY_BACKUP_CHANCE: Final = 0.5  # of restores: they undo the first puts
RECOVERY_EPOCHS: Final = 12  # after a disaster, until other faults begin again


class FollowsLedger(Protocol):
    """A checker whose notes mirror the ledger's state."""

    def back_up(self) -> Callable[[], None]:
        """Returns what puts the notes back to how they are now."""


class Disasters:
    """`done` counts those that happened."""

    def __init__(self, weather: Weather, keepers: Keepers, followers: Sequence[FollowsLedger], done: Counter[str]) -> None:
        self.world: World = weather.world
        self.weather, self.keepers, self.followers, self.done = weather, keepers, followers, done

    def begin(self, rng: Random, publishers: Sequence[Publisher]) -> None:
        world = self.world
        if rng.random() < PRICES_CHANCE:
            world.spawn(self._move_prices(rng))
        if rng.random() < PUBLISHER_CHANCE:
            world.spawn(self._lose_publisher(rng, rng.choice(publishers)))
        world.spawn(rng.choice((self._lose_witnesses, self._lose_region, self._restore_ledger))(rng))

    def _some_time(self, rng: Random, least: float = 0.1, most: float = 0.7) -> float:
        """Seconds: between these parts of the time with faults."""
        return rng.uniform(least, most) * self.world.envelope.epochs * EPOCH_S

    def _tell(self, name: str, text: str) -> None:
        self.done[name] += 1
        self.world.changes += 1
        self.world.tell(text)

    def _move_prices(self, rng: Random) -> Steps:
        first, factor = self.world.ask_price, self.world.envelope.price_factor
        for ask in rng.sample((first * factor, first // factor), 2):
            yield self._some_time(rng, 0.1, 0.45)
            self.world.ask_price = ask
            self._tell("price moves", f"nodes ask {ask / first:g} times the first price")

    def _lose_publisher(self, rng: Random, publisher: Publisher) -> Steps:
        yield self._some_time(rng)
        self.world.gone_publishers.add(publisher.key.public)
        self._tell("publishers gone", f"{publisher.name} is gone for good")

    def _lose_witnesses(self, rng: Random) -> Steps:
        witnesses = self.weather.witnesses
        yield self._some_time(rng)
        lost = sorted(rng.sample(sorted(witnesses.keys), len(witnesses.keys) // 2))
        self.world.excused.update(lost)
        witnesses.keys = {number: key for number, key in witnesses.keys.items() if number not in lost}
        self.weather.hold_off(RECOVERY_EPOCHS)
        self._tell("witness disasters", f"witnesses {lost} are gone for good")

    def _lose_region(self, rng: Random) -> Steps:
        """Early, before the network has shrunk; and not a region without which some segment could not be read at all."""
        world, weather = self.world, self.weather
        weather.keep_all_nodes()
        quiet_s = self._some_time(rng, 0.1, 0.25)
        weather.hold_off(quiet_s / EPOCH_S)
        yield quiet_s
        regions = [region for region in sorted({site.region for site in world.sites.values()}) if self._is_survivable(region)]
        if regions:
            region = rng.choice(regions)
            for site in (site for site in world.sites.values() if site.region == region):
                site.is_up, site.is_gone, site.blameless = False, True, False
            weather.hold_off(2 * RECOVERY_EPOCHS)  # the outage brake holds repairs back at first
            self._tell("regions lost", f"region {region} is gone for good")

    def _is_survivable(self, region: str) -> bool:
        sites = self.world.sites
        return all(
            sum(each.state != Holding.ACTIVE or sites[each.node].region == region for each in segment.assignments)
            < segment.loss_tolerance
            for _, segment in self.world.books.all(SEGMENTS)
        )

    def _restore_ledger(self, rng: Random) -> Steps:
        world = self.world
        yield self._some_time(rng, 0.0, 0.04) if rng.random() < EARLY_BACKUP_CHANCE else self._some_time(rng, 0.1, 0.6)
        backup, undo = world.books.backup(), [follower.back_up() for follower in self.followers]
        payers = {name: set(content.payers) for name, content in world.contents.items()}
        yield DAY_EPOCHS * EPOCH_S
        while not world.ledger_is_up:
            yield HOUR_S
        paid = [content for content in world.contents.values() if world.segment(content) is not None and not content.removed]
        world.books.restore(backup)
        for each in undo:
            each()
        for name, content in world.contents.items():
            content.payers &= payers.get(name, set())
        for content in paid:
            content.is_forgotten = world.segment(content) is None
        self.weather.hold_off(RECOVERY_EPOCHS)
        self._tell("ledger restores", "the ledger is restored from yesterday's backup")
        world.end_epochs()
        self.keepers.notice_restore()
        for site in world.sites.values():
            if site.is_reached():
                world.submit(site.key, ReportRollback())
            if site.is_leaving:
                world.books.send(site.key.public, self.weather.exit_ask(site))
