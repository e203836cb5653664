"""Who publishes in a simulated life: puts, pays, moves between classes, removes, and after being killed begins again.

Decides what somebody does who uses a home: one thing after another. What it must have done before it was killed it sees on the
ledger. Where and when content moves `protocol/tiering.py` says.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dds.harness.sim.life.contents import BLOCK_BYTES, CLASSES, Content, Encoding, block_of, encode, epoch_days, new_content
from dds.harness.sim.life.envelope import EPOCH_S, HOUR_S
from dds.harness.sim.life.promises import Broken
from dds.harness.sim.life.sites import Site
from dds.harness.sim.life.world import Steps, World
from dds.harness.sim.rollback import register_held
from dds.ledger import rent
from dds.ledger.records import CONTRACTS, RESERVATIONS, Reservation, contract_id, reservation_id
from dds.primitives.keys import SigningKey
from dds.protocol.popularity import READ
from dds.protocol.tiering import STANDARD, Patience, recommend
from dds.wire.ledger import (
    AddReceipts,
    CancelReservations,
    OpenContract,
    Reencode,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    Sponsor,
    TopUp,
    Unsponsor,
)
from dds.wire.seal import plain_name

TERM_EPOCHS: Final = 24
PRICE_MAX: Final = 10**9
TRIES_MAX: Final = 200  # of one put: beyond them something is wrong with the network, and the promises say what
ARCHIVE_DAYS: Final = 6


@dataclass(slots=True)
class Publisher:
    """`terms`: for how many terms of one content it pays in all; 0: always enough."""

    world: World
    name: str
    key: SigningKey
    terms: int = 0
    contents: list[Content] = field(default_factory=list)
    joined: tuple[Content, bytes] | None = None  # what it pays for that others have put, and by which contract

    def live(self, count: int) -> Steps:
        """Everything that it ever does."""
        rng = self.world.rng
        yield rng.random() * EPOCH_S
        while not self.world.is_calm and self.key.public not in self.world.gone_publishers:
            if len(self.contents) < count:
                network = plain_name(self.world.books.chain.network)
                content = new_content(rng, f"{self.name}/{len(self.contents)}", self.key, network)
                self.contents.append(content)
                self.world.contents[content.segment_id] = content
                yield from self._put(content)
            yield from self._see_to_contents()
            yield from self._see_to_others()
            yield (0.5 + rng.random()) * 2 * EPOCH_S

    def _see_to_contents(self) -> Steps:
        world = self.world
        for content in self.contents:
            if content.is_forgotten:
                yield from self.register_again(content)
            encoding = world.encoding(content)
            if encoding is None or content.removed:
                continue
            if world.rng.random() < 0.015:
                content.removed = True
                content.payers.discard(self.name)
                world.tell("its publisher removes it", content)
                world.submit(self.key, Unsponsor(self._contract(encoding.class_name), [content.segment_id]))
                yield HOUR_S
            elif (to := self._better_class(content, encoding)) != encoding.class_name and self._is_alone(content):
                yield from self._move(content, encoding, to)

    def _is_alone(self, content: Content) -> bool:
        """Whether nobody else pays for it: then it stays as it is."""
        segment = self.world.segment(content)
        return segment is not None and len(segment.sponsors) == 1

    def _better_class(self, content: Content, encoding: Encoding) -> str:
        idle_epochs = self.world.books.epoch - max(content.moved_epoch, content.read_epoch)
        idle = epoch_days(idle_epochs, self.world.books.params)
        wait = Patience(ARCHIVE_DAYS, "its publisher")
        return recommend(encoding.class_name, BLOCK_BYTES, content.reads * READ, idle, wait, STANDARD).to

    # -- money --------------------------------------------------------------------------------------------------------------

    def _contract(self, class_name: str) -> bytes:
        return contract_id(self.key.public, class_name)

    def _pay(self, class_name: str) -> Steps:
        """There is a contract, and in it what the publisher means to spend."""
        world, name = self.world, self._contract(class_name)
        geometry = CLASSES[class_name]
        size = -(-BLOCK_BYTES // geometry.k) + 4096
        each = rent.quote(world.books.params, [size] * geometry.n, world.books.chain.lane("ssn").price, TERM_EPOCHS).total
        while world.books.find(CONTRACTS, name) is None:
            deposit = each * (self.terms or 1_000)
            world.submit(self.key, OpenContract(class_name, geometry.k, geometry.m, TERM_EPOCHS, PRICE_MAX, deposit))
            yield HOUR_S / 4
        contract = world.books.find(CONTRACTS, name)
        if not self.terms and contract is not None and contract.escrow < 100 * each:
            world.submit(self.key, TopUp(name, 1_000 * each))
            yield 60.0

    def _reserve(self, encoding: Encoding) -> tuple[bytes, Reservation] | None:
        """The contract's last reservation where it is open still, else a new one; None: not now."""
        world, name = self.world, self._contract(encoding.class_name)
        found = self._last_reservation(name)
        if found is None:
            shape = encoding.shape
            world.submit(self.key, Reserve(name, 1, shape.k + shape.m, shape.m, shape.slot_bytes))
            found = self._last_reservation(name)
        return found

    def _last_reservation(self, contract: bytes) -> tuple[bytes, Reservation] | None:
        books = self.world.books
        known = books.find(CONTRACTS, contract)
        identifier = reservation_id(contract, known.reservations - 1) if known is not None and known.reservations else b""
        found = books.find(RESERVATIONS, identifier)
        return None if found is None or found.expires_epoch <= books.epoch + 1 else (identifier, found)

    # -- storing ------------------------------------------------------------------------------------------------------------

    def _put(self, content: Content) -> Steps:
        world = self.world
        (encoding,) = content.encodings.values()
        for _ in range(TRIES_MAX):
            if world.segment(content) is not None:
                content.registered, content.moved_epoch = True, world.books.epoch
                if not self.terms:
                    content.payers.add(self.name)
                world.tell("is stored and paid for", content)
                return
            if world.is_killed():
                yield HOUR_S * 3 * world.rng.random()
                continue
            yield from self._pay(encoding.class_name)
            reserved = self._reserve(encoding)
            if reserved is None:
                yield HOUR_S
                continue
            yield 60.0
            entry = self._upload(encoding, *reserved)
            yield 30.0 + 600.0 * world.rng.random()
            if world.is_killed():
                continue
            if len(entry.receipts) >= encoding.shape.k + encoding.shape.m - encoding.shape.m // 3:
                world.submit(self.key, RegisterSegments([entry]))
            else:
                world.submit(self.key, CancelReservations([reserved[0]]))
            yield 60.0

    def register_again(self, content: Content) -> Steps:
        """After a restore of the ledger: with those who hold it, and without an upload."""
        world, encoding = self.world, next(iter(content.encodings.values()))
        yield from self._pay(encoding.class_name)
        sites = (site for site in world.sites.values() if site.is_reached())
        places = {site.key: share.place for site in sites for share in site.shares if share.root == encoding.root}
        holders = {index: key for key, index in places.items()}
        contract = self._contract(encoding.class_name)
        world.submit(self.key, register_held(world.books, contract, content.segment_id, encoding.root, encoding.runs, holders))
        if world.segment(content) is not None:
            content.is_forgotten, content.moved_epoch = False, world.books.epoch
            if not self.terms:
                content.payers.add(self.name)
            world.tell("is registered again", content)

    def _upload(self, encoding: Encoding, name: bytes, reservation: Reservation) -> SegmentEntry:
        """Bring it to the nodes drawn, or to their spares; the entry with everybody's receipt that came."""

        def stored(site: Site, index: int) -> None:
            site.promise(encoding.share(index), name)

        chosen = dict(enumerate(reservation.chosen))
        fragments = dict(enumerate(encoding.fragments))
        sent = self.world.send(encoding, chosen, reservation.spares, fragments=fragments, stored=stored)
        receipts = [self.world.receipt(encoding, index, number, name) for index, number in sorted(sent.items())]
        record = encoding.record
        return SegmentEntry(name, record.segment_id, encoding.root, encoding.root, encoding.runs, receipts)

    # -- the same file by somebody else --------------------------------------------------------------------------------------

    def _see_to_others(self) -> Steps:
        """Now and then it puts what another has stored already, or removes that again."""
        world, rng = self.world, self.world.rng
        if self.joined is not None and rng.random() < 0.15:
            content, name = self.joined
            content.payers.discard(self.name)
            result = world.submit(self.key, Unsponsor(name, [content.segment_id]))
            if result is not None:  # refused: an answer was lost, and it had been removed
                world.tell(f"{self.name} removes it, which others may keep", content)
                self.joined = None
            yield 60.0
        elif self.joined is None and rng.random() < 0.1:
            others = [each for each in world.contents.values() if each not in self.contents and world.segment(each)]
            if others:
                yield from self._put_same(rng.choice(others))

    def _put_same(self, content: Content) -> Steps:
        """Half the time it is sent once more, to nodes of its own draw, before the ledger says that it is there."""
        world, encoding = self.world, encode(content.block, "standard")
        yield from self._pay(encoding.class_name)
        if world.rng.random() < 0.5 and (reserved := self._reserve(encoding)) is not None:
            yield 60.0
            entry = self._upload(encoding, *reserved)
            yield 30.0 + 600.0 * world.rng.random()
            if world.is_killed():
                return
            world.submit(self.key, RegisterSegments([entry]))
            world.submit(self.key, CancelReservations([reserved[0]]))
            yield 60.0
        name = self._contract(encoding.class_name)
        result = world.submit(self.key, Sponsor(name, content.segment_id, b"\x01"))
        if result is not None and result.ok:
            world.tell(f"{self.name} pays for it too", content)
            self.joined = content, name
            if not self.terms:
                content.payers.add(self.name)

    # -- moving -------------------------------------------------------------------------------------------------------------

    def _move(self, content: Content, old: Encoding, to: str) -> Steps:
        """Read it, encode it anew, store that whole, and only then let the ledger change over."""
        world = self.world
        yield from self._pay(to)
        have = world.read(old)
        if have is None:
            return
        block = block_of(old, have)
        if not content.is_block(block):
            raise Broken("a reader was given other bytes", content.name)
        new = encode(block, to)
        content.encodings[new.root] = new
        reserved = self._reserve(new)
        if reserved is None or world.is_killed():
            return
        yield 60.0
        entry = self._upload(new, *reserved)
        yield 30.0 + 600.0 * world.rng.random()
        if world.is_killed():
            return
        if world.rng.random() < 0.3:  # impatient: with what had come when most had, which the ledger must refuse
            world.submit(self.key, Reencode(replace(entry, receipts=entry.receipts[:-1])))
        world.submit(self.key, Reencode(entry))
        yield 60.0
        if world.encoding(content) is new:
            content.moved_epoch, content.reads = world.books.epoch, 0
            world.tell(f"is of class {to} now", content)
        else:
            world.submit(self.key, CancelReservations([reserved[0]]))


def late_receipts(segment_id: bytes, receipts: Mapping[int, bytes]) -> AddReceipts:
    return AddReceipts(segment_id, [receipts[index] for index in sorted(receipts)])
