"""Stories of the lab: separate hosts and the manual's commands."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.namespace import missing
from lab.network import Lab
from lab.stories import founder_at_home, four_hosts, home_lines

pytestmark = pytest.mark.e2e


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    if reason := missing():
        pytest.skip(reason)
    with Lab(tmp_path) as made:
        yield made


def test_a_stranger_reads_every_byte_after_the_first_of_four_hosts_has_died(lab: Lab) -> None:
    four_hosts.run(lab)


def test_a_founder_needs_no_hairpin_and_an_invitation_outlives_every_address(lab: Lab) -> None:
    founder_at_home.run(lab)


def test_nodes_behind_each_kind_of_router_are_read_after_two_have_moved(lab: Lab) -> None:
    home_lines.run_small(lab)


@pytest.mark.full
def test_seven_nodes_at_home_earn_and_rebuild_the_shares_of_a_dead_relay(lab: Lab) -> None:
    home_lines.run(lab)
