"""One simulated life, from a seed: a network of storing and archive nodes, witnesses, three homes, and weeks of faults.

Decides who there is and when a life has ended well: everything is whole again, and reads. What may go wrong says envelope.py,
what must hold meanwhile promises.py.
"""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from dds.harness.sim.ledger import key_of
from dds.harness.sim.life.books import Books
from dds.harness.sim.life.contents import Content, block_of
from dds.harness.sim.life.disasters import Disasters
from dds.harness.sim.life.envelope import EPOCH_S, Envelope
from dds.harness.sim.life.keeping import Keepers, Witnesses, epochs_turn
from dds.harness.sim.life.mending import Menders
from dds.harness.sim.life.promises import Broken, Promises
from dds.harness.sim.life.publishing import Publisher
from dds.harness.sim.life.repair_pay import RepairPay
from dds.harness.sim.life.sites import Site
from dds.harness.sim.life.weather import Weather
from dds.harness.sim.life.world import Steps, World
from dds.harness.sim.upload_run import Violation
from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, new_genesis
from dds.ledger.params import Params, devnet_params
from dds.ledger.records import STANDINGS, Holding, Standing, number_key
from dds.ledger.rules.standing import is_suspended
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN

STORING: Final = 30
ARCHIVING: Final = 18
WITNESSES: Final = 6
REGIONS: Final = 5
PRICE: Final = 1_000_000
BOND: Final = 1_000 * TOKEN
READ_TRIES_MAX: Final = 4
ASKED_EPOCHS_MAX: Final = 16  # from asking for a repair until nothing is missing


@dataclass(frozen=True, slots=True)
class Report:
    """What became of a life. `broken` is empty where every promise held."""

    seed: int
    broken: str
    trace: tuple[str, ...]
    done: Counter[str]


def play(seed: int, envelope: Envelope | None = None) -> Report:
    return Life(seed, envelope or Envelope()).run()


