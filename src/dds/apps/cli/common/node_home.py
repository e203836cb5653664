"""Finds the node that `dds node` commands act on: the home itself if it is a node directory, else the node inside it."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session, command_hint
from dds.platforms.mounts import file_system
from dds.primitives.errors import ConfigError, InputError

if TYPE_CHECKING:
    from dds.runtime.service_control import Action
    from dds.runtime.services import Service
    from dds.storage.homes.home import NodeConfig, NodeHome


def node_home(session: Session) -> NodeHome:
    """
    Raises:
        ConfigError: there is no node here.
    """
    from dds.storage.homes.home import NodeHome, setup_hint

    home = session.open_home()
    for node in (NodeHome(home.root), home.node):
        if node.config_file.exists():
            return node
    raise ConfigError(
        f"there is no node in {home.root}",
        hint=setup_hint(home.root, "create one with: dds network join INVITATION --node, or dds node init"),
    )


def service_hint(action: Action, session: Session, service: Service | None = None) -> str:
    """The command that does this to the service, by default the home's node, in the way in which it is run here."""
    from dds.runtime.service_control import service_command
    from dds.runtime.services import node_service
    from dds.storage.homes.home import Home, home_path

    service = service or node_service(Home(home_path(session.home)))
    return service_command(action, service, lambda words: command_hint(words, session))


def daemon_start_hint(session: Session) -> str:
    """`dds daemon start` also gives the node the daemon's role, or creates it."""
    from dds.runtime.service_control import manager_command
    from dds.runtime.services import node_service
    from dds.storage.homes.home import load_node_config

    service = node_service(session.open_home())
    is_daemon = service.exists and "origin" in load_node_config(service.home.node.config_file).roles
    return (is_daemon and manager_command("start", service)) or command_hint("daemon start", session)


def start_hint(session: Session, node: NodeHome) -> str:
    """The command that starts the node. `dds service` knows only the node inside a home."""
    from dds.storage.homes.home import Home, home_path

    if node.root == Home(home_path(session.home)).node.root:
        return service_hint("start", session)
    return f"dds node run --home {shlex.quote(str(node.root))}"


def load(session: Session) -> tuple[NodeHome, NodeConfig]:
    from dds.storage.homes.home import load_node_config

    node = node_home(session)
    return node, load_node_config(node.config_file)


def check_place(session: Session, root: Path) -> None:
    """Before a node is made in a home. Raises InputError if that is unfit for one, and the user has not named it."""
    from dds.storage.homes.home import HOME_VARIABLE

    if session.home is None and not os.environ.get(HOME_VARIABLE) and (hazard := file_system(root).hazard):
        hint = f"choose a home on a local disk with --home or {HOME_VARIABLE}; naming this one accepts the risk"
        raise InputError(f"{root} is {hazard}; a node there could lose its shares and its stake", hint=hint)


def warn_of_hazard(session: Session, place: Path) -> None:
    if hazard := file_system(place).hazard:
        session.say(f"warning: {place} is {hazard}; a node belongs on a local disk")
