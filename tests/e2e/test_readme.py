"""What the README tells a newcomer to type does what it says."""

from pathlib import Path

import pytest

from dds.devnet.guard import guard
from tests.e2e.typist import Machine, Page
from tests.support.pages import REPOSITORY

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_the_readmes_commands_store_read_and_renew(tmp_path: Path) -> None:
    with guard(tmp_path / "net"):
        shown = Page(REPOSITORY / "README.md").follow(Machine(tmp_path))
        assert (tmp_path / "copy" / "index.html").read_text() == "Hello\n"
        assert "4 nodes" in shown  # of the region that failed
        assert "site: stored until" in shown
        assert not (tmp_path / "net" / "devnet" / "nodes").exists()
