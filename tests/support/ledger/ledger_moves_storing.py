"""Moves of a living ledger about segments: reserving, registering, sponsoring, settling, losing, mending.

What a move is: `ledger_moves.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any, Final

from dds.content.anchors import find_anchor
from dds.ledger import rent
from dds.ledger.awaited import awaited, members
from dds.ledger.pins import pins_of
from dds.ledger.records import (
    CONTRACTS,
    OPERATORS,
    RESERVATIONS,
    SEGMENTS,
    Contract,
    Holding,
    Node,
    NodeStatus,
    Reservation,
    Segment,
    SponsorEntry,
    receipt_contract,
    room_of,
)
from dds.ledger.rules.holding import could_have_passed
from dds.ledger.rules.locations import crowding_indices
from dds.ledger.rules.standing import standing_of
from dds.ledger.seals import seal_cost
from dds.ledger.turns import repairer
from dds.placement.roles import storage_role
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.wire import ledger as wire
from dds.wire.ledger import StripeRun, stripes_hash
from dds.wire.receipts import RECEIPT_VERSION, Receipt, sign_receipt
from dds.wire.rooms import Room, blank_records, room_terms
from dds.wire.segment import EncodingRecord, StripeShape
from tests.support.ledger.ledger_moves_money import Attempt, free_escrow, living_contracts, node_of
from tests.support.ledger.ledger_world import NETWORK, World

GEOMETRIES: Final = (  # (width, loss tolerance, stripes)
    (3, 1, (StripeRun(1, 2, 1, 70_000),)),
    (3, 1, (StripeRun(2, 2, 1, 9_000), StripeRun(1, 1, 2, 130))),
    (4, 1, (StripeRun(3, 3, 1, 4_000),)),
    (5, 2, (StripeRun(1, 3, 2, 150_000), StripeRun(2, 1, 2, 1))),
    (2, 1, (StripeRun(1, 1, 1, 1),)),
)


# -- reservations and segments ----------------------------------------------------------------------------------------------


def reserve(w: World, rng: Random) -> Attempt | None:
    count, (width, tolerance, stripes) = rng.choice((1, 1, 2)), rng.choice(GEOMETRIES)
    size = rent.stripes_bytes(stripes, 0) + rng.choice((0, 0, 1_000))
    fit = []
    for name, each in living_contracts(w):
        price = w.chain.lane(storage_role(each.class_name)).price
        cost = rent.quote(w.params, [size] * width, price, each.term_epochs).total * count
        if price <= each.price_max and cost <= free_escrow(each):
            fit.append((name, each))
    if not fit:
        return None
    name, chosen = rng.choice(fit)
    return w.keys[chosen.publisher], wire.Reserve(name, count, width, tolerance, size)


def cancel_reservations(w: World, rng: Random) -> Attempt | None:
    found = w.all(RESERVATIONS)
    if not found:
        return None
    identifier, one = rng.choice(found)
    contract = w.get(CONTRACTS, one.contract)
    assert contract is not None
    mine = [name for name, each in found if each.contract == one.contract]
    chosen = sorted(rng.sample(mine, rng.randint(1, min(2, len(mine)))))
    if one.expires_epoch <= w.epoch and rng.random() < 0.5:
        return rng.choice(w.readers), wire.CancelReservations([identifier])
    return w.keys[contract.publisher], wire.CancelReservations(chosen)


def _receipt(
    w: World, node: Node, reservation: bytes, segment: tuple[bytes, bytes], index: int, stripes: Any, room: Room | None = None
) -> bytes:
    receipt = Receipt(
        version=RECEIPT_VERSION,
        network=NETWORK,
        contract=reservation + stripes_hash(stripes) + room_terms(room),
        segment_id=segment[0],
        segment_root=segment[1],
        index=index,
        node_id=node.node_id,
        fragment_bytes=rent.stripes_bytes(stripes, index),
        leaf_count=rent.leaf_count(stripes, index),
        expires_ms=0,
    )
    return sign_receipt(w.keys[node.node_id], receipt)


def register_segments(w: World, rng: Random) -> Attempt | None:
    """With all receipts, or some; now and then a spare stands in, or two nodes have changed places."""
    for name, reservation, contract, stripes in _fitting(w, rng):
        entry = _entry(w, rng, name, reservation, stripes)
        return w.keys[contract.publisher], wire.RegisterSegments([entry])
    return None


def _fitting(w: World, rng: Random) -> Iterator[tuple[bytes, Reservation, Contract, Any]]:
    """Reservations that can be used and paid for, in random order, with their contracts and stripes that fit."""
    open_ones = [(name, each) for name, each in w.all(RESERVATIONS) if each.expires_epoch > w.epoch]
    rng.shuffle(open_ones)
    for name, reservation in open_ones:
        contract = w.get(CONTRACTS, reservation.contract)
        assert contract is not None
        fit = [g for g in GEOMETRIES if g[0] == len(reservation.chosen) and g[1] >= reservation.loss_tolerance]
        fit = [g for g in fit if rent.stripes_bytes(g[2], 0) <= reservation.fragment_bytes_max]
        if contract.cancelled_epoch >= 0 or not fit:
            continue
        stripes = rng.choice(fit)[2]
        total = rent.sponsored_bytes(stripes, (1 << 64) - 1)
        cost = rent.quote(w.params, [total], reservation.price, contract.term_epochs).total
        if cost <= free_escrow(contract) + (0 if reservation.role else reservation.earmarked):
            yield name, reservation, contract, stripes


def _entry(w: World, rng: Random, name: bytes, reservation: Reservation, stripes: Any) -> wire.SegmentEntry:
    segment = sha256(f"segment {w.name()}".encode()), sha256(name)
    room = None
    if w.has_anchors and name[0] % 2:  # the anchor of a head: its filler, or a room
        anchor, is_room = Room(name), name[1] % 3 == 0 and rent.width(stripes) > 1
        room = anchor if is_room else None
        segment = find_anchor(anchor).segment, blank_root(name, stripes) if is_room else segment[1]
    signers = _signers(w, rng, reservation, stripes)
    receipts = [_receipt(w, node, name, segment, index, stripes, room) for index, node in sorted(signers.items())]
    return wire.SegmentEntry(name, *segment, sha256(segment[0]), list(stripes), receipts)


def blank_root(key: bytes, stripes: Any) -> bytes:
    shapes = tuple(StripeShape(run.k, run.m, run.slot_bytes, 0) for run in stripes for _ in range(run.count))
    return EncodingRecord(SegmentID(b""), "", 0, 0, shapes, blank_records(key, shapes)).root()


def convert_anchor(w: World, rng: Random) -> Attempt | None:
    """An anchor's key is its first reservation. Now and then the claim is false."""
    for name, segment in _living_segments(w, rng):
        holders = [each.node for each in segment.assignments if each.state == Holding.ACTIVE]
        room = Room(segment.reservation)
        if holders and segment.room is None and (find_anchor(room).segment == name or rng.random() < 0.2):
            return w.keys[node_of(w, rng.choice(holders)).node_id], wire.ConvertAnchor(name, room)
    return None


