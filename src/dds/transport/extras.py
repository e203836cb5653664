"""Installation hints for optional features.

Names the missing third-party packages with the versions from this installation's metadata. It never names DDS itself, because
that name depends on the installation source and may belong to another project on a registry.
"""

from __future__ import annotations

import shlex
import sys
from importlib import metadata
from typing import Final

DISTRIBUTION: Final = "echonet-dds"


def install_hint(package: str) -> str:
    """The command that installs `package` into this Python."""
    return f"{shlex.quote(sys.executable)} -m pip install {shlex.quote(_wanted(package))}"


def _wanted(package: str) -> str:
    """Turn `iroh` into `iroh>=1.2`. Returns the bare name if DDS is not installed as a package."""
    try:
        asked = metadata.requires(DISTRIBUTION) or []
    except metadata.PackageNotFoundError:
        return package
    found = (line.partition(";")[0].replace(" ", "") for line in asked)
    return next((line for line in found if line.rstrip("0123456789.<>=!~,*") == package), package)
