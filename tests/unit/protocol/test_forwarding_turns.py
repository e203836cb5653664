"""When a link counts as narrow, and who gets a turn."""

from dds.primitives.units import MIB
from dds.protocol.bottleneck import Bottleneck
from dds.protocol.forwarding import PAUSE_S, Pace, Turns
from dds.protocol.upload import SegmentUpload, Send
from dds.wire.segment import StripeShape

NODES = [bytes([number]) * 32 for number in range(6)]
HOLDERS = dict(enumerate(NODES))
SHAPE = StripeShape(2, 4, MIB, 2 * MIB)


def after_two_seconds(link, bytes_per_s, backlog_bytes):
    for _ in range(40):
        link.sample(0.05, bytes_per_s // 20, backlog_bytes, bytes_per_s)
    return link.is_narrow


def test_a_link_is_narrow_only_while_bytes_wait_for_it():
    link = Bottleneck()
    assert after_two_seconds(link, MIB, 0) is None  # a slow source
    assert after_two_seconds(link, 0, MIB) is None  # an outage
    assert after_two_seconds(link, MIB, MIB) is True
    assert after_two_seconds(link, 50 * MIB, MIB) is False


def test_a_holder_that_one_forwarder_does_not_reach_is_left_out_of_its_turns_only():
    turns = Turns()
    (turn,) = turns.possible(SHAPE, HOLDERS, NODES[:1], 0)
    turns.judge(turn, range(5), 0)
    assert [len(each.targets) for each in turns.possible(SHAPE, HOLDERS, NODES[:2], 1)] == [5, 6]
    assert turns.possible(SHAPE, HOLDERS, NODES[:1], PAUSE_S) == [turn]


def test_after_three_useless_turns_untried_holders_pause_too():
    turns = Turns()
    for node in NODES[:3]:
        (turn,) = turns.possible(SHAPE, HOLDERS, [node], 0)
        turns.judge(turn, [0], 0)
    assert not turns.possible(SHAPE, HOLDERS, NODES, 1)
    assert len(turns.possible(SHAPE, HOLDERS, NODES, PAUSE_S)) == len(NODES)


def test_busy_holders_are_awaited_no_longer_than_a_direct_upload_takes():
    pace = Pace(Bottleneck(True, 6 * MIB))
    pace.stripe_ready(SHAPE, 0)
    pace.stripe_ready(SHAPE, 0.3)
    assert not pace.is_direct_due(0, 0.9)
    assert pace.is_direct_due(0, 1)


def test_a_fragment_forwarded_to_a_replaced_node_is_sent_to_its_successor():
    upload = SegmentUpload(NODES[:2], [])
    assert upload.stripe_ready(0, 2, 0, {0: NODES[0], 1: NODES[5]}) == [Send(1, NODES[1], 0)]
