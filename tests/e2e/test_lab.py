"""The shortest whole story of the lab: separate hosts, the manual's commands, production parameters."""

from pathlib import Path

import pytest

from lab.namespace import missing
from lab.network import Lab
from lab.stories import four_hosts

pytestmark = pytest.mark.e2e


def test_a_stranger_reads_every_byte_after_the_first_of_four_hosts_has_died(tmp_path: Path) -> None:
    if reason := missing():
        pytest.skip(reason)
    with Lab(tmp_path) as lab:
        four_hosts.run(lab)
