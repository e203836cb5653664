"""What nodes and witnesses do in a simulated life, epoch by epoch: prove, judge, own up to losses, collect, let go.

When a share may go `protocol/letting_go.py` decides; this is its host, with a disk in memory. Witnesses see every share that a
node was asked for: how leaves are drawn and proven is others' test.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from dds.harness.sim.life.contents import Share
from dds.harness.sim.life.envelope import EPOCH_S, HOUR_S
from dds.harness.sim.life.own_places import OwnPlaces
from dds.harness.sim.life.promises import Promises
from dds.harness.sim.life.sites import Lie, Site
from dds.harness.sim.life.world import Steps, World
from dds.harness.sim.rollback import Guard
from dds.ledger.records import (
    EPOCHS,
    NODES,
    RESERVATIONS,
    SEGMENTS,
    STANDINGS,
    Holding,
    NodeStatus,
    number_key,
)
from dds.primitives.keys import SigningKey
from dds.protocol.letting_go import Fate, Holder, Noted, asked_about, fate_of, is_due_here, may_go
from dds.wire.ledger import CollectPay, Heartbeat, Loss, LossFound, ReportLoss, SetAsk, WitnessReport

TRASH_EPOCHS: Final = 4
LOOK_EPOCHS: Final = 4  # between two looks through all that it holds
SENDS_MAX: Final = 6  # of one report, until an answer comes


class Witnesses:
    """`keys` by node number. One of them may be away or lie at a time."""

    def __init__(self, world: World, keys: dict[int, SigningKey], promises: Promises) -> None:
        self.world, self.keys, self.promises = world, keys, promises
        self.away: int | None = None
        self.liar: int | None = None

    def report(self) -> None:
        """All of the committee, on the present epoch; and last epochs' secrets."""
        books = self.world.books
        epoch = books.epoch
        record = books.find(EPOCHS, number_key(epoch))
        if record is None or not self.world.ledger_is_up:
            return
        passed, losses = self._look(epoch)
        self.promises.audited(epoch, books.audited(), {loss.node for loss in losses})
        present = {number: key for number, key in self.keys.items() if number != self.away}
        for number, key in present.items():
            if number not in record.committee and books.is_heartbeat_due(number, books.audited()):
                self.world.submit(key, Heartbeat())
            for _, report in books.reports(epoch, {number: key}, *((0, []) if number == self.liar else (passed, losses))):
                self._send(key, report)

    def _send(self, key: SigningKey, report: WitnessReport) -> None:
        for _ in range(SENDS_MAX):
            if self.world.submit(key, report) is not None:
                break

    def _look(self, epoch: int) -> tuple[int, list[LossFound]]:
        """Who proves everything that it holds since the epoch began, and what those who answer have lost."""
        world = self.world
        failed, losses = set[int](), list[LossFound]()
        proven: dict[int, list[Share]] = defaultdict(list)
        for segment_id, segment in world.books.all(SEGMENTS):
            content = world.contents[segment_id]
            encoding = content.encodings[segment.segment_root]
            for index, each in enumerate(segment.assignments):
                if each.state != Holding.ACTIVE or each.first_epoch > epoch:
                    continue
                site, share = world.sites[each.node], encoding.share(index)
                if site.is_reached() and site.proves(share, encoding):
                    proven[each.node].append(share)
                    continue
                failed.add(each.node)
                if site.is_reached():
                    losses.append(LossFound(each.node, segment_id, index))
        fit = [number for number in proven if number not in failed]
        for number in fit:
            self.promises.proven(number, proven[number])
        fit += [number for number in self._relieved() if number not in proven and number not in failed]
        return sum(1 << number for number in fit), sorted(losses, key=_by_place)[:64]

    def _relieved(self) -> Iterator[int]:
        """Who lost its last share to others in this epoch: it is asked for what it had when that began."""
        audited = self.world.books.audited()
        for number, site in self.world.sites.items():
            if audited >> number & 1 and site.is_reached() and site.lie is Lie.NONE:
                yield number


def _by_place(loss: LossFound) -> tuple[int, bytes, int]:
    return loss.node, loss.segment_id, loss.index


