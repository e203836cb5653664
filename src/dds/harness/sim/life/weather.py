"""What goes wrong in a simulated life, and when it ends: never more than the envelope allows.

Decides which node, region, disk, witness or ledger is struck, by the seed. What was damaged or is gone counts against the
envelope until its repair had time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from dds.harness.sim.life.envelope import EPOCH_S
from dds.harness.sim.life.keeping import Witnesses
from dds.harness.sim.life.sites import Disk, Lie, Site
from dds.harness.sim.life.world import Steps, World
from dds.ledger.records import NODES, SEGMENTS, Holding, number_key
from dds.ledger.requirements import capacity_least
from dds.wire.ledger import SetAsk

CHANCES: Final = (
    ("nap", 5), ("away", 3), ("cut", 2), ("wiped", 2), ("unmounted", 3), ("rot", 2), ("torn", 1), ("full", 1), ("gone", 3),
    ("lie", 1), ("region", 1), ("witness", 2), ("ledger", 1), ("leave", 1),
)  # fmt: skip
REGION_FIRST: Final = 0.4  # of all lives: later something else is wrong nearly always
REGION_BACK_EPOCHS: Final = 2  # after its return, until something else may go wrong: its nodes have lost nothing


@dataclass(slots=True)
class Trouble:
    """`until_s`: from then on it no longer counts; `end` brings back what comes back."""

    nodes: int
    until_s: float
    end: Callable[[], None] | None = None


def _torn(rng: Random, found: bytes) -> bytes:
    return found[: rng.randrange(len(found))] if found else found


def _rotten(rng: Random, found: bytes) -> bytes:
    at = rng.randrange(len(found)) if found else 0
    return found[:at] + bytes([found[at] ^ 4]) + found[at + 1 :] if found else found


class Weather:
    def __init__(self, world: World, witnesses: Witnesses) -> None:
        self.world, self.witnesses = world, witnesses
        self.troubles: list[Trouble] = []
        self.gone = self.liars = self.leaving = 0
        self._quiet_until_s = 0.0

    def hold_off(self, epochs: float) -> None:
        """No new fault begins for so long."""
        self._quiet_until_s = max(self._quiet_until_s, self.world.clock.now + epochs * EPOCH_S)

    def keep_all_nodes(self) -> None:
        """From now on no node leaves or dies for good: the rest are all needed when a region is lost."""
        self.gone, self.leaving = self.world.envelope.gone_max, self.world.envelope.leaving_max

    def live(self) -> Steps:
        rng, envelope = self.world.rng, self.world.envelope
        names, weights = [name for name, _ in CHANCES], [weight for _, weight in CHANCES]
        end_s = envelope.epochs * EPOCH_S
        if rng.random() < REGION_FIRST:
            yield (2.0 + 8.0 * rng.random()) * EPOCH_S
            self._strike("region")
        while self.world.clock.now < end_s:
            yield min(rng.expovariate(1.0) * 0.7 * EPOCH_S, end_s - self.world.clock.now)
            self._strike(rng.choices(names, weights)[0])
        self._clear_up()

    def _clear_up(self) -> None:
        """Nothing more goes wrong, and everything that can come back has."""
        world = self.world
        for trouble in self.troubles:
            self._end(trouble)
        for site in world.sites.values():
            site.lie, site.is_up = Lie.NONE, not site.is_gone
        world.is_calm = True
        world.changes += 1
        world.tell("faults stop")

    # -- one ----------------------------------------------------------------------------------------------------------------

    def _strike(self, what: str) -> None:
        rng, envelope = self.world.rng, self.world.envelope
        counted = sum(trouble.nodes for trouble in self.troubles if trouble.until_s > self.world.clock.now)
        if self.world.clock.now < self._quiet_until_s:
            return
        if what == "witness":
            self._strike_witness()
        elif what == "ledger":
            if self.world.ledger_is_up:
                self.world.ledger_is_up = False
                self._begin(0, 1 + rng.random() * (envelope.ledger_epochs - 1), "the ledger is silent", self._ledger_returns)
        elif what == "leave":
            self._let_one_leave()
        elif what == "region":
            if not counted:
                self._strike_region()
        elif counted < envelope.faulty_max:
            fit = [
                site for site in self.world.sites.values() if site.is_reached() and site.lie is Lie.NONE and not site.is_full
            ]
            self._strike_site(what, rng.choice(fit))

    def _strike_site(self, what: str, site: Site) -> None:
        world, rng, name = self.world, self.world.rng, f"node {site.number}"
        heal = float(world.envelope.heal_epochs)
        site.blameless = False
        if what in ("nap", "away", "cut"):
            epochs = 3.0 * rng.random() if what == "nap" else 4.0 + 28.0 * rng.random() ** 2
            if what == "cut":
                site.is_cut = True
            else:
                site.is_up = False
            said = f"{name} is {'cut off' if what == 'cut' else 'off'} for {epochs * 6:.0f} hours"
            self._begin(1, epochs + (heal if epochs > 3.0 else 0.0), said, partial(self._returns, [site]), epochs)
        elif what == "full":
            site.is_full = True
            self._begin(1, 12.0, f"{name} is full", lambda: setattr(site, "is_full", False))
        elif what == "wiped":
            site.wipe()
            self._begin(1, heal, f"{name} loses its disk and goes on with an empty one")
        elif what == "unmounted":
            epochs, away = 0.5 + 8.0 * rng.random(), site.unmount()
            said = f"the disk of {name} is not there for {epochs * 6:.0f} hours"
            self._begin(1, epochs + heal, said, partial(self._mounted, site, away), epochs)
        elif what in ("rot", "torn"):
            damaged = partial(_torn, rng) if what == "torn" else partial(_rotten, rng)
            site.shares = {share: damaged(found) for share, found in site.shares.items()}
            site.manifests = {segment: damaged(found) for segment, found in site.manifests.items()}
            self._begin(1, heal, f"the disk of {name} {'loses the ends of files' if what == 'torn' else 'rots'}")
        elif what == "gone" and self.gone < world.envelope.gone_max:
            self.gone += 1
            site.is_up, site.is_gone = False, True
            self._begin(1, heal + 8.0, f"{name} is gone for good")
        elif what == "lie" and self.liars < world.envelope.liars_max:
            self.liars += 1
            site.is_liar, site.lie = True, rng.choice((Lie.FORGETS, Lie.SPOILS))
            if site.lie is Lie.FORGETS:
                site.wipe()
            self._begin(1, float(world.envelope.epochs), f"{name} lies: it {site.lie.value}")

    def _strike_region(self) -> None:
        rng, envelope = self.world.rng, self.world.envelope
        fair = [region for region in sorted({site.region for site in self.world.sites.values()}) if self._is_fair(region)]
        if not fair:
            return
        region = rng.choice(fair)
        hit = [site for site in self.world.sites.values() if site.region == region and site.is_reached()]
        is_cut, epochs = rng.random() < 0.5, 0.5 + rng.random() * (envelope.region_epochs - 0.5)
        for site in hit:
            site.is_cut, site.is_up, site.blameless = is_cut, is_cut, False
        said = f"region {region} is {'cut off' if is_cut else 'off'} for {epochs * 6:.0f} hours: {len(hit)} nodes"
        self._begin(envelope.faulty_max, epochs + REGION_BACK_EPOCHS, said, partial(self._returns, hit), epochs)

    def _is_fair(self, region: str) -> bool:
        """Whether no segment has more there than the draw allows: spares that stand in during a put may come to more."""
        sites = self.world.sites
        for _, segment in self.world.books.all(SEGMENTS):
            held = [each for each in segment.assignments if each.state != Holding.FREED and sites[each.node].region == region]
            if len(held) >= segment.loss_tolerance:
                return False
        return True

    def _let_one_leave(self) -> None:
        """No fault: all that it holds is handed on while it is there."""
        world = self.world
        fit = [site for site in world.sites.values() if site.is_reached() and site.lie is Lie.NONE and not site.is_leaving]
        if self.leaving < world.envelope.leaving_max:
            site = world.rng.choice(fit)
            world.submit(site.key, self.exit_ask(site))
            node = world.books.find(NODES, number_key(site.number))  # it counts even where the answer was lost
            if node is not None and not node.term_epochs_max:
                self.leaving += 1
                site.is_leaving = True
                world.tell(f"the operator of node {site.number} wants to leave")

    def exit_ask(self, site: Site) -> SetAsk:
        """What begins a graceful exit, as in node/exit/paid.py."""
        node = self.world.books.find(NODES, number_key(site.number))
        assert node is not None
        return SetAsk(
            site.number, node.ask_price, max(node.promised_bytes, capacity_least(self.world.books.params, node.roles)), 0
        )

    def _strike_witness(self) -> None:
        rng, witnesses = self.world.rng, self.witnesses
        if witnesses.away is None and witnesses.liar is None:
            struck, lies = rng.choice(sorted(witnesses.keys)), rng.random() < 0.5
            self.world.excused.add(struck)
            witnesses.away, witnesses.liar = (None, struck) if lies else (struck, None)
            self._begin(0, 16 * rng.random(), f"witness {struck} {'lies' if lies else 'is away'}", self._witness_returns)

    def _witness_returns(self) -> None:
        self.witnesses.away = self.witnesses.liar = None

    def _ledger_returns(self) -> None:
        self.world.ledger_is_up = True
        self.world.tell("the ledger is back")
        self.world.end_epochs()

    def _mounted(self, site: Site, away: Disk) -> None:
        site.mount(away)
        self.world.tell(f"the disk of node {site.number} is there again")

    def _returns(self, sites: list[Site]) -> None:
        for site in sites:
            site.is_up, site.is_cut = not site.is_gone, False
        self.world.tell(f"back: {', '.join(f'node {site.number}' for site in sites)}")

    # -- in time ------------------------------------------------------------------------------------------------------------

    def _begin(
        self, nodes: int, counts_epochs: float, said: str, end: Callable[[], None] | None = None, epochs: float | None = None
    ) -> None:
        world = self.world
        trouble = Trouble(nodes, world.clock.now + counts_epochs * EPOCH_S, end)
        self.troubles = [each for each in self.troubles if each.end or each.until_s > world.clock.now]
        self.troubles.append(trouble)
        world.changes += 1
        world.tell(said)
        world.clock.after((counts_epochs if epochs is None else epochs) * EPOCH_S, partial(self._end, trouble))

    def _end(self, trouble: Trouble) -> None:
        if trouble.end is not None:
            trouble.end()
            trouble.end = None
            self.world.changes += 1
