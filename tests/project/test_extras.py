"""What a person is told to install is what its name says."""

from __future__ import annotations

import re
from pathlib import Path

import dds
from dds.transport.extras import install_hint

ROOT = Path(dds.__file__).parents[2]


def test_a_hint_installs_packages_of_others_and_never_one_that_anybody_could_register() -> None:
    assert re.search(r" -m pip install 'iroh(<[\d.]+,)?>=1\.2'$", install_hint("iroh"))
    assert install_hint("miniupnpc").endswith(" -m pip install 'miniupnpc>=2.3.3'")
    assert install_hint("unheard-of").endswith(" -m pip install unheard-of")
    told = (*ROOT.joinpath("src").rglob("*.py"), *ROOT.joinpath("docs").rglob("*.md"), ROOT / "README.md")
    assert [path.name for path in told if re.search(r"pip install\W+echonet", path.read_text())] == []