class Keepers:
    """The storage nodes' own care for what they hold."""

    def __init__(self, world: World, promises: Promises, done: Counter[str]) -> None:
        self.world, self.promises = world, promises
        self.places, self.guard = OwnPlaces(world, promises, done), Guard(world.books)

    def live(self) -> Steps:
        while True:
            for site in self.world.sites.values():
                if site.is_reached():
                    site.answered_epoch = self.world.epoch
                    if self.world.ledger_is_up:
                        self._see_to(site)
            yield EPOCH_S

    def _see_to(self, site: Site) -> None:
        world, rng = self.world, self.world.rng
        node = world.books.find(NODES, number_key(site.number))
        assert node is not None
        if site.lie is Lie.NONE and not site.is_leaving:
            self.places.take_up(site)
        if node.status == NodeStatus.FAULTED and not node.assignments:
            ask = SetAsk(site.number, node.ask_price, node.capacity_bytes, node.term_epochs_max)
            world.submit(site.key, ask)  # it comes back after it was taken for gone
        if world.books.is_heartbeat_time() and world.books.is_heartbeat_due(site.number, world.books.audited()):
            world.submit(site.key, Heartbeat())
        if node.ask_price != world.ask_price and not site.is_leaving:
            world.submit(site.key, SetAsk(site.number, world.ask_price, node.capacity_bytes, node.term_epochs_max))
        if rng.random() < 0.04:
            world.submit(site.key, CollectPay(site.number))
        if site.lie is Lie.NONE and not (site.blameless or site.is_unsure) and rng.random() < 0.3:
            self._own_up(site)
        if site.is_leaving:
            world.spawn(self.places.hand_over(site))
        if world.books.epoch > site.seen_epoch:
            site.seen_epoch, site.seen_epochs = world.books.epoch, site.seen_epochs + 1
            if (site.seen_epochs + site.number) % LOOK_EPOCHS == 0:
                self._let_go(site)
                self._let_manifests_go(site)

    def notice_restore(self) -> None:
        """Nodes protect all that they have, and take out of the trash what the ledger counts on again."""
        sites = self.world.sites.values()
        self.guard.notice_restore(
            self.world.now_ms, [(site.number, share) for site in sites for share in (*site.shares, *site.trash)]
        )
        for site in sites:
            self._let_go(site)

    def _own_up(self, site: Site) -> None:
        """A scrub has found what is not as it was: the node says so, which costs less than being found out."""
        lost = list(self._lost(site))
        if lost:
            self.world.submit(site.key, ReportLoss(sorted(lost, key=lambda loss: (loss.segment_id, loss.index))[:64]))

    def _lost(self, site: Site) -> Iterator[Loss]:
        for segment_id, segment in self.world.books.all(SEGMENTS):
            encoding = self.world.contents[segment_id].encodings[segment.segment_root]
            for index, each in enumerate(segment.assignments):
                if each.node == site.number and each.state == Holding.ACTIVE:
                    share = encoding.share(index)
                    if not site.proves(share, encoding):
                        site.shares.pop(share, None)
                        yield Loss(segment_id, index)

    # -- letting go ---------------------------------------------------------------------------------------------------------

    def _let_go(self, site: Site) -> None:
        params, epoch = self.world.books.params, self.world.books.epoch
        for share in [*site.shares, *site.trash]:
            fate = self._fate(site, share)
            entry, is_assigned = self.world.books.told(share.segment), fate == Fate.ASSIGNED
            if self.guard.protects((site.number, share), entry, is_assigned=is_assigned) or is_assigned:
                site.noted.pop(share, None)
                site.ended_at.pop(share, None)
                self._restore(site, share)
                continue
            noted = self._note(site, share, fate, epoch)
            goes = may_go(fate, noted, epoch, params, is_short=site.is_full)
            if share in site.shares:
                if goes:
                    self.promises.lets_go(site, share, fate)
                    site.trash[share] = site.shares.pop(share), epoch
                    self.world.changes += 1
            elif is_due_here(fate, noted, params, is_short=site.is_full):
                self._restore(site, share)
            elif goes and epoch >= site.trash[share][1] + TRASH_EPOCHS:
                self.promises.lets_go(site, share, fate)
                del site.trash[share]
                site.forget(share)
                self.guard.forget((site.number, share))

    def _let_manifests_go(self, site: Site) -> None:
        """Those that name nothing any more that lies here, not even in the trash."""
        there = {share.segment for share in (*site.shares, *site.trash)}
        for segment_id in [each for each in site.manifests if each not in there]:
            del site.manifests[segment_id]
            self.world.changes += 1

    def _restore(self, site: Site, share: Share) -> None:
        if share in site.trash:
            site.shares[share] = site.trash.pop(share)[0]
            self.world.changes += 1

    def _fate(self, site: Site, share: Share) -> Fate:
        books = self.world.books
        for name in list(site.promised.get(share, ())):
            reservation = books.find(RESERVATIONS, name)
            if reservation is not None and books.epoch < reservation.expires_epoch:
                return Fate.ASSIGNED
            site.promised[share].discard(name)
        segment = books.told(share.segment)
        asked = asked_about(segment, share.root, share.place, site.number)
        holders = {
            number: Holder(books.find(NODES, number_key(number)), books.find(STANDINGS, number_key(number)))
            for number in sorted(asked)
        }
        return fate_of(segment, share.root, share.place, site.number, books.epoch, books.params, holders)

    def _note(self, site: Site, share: Share, fate: Fate, epoch: int) -> Noted:
        """Since when it has been so, without a break; as storage/node_state/unassigned.py keeps it."""
        since = site.noted.setdefault(share, Noted(epoch)).since_epoch
        if fate != Fate.ENDED:
            site.ended_at.pop(share, None)
            return Noted(since)
        return Noted(since, site.seen_epochs - site.ended_at.setdefault(share, site.seen_epochs))


def epochs_turn(world: World, witnesses: Witnesses, promises: Promises) -> Steps:
    """The ledger's epochs: reports in the middle of each, and its end."""
    while True:
        yield EPOCH_S - HOUR_S
        witnesses.report()
        yield HOUR_S
        if world.ledger_is_up:
            world.end_epochs()
            promises.epoch()
