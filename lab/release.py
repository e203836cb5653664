"""An earlier release of DDS, taken from git history and run with today's dependencies."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from lab.namespace import LabError

REPOSITORY = Path(__file__).parent.parent


def checkout(commit: str, directory: Path) -> Path:
    """Unpack its source below `directory`. A host runs it with the returned path as PYTHONPATH."""
    archive = directory / f"{commit}.tar"
    command = ["git", "-C", str(REPOSITORY), "archive", "--output", str(archive), commit, "src"]
    if subprocess.run(command, check=False).returncode:
        raise LabError(f"release {commit} is not in this checkout's history; try: git fetch --unshallow")
    shutil.unpack_archive(archive, directory / commit)
    return directory / commit / "src"