def _signers(w: World, rng: Random, reservation: Reservation, stripes: Any) -> dict[int, Node]:
    numbers = list(reservation.chosen)
    if rng.random() < 0.2 and len(numbers) > 1:
        numbers[0], numbers[1] = numbers[1], numbers[0]
    if rng.random() < 0.2 and reservation.spares:
        numbers[-1] = rng.choice(reservation.spares)
    share = rng.choice((1.0, 1.0, 0.7))
    able = {index: number for index, number in enumerate(numbers) if _can_hold(w, reservation, stripes, index, number)}
    return {index: node_of(w, number) for index, number in able.items() if rng.random() < share}


def _can_hold(w: World, reservation: Reservation, stripes: Any, index: int, number: int) -> bool:
    node, size = node_of(w, number), rent.stripes_bytes(stripes, index)
    room = node.capacity_bytes - node.promised_bytes >= size or number == reservation.chosen[index]
    backed = node.pool_free >= rent.collateral(w.params, size, reservation.price)
    return room and backed and node.status == NodeStatus.ACTIVE


def reencode(w: World, rng: Random) -> Attempt | None:
    """A publisher's own segment under another contract of its; spares stand in for those who hold it already."""
    for segment_id, segment in _living_segments(w, rng):
        contracts = {name: w.get(CONTRACTS, name) for name in (entry.contract for entry in segment.sponsors)}
        owners = {found.publisher for found in contracts.values() if found}
        if len(owners) != 1 or segment.released or segment.registered_epoch == w.epoch:
            continue
        for name, reservation, contract, stripes in _fitting(w, rng):
            if contract.publisher in owners and reservation.contract not in contracts:
                signers = _newcomers(w, segment, reservation, stripes)
                if len(signers) == len(reservation.chosen):
                    names = segment_id, sha256(name)
                    receipts = [_receipt(w, node, name, names, index, stripes) for index, node in signers.items()]
                    entry = wire.SegmentEntry(name, *names, sha256(names[1]), list(stripes), receipts)
                    return w.keys[contract.publisher], wire.Reencode(entry)
    return None


