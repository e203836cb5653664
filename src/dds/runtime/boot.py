"""Whether systemd starts a home's service at boot."""

from __future__ import annotations

import getpass
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.runtime.service_control import enabled_unit, has_systemd
from dds.runtime.services import Service

LINGERING: Final = Path("/var/lib/systemd/linger")  # without a file here, a user's units start only at login


def starts_at_boot(service: Service) -> bool | None:
    """None if that is unknown: without systemd, something else may start it."""
    if not has_systemd():
        return None
    if (unit := enabled_unit(service)) is None:
        return False
    with suppress(OSError, KeyError):  # the user has no name
        return unit.is_system or (LINGERING / getpass.getuser()).exists()
    return None
