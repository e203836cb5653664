"""`dds service`: start and stop this home's ledger host and node, or write systemd units for them and its servers."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.admin.systemd_units import (
    DirectoryOption,
    SystemOption,
    check_files,
    plan_units,
    say_if_units_cannot_run,
    write_files,
)
from dds.apps.cli.common.node_home import service_hint
from dds.apps.cli.common.session import Session, command, command_hint, group
from dds.primitives.errors import ConfigError, InputError

if TYPE_CHECKING:
    from dds.runtime.services import Service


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
    from dds.runtime.service_control import manager_command

    services = _services(session)
    bypassed = [found for each in services if each.process() is None and (found := manager_command("start", each))]
    pids = {service.name: service.start() for service in services}
    session.result({"pids": pids}, [f"the {name} is running, pid {pid}" for name, pid in pids.items()])
    if bypassed:
        steps = " && ".join((command_hint("service stop", session), *bypassed))
        session.say(f"note: started this way, it is not restarted after a failure; for that, run: {steps}")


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
    say_if_units_cannot_run(
        session, command_hint("service start" if services[0].module else f"{services[0].name} run", session)
    )
    for step in steps:
        session.say(f"next: {step}")


def _words(options: str) -> list[str]:
    from dds.apps.cli.admin.s3 import check_run_options

    try:
        words = shlex.split(options)
    except ValueError as error:
        raise InputError(f"cannot read --s3-options: {error}", hint="write them as you would in a shell") from None
    check_run_options(words)
    return words


def _services(session: Session) -> list[Service]:
    from dds.runtime.services import servers_of, services_of
    from dds.storage.homes.home import setup_hint

    home = session.open_home()
    if found := services_of(home):
        return found
    hint = "set one up: dds network join INVITATION --node, or dds daemon start; for a gateway's unit: dds gateway setup DOMAIN"
    if servers := servers_of(home):
        hint = f"start its {servers[0].name} server with: {service_hint('start', session, servers[0])}"
    raise ConfigError(f"{home.root} has neither a node nor a ledger", hint=setup_hint(home.root, hint))