def _newcomers(w: World, segment: Segment, reservation: Reservation, stripes: Any) -> dict[int, Node]:
    """By index: who was drawn for it, or a spare, and holds nothing of the segment."""
    taken = members(segment)
    signers = {}
    for index, drawn in enumerate(reservation.chosen):
        for number in (drawn, *reservation.spares):
            if number not in taken and _can_hold(w, reservation, stripes, index, number):
                signers[index] = node_of(w, number)
                taken.add(number)
                break
    return signers


def _living_segments(w: World, rng: Random) -> Iterator[tuple[bytes, Segment]]:
    """In random order, as they will be found."""
    names = [name for name, _ in w.all(SEGMENTS)]
    rng.shuffle(names)
    for name in names:
        segment = w.touched(name)
        if segment.sponsors:
            yield name, segment


def add_receipts(w: World, rng: Random) -> Attempt | None:
    """By anybody; now and then by the holder that is paid for it."""
    for name, segment in _living_segments(w, rng):
        receipts, sender = [], rng.choice(w.readers)
        for index, each in awaited(segment).items():
            node = node_of(w, each.node)
            enough = node.pool_free >= rent.collateral(w.params, each.bytes, segment.price)
            if node.status == NodeStatus.ACTIVE and enough:
                contract = receipt_contract(segment.reservation, each.draw)
                receipts.append(
                    _receipt(w, node, contract, (name, segment.segment_root), index, segment.stripes, room_of(segment))
                )
                turn = repairer(name, segment, w.epoch, w.params, w.state.node)
                sender = w.keys[turn] if turn and segment.lost and rng.random() < 0.9 else sender
        if receipts:
            return sender, wire.AddReceipts(name, receipts)
    return None


def hand_over(w: World, rng: Random) -> Attempt | None:
    """By a holder, its operator, or a sponsor whom a holder's last audit gives the right to; by anybody in a crowded subnet."""
    for name, segment in _living_segments(w, rng):
        coming = awaited(segment)
        held = [at for at, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE and at not in coming]
        if not held:
            continue
        crowding = sorted(crowding_indices(w.state, segment).intersection(held))
        if proving := [at for at in crowding if not standing_of(w.state, segment.assignments[at].node).missed_in_row]:
            return rng.choice(w.operators), wire.HandOver(name, proving)
        index = rng.choice(held)
        holder = segment.assignments[index]
        node, contract = node_of(w, holder.node), w.get(CONTRACTS, rng.choice(segment.sponsors).contract)
        assert contract is not None
        missed = standing_of(w.state, node.number).missed_in_row and could_have_passed(w.state, holder)
        if missed and contract.cancelled_epoch < 0 and contract.publisher in w.keys and rng.random() < 0.8:
            return w.keys[contract.publisher], wire.HandOver(name, [index])
        return w.keys[rng.choice((node.node_id, node.operator))], wire.HandOver(name, [index])
    return None


def take_up(w: World, rng: Random) -> Attempt | None:
    for name, segment in _living_segments(w, rng):
        for lost in segment.lost:
            node, present = node_of(w, lost.node), segment.assignments[lost.index]
            operator = w.get(OPERATORS, node.operator)
            size = rent.stripes_bytes(segment.stripes, lost.index, segment.released)
            is_fit = node.status == NodeStatus.ACTIVE and operator and operator.bond and operator.jailed_until <= w.epoch
            has_room = node.capacity_bytes - node.promised_bytes >= size
            is_backed = node.pool_free >= rent.collateral(w.params, size, segment.price)
            is_there = present.state == Holding.ACTIVE or lost.node in members(segment)
            if is_fit and has_room and is_backed and not is_there and not lost.is_barred:
                return w.keys[node.node_id], wire.TakeUp([wire.Loss(name, lost.index)])
    return None


def sponsor(w: World, rng: Random) -> Attempt | None:
    for name, segment in _living_segments(w, rng):
        there = ((1 << rent.stripe_count(segment.stripes)) - 1) & ~segment.released
        stripes = there & rng.choice((there, rng.randint(1, there))) or there
        for contract_name, contract in rng.sample(living_contracts(w), len(living_contracts(w))):
            old = next((entry for entry in segment.sponsors if entry.contract == contract_name), None)
            if contract.price_max >= w.chain.lane(segment.role).price and (
                old or len(segment.sponsors) < w.params.segment_sponsors_max
            ):
                begins = segment.charged + 1
                entry = old or SponsorEntry(contract_name, 0, 1, begins, begins, 0, 0)
                end = max(entry.end_epoch, begins + contract.term_epochs)
                if _has_for_more(w, contract, segment, entry, entry.stripes | stripes, end):
                    return w.keys[contract.publisher], wire.Sponsor(contract_name, name, stripes.to_bytes(8, "little"))
    return None


