"""Plans and writes the systemd units of `dds service install` and the `setup` commands."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.errors import ConfigError, InputError

if TYPE_CHECKING:
    from dds.runtime.services import Service
    from dds.storage.homes.home import NodeHome

SystemOption = Annotated[
    bool | None,
    typer.Option("--system/--user", help="Write system units or user units. [default: --system for root, otherwise --user]"),
]
DirectoryOption = Annotated[
    Path | None,
    typer.Option("--dir", metavar="DIR", help="Directory to write the units to. [default: systemd's unit directory]"),
]


def plan_units(
    session: Session, services: list[Service], system: bool | None, directory: Path | None, name: str | None
) -> tuple[dict[Path, str], list[str]]:
    """Return the units by their paths, and the commands that enable them."""
    from dds.client.alerts.channels import home_settings
    from dds.runtime.service_control import is_in_container, systemctl, unit_directory
    from dds.runtime.services import services_of, unit_text
    from dds.storage.disk.config_file import checked
    from dds.storage.homes.home import Label

    home = session.open_home()
    is_system = os.geteuid() == 0 if system is None else system
    label = checked(name or home.client_config().network, Label)
    folder = (directory or unit_directory(is_system=is_system)).absolute()
    daemons = [f"dds-{label}-{each.name}.service" for each in services_of(home)]
    units: dict[Path, str] = {}
    for service in services:
        unit = f"dds-{label}-{service.name}.service"
        after = daemons[: daemons.index(unit)] if unit in daemons else daemons
        is_node = service.name == "node"  # which takes up an alert command at any time
        may_mail = is_node or (service.name != "ledger" and bool(home_settings(home).alert_command))
        disks = _disks_of(home.node) if is_node else []
        user = _user() if is_system else None
        units[folder / unit] = unit_text(service, unit, user=user, after=after, disks=disks, may_mail=may_mail)
    if is_in_container():
        return units, []
    steps = [command_hint("service stop", session)] if any(each.module for each in services) else []
    steps += _system_steps([*units]) if is_system else _user_steps([*units], is_elsewhere=directory is not None)
    # `enable --now` leaves a running server as it is. The daemons have been stopped.
    if replaced := [path.name for path in _differing(units) if path.name not in daemons]:
        steps.append(systemctl("restart", *replaced, is_system=is_system))
    return units, steps


def _disks_of(node: NodeHome) -> list[Path]:
    """Where its store is, apart from plain directories in its home."""
    from dds.storage.fragments.disks import added_disks

    links = [each for each in (node.store_dir, *added_disks(node.store_dir)) if each != node.root / "store"]
    if os.path.islink(node.root / "store") or os.path.ismount(node.root / "store"):
        links.append(node.root / "store")
    paths = (Path(os.path.realpath(each)) for each in links)
    return sorted({each.parent if each.name.startswith("dds-store-") else each for each in paths})


def _system_steps(units: list[Path]) -> list[str]:
    """A system unit is copied, never linked: whoever can edit its file can run anything as root."""
    from dds.runtime.service_control import as_root, systemctl, unit_directory

    target = unit_directory(is_system=True)
    copy = as_root(f"install -o root -g root -m 644 {shlex.join(map(str, units))} {target}")
    enable = systemctl("enable", "--now", *(path.name for path in units), is_system=True)
    return [enable] if units[0].parent == target else [copy, enable]


def _user_steps(units: list[Path], *, is_elsewhere: bool) -> list[str]:
    from dds.runtime.service_control import systemctl

    names = (str(path) if is_elsewhere else path.name for path in units)
    return [systemctl("enable", "--now", *names, is_system=False), "loginctl enable-linger"]


def check_files(units: dict[Path, str], *, force: bool, option: str) -> None:
    """Raises InputError if a unit would replace a different one. `option` chooses another name."""
    if not force and (found := _differing(units)):
        raise InputError(f"{found[0]} exists and differs", hint=f"replace it with --force, or choose another {option}")


def _differing(units: dict[Path, str]) -> list[Path]:
    """The existing units that somebody has edited, or that were written for other options."""
    from dds.runtime.services import is_earlier_form

    found = []
    for path, text in units.items():
        with suppress(OSError):  # it is new, or writing it will fail too
            if (old := path.read_bytes().decode(errors="replace")) != text and not is_earlier_form(old, text):
                found.append(path)
    return found


def say_if_units_cannot_run(session: Session, instead: str) -> None:
    """`instead`: the commands that start the same without systemd."""
    from dds.runtime.service_control import has_systemd, is_in_container

    if is_in_container():
        session.say("note: a container does not use these units; its restart policy starts it at boot")
    elif not has_systemd():
        session.say(
            f"note: systemd is not running on this machine, so the steps with systemctl will fail; instead run: {instead}"
        )


def write_files(units: dict[Path, str]) -> None:
    try:
        for path, text in units.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
    except OSError as error:
        raise ConfigError(f"cannot write {error.filename}: {error.strerror}", hint="write them elsewhere: --dir DIR") from None


def _user() -> str:
    import pwd

    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())
