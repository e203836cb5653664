"""Everybody and everything in one simulated life, and the ways in which they reach each other.

Decides what a message meets: it is lost, or only its answer is; a node is off, cut off, or lies. Uploads and downloads run on
the production machines. What is done, and when, the actors decide; whoever is killed at a step goes on at none.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Final

from dds.erasure.fragment_tree import matches_record
from dds.harness.sim.clock import Clock
from dds.harness.sim.download_run import Reader, ReadPlan
from dds.harness.sim.life.books import Books
from dds.harness.sim.life.contents import Content, Encoding
from dds.harness.sim.life.envelope import EPOCH_S, Envelope
from dds.harness.sim.life.sites import Site, as_reader_finds, as_sender_finds
from dds.harness.sim.life.trace import Trace
from dds.harness.sim.nodes import SimNode
from dds.harness.sim.upload_run import UploadPlan, UploadRun
from dds.ledger.events import Event
from dds.ledger.machine import TxResult
from dds.ledger.records import SEGMENTS, Segment
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.upload import enough_receipts
from dds.wire.ledger import AnyBody
from dds.wire.seal import plain_name

Steps = Generator[float, None, None]  # what somebody does, step by step: yields how many seconds pass before the next
Stored = Callable[[Site, int], None]  # a site has committed an index
HEDGE_S: Final = 0.5


class World:
    def __init__(self, rng: Random, envelope: Envelope, books: Books, sites: Mapping[int, Site]) -> None:
        self.rng, self.envelope, self.books, self.sites = rng, envelope, books, sites
        self.clock, self.trace = Clock(), Trace()
        self.contents: dict[bytes, Content] = {}  # by segment id
        self.numbers = {site.node_id: number for number, site in sites.items()}
        self.ledger_is_up = True
        self.is_calm = False  # nothing goes wrong any more
        self.listeners: list[Callable[[Iterable[Event]], None]] = []  # of what transactions and epochs' ends did
        self.excused: set[int] = set()  # witnesses that were away or lied
        self.ask_price = books.params.price_start * 9 // 10  # that nodes follow
        self.gone_publishers: set[bytes] = set()
        self.changes = 0  # of what can be read; for whoever looks only when something changed

    # -- time ---------------------------------------------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """By the clock: the ledger's is behind it while nobody reaches it."""
        return int(self.clock.now // EPOCH_S)

    @property
    def now_ms(self) -> int:
        return int(self.clock.now * 1000)

    def spawn(self, steps: Steps) -> None:
        self.clock.after(0.0, partial(self._go_on, steps))

    def _go_on(self, steps: Steps) -> None:
        wait_s = next(steps, None)
        if wait_s is not None:
            self.clock.after(wait_s, partial(self._go_on, steps))

    def is_killed(self) -> bool:
        """Whether this step of a put, a move or a repair is its last."""
        return not self.is_calm and self.rng.random() < self.envelope.crash

    def tell(self, text: str, content: Content | None = None) -> None:
        self.trace.tell(self.clock.now, text, content.name if content else "")

    # -- the ledger ---------------------------------------------------------------------------------------------------------

    def submit(self, sender: SigningKey, body: AnyBody) -> TxResult | None:
        """None: no answer came. The transaction may be final all the same."""
        if not self.ledger_is_up or self._is_lost():
            return None
        result = self.books.send(sender.public, body)
        self._hear(result.events)
        return None if self._is_lost() else result

    def end_epochs(self) -> None:
        """A block of this moment: the epochs that are over end before any other transaction is judged."""
        self._hear(self.books.turn(self.now_ms))

    def _hear(self, events: Iterable[Event]) -> None:
        for listener in self.listeners:
            listener(events)

    def _is_lost(self) -> bool:
        return self.rng.random() < self.loss / 2

    @property
    def loss(self) -> float:
        return 0.0 if self.is_calm else self.envelope.loss

    def segment(self, content: Content) -> Segment | None:
        return self.books.find(SEGMENTS, content.segment_id)

    def encoding(self, content: Content) -> Encoding | None:
        """The one that the ledger counts on."""
        segment = self.segment(content)
        return None if segment is None else content.encodings[segment.segment_root]

    # -- bytes --------------------------------------------------------------------------------------------------------------

    def read(self, encoding: Encoding, *, from_cut: bool = False) -> dict[int, bytes] | None:
        """k good fragments by index, or None: fewer can be had."""
        holders: dict[int, list[NodeID]] = {}
        nodes: dict[NodeID, SimNode] = {}
        for site in self.sites.values():
            for share in [each for each in (*site.shares, *site.trash) if each.root == encoding.root]:
                found = as_reader_finds(site, share, encoding, self.rng, loss=self.loss, from_cut=from_cut)
                if (
                    nodes.setdefault(site.node_id, found).fault == found.fault
                ):  # one that has two indices is asked for like ones
                    holders.setdefault(share.place, []).append(site.node_id)
        reader = Reader(
            nodes, holders, ReadPlan(encoding.shape.k, encoding.shape.m, encoding.shape.slot_bytes, hedge_s=HEDGE_S)
        )
        came = reader.read(reader.whole())
        served = {index: self.sites[self.numbers[node]].served(encoding.share(index)) for index, node in came.sources.items()}
        return {index: fragment for index, fragment in served.items() if fragment is not None} or None

    def has_manifest(self, content: Content) -> bool:
        """Whether somebody gives a reader one that leads to the content: anybody may have sent a wrong one, or have lost it."""
        sites = [site for site in self.sites.values() if site.is_reached() and content.segment_id in site.manifests]
        network = plain_name(self.books.chain.network)
        asked = (site for site in self.rng.sample(sites, len(sites)) if not self._is_lost())
        return any(content.is_named_by(site.served_manifest(content.segment_id), network) for site in asked)

    def send(
        self,
        encoding: Encoding,
        chosen: Mapping[int, int],
        spares: Sequence[int] = (),
        *,
        fragments: Mapping[int, bytes],
        stored: Stored,
        from_cut: bool = False,
    ) -> dict[int, int]:
        """Bring each of `fragments` to its node; by index, whose receipt came. `stored` is told of every commit.

        With spares as many may be missing as a put may return without.
        """
        indices = list(chosen)
        everybody = {*chosen.values(), *spares}
        nodes = {
            self.sites[number].node_id: as_sender_finds(self.sites[number], self.rng, loss=self.loss, from_cut=from_cut)
            for number in sorted(everybody)
        }
        enough = enough_receipts(len(indices), encoding.shape.m) if spares else None
        plan = UploadPlan(stripes=1, fragment_bytes=encoding.shape.slot_bytes, enough=enough)
        lanes, reserve = ([self.sites[each].node_id for each in row] for row in (chosen.values(), spares))
        report = UploadRun(nodes, lanes, reserve, plan, self.rng).run()
        committed = {indices[lane]: self.numbers[node] for lane, node in report.committed}
        for index, number in committed.items():
            site, fragment = self.sites[number], fragments[index]
            if matches_record(encoding.fragment_record(index), fragment):  # as a node does before it signs
                site.keep(encoding.share(index), fragment, self.contents[encoding.record.segment_id].manifest)
                stored(site, index)
        self.changes += 1
        return {index: number for index, number in committed.items() if self._has_signed(number, encoding, index)}

    def _has_signed(self, number: int, encoding: Encoding, index: int) -> bool:
        site = self.sites[number]
        return encoding.share(index) in site.shares or site.says_it_has(encoding.share(index))

    def receipt(self, encoding: Encoding, index: int, number: int, contract: bytes) -> bytes:
        return self.books.receipt(
            self.sites[number].key, contract, encoding.record.segment_id, encoding.root, encoding.runs, index
        )
