"""Moves of a living ledger that pay for one content: sponsored reads and endowments. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from itertools import islice
from random import Random

from dds.ledger import rent
from dds.ledger.read_records import RUNNING, edge_subject, read_fund_id
from dds.ledger.records import READ_FUNDS, READ_OFFERS, SEGMENTS, Holding
from dds.ledger.rules.sponsored_reads import OFFERS_MAX
from dds.primitives.cid import cid_of
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_money import Attempt, node_of, nodes_of
from tests.support.ledger.ledger_moves_storing import _living_segments
from tests.support.ledger.ledger_world import World

CONTENTS = [cid_of(bytes([number])) for number in range(3)]


def _parts(w: World, rng: Random) -> list[wire.ContentPart]:
    parts = []
    for name, segment in sorted(islice(_living_segments(w, rng), rng.randint(1, 2))):
        there = ((1 << rent.stripe_count(segment.stripes)) - 1) & ~segment.released
        parts.append(wire.ContentPart(name, (there & rng.randint(1, there) or there).to_bytes(8, "little")))
    return parts


def sponsor_reads(w: World, rng: Random) -> Attempt | None:
    key, content, parts, amount = rng.choice(w.readers), rng.choice(CONTENTS), _parts(w, rng), rng.randint(10**3, 10**6)
    fund = w.get(READ_FUNDS, read_fund_id(key.public, content))
    listed = [w.get(READ_OFFERS, subject) for subject in (edge_subject(content), *(part.segment_id for part in parts))]
    is_full = any(entry and len(entry.offers) >= OFFERS_MAX for entry in listed)
    if not parts or is_full or w.balance(key.public) < amount or (fund and fund.refund_epoch != RUNNING):
        return None
    edges = [node.number for node in nodes_of(w) if "ecn" in node.roles and rng.random() < 0.7]
    return key, wire.SponsorReads(content, parts, amount, 1_000, rng.choice((1, 4, 30)), edges, rng.randint(0, 900_000))


def claim_reads(w: World, rng: Random) -> Attempt | None:
    """A little, or far more than the slot has."""
    open_slots = []
    for subject, entry in w.all(READ_OFFERS):
        segment = w.get(SEGMENTS, subject)
        holders = [each.node if each.state == Holding.ACTIVE else None for each in (segment.assignments if segment else ())]
        for offer in entry.offers:
            for slot, (number, claimed) in enumerate(zip(offer.edges or holders, offer.claimed, strict=False)):
                if number is not None and claimed < offer.released(w.epoch):
                    open_slots.append((number, subject, offer.offer_id, slot, claimed))
    if not open_slots:
        return None
    number, *slot, claimed = rng.choice(open_slots)
    claim = wire.ReadClaim(*slot, claimed + rng.choice((1, 100, 10**9)))
    return w.keys[node_of(w, number).node_id], wire.ClaimReads([claim] * rng.randint(1, 2))


def stop_reads(w: World, rng: Random) -> Attempt | None:
    running = [fund for _, fund in w.all(READ_FUNDS) if fund.refund_epoch == RUNNING]
    return (w.keys[(fund := rng.choice(running)).sponsor], wire.StopReads(fund.content)) if running else None


def refund_reads(w: World, rng: Random) -> Attempt | None:
    ripe = [fund for _, fund in w.all(READ_FUNDS) if RUNNING < fund.refund_epoch <= w.epoch]
    return (w.keys[(fund := rng.choice(ripe)).sponsor], wire.RefundReads(fund.content)) if ripe else None


def endow_content(w: World, rng: Random) -> Attempt | None:
    """For a few terms at most, so that pools run dry."""
    key, parts, amount = rng.choice(w.readers), _parts(w, rng), rng.choice((10**6, 10**7))
    if not parts or w.balance(key.public) < amount:
        return None
    return key, wire.EndowContent(rng.choice(CONTENTS), parts, amount, key.public)
