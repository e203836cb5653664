"""The server that forks the stories reports their failures, and shares nothing between them."""

import pytest

from dds.ledger import notice
from tests.support.virtual_time import play


async def changes_a_module(world, is_failing):
    assert notice.LAPSES_MAX
    notice.LAPSES_MAX = 0
    assert not is_failing, "as asked"


def test_a_failure_is_reported_and_the_next_story_starts_clean(tmp_path_factory):
    with pytest.raises(AssertionError, match="as asked"):
        play(changes_a_module, tmp_path_factory.mktemp("first"), True)
    play(changes_a_module, tmp_path_factory.mktemp("second"), False)
