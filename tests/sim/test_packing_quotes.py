"""Every command packs posts as they were quoted before it asks for more money."""

import pytest

from harness.sim.tester.changes import Changes
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def the_default_widens(world, command):
    it = await village(world, 3, with_content=False)
    post = await it.dds(it.home, "put", it.users.write({"": b"hello"}, "post"), "--append-log", "--yes")
    for _ in range(4):
        await Changes(it.users, None)._join()
    await world.pass_epochs(2)
    answer = await world.dds(it.home, command, *([post["content"]] if command == "renew" else []), "--yes")
    assert answer.ok and "packed as quoted" in answer.stderr, answer


@pytest.mark.parametrize("command", ["renew", "compact"])
def test_posts_keep_their_quoted_geometry_if_a_wider_one_costs_more(command, tmp_path):
    play(the_default_widens, tmp_path, command)
