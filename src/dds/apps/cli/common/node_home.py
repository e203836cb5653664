"""Finds the node that `dds node` commands act on: the home itself if it is a node directory, else the node inside it."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session, command_hint
from dds.platforms._mounts import file_system
from dds.primitives.errors import ConfigError

if TYPE_CHECKING:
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


def start_hint(session: Session, node: NodeHome) -> str:
    """The command that starts the node. `dds service` knows only the node inside a home."""
    from dds.storage.homes.home import Home, home_path

    if node.root == Home(home_path(session.home)).node.root:
        return command_hint("service start", session)
    return f"dds node run --home {shlex.quote(str(node.root))}"


def load(session: Session) -> tuple[NodeHome, NodeConfig]:
    from dds.storage.homes.home import load_node_config

    node = node_home(session)
    return node, load_node_config(node.config_file)


def warn_of_hazard(session: Session, place: Path) -> None:
    if hazard := file_system(place).hazard:
        session.say(f"warning: {place} is {hazard}; a node belongs on a local disk")
