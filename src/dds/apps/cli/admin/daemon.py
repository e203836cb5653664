"""`dds daemon`: start, inspect and stop the home's daemon, which monitors, renews and uploads its content.

The daemon is the home's node with the role `origin`; a node is created if there is none. `status` reads only local state.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.node_home import daemon_start_hint, service_hint
from dds.apps.cli.common.session import Session, command, command_hint, fields, group, progress_on, with_client
from dds.apps.cli.content.held import held_lines, held_rows
from dds.apps.cli.nodes.node_workers import workers
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.text import printable

if TYPE_CHECKING:
    from psutil import Process

    from dds.client.objects.home_terms import HomeTerms
    from dds.client.objects.listing import ContentRow
    from dds.client.session import ClientSession
    from dds.primitives.cid import CID
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.homes.home import ClientConfig, Home, NodeConfig

NAME: Final = "home"  # the name of a node created for the daemon
READY_TIMEOUT_S: Final = 60.0


def app() -> typer.Typer:
    """The `daemon` group."""
    made = group("daemon", "Monitor, renew and upload your content in the background.")
    for run in (start, status, workers, send, stop):
        command(made)(run)
    return made


def start(session: Session) -> None:
    """Start the daemon in the background.

    While it runs, commands such as put and get also start faster. Safe to repeat.
    """
    from dds.runtime.services import node_service

    home = session.open_home()
    config = with_daemon(home)
    process = _running(home)
    if process is None:
        node_service(home).start()
        process = _running(home)
    elif (state := home.node.read_state()) is not None and state.pid == process.pid and "origin" not in state.roles:
        hint = f"restart it: {service_hint('restart', session)}"
        raise InputError("this home's node is running without the daemon role", hint=hint)
    pid = None if process is None else process.pid
    if pid is not None and sys.platform == "linux":
        _keep_warm(session, home, pid)
    session.result({"state": "running", "pid": pid, "network": config.network}, f"the daemon is running, pid {pid}")
    session.say(f"check on it with: {command_hint('daemon status', session)}")


def _keep_warm(session: Session, home: Home, daemon_pid: int) -> None:
    from dds.runtime import processes

    console = home.node.root / "console.log"
    argv = processes.python_command("dds.apps.cli.warm", "--home", str(home.root), "--with-pid", str(daemon_pid))
    _, ready = processes.launch_telling(argv, console=console)
    if processes.await_ready({NAME: ready}, timeout_s=READY_TIMEOUT_S, on_ready=lambda name: None):
        session.say(f"note: the process that speeds up commands did not start: {processes.last_line(console)}")


def status(session: Session) -> None:
    """Show the daemon's state and its last health check.

    Does not use the network. Exits with status 4 if the daemon is not running.
    """
    from dds.client.objects.health import troubles
    from dds.client.objects.listing import scope
    from dds.client.objects.stored_until import earliest_text
    from dds.runtime import processes
    from dds.runtime.dates import date_text
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.disk.clock import wall_clock_ms

    home = session.open_home()
    is_paid, process = bool(home.client_config().ledger), _running(home)
    written = home.node.read_state()
    state = "stopped" if process is None else processes.state_of(process, None if written is None else written.pid)
    with Catalog(home.catalog_file) as catalog:
        own = scope(catalog, summed=True)
        looks, kept = catalog.care.looks(note.cid for note in own.notes), catalog.care.kept()
        found = troubles(catalog, wall_clock_ms(), is_paid=is_paid, of=own)
        if found and own.alike:  # each post gets its own line, and advice must not use a name that a post has too
            found = troubles(catalog, wall_clock_ms(), is_paid=is_paid)
        renewing = _renewing(catalog, wall_clock_ms(), own)
    watched = sum(map(own.count, looks))
    renewed = sum(row.count for row in renewing)
    held = held_rows(session)
    looked_ms = max((look.looked_ms for look in looks.values()), default=None)
    data: dict[str, Any] = {
        "state": state,
        "pid": None if process is None else process.pid,
        "looked_ms": looked_ms,
        "watched": watched,
        "kept": len(kept),
        "renewing": renewed,
        "renewing_until_ms": renewing[0].stored_until_ms if renewing else None,
        "notes": [fields(trouble) for trouble in found],
        "on_this_machine_only": held,
    }
    when = (
        "no health check yet"
        if looked_ms is None
        else f"{contents_text(watched)} monitored, last checked on {date_text(looked_ms)}"
    )
    lines = [
        f"{state}{'' if process is None else f', pid {process.pid}'}; {when}; {contents_text(len(kept))} renewed by the daemon"
    ]
    if renewing:
        until = earliest_text(renewing[0], wall_clock_ms(), renewed)
        lines.append(f"{contents_text(renewed)} renewed by the ledger, stored until {until}")
    for each in found:
        lines.append(f"{printable(each.name)}: {each.says}" + (f": {each.todo}" if each.todo else ""))
    session.result(data, "\n".join([*lines, *held_lines(held, session)]))
    if process is None:
        session.say(f"start it with: {daemon_start_hint(session)}")
        raise typer.Exit(exits.UNAVAILABLE)


def _renewing(catalog: Catalog, now_ms: int, own: HomeTerms) -> list[ContentRow]:
    """List the objects that the ledger renews, earliest end first."""
    from dds.client.stores.posts.listing import noted_list

    rows = noted_list(catalog, now_ms, is_paid=True, of=own).contents
    return [row for row in rows if row.renews and (row.stored_until_ms or 0) > now_ms]


def send(session: Session) -> None:
    """Upload queued content now and wait until it is stored.

    Content is queued by 'dds put' with --ack local or fast.
    """

    async def work(client: ClientSession) -> list[CID]:
        with progress_on(session) as report:
            return await client.send_held(report)

    sent = with_client(session, work)
    said = f"{contents_text(len(sent))} uploaded to the network" if sent else "nothing to upload: everything is on the network"
    session.result({"sent": [cid_text(content) for content in sent]}, said)


def stop(session: Session) -> None:
    """Stop the daemon.

    It resumes its work when started again. Safe to repeat.
    """
    from dds.runtime.services import node_service

    was_running = node_service(session.open_home()).stop()
    session.result({"stopped": int(was_running)}, "the daemon has stopped" if was_running else "the daemon was not running")
    if left := sum(row["problem"] is None for row in held_rows(session)):
        session.say(
            f"{contents_text(left)} on this machine only: not uploaded, and unreadable until the daemon is started again"
        )


def _running(home: Home) -> Process | None:
    from dds.runtime.services import node_service

    return node_service(home).process()


def with_daemon(home: Home) -> NodeConfig:
    """Return the home's node configuration with the daemon's role added, creating the node if there is none."""
    from dds.storage.homes.home import load_node_config, private_directory, write_node_config

    known, file = home.client_config(), home.node.config_file
    if file.exists():
        config = load_node_config(file)
        if "origin" not in config.roles:
            config = replace(config, roles=(*config.roles, "origin"))
            write_node_config(file, config)
        return config
    private_directory(home.node.root)
    config = _new(known)
    write_node_config(file, config)
    return config


def _new(known: ClientConfig) -> NodeConfig:
    """Configure a node on the home's network that stores nothing for others."""
    from dds.runtime.ports import free_ports
    from dds.storage.homes.home import NodeConfig

    port, dht_port = free_ports(2)
    return NodeConfig(
        name=NAME,
        network=known.network,
        host=known.lan_host or known.host,
        port=port,
        dht_port=dht_port,
        roles=("origin",),
        region=known.region,
        bootstrap=known.bootstrap,
        dht_bootstrap=known.dht_bootstrap,
        lan=known.lan,
        simulated_rtt_ms=known.simulated_rtt_ms,
    )
