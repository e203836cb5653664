"""`dds service`: start and stop this home's ledger host and node, or write systemd units for them and its servers."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.session import Session, command, command_hint, group
from dds.primitives.errors import ConfigError, InputError

if TYPE_CHECKING:
    from dds.runtime.services import Service

SystemOption = Annotated[
    bool | None,
    typer.Option("--system/--user", help="Write system units or user units. [default: --system for root, otherwise --user]"),
]
DirectoryOption = Annotated[
    Path | None,
    typer.Option("--dir", metavar="DIR", help="Directory to write the units to. [default: systemd's unit directory]"),
]


def app() -> typer.Typer:
    """The `service` group."""
    made = group("service", "Run the node and ledger in the background or under systemd.")
    for run in (start, stop, install):
        command(made)(run)
    return made


def start(session: Session) -> None:
    """Start the node and ledger host in the background.

    Safe to repeat.
    """
    pids = {service.name: service.start() for service in _services(session)}
    session.result({"pids": pids}, [f"the {name} is running, pid {pid}" for name, pid in pids.items()])


def stop(session: Session) -> None:
    """Stop the node and ledger host.

    Safe to repeat.
    """
    stopped = [service.name for service in reversed(_services(session)) if service.stop()]
    session.result({"stopped": stopped}, [f"the {name} has stopped" for name in stopped] or "nothing was running")


def install(
    session: Session,
    system: SystemOption = None,
    directory: DirectoryOption = None,
    name: Annotated[
        str | None, typer.Option(help="Name the units dds-NAME-node and dds-NAME-ledger. [default: the network's name]")
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite existing units that differ.")] = False,
    s3: Annotated[bool, typer.Option("--s3", help="Also write a unit for 'dds s3 run'.")] = False,
    s3_options: Annotated[
        str, typer.Option(metavar="OPTIONS", help="Options for that unit, such as '--domain s3.example.org'. Implies --s3.")
    ] = "",
) -> None:
    """Write systemd units that start the node, the ledger and the servers at boot.

    Also prints the commands that enable them.
    """
    from dds.runtime.services import s3_service, servers_of, services_of

    home = session.open_home()
    servers = {each.name: each for each in servers_of(home)}
    if s3 or s3_options:
        servers["s3"] = s3_service(home, _words(s3_options))
    services = [*services_of(home), *servers.values()] or _services(session)
    units, steps = plan_units(session, services, system, directory, name)
    check_files(units, force=force, option="--name")
    write_files(units)
    session.result({"units": list(map(str, units)), "next": steps}, list(map(str, units)))
    for step in steps:
        session.say(f"next: {step}")


def plan_units(
    session: Session, services: list[Service], system: bool | None, directory: Path | None, name: str | None
) -> tuple[dict[Path, str], list[str]]:
    """Return the units by their paths, and the commands that enable them."""
    from dds.runtime.services import services_of, unit_text
    from dds.storage.disk.config_file import checked
    from dds.storage.homes.home import Label

    home = session.open_home()
    is_system = os.geteuid() == 0 if system is None else system
    label = checked(name or home.client_config().network, Label)
    folder = (directory or _unit_directory(is_system=is_system)).absolute()
    daemons = [f"dds-{label}-{each.name}.service" for each in services_of(home)]
    units: dict[Path, str] = {}
    for service in services:
        unit = f"dds-{label}-{service.name}.service"
        after = daemons[: daemons.index(unit)] if unit in daemons else daemons
        units[folder / unit] = unit_text(service, unit, user=_user() if is_system else None, after=after)
    steps = [command_hint("service stop", session)] if any(each.module for each in services) else []
    steps += _system_steps([*units]) if is_system else _user_steps([*units], is_elsewhere=directory is not None)
    return units, steps


def _system_steps(units: list[Path]) -> list[str]:
    """A system unit is copied, never linked: whoever can edit its file can run anything as root."""
    sudo, target = "sudo " if os.geteuid() else "", _unit_directory(is_system=True)
    copy = f"{sudo}install -o root -g root -m 644 {shlex.join(map(str, units))} {target}"
    enable = f"{sudo}systemctl enable --now {shlex.join(path.name for path in units)}"
    return [enable] if units[0].parent == target else [copy, enable]


def _user_steps(units: list[Path], *, is_elsewhere: bool) -> list[str]:
    names = shlex.join(str(path) if is_elsewhere else path.name for path in units)
    return [f"systemctl --user enable --now {names}", "loginctl enable-linger"]


def _words(options: str) -> list[str]:
    from dds.apps.cli.admin.s3 import check_run_options

    try:
        words = shlex.split(options)
    except ValueError as error:
        raise InputError(f"cannot read --s3-options: {error}", hint="write them as you would in a shell") from None
    check_run_options(words)
    return words


def check_files(units: dict[Path, str], *, force: bool, option: str) -> None:
    """Raises InputError if a unit would replace a different one. `option` chooses another name."""
    for path, text in units.items():
        with suppress(OSError):  # it is new, or writing it will fail too
            if not force and path.read_bytes() != text.encode():
                raise InputError(f"{path} exists and differs", hint=f"replace it with --force, or choose another {option}")


def write_files(units: dict[Path, str]) -> None:
    try:
        for path, text in units.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
    except OSError as error:
        raise ConfigError(f"cannot write {error.filename}: {error.strerror}", hint="write them elsewhere: --dir DIR") from None


def _unit_directory(*, is_system: bool) -> Path:
    if is_system:
        return Path("/etc/systemd/system")
    return Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser() / "systemd" / "user"


def _user() -> str:
    import pwd

    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def _services(session: Session) -> list[Service]:
    from dds.runtime.services import servers_of, services_of
    from dds.storage.homes.home import setup_hint

    home = session.open_home()
    if found := services_of(home):
        return found
    hint = "set one up: dds network join INVITATION --node, or dds daemon start; for a gateway's unit: dds gateway setup DOMAIN"
    if servers := servers_of(home):
        hint = f"start and stop its server with systemctl, or run it in the foreground: dds {servers[0].name} run"
    raise ConfigError(f"{home.root} has neither a node nor a ledger", hint=setup_hint(home.root, hint))
