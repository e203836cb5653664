"""Real directories for stories to store, and the check that a reader got every byte."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from lab.network import Host

REPOSITORY: Final = Path(__file__).parents[1]


def checkout_copy(host: Host, *parts: str) -> Path:
    """A directory on `host` with these directories of the checkout, without the hidden files that a put leaves out."""
    for part in parts:
        shutil.copytree(
            REPOSITORY / part, host.directory / "project" / part, ignore=shutil.ignore_patterns(".*", "__pycache__")
        )
    return host.directory / "project"


def read_back(reader: Host, content: str, original: Path) -> None:
    reader.dds("get", content, "-o", content)
    reader.run("diff", "--recursive", "--brief", original, content)
