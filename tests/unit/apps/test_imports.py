"""A command loads only what it needs."""

import subprocess
import sys

from tests.support.patience import HANG_S


def loaded_by(program: str) -> set[str]:
    command = [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"]
    return set(subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout.split())


def test_a_get_loads_neither_the_ledger_nor_the_libraries_of_other_commands() -> None:
    loaded = loaded_by("import dds.client.session; from dds.apps.cli.main import prepared; prepared('get')")
    heavy = {name for name in loaded if name.startswith(("dds.ledger", "aiohttp", "numpy", "dateparser"))}
    assert heavy <= {"dds.ledger_client", "dds.ledger_client.spending"}  # only the limit on payments