class Life:
    def __init__(self, seed: int, envelope: Envelope) -> None:
        self.seed, self.done = seed, Counter[str]()
        rng = Random(seed)  # noqa: S311 - replayable
        sites = {number: _site(number) for number in range(STORING + ARCHIVING)}
        witnesses = {number: key_of(f"node {number}") for number in range(len(sites), len(sites) + WITNESSES)}
        homes = {name: key_of(name) for name in ("anna", "bert", "carl")}
        self.world = world = World(rng, envelope, Books(_genesis(sites, witnesses, homes)), sites)
        self.promises = Promises(world)
        world.listeners.append(self.promises.events)
        self.repair_pay = RepairPay(world, self.done)
        world.listeners.append(self.repair_pay.events)
        self.witnesses = Witnesses(world, witnesses, self.promises)
        self.keepers, self.menders = Keepers(world, self.promises, self.done), Menders(world, self.promises, homes.items())
        self.weather = Weather(world, self.witnesses)
        terms = {"anna": 0, "bert": 0, "carl": 3}  # carl pays for a while
        self.publishers = [Publisher(world, name, key, terms[name]) for name, key in homes.items()]
        self.disasters = Disasters(self.weather, self.keepers, (self.promises, self.repair_pay), self.done)
        self._is_over = False

    def run(self) -> Report:
        world, envelope = self.world, self.world.envelope
        world.spawn(epochs_turn(world, self.witnesses, self.promises))
        world.spawn(self.keepers.live())
        world.spawn(self.menders.live())
        self.disasters.begin(Random(f"{self.seed}/disasters"), self.publishers)  # noqa: S311 - replayable
        world.spawn(self.weather.live())
        world.spawn(self._read_now_and_then())
        world.spawn(self._end_well())
        for publisher in self.publishers:
            world.spawn(publisher.live(2))
        limit_s = (envelope.epochs + envelope.calm_epochs + 2 * ASKED_EPOCHS_MAX + 4) * EPOCH_S
        try:
            if not world.clock.run(self._is_done, limit_s):
                raise Broken("the life does not end")
        except Violation as broken:
            about = broken.about if isinstance(broken, Broken) else ""
            return Report(self.seed, str(broken), tuple(world.trace.last(about)), self.done)
        except Exception as error:  # of ours or the product's: what led to it is told all the same
            place = traceback.extract_tb(error.__traceback__)[-1]
            said = f"{type(error).__name__} in {Path(place.filename).name}, line {place.lineno}: {error}"
            return Report(self.seed, said, tuple(world.trace.last()), self.done)
        self.done.update(self.menders.moved)
        return Report(self.seed, "", tuple(world.trace.last()), self.done)

    def _is_done(self) -> bool:
        """Before each step: what the last one did is looked at."""
        self.promises.check()
        return self._is_over

    # -- readers ------------------------------------------------------------------------------------------------------------

    def _read_now_and_then(self) -> Steps:
        world, rng = self.world, self.world.rng
        while True:
            yield rng.expovariate(1.0) * 4 * EPOCH_S
            stored = [each for each in world.contents.values() if (segment := world.segment(each)) and segment.sponsors]
            if stored:
                yield from self._read(rng.choice(stored))

    def _read(self, content: Content) -> Steps:
        """What is paid for is given back as it was; a read that is unlucky is tried again."""
        world = self.world
        for _ in range(READ_TRIES_MAX):
            segment, encoding = world.segment(content), world.encoding(content)
            if segment is None or encoding is None or not segment.sponsors:
                return
            have = world.read(encoding) if world.has_manifest(content) else None
            if have is not None:
                if not content.is_block(block_of(encoding, have)):
                    raise Broken("a reader was given other bytes", content.name)
                content.reads, content.read_epoch = content.reads + 1, world.books.epoch
                self.done["reads"] += 1
                return
            yield 30.0
        raise Broken(f"could not be read in {READ_TRIES_MAX} tries", content.name)

    # -- the end ------------------------------------------------------------------------------------------------------------

    def _end_well(self) -> Steps:
        """When faults stop, repairs bring every segment to where waiting is right; asked for it, they leave nothing missing."""
        world, envelope = self.world, self.world.envelope
        while not world.is_calm:
            yield EPOCH_S
        for content in world.contents.values():
            if content.is_forgotten and content.publisher not in world.gone_publishers:
                raise Broken("it was not registered again after the restore", content.name)
        yield from self._until(lambda m: m // 3 - 1, envelope.calm_epochs, asked=False)
        yield from self._until(lambda m: 0, ASKED_EPOCHS_MAX, asked=True)
        yield from self._until_left()
        for content in world.contents.values():
            yield from self._read(content)
        self.repair_pay.check_balance()
        self._is_over = True

    def _until_left(self) -> Steps:
        """Whoever leaves hands over all that it holds."""
        world, since = self.world, self.world.epoch
        leaving = [site.number for site in world.sites.values() if site.is_leaving and not site.is_gone]
        while left := [content for content in world.contents.values() if self._holds_any(leaving, content)]:
            if world.epoch - since >= ASKED_EPOCHS_MAX:
                raise Broken("nodes that leave hold it still", left[0].name)
            yield EPOCH_S

    def _holds_any(self, numbers: Collection[int], content: Content) -> bool:
        segment = self.world.segment(content)
        if segment is None or not segment.sponsors:
            return False
        return any(each.state == Holding.ACTIVE and each.node in numbers for each in segment.assignments)

    def _until(self, lacking_max: Callable[[int], int], epochs: int, *, asked: bool) -> Steps:
        """`lacking_max`: of a segment that stands m losses, how many fragments may be missing."""
        world, since = self.world, self.world.epoch
        while worse := [each for each in world.contents.values() if self._lacks(each, lacking_max)]:
            if world.epoch - since >= epochs:
                if asked and not any(map(self._has_free_node, worse)):
                    self.done["ended with no node free"] += 1
                    return
                raise Broken(f"fragments are missing still, {epochs * 6} hours after faults stopped", worse[0].name)
            for content in worse if asked else ():
                yield from self.menders.homes[content.publisher].mend(content)
            yield EPOCH_S

    def _has_free_node(self, content: Content) -> bool:
        """Whether any node could take a further fragment. After the loss of a region, all may have one or be suspended."""
        books, segment = self.world.books, self.world.segment(content)
        assert segment is not None
        taken = {each.node for each in segment.assignments} | {each.node for each in segment.lost}
        return any(
            not is_suspended(books.find(STANDINGS, number_key(site.number)) or Standing(), books.params, books.epoch)
            for site in self.world.sites.values()
            if site.role == segment.role and not (site.is_gone or site.is_leaving or site.number in taken)
        )

    def _lacks(self, content: Content, lacking_max: Callable[[int], int]) -> bool:
        """By the truth: of the fragments that the ledger counts on, those that are good."""
        world, segment, encoding = self.world, self.world.segment(content), self.world.encoding(content)
        if segment is None or encoding is None or not segment.sponsors:
            return False
        held = ((i, world.sites[each.node]) for i, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE)
        good = sum(site.is_reached() and site.is_good(encoding.share(index), encoding) for index, site in held)
        return len(encoding.fragments) - good > lacking_max(encoding.shape.m)


# -- who there is -----------------------------------------------------------------------------------------------------------


def _site(number: int) -> Site:
    role = "ssn" if number < STORING else "asn"
    return Site(number, key_of(f"node {number}"), f"region-{number % REGIONS}", _operator(number), role)


def _operator(number: int) -> str:
    """Three storing nodes of one region are one operator's; everybody else has one node."""
    return f"operator {number % (STORING // 3) if number < STORING else number}"


def _params() -> Params:
    return replace(
        devnet_params(0, int(EPOCH_S * 1000)),
        price_start=PRICE,
        collateral_epochs=100,
        reservation_epochs=4,
        down_epochs=4,
        gone_epochs=60,
        unseat_epochs=4,
        grace_ms=Params().grace_ms,
        reference_step_ppm=120_000,  # six hours of the default
        downtime_window_epochs=2,
        downtime_suspend_ppm=600_000,
    )


def _genesis(sites: dict[int, Site], witnesses: dict[int, SigningKey], homes: dict[str, SigningKey]) -> Genesis:
    keys = {number: site.key for number, site in sites.items()} | witnesses
    operators = {key_of(_operator(number)).public: None for number in keys}
    return new_genesis(
        "life",
        _params(),
        tuple(GenesisAccount(key.public, 10_000 * TOKEN) for key in homes.values()),
        tuple(GenesisOperator(account, BOND, ()) for account in operators),
        tuple(_node(number, key, sites.get(number)) for number, key in keys.items()),
    )


def _node(number: int, key: SigningKey, site: Site | None) -> GenesisNode:
    operator = key_of(_operator(number)).public
    return GenesisNode(
        node_id=key.public,
        operator=operator,
        payout=operator,
        roles=(site.role,) if site else ("witness",),
        region=site.region if site else "witnesses",
        subnet=f"net-{number}",
        capacity_bytes=1 << 30,
        ask_price=PRICE * 9 // 10,
        term_epochs_max=10_000,
        pool=100 * TOKEN,
    )
