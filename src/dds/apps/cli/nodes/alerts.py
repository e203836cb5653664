"""`dds alerts`: choose how this home and its node tell their owner, and try it. It is also `dds node alerts`."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any
from urllib.parse import urlsplit

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.ledger_text import facts
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command, command_hint, run_async
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.client.alerts.trial import Trial
    from dds.storage.homes.home import NodeConfig, NodeHome


def register(app: typer.Typer) -> None:
    command(app)(alerts)


def alerts(
    session: Session,
    url: Annotated[
        str | None, typer.Option("--url", "--webhook", metavar="URL", help="Webhook that gets each alert as JSON; '' for none.")
    ] = None,
    command: Annotated[
        str | None,
        typer.Option("--command", metavar="COMMAND", help="Shell command that gets each alert on standard input; '' for none."),
    ] = None,
    heartbeat: Annotated[
        str | None,
        typer.Option(metavar="URL", help="URL that the node fetches every four minutes, for a silence alarm; '' for none."),
    ] = None,
    test: Annotated[bool, typer.Option("--test", help="Send a test alert and a heartbeat, and show the answers.")] = False,
    off: Annotated[bool, typer.Option("--off", help="Remove the webhook, the command and the heartbeat.")] = False,
) -> None:
    """Choose how you are told when something is wrong.

    Alerts tell of a failed or suspicious backup, of content or money that runs out, of large removals, of a node's problems
    and of open votes. Each backup sends them, and so does the home's node, daemon, S3 server or gateway. Without an option,
    shows the settings. A running node applies changes within a minute.
    """
    given = {"alert_url": _checked(url), "alert_command": command, "heartbeat_url": _checked(heartbeat)}
    files, config = _change(session, {name: value or "" for name, value in given.items() if value is not None or off})
    shown = {  # the rest of each may be a secret
        "webhook": urlsplit(config.alert_url).hostname or "",
        "command": ("set in node.toml" if files else "set") * bool(config.alert_command),
        "heartbeat": urlsplit(config.heartbeat_url).hostname or "",
    }
    if test and not any(shown.values()):
        raise InputError("there is nothing to test", hint="give --url, --command or --heartbeat")
    if command:
        _warn_of_servers(session)
    if test:
        _report(session, shown, *_try(files, config))
        return
    session.result({**shown, "failures": {}}, facts([(name, text or "none") for name, text in shown.items()]))
    if any(given.values()):
        session.say(f"try it with: {command_hint('alerts --test', session)}")


def _report(session: Session, shown: dict[str, str], trial: Trial, is_from_node: bool) -> None:
    rows = []
    for name, text in shown.items():
        outcome = trial.failures.get(name, "exited with status 0" if name == "command" else "delivered")
        answer = f"; answer: {trial.answers[name]}" if trial.answers.get(name) else ""
        rows.append((name, f"{text}: {outcome}{answer}" if text else "none"))
    rows.append(("sent by", "the running node" if is_from_node else "this command"))
    session.result({**shown, "failures": trial.failures, "answers": trial.answers, "from_node": is_from_node}, facts(rows))
    if not is_from_node:
        session.say("no node runs here; a service or a scheduled backup may have other rights and variables than this terminal")
    elif shown["command"] and trial.is_confined:
        session.say(f"warning: the node runs with {_confinement(session)}")
    if trial.failures:
        raise typer.Exit(exits.UNAVAILABLE)


def _warn_of_servers(session: Session) -> None:
    from dds.runtime.services import servers_of

    if servers_of(session.open_home()):
        session.say(f"warning: the units of this home's servers may have {_confinement(session)}")


def _confinement(session: Session) -> str:
    install = command_hint("service install --force", session)
    return f"NoNewPrivileges, under which most mail programs fail; run '{install}', reload systemd and restart"


def _change(session: Session, changes: dict[str, Any]) -> tuple[NodeHome | None, NodeConfig]:
    """A home without a node keeps the channels itself, until it has one."""
    from dds.client.alerts.channels import channels_of, home_settings, save_home_settings
    from dds.storage.homes.home import NodeConfig, NodeHome, write_node_config

    home = session.open_home()
    if channels_of(own := home_settings(home)):
        changes = {"alert_url": own.alert_url, "alert_command": own.alert_command} | changes
    has_node = home.node.config_file.exists() or NodeHome(home.root).config_file.exists()
    if changes.get("heartbeat_url") and not has_node:
        raise InputError(f"only a node sends a heartbeat, and there is no node in {home.root}", hint="use --url or --command")
    if has_node:
        files, config = load(session)
        write_node_config(files.config_file, config := replace(config, **changes))
        save_home_settings(home, "", "")
        return files, config
    config = NodeConfig("home", home.client_config().network, directory=str(home.root), **changes)
    save_home_settings(home, config.alert_url, config.alert_command)
    return None, config


def _checked(url: str | None) -> str | None:
    """The error does not quote the URL, which may hold a secret."""
    from dds.storage.disk.config_file import checked
    from dds.storage.homes.config_types import Url

    try:
        if not url or ((parts := urlsplit(url := checked(url, Url))).hostname and parts.port != 0):
            return url
    except InputError, ValueError:
        pass
    raise InputError("that is not a valid URL", hint="it begins with https:// or http://, and has no spaces; '' removes it")


def _try(files: NodeHome | None, config: NodeConfig) -> tuple[Trial, bool]:
    """Also returns whether the running node has sent it."""
    from dds.client.alerts.trial import request_trial, send_trial
    from dds.runtime import processes
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.homes.keyfile import load_key

    if files is None:
        return run_async(send_trial(config, b"", wall_clock_ms())), False
    key = load_key(files.key_file)
    state = files.read_state() if processes.find([files.root]) else None
    if state is not None:
        return run_async(request_trial(key, config.network, state.address)), True
    return run_async(send_trial(config, key.public, wall_clock_ms())), False
