"""Moves of a living ledger about tiering, and about nodes that refuse readers. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from msgspec.structs import replace

from dds.ledger import tiering
from dds.ledger.records import (
    CONTRACTS,
    MOVE_BUDGETS,
    REFUSALS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    Refusals,
    Reservation,
    Segment,
    Tiering,
    number_key,
)
from dds.ledger.turns import repairer
from dds.placement.roles import ASN
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_money import Attempt, node_of
from tests.support.ledger.ledger_moves_storing import GEOMETRIES, _living_segments, _newcomers, _receipt
from tests.support.ledger.ledger_world import World


def set_move_budget(w: World, rng: Random) -> Attempt | None:
    """Mostly of a publisher that has none."""
    without = [key for key in w.publishers if (found := w.get(MOVE_BUDGETS, key.public)) is None or found.pool < 10**6]
    key = rng.choice(without or w.publishers)
    amount = min(w.balance(key.public), rng.choice((0, 10**5, 10**7, 10**8, 10**8, 10**8)))
    return key, wire.SetMoveBudget(amount, rng.choice((10**6, 1 << 40, 1 << 40, 1 << 40)))


def allow_moves(w: World, rng: Random) -> Attempt | None:
    for segment_id, segment in _living_segments(w, rng):
        name = segment.sponsors[0].contract
        contract = w.get(CONTRACTS, name)
        if contract is None or contract.cancelled_epoch >= 0 or contract.publisher == name:
            continue
        if segment.tiering or tiering.sponsorship_obstacle(segment, name):
            continue
        present, other = ("archive", "standard") if segment.role == ASN else ("standard", "archive")
        root = sha256(f"root {w.name()}".encode())
        encoding = wire.Encoding(other, root, sha256(root), list(rng.choice(GEOMETRIES)[2]), bytes(64))
        now = wire.Encoding(present, segment.segment_root, segment.encoding_hash, list(segment.stripes), bytes(64))
        return w.keys[contract.publisher], wire.AllowMoves(name, segment_id, now, encoding, 1)
    return None


def allow_widening(w: World, rng: Random) -> Attempt | None:
    for segment_id, segment in _living_segments(w, rng):
        name = segment.sponsors[0].contract
        contract = w.get(CONTRACTS, name)
        if contract is None or contract.cancelled_epoch >= 0 or contract.publisher == name:
            continue
        if segment.tiering or segment.room or tiering.sponsorship_obstacle(segment, name):
            continue
        class_name, first = "archive" if segment.role == ASN else "wide", segment.stripes[0]
        roots = {more: sha256(f"root {w.name()}".encode()) for more in (1, 2)}
        wider = [
            wire.Encoding(class_name, root, sha256(root), [replace(first, m=first.m + more)], bytes(64))
            for more, root in roots.items()
        ]
        now = wire.Encoding(class_name, segment.segment_root, segment.encoding_hash, list(segment.stripes), bytes(64))
        return w.keys[contract.publisher], wire.AllowWidening(name, segment_id, now, wider)
    return None


def boost_segment(w: World, rng: Random) -> Attempt | None:
    """Suspends a consent to widen or extends a boost, if there is one."""
    until = w.epoch + rng.choice((1, 3, 6))
    for segment_id, segment in _living_segments(w, rng):
        if (now := segment.tiering) is None or now.after_epochs or segment.role == ASN:
            continue
        contract = w.get(CONTRACTS, now.contract)
        if contract is not None and contract.cancelled_epoch < 0 and not tiering.sponsorship_obstacle(segment, now.contract):
            return w.keys[contract.publisher], wire.BoostSegment(now.contract, segment_id, now.present, now.other, until)
    if (attempt := allow_widening(w, rng)) is None or attempt[1].present.class_name == "archive":
        return None
    key, body = attempt
    return key, wire.BoostSegment(body.contract, body.segment_id, body.present, body.wider[0], until)


def forbid_moves(w: World, rng: Random) -> Attempt | None:
    allowed = [(name, each.tiering) for name, each in w.all(SEGMENTS) if each.tiering is not None]
    if not allowed:
        return None
    name, consent = rng.choice(allowed)
    contract = w.get(CONTRACTS, consent.contract)
    assert contract is not None
    return w.keys[contract.publisher], wire.ForbidMoves([name])


def _movable(w: World) -> Iterator[tuple[bytes, Segment, Tiering]]:
    """By id, so that the transactions of one move follow each other."""
    for name in [name for name, each in w.all(SEGMENTS) if each.tiering is not None]:
        segment = w.touched(name)
        contract = w.get(CONTRACTS, segment.tiering.contract)
        if contract is None or contract.cancelled_epoch >= 0:
            continue
        budget = w.get(MOVE_BUDGETS, contract.publisher)
        if segment.tiering.widens:
            budget = tiering.WideningFunds(w.get(RENEWAL_BUDGETS, contract.publisher), w.balance(contract.publisher), False)
        is_free = tiering.obstacle(segment, segment.tiering, contract, budget, w.chain, w.params) is None
        if is_free and segment.sponsors[0].end_epoch > segment.charged + 1:
            yield name, segment, segment.tiering


def vote_moves(w: World, rng: Random) -> Attempt | None:
    for name, segment, consent in _movable(w):
        if left := sorted(tiering.voters(segment) - tiering.voted(segment, consent, w.epoch)):
            return w.keys[node_of(w, rng.choice(left)).node_id], wire.VoteMoves([name])
    return None


def begin_move(w: World, rng: Random) -> Attempt | None:
    for name, segment, consent in _movable(w):
        mover = repairer(name, segment, w.epoch, w.params, w.state.node)
        is_free = consent.lease is None or (consent.lease.expires_epoch <= w.epoch and consent.lease.mover != mover)
        if mover and is_free and len(tiering.voted(segment, consent, w.epoch)) >= tiering.votes_needed(segment):
            return w.keys[mover], wire.BeginMove(name)
    return None


def finish_move(w: World, rng: Random) -> Attempt | None:
    for name, segment, consent in _movable(w):
        if (lease := tiering.open_lease(segment, w.epoch)) is not None:
            drawn, other = Reservation(consent.contract, lease.price, 0, 0, lease.chosen, lease.spares), consent.other
            signers = _newcomers(w, segment, drawn, other.stripes)
            if len(signers) == len(lease.chosen):
                names = name, other.segment_root
                receipts = [_receipt(w, node, lease.identifier, names, at, other.stripes) for at, node in signers.items()]
                return w.keys[lease.mover], wire.FinishMove(name, receipts)
    return None


def report_refusals(w: World, rng: Random) -> Attempt | None:
    """All witnesses of an epoch agree on one node, and each has a grudge of its own."""
    record, said = w.epoch_record(w.epoch), w.get(REFUSALS, number_key(w.epoch)) or Refusals()
    silent = [number for at, number in enumerate(record.committee) if not said.reported >> at & 1] if record else []
    if record is None or not silent:
        return None
    nodes = sorted({w.epoch // 8 % record.node_count, rng.randrange(record.node_count)})
    return w.keys[node_of(w, rng.choice(silent)).node_id], wire.ReportRefusals(w.epoch, nodes)