def _has_for_more(w: World, contract: Contract, segment: Segment, entry: SponsorEntry, stripes: int, end: int) -> bool:
    amount, _ = rent.more_time(segment, entry, stripes, end, w.chain.lane(segment.role).price)
    return rent.quote_rent(w.params, amount).total <= contract.escrow - contract.reserved


def _sponsored(w: World, rng: Random) -> tuple[bytes, Contract, list[tuple[bytes, Segment, Any]]] | None:
    """A living contract, and what it sponsors as it will be found."""
    living = living_contracts(w)
    rng.shuffle(living)
    segments = list(_living_segments(w, rng))
    for name, contract in living:
        own = [(key, each, entry) for key, each in segments for entry in each.sponsors if entry.contract == name]
        if own:
            return name, contract, own
    return None


def seal_stripes(w: World, rng: Random) -> Attempt | None:
    found = _sponsored(w, rng)
    if found is None:
        return None
    name, contract, own = found
    for key, segment, entry in own:
        plain, price = entry.stripes & ~entry.sealed, w.chain.lane(segment.role).price
        if plain and segment.role != "asn" and price <= contract.price_max:
            stripes = plain & rng.randint(1, plain) or plain
            if rent.quote_rent(w.params, seal_cost(segment, entry, stripes, price).total).total <= free_escrow(contract):
                return w.keys[contract.publisher], wire.SealStripes(name, key, stripes.to_bytes(8, "little"))
    return None


def unsponsor(w: World, rng: Random) -> Attempt | None:
    found = _sponsored(w, rng)
    if found is None:
        return None
    name, contract, own = found
    chosen = rng.sample(own, rng.randint(1, min(2, len(own))))
    return w.keys[contract.publisher], wire.Unsponsor(name, sorted(key for key, _, _ in chosen))


def _known_pins(w: World, rng: Random) -> tuple[bytes, list[wire.KnownPins]] | None:
    found = _sponsored(w, rng)
    if found is None:
        return None
    publisher, (key, segment, _) = found[1].publisher, rng.choice(found[2])
    return publisher, [wire.KnownPins(key, [pin for pin in pins_of(segment, publisher) if rng.random() < 0.7])]


def pin_segments(w: World, rng: Random) -> Attempt | None:
    found = _known_pins(w, rng)
    return found and (w.keys[found[0]], wire.PinSegments(rng.randbytes(8), found[1]))


def release_segments(w: World, rng: Random) -> Attempt | None:
    found = _known_pins(w, rng)
    return found and (w.keys[found[0]], wire.ReleaseSegments(found[1]))


def extend_segments(w: World, rng: Random) -> Attempt | None:
    found = _sponsored(w, rng)
    if found is None:
        return None
    name, contract, own = found
    epochs = rng.randint(1, 6)
    for key, segment, entry in own:
        is_cheap = contract.price_max >= w.chain.lane(segment.role).price
        if is_cheap and _has_for_more(w, contract, segment, entry, entry.stripes, entry.end_epoch + epochs):
            return w.keys[contract.publisher], wire.ExtendSegments(name, [key], epochs)
    return None


def settle(w: World, rng: Random) -> Attempt | None:
    names = [name for name, _ in w.all(SEGMENTS)] + [sha256(b"no such segment")]
    chosen = rng.sample(names, rng.randint(1, min(6, len(names))))
    return rng.choice([*w.readers, *w.operators]), wire.Settle(sorted(chosen))


def redraw(w: World, rng: Random) -> Attempt | None:
    for name, segment in _living_segments(w, rng):
        gone = [
            index
            for index, each in enumerate(segment.assignments)
            if each.state == Holding.FREED and rent.stripes_bytes(segment.stripes, index, segment.released)
        ]
        if gone:
            return rng.choice(w.readers), wire.Redraw(name, gone)
    return None


def report_loss(w: World, rng: Random) -> Attempt | None:
    held = [
        (name, index, each.node)
        for name, segment in w.all(SEGMENTS)
        for index, each in enumerate(segment.assignments)
        if each.state == Holding.ACTIVE
    ]
    if not held:
        return None
    name, index, number = rng.choice(held)
    more = [place for place in held if place[2] == number and rng.random() < 0.3]
    losses = sorted({(name, index)} | {(one, at) for one, at, _ in more})
    return w.keys[node_of(w, number).node_id], wire.ReportLoss([wire.Loss(*loss) for loss in losses])
