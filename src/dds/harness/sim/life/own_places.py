"""What the nodes of a simulated life do about their own places on the ledger: who leaves hands its shares over, one after the
other, and who comes back takes up again what it was let go for and still has.

This is the host of what node/repair does on a real node; whom the ledger draws, and who may have an index again, is its affair.
Killed at any step it begins again with what the ledger and the nodes say.
"""

from __future__ import annotations

from collections import Counter

from dds.harness.sim.life.contents import Content, Encoding
from dds.harness.sim.life.promises import Promises
from dds.harness.sim.life.publishing import late_receipts
from dds.harness.sim.life.sites import Site
from dds.harness.sim.life.world import Steps, World
from dds.ledger.awaited import awaited
from dds.ledger.records import SEGMENTS, Assignment, Holding, Segment, receipt_contract
from dds.wire.ledger import HandOver, Loss, TakeUp


class OwnPlaces:
    """`done` counts, for people."""

    def __init__(self, world: World, promises: Promises, done: Counter[str]) -> None:
        self.world, self.promises, self.done = world, promises, done

    # -- leaving ------------------------------------------------------------------------------------------------------------

    def hand_over(self, site: Site) -> Steps:
        """Once through all that it holds; what nobody takes now is tried again in the next epoch."""
        for content in list(self.world.contents.values()):
            if index := self._own_index(site, content):
                yield from self._hand_over(site, content, index[0])

    def _own_index(self, site: Site, content: Content) -> list[int]:
        """None or one: nobody holds two of a segment."""
        segment = self.world.segment(content)
        held = () if segment is None or not segment.sponsors else segment.assignments
        return [index for index, each in enumerate(held) if each.node == site.number and each.state == Holding.ACTIVE]

    def _hand_over(self, site: Site, content: Content, index: int) -> Steps:
        """Have a successor drawn, copy the share to it from the disk, and tell the ledger."""
        world = self.world
        if self._successor(content, index) is None:
            world.submit(site.key, HandOver(content.segment_id, [index]))
            yield 5.0
        segment, encoding, taker = world.segment(content), world.encoding(content), self._successor(content, index)
        if segment is None or encoding is None or taker is None or not site.is_reached() or world.is_killed():
            return
        name = receipt_contract(segment.reservation, taker.draw)
        if not self._bring(site, encoding, index, taker, name):
            return
        yield 30.0 + 300.0 * world.rng.random()
        if not site.is_reached() or world.is_killed():
            return
        receipt = world.receipt(encoding, index, taker.node, name)
        result = world.submit(site.key, late_receipts(content.segment_id, {index: receipt}))
        if result is not None and result.ok:
            self.done["handed over"] += 1
            world.tell(f"node {site.number} has handed fragment {index} over to node {taker.node}", content)

    def _successor(self, content: Content, index: int) -> Assignment | None:
        """Who is to take the index over, and may still."""
        segment = self.world.segment(content)
        found = None if segment is None else awaited(segment).get(index)
        return None if found is None or found.expires_epoch <= self.world.books.epoch else found

    def _bring(self, site: Site, encoding: Encoding, index: int, taker: Assignment, name: bytes) -> bool:
        """Whether the successor has it and signs for it."""
        share, to = encoding.share(index), self.world.sites[taker.node]
        if to.is_reached() and share in to.shares:
            return True
        if not site.proves(share, encoding):
            return False  # it says so (keeping.py), and others rebuild it

        def stored(new: Site, _: int) -> None:
            self.promises.stores(new, share, name)
            new.promise(share, name)

        return bool(self.world.send(encoding, {index: taker.node}, fragments={index: site.shares[share]}, stored=stored))

    # -- coming back --------------------------------------------------------------------------------------------------------

    def take_up(self, site: Site) -> None:
        """All that it was let go for, has still, and nobody else holds yet."""
        found = [
            Loss(segment_id, lost.index)
            for segment_id, segment in self.world.books.all(SEGMENTS)
            for lost in segment.lost
            if lost.node == site.number and not lost.is_barred and self._is_free_and_here(site, segment_id, segment, lost.index)
        ]
        for loss in sorted(found, key=lambda loss: (loss.segment_id, loss.index)):
            result = self.world.submit(site.key, TakeUp([loss]))
            if result is not None and result.ok:
                self.done["taken up again"] += 1
                content = self.world.contents[loss.segment_id]
                self.world.tell(f"node {site.number} takes fragment {loss.index} up again", content)

    def _is_free_and_here(self, site: Site, segment_id: bytes, segment: Segment, index: int) -> bool:
        encoding = self.world.contents[segment_id].encodings[segment.segment_root]
        is_free = bool(segment.sponsors) and segment.assignments[index].state != Holding.ACTIVE
        return is_free and site.proves(encoding.share(index), encoding)
