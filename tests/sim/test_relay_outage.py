"""The only relay of a young network is down, so its witnesses reach nobody. The real programs, in virtual time."""

import asyncio
from unittest.mock import patch

import pytest

from dds.node.peers.relay import Relay
from tests.sim.test_relayed_nodes import MINUTE_S, assert_whole, standings, stored, village
from tests.support.virtual_time import play


async def relayed_network(w, nodes=7, relays=1):
    home = await village(w, nodes)
    for node in w.nodes[relays:]:
        await w.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(10 * MINUTE_S)
    content = await stored(w, home)
    await w.pass_epochs(2)
    return content


async def the_only_relay_is_down(w):
    content = await relayed_network(w)
    await w.nodes[0].daemon.stop()
    await w.pass_epochs(8)
    during = await standings(w)
    assert not any(each.missed_in_row or each.unreadable or each.refusing_ppm for each in during), during
    await w.start(w.nodes[0]).started()
    await w.pass_epochs(4)
    after = await standings(w)
    assert sum(now.passed > before.passed for now, before in zip(after, during, strict=True)) >= 6, after
    await assert_whole(w, content)


def test_no_node_is_penalized_by_witnesses_that_reach_nobody(tmp_path):
    play(the_only_relay_is_down, tmp_path)


async def both_relays_are_out_of_traffic(w):
    await relayed_network(w, 5, relays=2)
    with patch.object(Relay, "has_traffic_left", lambda self: False):
        await asyncio.sleep(2 * MINUTE_S)
        await w.pass_epochs(5)
        during = await standings(w)
        assert not any(each.missed_in_row or each.unreadable or each.refusing_ppm for each in during), during
        w.power_off(w.nodes[4])
        await w.pass_epochs(4, awake_s=100)  # for three reads that time out
        after = await standings(w)
        assert [bool(each.missed_in_row) for each in after] == [False, False, False, False, True], after


def test_only_a_node_that_is_off_is_penalized_while_no_relay_has_traffic_left(tmp_path):
    play(both_relays_are_out_of_traffic, tmp_path)


async def all_open_nodes_move(w, count):
    home = await village(w, 5)
    for number, node in enumerate(w.nodes):
        await w.put_behind_nat(node, is_forwarded=number < count)
        await asyncio.sleep(7 * MINUTE_S)
    content = await stored(w, home)
    for node in w.nodes[:count]:
        w.network.change_address(node.machine, is_silent=True)
    await asyncio.sleep(20 * MINUTE_S)
    await assert_whole(w, content)


@pytest.mark.parametrize("count", [1, 2])
def test_the_network_finds_itself_after_all_open_nodes_have_moved_at_once(tmp_path, count):
    play(all_open_nodes_move, tmp_path, count)
