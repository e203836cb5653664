"""`dds node run`: replace this process with the node daemon."""

from __future__ import annotations

import os
import sys
from typing import Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import WalletOption, YesOption
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.errors import DDSError
from dds.runtime.processes import python_command

DAEMON: Final = "dds.node.daemon"


def run(
    session: Session,
    join: Annotated[
        bool, typer.Option("--join", help="First stake and register the node if needed, as 'dds node join' does.")
    ] = False,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Run the node in the foreground.

    It logs to node.log and stops on Ctrl-C or SIGTERM. The daemon replaces this process and keeps its PID.
    """
    from dds.storage.homes.node_roles import require_ledger

    node, config = load(session)
    require_ledger(config)
    if join:
        _join(session, wallet, yes=yes)
    session.say(f"starting {config.name} on network {config.network}; log: {node.log_file}")
    sys.stdout.flush()
    command = python_command(DAEMON, "--home", str(node.root))
    os.execv(command[0], command)  # noqa: S606 - our own program


def _join(session: Session, wallet: str | None, *, yes: bool) -> None:
    """Try to join. A failure does not stop the node, which must keep serving its data whatever its ledger does."""
    from dds.apps.cli.nodes.node_join import Terms, join_ledger

    try:
        found = join_ledger(session, Terms(wallet=wallet, yes=yes))
    except DDSError as error:
        session.say(f"the node will run, but could not be registered: {error.message}")
        if error.hint:
            session.say(f"hint: {error.hint}")
        session.say(f"while it runs, try again with: {command_hint('node join', session)}")
        return
    session.say(f"earns: {found.text()}")
    session.say(f"check on it with: {command_hint('node status', session)}")
