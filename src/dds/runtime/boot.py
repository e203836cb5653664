"""Asks the system's service manager: whether it starts a home's service at boot, and by running its commands."""

from __future__ import annotations

import getpass
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import UnavailableError
from dds.runtime.service_control import enabled_unit, has_systemd
from dds.runtime.services import Service

LINGERING: Final = Path("/var/lib/systemd/linger")  # without a file here, a user's units start only at login
MANAGER_TIMEOUT_S: Final = 120.0  # for one command, which may ask for a password


def starts_at_boot(service: Service) -> bool | None:
    """None if that is unknown: without systemd, something else may start it."""
    if not has_systemd():
        return None
    if (unit := enabled_unit(service)) is None:
        return False
    return unit.is_system or is_lingering()


def is_lingering() -> bool | None:
    with suppress(OSError, KeyError):  # the user has no name
        return (LINGERING / getpass.getuser()).exists()
    return None


def run_manager(words: list[str]) -> None:
    """Raises UnavailableError, with the field `status` if the command has ended."""
    try:
        done = subprocess.run(words, capture_output=True, text=True, errors="replace", timeout=MANAGER_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UnavailableError(f"cannot run {words[0]}: {error}") from None
    if done.returncode:
        why = " ".join(done.stderr.split()) or f"status {done.returncode}"
        raise UnavailableError(f"'{shlex.join(words)}' failed: {why}", status=done.returncode)
