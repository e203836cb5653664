"""`make conda`: the README's example and the daemon's fork server work with the `dds` in the directory that is given.

conda-forge builds Python against an old C library, so it lacks calls that other builds have. Not collected by pytest.
"""

import sys
import tempfile
from pathlib import Path

from dds.devnet.guard import guard
from tests.e2e.typist import Machine, Page
from tests.support.pages import REPOSITORY

DAEMON = """
dds version -v
dds devnet up --nodes 3
dds daemon start
python -c 'from dds.apps.cli.start import hand_over; assert hand_over(["version"]) == 0'
dds daemon stop
dds devnet down --purge
"""

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, guard(Path(scratch, "net")):
        machine = Machine(Path(scratch), warm=False)
        machine.variables["PATH"] = f"{Path(sys.argv[1]).absolute()}:{machine.variables['PATH']}"
        Page(REPOSITORY / "README.md").follow(machine)
        assert Path(scratch, "copy", "index.html").read_text() == "Hello\n"
        assert "python 3.14" in machine.type(DAEMON)
    print("the README's example works on conda-forge's Python")
