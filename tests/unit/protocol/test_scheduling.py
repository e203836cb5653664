"""The scheduler on a modelled link: how many requests run, and which nodes are blamed."""

from math import inf

import pytest

from dds.primitives.units import KIB, MIB
from dds.protocol.scheduling import FLOWS_MIN, Request, Scheduler

STEP_S = 0.05
MBIT = 125_000


def play(link_rate, node_rates=None, *, count=32, flow_rate=inf, round_trip_s=0.1):
    """Move `count` fragments over 16 nodes; a request that lags for a second is dropped.

    Returns the seconds taken, the most requests in flight, and the nodes that were ever lagging.
    """
    scheduler, moved, on_time = Scheduler(), {}, {}
    for number in range(count):
        scheduler.add(Request(number % 16, MIB))
    now, heard, most, blamed = 1.0, 0.0, 0, set()
    while count:
        moved |= dict.fromkeys(scheduler.admit(now), 0)
        now, most = now + STEP_S, max(most, len(moved))
        assert now < 2000
        caps, left = {each: (node_rates or {}).get(each.node, flow_rate) for each in moved}, link_rate(now)
        if left and (any(caps.values()) or scheduler.wants_probe):
            heard = now
        for at, request in enumerate(sorted(caps, key=caps.get)):  # max-min fair shares
            rate = min(caps[request], left / (len(caps) - at))
            left, moved[request] = left - rate, min(MIB, moved[request] + int(rate * STEP_S))
            scheduler.moved(request, moved[request], now)
            on_time[request] = on_time.get(request, now) if request.is_lagging else now
            if moved[request] == MIB or now - on_time[request] > 1:
                scheduler.remove(request, now)
                del moved[request]
                count -= 1
        scheduler.tick(now, heard, round_trip_s)
        blamed |= {request.node for request in moved if request.is_lagging}
    return now - 1, most, blamed


@pytest.mark.parametrize(("mbit", "flows"), [(0.5, 3), (2, 9), (20, 32), (100, 32)])
def test_requests_in_flight_follow_the_link_and_no_node_is_blamed_for_it(mbit, flows):
    assert play(lambda now: mbit * MBIT)[1:] == (flows, set())


def test_a_lossy_link_that_limits_each_connection_is_filled_with_more_of_them():
    seconds, _, blamed = play(lambda now: 10 * MBIT, count=128, flow_rate=60 * KIB)
    assert seconds < 1.2 * 128 * MIB / (10 * MBIT) and not blamed


def test_an_outage_blames_nobody_and_starts_nothing_more():
    assert play(lambda now: 0 if 20 < now < 110 else 2 * MBIT)[1:] == (9, set())


def test_a_link_that_suddenly_slows_down_blames_nobody():
    assert play(lambda now: 50 * MBIT if now < 4 else 2 * MBIT)[2] == set()


@pytest.mark.parametrize("mbit", [0.5, 2, 100])
def test_hung_nodes_are_found_even_when_they_have_all_the_slots(mbit):
    seconds, _, blamed = play(lambda now: mbit * MBIT, dict.fromkeys(range(6), 0))
    assert blamed == set(range(6)) and seconds < 1.1 * 20 * MIB / (mbit * MBIT) + 5


def test_a_slow_node_is_blamed_only_where_the_link_could_do_better():
    slow = dict.fromkeys(range(3), 20 * KIB)
    seconds, _, blamed = play(lambda now: 100 * MBIT, slow)
    assert blamed == set(slow) and seconds < 10
    assert play(lambda now: 0.5 * MBIT, slow)[2] == set()


def test_small_requests_never_queue_and_operations_take_turns():
    scheduler = Scheduler()
    film, photo, post = [Request(node, MIB, "film") for node in range(10)], Request(11, MIB, "photo"), Request(0, 2 * KIB)
    for request in film:
        scheduler.add(request)
    assert scheduler.admit(0) == film[:FLOWS_MIN]
    scheduler.add(photo)
    scheduler.add(post)
    assert scheduler.admit(0) == [post]
    scheduler.remove(film[0], 0)
    assert scheduler.admit(0) == [photo]


def test_short_stalls_on_a_congested_link_do_not_start_ever_more_requests():
    scheduler = Scheduler()
    for node in range(10):
        scheduler.add(Request(node, MIB))
    first, second = scheduler.admit(1.0)
    scheduler.tick(2.0, 2.0, 0.04)  # only the lookup's replies have arrived
    assert not first.is_lagging and scheduler.admit(2.0) == []
    for now in range(3, 9):
        scheduler.moved(first, (now - 2) * 6 * KIB, now)
        scheduler.tick(now, now, 0.04)
        assert not second.is_lagging
