"""`dds status`: the findings of `dds doctor` that matter most, on one screen. client/checks has the checks and the words."""

from __future__ import annotations

import re
import shutil
import textwrap
from typing import TYPE_CHECKING, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.checks import exit_code_of
from dds.apps.cli.common.session import Session, command, run_async
from dds.primitives.errors import DDSError
from dds.primitives.text import printable
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from dds.client.checks.summary import Status

COLUMNS_MIN: Final = 40
COLUMNS_MAX: Final = 100
SCREEN_LINES: Final = 22  # of 24: the command line and the next prompt take one each
TEXT_LINES_MAX: Final = 3  # of one answer or finding
LABEL_COLUMNS: Final = 9
INDENT: Final = " " * 4
JOINING: Final = (
    "This machine has not joined a network yet. Choose one of these:",
    "",
    "  dds network join INVITATION   join a network that a member has invited you to",
    "  dds key restore FILE          get your data back with a key backup",
    "  dds network create NAME       found a network, and invite others",
    "  dds devnet up                 try DDS on this machine alone",
)
_LAST_COMMAND: Final = re.compile(r"(.*?:) (dds [^;]*)")
_FIRST_COMMAND: Final = re.compile(r"([^;]*run: dds [^;]*); (.*: dds [^;]*)")


def register(app: typer.Typer) -> None:
    command(app)(status)


def status(session: Session) -> None:
    """Show whether your data is safe, and what to do next.

    It also says until when the data is stored, whether the network has space, and which nodes are down. It takes a few
    seconds; 'dds doctor' checks more. With --verbose, no finding is left out or shortened.
    Exits with status 1 if a check fails or data cannot be read, or with status 4 if the only failure is that this home's node
    is unreachable. Warnings do not change the exit status.
    """
    from dds.client.checks.summary import Status
    from dds.storage.homes.home import Home, NodeHome, home_path

    root = home_path(session.home)
    is_new = not any(each.config_file.exists() for each in (Home(root), Home(root).node, NodeHome(root)))
    try:
        home = session.open_home()
        if is_new:
            home.client_config()
    except DDSError as error:
        failure = Check("home", "fail", error.message, error.hint or "")
        found = Status("", {}, [failure], [failure])
    else:
        from dds.client.checks.quick import read_status

        found = run_async(read_status(home), verbose=session.verbose)
    code = exit_code_of(found.checks)
    if is_new and not root.is_file():
        lines = [*JOINING, "", f"If you have joined before, {root} is the wrong home, or its disk is not mounted."]
        lines[-1:] = textwrap.wrap(lines[-1], _columns(), break_long_words=False, break_on_hyphens=False)
    else:
        lines = screen(found, session, _columns())
    session.result({"ok": code == exits.OK, "home": str(root), **found.to_dict(), "checks": found.checks}, lines)
    if code != exits.OK:
        raise typer.Exit(code)


def _columns() -> int:
    return min(max(shutil.get_terminal_size().columns, COLUMNS_MIN), COLUMNS_MAX)


def screen(found: Status, session: Session, columns: int) -> list[str]:
    """The answers, and as many steps as fit; always the first one, and every backup that has gone wrong."""
    from dds.client.alerts.backups import FAILED, INCOMPLETE, STOPPED, SUSPICIOUS
    from dds.client.checks.summary import LABELS

    lines_max = None if session.verbose else TEXT_LINES_MAX
    lines = [f"{'Network':<{LABEL_COLUMNS}}{found.network}"] if found.network else []
    for name, answer in found.answers.items():
        lines += _wrapped(f"{LABELS[name]:<{LABEL_COLUMNS}}", answer.text, columns, lines_max)
    if not found.steps:
        return [*lines, "", "Nothing needs your attention."]
    lines += [""] * bool(lines) + ["What to do next" + (" (add your --home to each command):" if session.home else ":")]
    is_offered = any(each.name == "safeguard" and each.grade == "warn" for each in found.steps)
    last = ["To be led through the missing safeguards: dds setup"] * is_offered
    hidden = 0
    for number, step in enumerate(found.steps, 1):
        block = _wrapped(f"{number - hidden:>2}. ", step.found, columns, lines_max) + _todo_lines(step.todo, columns)
        needed = sum(-(-len(line) // columns) or 1 for line in (*lines, *block, *last)) + (number < len(found.steps))
        is_due = number == 1 or session.verbose or step.fact("code") in (SUSPICIOUS, INCOMPLETE, FAILED, STOPPED)
        if is_due or (needed <= SCREEN_LINES and not hidden):
            lines += block
        else:
            hidden += 1
    return lines + [f"{INDENT}... and {hidden:,} more: dds status --verbose"] * bool(hidden) + last


def _todo_lines(todo: str, columns: int) -> list[str]:
    """A command that ends a step stays on one line, so that it can be copied."""
    if not todo:
        return []
    lead = f"{INDENT}-> "
    todo = printable(todo)
    if len(lead + todo) > columns and (steps := _FIRST_COMMAND.fullmatch(todo)):
        return _todo_lines(steps[1], columns) + _todo_lines(steps[2], columns)
    if len(lead + todo) <= columns or not (parts := _LAST_COMMAND.fullmatch(todo)):
        return _wrapped(lead, todo, columns, None)
    return [*_wrapped(lead, parts[1], columns, None), " " * len(lead) + parts[2]]


def _wrapped(lead: str, text: str, columns: int, lines_max: int | None) -> list[str]:
    """Only a text that may be shortened is broken inside a word."""
    return textwrap.wrap(
        printable(text),
        columns,
        initial_indent=lead,
        subsequent_indent=" " * len(lead),
        break_long_words=lines_max is not None,
        break_on_hyphens=False,
        max_lines=lines_max,
        placeholder=" ...",
    )
