"""What must hold after every step of a simulated life, whatever the machines say of themselves.

Looks at the truth (what lies on the disks, who was ever struck, what was proven) and at the ledger's entries and events; knows
no machine's code. A broken promise raises `Broken`, which names the content that it is about.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Final, NamedTuple

from dds.harness.sim.life.contents import Content, Encoding, Share
from dds.harness.sim.life.envelope import DAY_EPOCHS, HOUR_S
from dds.harness.sim.life.sites import Site
from dds.harness.sim.life.world import World
from dds.harness.sim.upload_run import Violation
from dds.ledger.events import Event
from dds.ledger.records import NODES, OPERATORS, RESERVATIONS, SEGMENTS, Holding, Segment, number_key
from dds.protocol.letting_go import Fate

DAY_S: Final = 24 * HOUR_S
REPAIRS_A_DAY_MAX: Final = (
    60  # by one program, of one content: 12 where it is never killed, for it waits twice as long each time
)
SILENT_PPM_MAX: Final = 100_000
GRACE_EPOCHS: Final = 7 * DAY_EPOCHS  # that ended content is kept for


class Broken(Violation):
    """`about`: the content's name; empty: everybody's."""

    def __init__(self, claim: str, about: str = "") -> None:
        super().__init__(f"{about}: {claim}" if about else claim)
        self.about = about


class Reason(NamedTuple):
    """What somebody saw who decided to repair a segment: `there` of `width` fragments, and how much of the network silent."""

    k: int
    width: int
    there: int
    silent_ppm: int


class Promises:
    def __init__(self, world: World) -> None:
        self.world = world
        self._bonds = {number_key(number): self._bond(number_key(number)) for number in range(world.books.chain.nodes)}
        self._proven: set[tuple[int, Share]] = set()  # by node number, what a witness saw it hold
        self._ended: dict[str, int] = {}  # by content, the epoch since when nobody pays for it
        self._seen: dict[str, tuple[int, Segment | None]] = {}
        self._audits: dict[int, dict[int, bool]] = {}  # by the ledger's epoch and node: whether it answered and lacked nothing
        self._repairs: dict[tuple[str, str], deque[float]] = defaultdict(deque)  # when each began, by who and content
        self._stored: set[tuple[int, Share, bytes]] = set()

    # -- after every step ---------------------------------------------------------------------------------------------------

    def check(self) -> None:
        if astray := self.world.books.money_astray():
            raise Broken(f"the ledger's sums: there is {astray:+d} in all purses")
        for content in self.world.contents.values():
            segment = self.world.segment(content)
            seen = self.world.changes, segment
            if self._seen.get(content.name) != seen:
                self._content(content, segment)
                self._seen[content.name] = seen

    def _content(self, content: Content, segment: Segment | None) -> None:
        world = self.world
        if segment is None or not segment.sponsors:
            if content.payers:
                raise Broken(f"nobody pays for it any more, though the escrow of {min(content.payers)} is full", content.name)
            if content.registered:
                self._ended.setdefault(content.name, world.books.epoch)
            return
        self._ended.pop(content.name, None)
        encoding = content.encodings[segment.segment_root]
        if not self._has_manifest(content):
            raise Broken("paid for, and nobody has its manifest any more", content.name)
        there = len(self._there(encoding))
        if there < encoding.shape.k:
            raise Broken(
                f"paid for and not readable: {there} good fragments can be had, {encoding.shape.k} are needed", content.name
            )

    def _has_manifest(self, content: Content) -> bool:
        good = (
            site.manifests.get(content.segment_id) == content.manifest
            for site in self.world.sites.values()
            if site.is_reached()
        )
        return any(good)

    def _there(self, encoding: Encoding) -> set[int]:
        """Indices of which a good fragment can be had now."""
        found: set[int] = set()
        for site in self.world.sites.values():
            if site.is_reached():
                found.update(s.place for s in site.shares if s.root == encoding.root and site.is_good(s, encoding))
        return found

    # -- the ledger ---------------------------------------------------------------------------------------------------------

    def epoch(self) -> None:
        """Once an epoch: every bond; and once a day everything that the ledger counts."""
        world, books = self.world, self.world.books
        if books.epoch % DAY_EPOCHS == 0 and (problems := books.problems()):
            raise Broken(f"the ledger's sums: {problems[0]}")
        for key, bond in self._bonds.items():
            number = int.from_bytes(key, "big")
            if self._bond(key) < bond and number not in world.excused:
                raise Broken(f"the honest operator of node {number} lost {bond - self._bond(key)} of its bond")

    def back_up(self) -> Callable[[], None]:
        """A restored ledger knows nothing of the audits since its backup."""
        audits, proven = dict(self._audits), set(self._proven)

        def restore() -> None:
            self._audits, self._proven = audits, self._proven | proven

        return restore

    def _bond(self, node: bytes) -> int:
        found = self.world.books.find(NODES, node)
        operator = None if found is None else self.world.books.find(OPERATORS, found.operator)
        return 0 if operator is None else operator.bond

    def _drawn(self, event: Event) -> None:
        """For a put, or for what is missing: as far apart as the rules say, unless the draw says that it could not be."""
        books = self.world.books
        new = [event.node]
        if event.name == "reserved":
            reservation = books.find(RESERVATIONS, event.evidence)
            assert reservation is not None
            new = numbers = list(reservation.chosen)
            tolerance, about = reservation.loss_tolerance, ""
        else:
            segment = books.find(SEGMENTS, event.segment)
            assert segment is not None
            held = {index: each.node for index, each in enumerate(segment.assignments) if each.state != Holding.FREED}
            coming = {each.index: each.taker.node for each in segment.successors}
            held[event.index] = coming.pop(event.index, held[event.index])  # whoever hands it over counts in no limit
            numbers = [*held.values(), *coming.values()]
            tolerance, about = segment.loss_tolerance, self.world.contents[event.segment].name
        for number in new:
            if self.world.sites[number].is_leaving:
                raise Broken(f"node {number}, which leaves, is to take more", about)
        for rule, most in (("region", tolerance - 1), ("operator", tolerance // 3)):
            together = Counter(getattr(self.world.sites[number], rule) for number in numbers)
            worst = max(together.values())
            if worst > most and f"too few {rule}s" not in event.detail:
                raise Broken(f"{worst} nodes of one {rule} are drawn, where at most {most} may be", about)

    def events(self, events: Iterable[Event]) -> None:
        for event in events:
            if event.name == "slash" and event.node in self.world.sites:
                self._slashed(self.world.sites[event.node], event)
            elif event.name in ("reserved", "redrawn"):
                self._drawn(event)
            elif event.name == "segment-reencoded":
                self._changed_over(event)
            elif event.name in ("taken-up", "slash-returned"):
                self._came_back(event)

    def _came_back(self, event: Event) -> None:
        """Who takes an index up again shows it anew, and only then has its money again; or nobody needs the index any more."""
        content = self.world.contents[event.segment]
        shown = {(event.node, encoding.share(event.index)) for encoding in content.encodings.values()}
        if event.name == "taken-up":
            self._proven -= shown
        elif "not needed" not in event.detail and not shown & self._proven:
            raise Broken(f"node {event.node} has its money back before it has shown fragment {event.index}", content.name)

    def _changed_over(self, event: Event) -> None:
        segment = self.world.books.find(SEGMENTS, event.segment)
        if segment is not None and any(each.state != Holding.ACTIVE for each in segment.assignments):
            content = self.world.contents[event.segment]
            raise Broken("its old holders are free before every new one has it", content.name)

    def _slashed(self, site: Site, event: Event) -> None:
        if site.blameless:
            raise Broken(f"node {site.number} pays {event.amount} ({event.detail}), and nothing was ever wrong with it")
        away = self._missed(site.number)
        if "away" in event.detail and not site.is_liar and away < DAY_EPOCHS:
            raise Broken(f"node {site.number} is replaced as if it were away for long, after {away} epochs")

    def _missed(self, number: int) -> int:
        """Of its audits that are judged, how many of the last it did not pass."""
        judged = [who[number] for epoch, who in self._audits.items() if number in who and epoch + 1 < self.world.books.epoch]
        return sum(1 for _ in takewhile(lambda passed: not passed, reversed(judged)))

    def audited(self, epoch: int, asked: int, lacking: set[int]) -> None:
        """`asked`: a bit for each node with something to prove. Epochs in which the ledger is silent count for nobody."""
        sites = (site for site in self.world.sites.values() if asked >> site.number & 1)
        self._audits[epoch] = {site.number: site.is_reached() and site.number not in lacking for site in sites}

    def proven(self, number: int, shares: Iterable[Share]) -> None:
        self._proven.update((number, share) for share in shares)

    # -- repairs ------------------------------------------------------------------------------------------------------------

    def repairs(self, who: str, content: Content, why: Reason) -> None:
        """Somebody begins to repair a segment."""
        (k, width, there, silent_ppm), now = why, self.world.clock.now
        m = width - k
        if width - there < m // 3:
            raise Broken(f"{who} moves data for {width - there} missing fragments of {width}", content.name)
        if silent_ppm >= SILENT_PPM_MAX and there > k + m // 3:
            raise Broken(
                f"{who} moves data that is in no danger, while {silent_ppm // 10_000} % of the network are silent", content.name
            )
        begun = self._repairs[who, content.name]
        begun.append(now)
        while begun[0] < now - DAY_S:
            begun.popleft()
        if len(begun) > REPAIRS_A_DAY_MAX:
            raise Broken(f"{who} has tried to repair it {len(begun)} times within a day", content.name)

    def stores(self, site: Site, share: Share, draw: bytes) -> None:
        """A repaired fragment is at its new holder."""
        name = self.world.contents[share.segment].name
        if (site.number, share, draw) in self._stored and site.blameless:
            raise Broken(f"fragment {share.place} was brought to node {site.number} twice", name)
        self._stored.add((site.number, share, draw))

    # -- what nodes do ------------------------------------------------------------------------------------------------------

    def lets_go(self, site: Site, share: Share, fate: Fate) -> None:
        """A node is about to let go of a share: somebody has proven to hold what replaces it, or the content is long over."""
        world = self.world
        content = world.contents[share.segment]
        segment = world.segment(content)
        if content.is_forgotten:
            raise Broken(f"node {site.number} deletes a share that only a restore took off the ledger", content.name)
        if segment is None or not segment.sponsors:
            since = self._ended.get(content.name)
            if content.registered and not site.is_full and since is not None and world.books.epoch - since < GRACE_EPOCHS - 1:
                raise Broken(f"node {site.number} lets go of it {world.books.epoch - since} epochs after its end", content.name)
            return
        encoding = content.encodings[segment.segment_root]
        indices = [share.place] if share.root == encoding.root else range(len(segment.assignments))
        proven = sum(self._is_proven(segment, encoding, index) for index in indices)
        if proven < min(len(indices), encoding.shape.k):
            raise Broken(
                f"node {site.number} lets go of fragment {share.place} ({fate.value}), which nobody else has proven",
                content.name,
            )

    def _is_proven(self, segment: Segment, encoding: Encoding, index: int) -> bool:
        each = segment.assignments[index]
        return each.state == Holding.ACTIVE and (each.node, encoding.share(index)) in self._proven
