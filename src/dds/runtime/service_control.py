"""Decides how a service is started, stopped and reloaded here: by a container, by a systemd unit, or by `dds` itself.

Hints take their commands from this module. It runs none of them.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from dds.runtime.services import Service, run_arguments, servers_of

Action = Literal["start", "stop", "restart", "reload"]

CONTAINER_VARIABLE: Final = "DDS_CONTAINER"  # set in the image, so for every command in it
SYSTEM_UNITS: Final = Path("/etc/systemd/system")
SYSTEMD_STATE: Final = Path("/run/systemd/system")  # sd_booted(3)
_COMPOSE: Final[dict[Action, str]] = {
    "start": "up -d {}",
    "stop": "stop {}",
    "restart": "restart {}",
    "reload": "exec {} sh -c 'kill -HUP 1'",  # after `kill -s HUP`, Docker would count the container as stopped by hand
}


@dataclass(frozen=True, slots=True)
class Unit:
    name: str
    is_system: bool


def is_in_container() -> bool:
    """Whether this is the project's own image, which compose.yaml runs."""
    return bool(os.environ.get(CONTAINER_VARIABLE))


def has_systemd() -> bool:
    return not is_in_container() and SYSTEMD_STATE.is_dir()


def unit_directory(*, is_system: bool) -> Path:
    if is_system:
        return SYSTEM_UNITS
    return Path(os.path.expanduser(os.environ.get("XDG_CONFIG_HOME") or "~/.config")) / "systemd" / "user"


def is_root() -> bool:
    return hasattr(os, "geteuid") and os.geteuid() == 0


def as_root(command: str) -> str:
    return command if is_root() else f"sudo {command}"


def systemctl(*words: str, is_system: bool) -> str:
    return as_root(shlex.join(("systemctl", *words))) if is_system else shlex.join(("systemctl", "--user", *words))


def enabled_unit(service: Service) -> Unit | None:
    """The unit that starts it at boot. A unit that was written but never enabled does not count."""
    for is_system in False, True:
        for link in sorted(unit_directory(is_system=is_system).glob(f"*.wants/dds-*-{service.name}.service")):
            with suppress(OSError):
                if os.fsencode(f" {run_arguments(service)}") in link.read_bytes():
                    return Unit(link.name, is_system)
    return None


def unit_of(service: Service) -> Unit | None:
    """The unit that runs it now or, while it is stopped, the enabled one."""
    enabled = enabled_unit(service)
    if service.process() is None:
        return enabled
    if not (name := service.unit()):
        return None
    return enabled if enabled and enabled.name == name else Unit(name, os.path.exists(SYSTEM_UNITS / name))


def manager_command(action: Action, service: Service) -> str | None:
    """The command of the container's engine or of systemd, if one of them manages the service."""
    if is_in_container():
        runs = "gateway" if any(each.name == "gateway" for each in servers_of(service.home)) else "node"
        return "docker compose " + _COMPOSE[action].format(runs) if service.name == runs else None
    unit = unit_of(service)
    return None if unit is None else systemctl(action, unit.name, is_system=unit.is_system)


def service_command(action: Action, service: Service, spell: Callable[[str], str] = "dds {}".format) -> str:
    """What the user types for `action`. `spell` turns words into a `dds` command for this home."""
    if command := manager_command(action, service):
        return command
    if not service.module:  # an HTTP server without a unit runs in the foreground
        run = spell(f"{service.name} run")
        return {"start": run, "stop": "Ctrl-C in its terminal"}.get(action, f"Ctrl-C in its terminal, and then {run}")
    if action == "reload" and (process := service.process()) is not None:
        return f"kill -HUP {process.pid}"
    if action in ("start", "stop"):
        return spell(f"service {action}")
    return f"{spell('service stop')} && {spell('service start')}"


def proxy_log_command() -> str:
    """What shows Caddy's log."""
    return "docker compose logs gateway" if is_in_container() else as_root("journalctl -u caddy")
