"""The provider index without I/O: holders send each list to the nodes that readers ask, whatever joins, leaves or fails."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from dds.protocol.providers import (
    ASKED_MAX,
    PROMPT_REPLICAS,
    REFRESH_EVERY_MS,
    REPLICAS,
    RETRY_MS_MAX,
    RETRY_MS_MIN,
    Lookup,
    Outbox,
    Ring,
)
from dds.wire.providers import BUCKETS, ENTRY_BYTES, NEAREST_PER_REPLY_MAX, entry, indices_in
from tests.support.effort import repeats

BUCKET = st.sampled_from((0, 1, 2, 30_000, BUCKETS - 2, BUCKETS - 1))  # few, so that nodes share buckets and arcs wrap
NODE = st.builds(lambda bucket, fill: bucket.to_bytes(2, "big") + bytes((fill,)) * 30, BUCKET, st.sampled_from((0, 7, 255)))
WATCHED = (0, 1, 2, 3, 29_999, 30_000, 30_001, BUCKETS - 2, BUCKETS - 1)


def drain(outbox, now_ms=0):
    """(node, watched bucket) of everything owed, sent one run at a time."""
    sent = set()
    while delivery := outbox.take(now_ms):
        run = next(delivery.runs())
        sent |= {(delivery.node, bucket) for bucket in WATCHED if bucket in run}
        outbox.sent(delivery, run[-1])
    return sent


def keepers(ring):
    return {(node, bucket) for bucket in WATCHED for node in ring.nearest(bucket)}


@settings(max_examples=repeats(60))
@given(st.lists(st.sets(NODE, min_size=1), min_size=1, max_size=4))
def test_a_node_is_sent_exactly_the_buckets_that_it_gains_and_all_of_them_daily(views):
    outbox, before = Outbox(), set()
    for ring in map(Ring, views):
        outbox.follow(ring, 0)
        assert drain(outbox) == keepers(ring) - before
        before = keepers(ring)
    outbox.follow(ring, REFRESH_EVERY_MS)
    assert drain(outbox) == before and not outbox


@given(st.sets(NODE, min_size=1), BUCKET, st.integers(0, 20))
def test_holders_that_take_turns_send_one_list_each_and_begin_with_the_keepers_that_have_no_hint(nodes, bucket, m):
    ring, reached = Ring(nodes), []
    for turn in range(m + 1):
        (outbox := Outbox()).follow(ring, 0)
        drain(outbox)
        outbox.changed(bucket, turn)
        ((node, _),) = drain(outbox)
        reached.append(node)
    kept_by = ring.nearest(bucket)
    assert set(reached) <= set(kept_by)
    assert len({*reached, *kept_by[:PROMPT_REPLICAS]}) == min(len(kept_by), m + 1 + PROMPT_REPLICAS)


def test_a_change_during_a_delivery_is_sent_afterwards_and_a_failure_is_retried_later_and_later():
    outbox, node = Outbox(), bytes(32)
    outbox.follow(Ring([node]), 0)
    delivery = outbox.take(0)
    outbox.changed(2)
    assert outbox.take(0) is None
    outbox.sent(delivery, BUCKETS - 1)
    outbox.failed(outbox.take(0), 0)
    assert outbox.take(RETRY_MS_MIN - 1) is None
    outbox.failed(outbox.take(RETRY_MS_MIN), RETRY_MS_MIN)
    assert outbox.take(3 * RETRY_MS_MIN - 1) is None
    assert drain(outbox, RETRY_MS_MAX) == {(node, 2)}


def test_constant_news_does_not_starve_the_refresh():
    outbox, kinds = Outbox(), []
    outbox.follow(Ring([bytes(32)]), 0)
    for step in range(4):
        outbox.changed(0)
        delivery = outbox.take(0)
        outbox.sent(delivery, step)
        kinds.append(delivery.is_news)
    assert kinds == [True, False, True, False]


def walk(lookup, answer):
    while not lookup.is_over:
        for node in lookup.next_requests():
            answer(node)
    return lookup.asked


def test_a_reader_that_knows_one_node_reaches_the_last_live_keeper():
    draw = random.Random(1)
    ring = Ring(draw.randbytes(32) for _ in range(1000))
    *dead, live = ring.nearest(777)
    lookup = Lookup(777, [ring.members[500]])

    def answer(node):
        if node in dead:
            lookup.failed(node)
        else:
            lookup.answered(node, ring.nearest(777, NEAREST_PER_REPLY_MAX), has_providers=node == live)

    assert live in walk(lookup, answer) and len(lookup.asked) <= 2 * REPLICAS + 1


def test_endless_referrals_end_and_do_not_hide_the_nodes_that_the_reader_knows():
    known = Ring(bytes((number,)) * 32 for number in range(20))
    lookup, invented = Lookup(0x8000, known.members), (b"\x80\x00" + number.to_bytes(30, "big") for number in range(10**4))
    asked = walk(lookup, lambda node: lookup.answered(node, [next(invented) for _ in range(10)], has_providers=True))
    assert asked >= set(known.nearest(0x8000)) and len(asked) <= ASKED_MAX + REPLICAS


def test_slow_nodes_are_waited_for_only_while_nothing_is_found():
    for has_providers in (False, True):
        lookup = Lookup(0, [bytes((number,)) * 32 for number in range(4)])
        assert len(lookup.next_requests()) == 3 and not lookup.next_requests()
        lookup.stalled()
        (last,) = lookup.next_requests()
        lookup.answered(last, [], has_providers=has_providers)
        assert lookup.is_over == has_providers


@given(st.lists(st.binary(min_size=ENTRY_BYTES, max_size=ENTRY_BYTES).map(lambda raw: bytes(b & 1 for b in raw)), max_size=4))
def test_a_key_matches_whole_entries_only(entries):
    key = bytes(8)
    assert indices_in(b"".join(entries), key) == bytes(each[-1] for each in entries if each == entry(key, each[-1]))
