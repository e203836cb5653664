"""A command loads only what it needs."""

import subprocess
import sys

import pytest

from tests.support.patience import HANG_S


def loaded_by(program: str) -> set[str]:
    command = [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"]
    return set(subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout.split())


def test_a_get_loads_neither_the_ledger_nor_the_libraries_of_other_commands() -> None:
    loaded = loaded_by("import dds.client.session; from dds.apps.cli.main import prepared; prepared('get')")
    heavy = {name for name in loaded if name.startswith(("dds.ledger", "aiohttp", "numpy", "dateparser"))}
    assert heavy <= {"dds.ledger_client", "dds.ledger_client.spending"}  # only the limit on payments


@pytest.mark.parametrize(
    "modules",
    ["checks.summary", "streamed_list sites.by_address sites.site_parts maintenance.tiering.upgrade"],
    ids=["status", "list"],
)
def test_a_report_loads_neither_the_put_nor_the_rules_of_recovery(modules: str) -> None:
    loaded = loaded_by("; ".join(f"import dds.client.{name}" for name in modules.split()))
    assert not loaded & {"dds.client.write.put", "dds.ledger.rules.recovery"}
