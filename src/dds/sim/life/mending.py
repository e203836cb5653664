"""Who repairs in a simulated life: the holder whose turn it is, and the home's daemon where nobody has done it.

When, in which order and whose turn it is `protocol/repair` decides; whom the ledger
draws is its affair. This is their host: it looks, draws, reads k fragments, rebuilds what is missing and nothing else, and
hands in receipts. Killed at any step it begins again with what the ledger and the nodes say.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Iterable
from dataclasses import dataclass, field
from typing import Final

from dds.erasure.stripes import rebuild_fragment
from dds.ledger.awaited import awaited
from dds.ledger.records import NODES, STANDINGS, Assignment, Holding, Segment, number_key, receipt_contract
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.neighbours import Row, row_of
from dds.protocol.repair.health import Lack, Member, judge, member_of
from dds.protocol.repair.policy import Urgency, is_worth_it, ppm, risk, urgency
from dds.protocol.repair.queue import RepairQueue
from dds.sim.life.contents import Content, Encoding
from dds.sim.life.envelope import DAY_EPOCHS, EPOCH_S, HOUR_S
from dds.sim.life.promises import Promises, Reason
from dds.sim.life.publishing import late_receipts
from dds.sim.life.sites import Site
from dds.sim.life.world import Steps, World
from dds.wire.ledger import Redraw

MendSteps = Generator[float, None, str | None]
LOOK_MS: Final = int(EPOCH_S * 1000) - 3_600_000  # from one look to shortly before the next
OWN_EPOCHS: Final = 24  # so long a home leaves it to the holders, as node/repair/home.py does


@dataclass(slots=True)
class Mender:
    """One program that repairs. `site`: the node that it runs on; None: a home."""

    world: World
    name: str
    key: SigningKey
    promises: Promises
    moved: Counter[str]
    site: Site | None = None
    queue: RepairQueue = field(default_factory=RepairQueue)
    reasons: dict[SegmentID, Reason] = field(default_factory=dict)
    is_busy: bool = False

    # -- looking ------------------------------------------------------------------------------------------------------------

    @property
    def is_cut(self) -> bool:
        return self.site is not None and self.site.is_cut

    def is_awake(self) -> bool:
        return self.site is None or self.site.is_up

    def there(self, segment: Segment, encoding: Encoding) -> dict[int, Site]:
        """By index, the holders that answer and say that they have it."""
        sites = self.world.sites
        held = {index: sites[each.node] for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
        answer = {index: site for index, site in held.items() if site.is_reached(self.is_cut)}
        return {index: site for index, site in answer.items() if site.says_it_has(encoding.share(index))}

    def silent_ppm(self) -> int:
        """Of the nodes that answered within a day, how many do not now."""
        epoch = self.world.epoch
        lately = [site for site in self.world.sites.values() if site.answered_epoch >= epoch - DAY_EPOCHS]
        return ppm(sum(not site.is_reached(self.is_cut) for site in lately), len(lately))

    def see(self, content: Content) -> None:
        """By who answers: without the ledger, as a home's daemon looks."""
        segment, encoding = self.world.segment(content), self.world.encoding(content)
        if segment is None or encoding is None or not segment.sponsors:
            self.queue.done(content.segment_id)
            return
        there, shape = self.there(segment, encoding), encoding.shape
        places = [site.region for site in there.values()]
        found = urgency(shape.k, shape.m, len(there))
        why = Reason(shape.k, shape.k + shape.m, len(there), self.silent_ppm())
        self.plan(content, found, risk(shape.k, len(there), places), why)

    def plan(self, content: Content, found: Urgency, at_risk: tuple[int, int], why: Reason) -> None:
        """Into the queue with it if it is worth a repair now."""
        if found != Urgency.HOPELESS and not is_worth_it(found, why.silent_ppm):
            found = Urgency.WAITING
        self.reasons[content.segment_id] = why
        self.queue.see(content.segment_id, found, at_risk, self.world.now_ms)

    # -- repairing ----------------------------------------------------------------------------------------------------------

    def work(self) -> Steps:
        """Whatever its queue has, one after another, until its time is over."""
        if self.is_busy:
            return
        self.is_busy, until_ms = True, self.world.now_ms + LOOK_MS
        while self.is_awake() and self.world.now_ms < until_ms:
            entry = self.queue.take(self.world.now_ms)
            if entry is None:
                next_ms = self.queue.next_ms()
                if next_ms is None or next_ms >= until_ms:
                    break
                yield (next_ms - self.world.now_ms) / 1000
                continue
            content = self.world.contents[entry.segment_id]
            problem = yield from self.mend(content)
            if problem is None:
                self.queue = RepairQueue()  # killed: what it knew is gone
                break
            if problem:
                self.queue.failed(entry.segment_id, problem, self.world.now_ms)
            else:
                self.queue.done(entry.segment_id)
        self.is_busy = False

    def mend(self, content: Content, *, is_asked: bool = False) -> MendSteps:
        """Everything that can be mended now, once somebody has found that worth it. What stands in the way; "": nothing.
        None: it was killed."""
        world = self.world
        segment, encoding = world.segment(content), world.encoding(content)
        if segment is None or encoding is None:
            return ""
        shape, there = encoding.shape, self.there(segment, encoding)
        if len(there) == shape.k + shape.m:
            return ""
        self.moved["repairs begun"] += 1
        if not is_asked:
            self.promises.repairs(self.name, content, self.reasons[content.segment_id])
        if self.is_cut or not world.ledger_is_up:
            return "the ledger does not answer"
        wanted = [index for index in range(shape.k + shape.m) if index not in there and self._may_be_drawn(segment, index)]
        if wanted:
            result = world.submit(self.key, Redraw(content.segment_id, wanted))
            yield 5.0
            if result is None or not result.ok:
                return "no answer" if result is None else result.code
            world.tell(f"{self.name} has new nodes drawn for {wanted}", content)
        if world.is_killed():
            return None
        return (yield from self._fill(content, encoding))

    def _may_be_drawn(self, segment: Segment, index: int) -> bool:
        """Whether the ledger lets others have it: nobody holds it, who was awaited did not come, or its holder is away long."""
        books, each = self.world.books, segment.assignments[index]
        if each.state == Holding.PENDING:
            return each.expires_epoch <= books.epoch
        return each.state == Holding.FREED or books.is_away(each.node)

    def _fill(self, content: Content, encoding: Encoding) -> MendSteps:
        """Bring what is missing to those who are awaited."""
        world, segment = self.world, self.world.segment(content)
        if segment is None or segment.segment_root != encoding.root:
            return ""
        waiting = {index: each for index, each in awaited(segment).items() if each.expires_epoch > world.books.epoch}
        back = {index: each.node for index, each in enumerate(segment.assignments) if self._wants_back(each, encoding, index)}
        places = back | {index: each.node for index, each in waiting.items()}
        places = {index: number for index, number in places.items() if world.sites[number].is_reached(self.is_cut)}
        if not places:
            return "nobody who could take it answers"  # nothing is read for nobody
        lacking = {index: number for index, number in places.items() if not self._has(number, encoding, index)}
        names = {index: receipt_contract(segment.reservation, each.draw) for index, each in waiting.items()}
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
        return "" if len(done) == len({*places, *waiting}) else "some are awaited still"

    def _wants_back(self, each: Assignment, encoding: Encoding, index: int) -> bool:
        """Whether the ledger counts on a node for it that says that it has it no more."""
        return each.state == Holding.ACTIVE and not self.world.sites[each.node].says_it_has(encoding.share(index))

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
    """Everybody who repairs: each epoch the holders look whose turn it is, and each home looks at its own."""

    def __init__(self, world: World, promises: Promises, homes: Iterable[tuple[str, SigningKey]]) -> None:
        self.world, self.promises = world, promises
        self.moved: Counter[str] = Counter()
        self.homes = {key.public: self._mender(name, key) for name, key in homes}
        self.nodes = {n: self._mender(f"node {n}", site.key, site) for n, site in world.sites.items()}
        self._worse_since: dict[SegmentID, int] = {}

    def _mender(self, name: str, key: SigningKey, site: Site | None = None) -> Mender:
        return Mender(self.world, name, key, self.promises, self.moved, site)

    def live(self) -> Steps:
        rng = self.world.rng
        while True:
            yield EPOCH_S / 2
            if self.world.ledger_is_up:
                self._look_at_held()
            yield HOUR_S * rng.random()
            self._look_at_own()
            yield EPOCH_S / 2 - HOUR_S

    def _look_at_held(self) -> None:
        """What every holder comes to from the ledger's entries: what its segments lack, and whose turn it is."""
        silent_ppm = self._missing_ppm()
        for content in self.world.contents.values():
            row = row_of(content.segment_id, self.world.segment(content))
            lack = None if row is None else self._judged(row)
            for node_id, number in self.world.numbers.items():
                mender = self.nodes[number]
                if lack is not None and lack.repairer == node_id:
                    if mender.is_awake() and not mender.is_cut:
                        why = Reason(lack.k, lack.width, lack.there, silent_ppm)
                        mender.plan(content, lack.urgency, lack.risk, why)
                        self.world.spawn(mender.work())
                elif mender.queue.entries:
                    mender.queue.see(content.segment_id, Urgency.WHOLE, (0, 0), self.world.now_ms)

    def _judged(self, row: Row) -> Lack:
        books = self.world.books
        members = {number: self._member(number) for number in row.named}
        return judge(row, members, books.epoch, books.params.repair_turn_epochs)

    def _member(self, number: int) -> Member:
        books, key = self.world.books, number_key(number)
        node = books.find(NODES, key)
        assert node is not None, "who holds something is registered"
        return member_of(node, books.find(STANDINGS, key), books.params)

    def _missing_ppm(self) -> int:
        """Of the nodes that had something to prove, how many did not in the last epoch that was judged."""
        books = self.world.books
        holding = [key for key, node in books.all(NODES) if node.assignments]
        standings = [standing for key in holding if (standing := books.find(STANDINGS, key)) is not None]
        return ppm(sum(standing.missed_in_row > 0 for standing in standings), len(standings))

    def _look_at_own(self) -> None:
        """A home repairs what is urgent, and what its holders have left as it was for long."""
        for content in self.world.contents.values():
            home, segment, encoding = self.homes[content.publisher], self.world.segment(content), self.world.encoding(content)
            if segment is None or encoding is None:
                continue
            found = urgency(encoding.shape.k, encoding.shape.m, len(home.there(segment, encoding)))
            if found < Urgency.DUE:
                self._worse_since.pop(content.segment_id, None)
                home.queue.see(content.segment_id, found, (0, 0), self.world.now_ms)
                continue
            since = self._worse_since.setdefault(content.segment_id, self.world.epoch)
            if found >= Urgency.URGENT or self.world.epoch - since >= OWN_EPOCHS:
                home.see(content)
                self.world.spawn(home.work())
