"""Who repairs in a simulated life: the holder whose turn it is, and the home's daemon where nobody has done it.

Every decision is the product's (`protocol/repair`, run by `harness/sim/repair.py`): who is gone, the outage brake, what is due,
whose turn it is, which indices need new nodes. This module only does what a host does: it asks holders, sends transactions,
reads k fragments and rebuilds the missing ones. Killed at any step, it begins again from what the ledger and the nodes say.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field
from typing import Final

from dds.erasure.stripes import rebuild_fragment
from dds.harness.sim.life.contents import Content, Encoding
from dds.harness.sim.life.envelope import DAY_EPOCHS, EPOCH_S, HOUR_S
from dds.harness.sim.life.promises import Promises, Reason
from dds.harness.sim.life.publishing import late_receipts
from dds.harness.sim.life.sites import Site
from dds.harness.sim.life.world import Steps, World
from dds.harness.sim.repair import Checkers
from dds.ledger.awaited import awaited
from dds.ledger.records import receipt_contract
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.neighbours import NOBODY
from dds.protocol.repair.assigned import Assigned
from dds.protocol.repair.checker import Checker
from dds.protocol.repair.policy import Urgency, ppm, publisher_repairs, risk, urgency
from dds.protocol.repair.queue import RepairQueue
from dds.wire.ledger import Redraw

MendSteps = Generator[float, None, str | None]
LOOK_MS: Final = int(EPOCH_S * 1000) - 3_600_000  # from one check to shortly before the next


@dataclass(frozen=True, slots=True)
class Answers:
    """What nodes answer a repairer. An active holder is believed; any other node has to prove its share."""

    world: World
    encoding: Encoding
    known: Assigned
    from_cut: bool

    def has(self, index: int, node: NodeID, /) -> bool:
        site, share = self.world.sites[self.world.numbers[node]], self.encoding.share(index)
        is_believed = self.known.active.get(index) == node
        return site.is_reached(self.from_cut) and (
            site.says_it_has(share) if is_believed else site.proves(share, self.encoding)
        )


@dataclass(slots=True)
class Mender:
    """One program that repairs. `site`: the node that it runs on; None: a home."""

    world: World
    checkers: Checkers
    name: str
    key: SigningKey
    promises: Promises
    moved: Counter[str]
    site: Site | None = None
    queue: RepairQueue = field(default_factory=RepairQueue)  # a home's; a node's is its checker's
    reasons: dict[SegmentID, Reason] = field(default_factory=dict)  # of what a home has queued
    is_busy: bool = False

    @property
    def is_cut(self) -> bool:
        return self.site is not None and self.site.is_cut

    def is_awake(self) -> bool:
        return self.key.public not in self.world.gone_publishers if self.site is None else self.site.is_up

    # -- the queue ----------------------------------------------------------------------------------------------------------

    def work(self, checker: Checker | None = None) -> Steps:
        """Whatever the queue has, one after another, until the next check."""
        if self.is_busy:
            return
        world, queue = self.world, self.queue if checker is None else checker.queue
        finish: Callable[[SegmentID, str, int], None] = self._finish if checker is None else checker.finish
        self.is_busy, until_ms = True, world.now_ms + LOOK_MS
        while self.is_awake() and world.now_ms < until_ms:
            entry = queue.take(world.now_ms)
            if entry is None:
                next_ms = queue.next_ms()
                if next_ms is None or next_ms >= until_ms:
                    break
                yield (next_ms - world.now_ms) / 1000
                continue
            why = self.reasons[entry.segment_id] if checker is None else self._reason(checker, entry.segment_id)
            problem = "" if why is None else (yield from self.mend(world.contents[entry.segment_id], why))
            if problem is None:
                self._restart()
                break
            finish(entry.segment_id, problem, world.now_ms)
        self.is_busy = False

    def _reason(self, checker: Checker, segment_id: SegmentID) -> Reason | None:
        """What the node goes by; None if the segment is not due any more."""
        row, absences = self.checkers.row(segment_id), checker.absences
        if row is None or not checker.is_due(row):
            return None
        there = sum(number != NOBODY and number not in absences.gone for number in row.holders)
        return Reason(row.k, len(row.holders), there, absences.silent_ppm)

    def _finish(self, segment_id: SegmentID, problem: str, now_ms: int) -> None:
        if problem:
            self.queue.failed(segment_id, problem, now_ms)
        else:
            self.queue.done(segment_id)

    def _restart(self) -> None:
        self.queue = RepairQueue()
        if self.site is not None:
            self.checkers.restart(self.site.number)

    # -- one segment --------------------------------------------------------------------------------------------------------

    def ask(self, content: Content) -> Answers | None:
        """None if nobody pays for it."""
        known, encoding = self.checkers.assigned(content.segment_id), self.world.encoding(content)
        return None if known is None or encoding is None else Answers(self.world, encoding, known, self.is_cut)

    def mend(self, content: Content, why: Reason | None = None) -> MendSteps:
        """Repair all that can be repaired now; without `why`, because a person asked.

        Returns:
            what stands in the way, or an empty string; None if it was killed.
        """
        world, answers = self.world, self.ask(content)
        if answers is None or not answers.known.missing(answers):
            return ""
        self.moved["repairs begun"] += 1
        if why is not None:
            self.promises.repairs(self.name, content, why)
        if self.is_cut or not world.ledger_is_up:
            return "the ledger does not answer"
        if wanted := sorted(answers.known.to_draw(answers)):
            result = world.submit(self.key, Redraw(content.segment_id, wanted))
            yield 5.0
            if result is None or not result.ok:
                return "no answer" if result is None else result.code
            world.tell(f"{self.name} has new nodes drawn for {wanted}", content)
        if world.is_killed():
            return None
        return (yield from self._fill(content, answers.encoding))

    def _fill(self, content: Content, encoding: Encoding) -> MendSteps:
        """Bring what is missing to its receivers."""
        world, answers = self.world, self.ask(content)
        if answers is None or answers.encoding is not encoding:
            return ""
        known, missing = answers.known, answers.known.missing(answers)
        places = {index: world.numbers[node] for index in missing if (node := known.receiver(index)) is not None}
        places = {index: number for index, number in places.items() if world.sites[number].is_reached(self.is_cut)}
        if not places:
            return "nobody who could take it answers"  # nothing is read for nobody
        lacking = {index: number for index, number in places.items() if not self._has(number, encoding, index)}
        names = {index: receipt_contract(known.entry.reservation, awaited(known.entry)[index].draw) for index in known.pending}
        done = {index: number for index, number in places.items() if index not in lacking}
        if lacking:
            have = world.read(encoding, from_cut=self.is_cut)
            if have is None:
                return "too few fragments can be read"
            yield 30.0 + 300.0 * world.rng.random()
            if world.is_killed():
                return None
            lacking = {index: number for index, number in lacking.items() if not self._has(number, encoding, index)}
            done |= self._send(encoding, lacking, names, have) if lacking else {}
            yield 30.0 + 300.0 * world.rng.random()
            if world.is_killed():
                return None
        if not done:
            return "nobody took anything"
        receipts = {index: world.receipt(encoding, index, done[index], name) for index, name in names.items() if index in done}
        if receipts:
            result = world.submit(self.key, late_receipts(content.segment_id, receipts))
            if result is None or not result.ok:
                return "no answer" if result is None else result.code
        world.tell(f"{self.name} has repaired {sorted(done)}", content)
        return "" if len(done) == len(missing) else "some are missing still"

    def _has(self, number: int, encoding: Encoding, index: int) -> bool:
        site = self.world.sites[number]
        return site.is_reached(self.is_cut) and encoding.share(index) in site.shares

    def _send(
        self, encoding: Encoding, lacking: dict[int, int], names: dict[int, bytes], have: dict[int, bytes]
    ) -> dict[int, int]:
        self.moved["fragments read for repairs"] += len(have)
        shape = encoding.shape
        try:
            rebuilt = {i: rebuild_fragment(shape, encoding.fragment_record(i), have) for i in lacking}
        except DDSError:
            return {}

        def stored(site: Site, index: int) -> None:
            self.moved["fragments written by repairs"] += 1
            self.promises.stores(site, encoding.share(index), names.get(index, b""))
            if index in names:
                site.promise(encoding.share(index), names[index])

        return self.world.send(encoding, lacking, fragments=rebuilt, stored=stored, from_cut=self.is_cut)


class Menders:
    """Everybody who repairs: each epoch the holders run their checkers, and each home polls the holders of its own content."""

    def __init__(self, world: World, promises: Promises, homes: Iterable[tuple[str, SigningKey]]) -> None:
        self.world, self.promises, self.checkers = world, promises, Checkers(world.books)
        self.moved: Counter[str] = Counter()
        self.homes = {key.public: self._mender(name, key) for name, key in homes}
        self.nodes = {n: self._mender(f"node {n}", site.key, site) for n, site in world.sites.items()}
        self._due_since_ms: dict[SegmentID, int] = {}

    def _mender(self, name: str, key: SigningKey, site: Site | None = None) -> Mender:
        return Mender(self.world, self.checkers, name, key, self.promises, self.moved, site)

    def live(self) -> Steps:
        world = self.world
        while True:
            yield EPOCH_S / 2
            if world.ledger_is_up:
                self._check_held()
            later_s = HOUR_S * world.rng.random()
            yield later_s
            for content in world.contents.values():
                self._check_own(self.homes[content.publisher], content)
            yield EPOCH_S / 2 - later_s

    def _check_held(self) -> None:
        world = self.world
        for number, checker in self.checkers.check([each.segment_id for each in world.contents.values()], world.now_ms).items():
            if world.sites[number].is_reached():
                world.spawn(self.nodes[number].work(checker))
        self.checkers.hear()

    def _check_own(self, home: Mender, content: Content) -> None:
        """By who answers, not by the ledger's verdicts."""
        world, name = self.world, content.segment_id
        answers = home.ask(content) if home.is_awake() else None
        if answers is None:
            home.queue.done(name)
            return
        shape, holders = answers.encoding.shape, answers.known.active | answers.known.away
        regions = [world.sites[world.numbers[node]].region for index, node in holders.items() if answers.has(index, node)]
        found = urgency(shape.k, shape.m, len(regions))
        if found < Urgency.DUE:
            self._due_since_ms.pop(name, None)
        else:
            lacking_ms, silent_ppm = world.now_ms - self._due_since_ms.setdefault(name, world.now_ms), self._silent_ppm()
            if publisher_repairs(found, lacking_ms, world.books.params.epoch_ms, silent_ppm):
                home.reasons[name] = Reason(shape.k, shape.k + shape.m, len(regions), silent_ppm)
                home.queue.see(name, found, risk(shape.k, len(regions), regions), world.now_ms)
                world.spawn(home.work())
                return
        home.queue.see(name, Urgency.WAITING, (0, 0), world.now_ms)

    def _silent_ppm(self) -> int:
        """Of the nodes that answered within a day, how many do not now."""
        lately = [site for site in self.world.sites.values() if site.answered_epoch >= self.world.epoch - DAY_EPOCHS]
        return ppm(sum(not site.is_reached() for site in lately), len(lately))
