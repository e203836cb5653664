"""`dds node leave`: start, watch or cancel a node's graceful exit.

The command only records the request in the node's directory; the running node carries it out (node/exit/graceful.py). Progress
is read from the node's state and, on a paid network, from the ledger (leaving_view.py).
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.ledger_session import YesOption
from dds.apps.cli.common.node_home import load, node_home, start_hint
from dds.apps.cli.common.session import Session
from dds.apps.cli.nodes.leaving_view import LeavingView, look
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import InputError, UnavailableError

if TYPE_CHECKING:
    from dds.storage.homes.home import NodeConfig, NodeHome
    from dds.storage.node_state.exit_state import ExitFiles

LOOK_S: Final = 1.0  # polling interval while the command waits


def leave(
    session: Session,
    status: Annotated[bool, typer.Option("--status", help="Only show the progress and the next steps.")] = False,
    cancel: Annotated[
        bool,
        typer.Option("--cancel", help="Cancel the exit and accept new data again. Shares already handed over do not return."),
    ] = False,
    wait: Annotated[bool, typer.Option("--wait/--no-wait", help="Show progress until every share is handed over.")] = True,
    yes: YesOption = False,
) -> None:
    """Hand the node's data over to other nodes (graceful exit).

    Afterwards the node can be shut down without loss. The exit continues across restarts, and you can interrupt and repeat this
    command.
    """
    from dds.storage.homes.node_roles import require_ledger

    if status and cancel:
        raise InputError("--status and --cancel cannot be combined", hint="give one of them")
    node, config = load(session)
    if STORAGE_ROLES.isdisjoint(config.roles):
        raise InputError(f"{config.name} keeps nothing for others, so you can shut it down at any time")
    require_ledger(config)
    one = _Leaving(session, node, config)
    if cancel:
        one.cancel()
    elif status:
        one.show(one.look())
    else:
        one.begin(yes=yes)
        one.show(one.follow() if wait else one.look())


@dataclass(frozen=True, slots=True)
class _Leaving:
    """The graceful exit of one node."""

    session: Session
    node: NodeHome
    config: NodeConfig

    @property
    def files(self) -> ExitFiles:
        from dds.storage.node_state.exit_state import ExitFiles

        return ExitFiles(self.node.root)

    def look(self) -> LeavingView:
        from dds.runtime import processes

        return look(self.session, self.config, self.node, is_running=bool(processes.find([self.node.root])))

    def cancel(self) -> None:
        """Cancel the exit locally. The node then updates the ledger."""
        was_leaving = self.files.cancel()
        text = (
            "exit cancelled; a running node accepts new data again within seconds"
            if was_leaving
            else "the node was not leaving"
        )
        self.session.result({"leaving": False, "was_leaving": was_leaving}, text)

    def begin(self, *, yes: bool) -> None:
        """Request the exit, unless it was requested already."""
        if not self.files.is_wished():
            if not yes:
                _ask(self.session, self.look().holding)
            self.files.wish()

    def follow(self) -> LeavingView:
        """Show progress until no share is left.

        Raises:
            UnavailableError: the node is not running, or the exit was cancelled.
        """
        found, said = self.look(), ""
        while not found.is_empty:
            if not found.is_running:
                raise UnavailableError(
                    "the exit cannot proceed because the node is not running",
                    hint=f"start the node, and the exit continues: {start_hint(self.session, node_home(self.session))}",
                )
            if not found.is_leaving:
                raise UnavailableError("the exit was cancelled")
            waiting = "".join(f"; waiting: {why}" for why in (found.notes.waiting if found.notes else ()))
            if found.progress + waiting != said:
                said = found.progress + waiting
                self.session.say(said)
            time.sleep(LOOK_S)
            found = self.look()
        return found

    def show(self, found: LeavingView) -> None:
        self.session.result(found.to_dict(), found.text())
        for step in found.steps:
            self.session.say(f"next: {step}")


def _ask(session: Session, holding: str) -> None:
    """
    Raises:
        InputError: there is no terminal to ask.
        typer.Abort: the answer was no.
    """
    if session.json or not sys.stdin.isatty():
        raise InputError("handing over all of the node's data needs confirmation", hint="pass --yes to confirm")
    ask_yes(f"Hand over {holding}? This cannot be undone", abort=True)
