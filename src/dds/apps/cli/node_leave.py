"""`dds node leave`: have this home's node hand over all that it holds, and see how far that is.

The command only says what is wished, in the node's directory; the running node does it (node/exit/graceful.py), whether or not
anybody watches. How it stands is read from the node's notes and, where it is paid, from the ledger (leaving_view.py).
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.leaving_view import LeavingView, look
from dds.apps.cli.ledger_session import YesOption
from dds.apps.cli.node_home import load
from dds.apps.cli.session import Session, command_hint
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import InputError, UnavailableError

if TYPE_CHECKING:
    from dds.storage.home import NodeConfig, NodeHome
    from dds.storage.leaving_notes import LeavingFiles

LOOK_S: Final = 1.0  # between looks while the command waits


def leave(
    session: Session,
    status: Annotated[bool, typer.Option("--status", help="Only show how far it is, and what is to be done then.")] = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Stay: take new things again. What was handed over is gone.")
    ] = False,
    wait: Annotated[bool, typer.Option("--wait/--no-wait", help="Show how it goes on until nothing is left.")] = True,
    yes: YesOption = False,
) -> None:
    """Hand all that this home's node holds over to other nodes, so that it can be switched off without loss.

    The node does it by itself, over any number of restarts: this command may be ended and given again.
    """
    if status and cancel:
        raise InputError("--status and --cancel are two things", hint="give one of them")
    node, config = load(session)
    if STORAGE_ROLES.isdisjoint(config.roles):
        raise InputError(f"{config.name} keeps nothing for others: it can be switched off at any time")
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
    """Of one node."""

    session: Session
    node: NodeHome
    config: NodeConfig

    @property
    def files(self) -> LeavingFiles:
        from dds.storage.leaving_notes import LeavingFiles

        return LeavingFiles(self.node.root)

    def look(self) -> LeavingView:
        from dds.runtime import processes

        return look(self.session, self.config, self.node, is_running=bool(processes.find([self.node.root])))

    def cancel(self) -> None:
        """Without asking the ledger: the node tells it."""
        was_leaving = self.files.cancel()
        text = "it stays; while it runs, it takes new things again within seconds" if was_leaving else "it was not leaving"
        self.session.result({"leaving": False, "was_leaving": was_leaving}, text)

    def begin(self, *, yes: bool) -> None:
        """Say so, once."""
        if not self.files.is_wished():
            if not yes:
                _ask(self.session, self.look().holding)
            self.files.wish()

    def follow(self) -> LeavingView:
        """Until nothing is left.

        Raises:
            UnavailableError: the node does not run, or is to stay after all.
        """
        found, said = self.look(), ""
        while not found.is_empty:
            if not found.is_running:
                raise UnavailableError(
                    "it leaves when it runs",
                    hint=f"start it, and it goes on by itself: {command_hint('node run', self.session)}",
                )
            if not found.is_leaving:
                raise UnavailableError("it was told to stay meanwhile")
            if found.progress != said:
                said = found.progress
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
        InputError: nobody is there to ask.
        typer.Abort: the answer was no.
    """
    if session.json or not sys.stdin.isatty():
        raise InputError("this gives away all that the node holds, and nobody is there to ask", hint="say --yes to go ahead")
    typer.confirm(f"hand over {holding}? They do not come back", abort=True, err=True)
