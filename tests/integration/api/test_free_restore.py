"""Undoing removals on a network without a ledger."""

import pytest

from dds import SyncClient


@pytest.mark.parametrize("erase", [False, True])
def test_a_removal_is_undone_without_a_ledger(world, erase):
    data = bytes([erase]) * 1000
    link = world.put(data)
    world.owner.remove(link, erase=erase)
    assert [(each.content, each.restorable_until) for each in world.owner.removed()] == [(link, None)]
    done = world.owner.restore(at="1 hour ago", erased=erase)
    assert ([each.content for each in done.contents], done.problems) == ([link], [])
    assert not world.owner.removed()
    with SyncClient(world.reader) as reader:
        assert reader.read(link) == data
