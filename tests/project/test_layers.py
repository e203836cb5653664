"""The import contracts that `make lint` checks do catch violations."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.patience import HANG_S

REPOSITORY = Path(__file__).resolve().parents[2]


def lint_imports(tree: Path) -> subprocess.CompletedProcess[str]:
    program = Path(sys.executable).with_name("lint-imports")
    return subprocess.run(
        [str(program), "--no-cache"],
        cwd=tree,
        env={"PYTHONPATH": str(tree / "src"), "PATH": "/usr/bin:/bin"},
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
    )


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A copy of the project to plant violations in."""
    shutil.copytree(REPOSITORY / "src" / "dds", tmp_path / "src" / "dds", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)
    return tmp_path


PLANTED = {
    "wire.signed": ("from dds.storage import homes", "dds.storage"),
    "content.unixfs": ("import dds.erasure.stripes", "dds.erasure"),
    "transport.client": ("def late() -> None:\n    from dds.runtime import tasks", "dds.runtime"),
    "protocol.upload": ("import asyncio", "asyncio"),
    "placement.selection": ("from random import choice", "random"),
}


def test_planted_violations_are_caught(tree: Path) -> None:
    for module, (planted, _) in PLANTED.items():
        path = tree / "src" / "dds" / f"{module.replace('.', '/')}.py"
        path.write_text(path.read_text() + f"\n{planted}\n")
    done = lint_imports(tree)
    broken = done.stdout.split("Broken contracts")[-1]
    assert done.returncode == 1 and "Imports go downward only" in broken and "Pure packages do no I/O" in broken, done.stdout
    assert [module for module, (_, imported) in PLANTED.items() if f"dds.{module} -> {imported}" not in broken] == []
