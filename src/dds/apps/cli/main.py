"""`dds`: the command line. Decides the order of commands and how a run ends; each command is a file beside this one.

Exit codes: exits.py. Nothing here or in a command's file imports a heavy library at its top, and only the command that is asked
for is imported and built: commands must answer at once.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Annotated, Final

import typer
from typer.main import get_command

from dds import __version__
from dds.apps.cli import exits
from dds.apps.cli.session import HomeOption, JsonOption, Session, VerboseOption

YOUNG_OBJECTS_MAX: Final = 5_000  # between two collections; loading the program makes some 100,000 that stay
_EPILOG = (
    "Exit codes: 0 done, 1 failed, 2 bad usage or input, 3 not found, 4 unavailable (too few nodes or fragments), "
    "5 integrity, 130 interrupted. Start here: dds devnet up; dds put DIR; dds get CONTENTID"
)


# Each command, and the module beside this one that has it; `dds --help` shows them in this order, then the groups.
COMMANDS: Final = {
    "cid": "cid",
    "put": "put",
    "get": "get",
    "import": "car",
    "export": "car",
    "list": "listing",
    "renew": "renew",
    "repair": "repair",
    "recover": "recover",
    "audit": "audit",
    "rm": "rm",
    "ls": "ls",
    "stat": "stat",
    "plan": "plan",
    "top": "top",
    "version": "version",
    "doctor": "doctor",
    "endow": "endow",
    "explain": "explain",
    "verify-evidence": "evidence",
}
GROUPS: Final = (  # each has a module of its name
    "network",
    "service",
    "devnet",
    "daemon",
    "node",
    "gateway",
    "key",
    "wallet",
    "contract",
    "stake",
    "market",
    "placement",
    "ledger",
    "policy",
    "tier",
)


def build(wanted: str = "") -> typer.Typer:
    """The application with the command or group `wanted`, or with all of them if there is none of that name."""
    app = typer.Typer(
        name="dds",
        help="Store files on a network of nodes that need not be trusted, and get them back, verified.",
        epilog=_EPILOG,
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_root)
    modules = [COMMANDS[wanted]] if wanted in COMMANDS else [] if wanted in GROUPS else dict.fromkeys(COMMANDS.values())
    for name in modules:
        _module(name).register(app)
    for name in [wanted] if wanted in GROUPS else [] if wanted in COMMANDS else GROUPS:
        app.add_typer(_module(name).app())
    return app


@cache
def prepared(wanted: str) -> Callable[..., object]:
    """`build`, ready to be run."""
    return get_command(build(wanted))


def _module(name: str) -> ModuleType:
    return import_module(f"dds.apps.cli.{name}")


def _wanted(argv: Sequence[str]) -> str:
    """The command in `argv`, if nothing but the common options stands before it; else nothing."""
    words = iter(argv)
    for word in words:
        if word == "--home":
            next(words, None)
        elif word not in ("--json", "-v", "--verbose") and not word.startswith("--home="):
            return word if word in COMMANDS or word in GROUPS else ""
    return ""


def _print_version(wanted: bool) -> None:
    if wanted:
        print(f"dds {__version__}")
        raise typer.Exit


def _root(
    ctx: typer.Context,
    home: HomeOption = None,
    json: JsonOption = False,
    verbose: VerboseOption = False,
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and end.", callback=_print_version, is_eager=True)
    ] = False,
) -> None:
    ctx.obj = Session(home, json, verbose)


def run(argv: Sequence[str]) -> int:
    """Run one command line.

    Returns:
        the exit code.
    """
    as_json = "--json" in argv
    try:
        code = prepared(_wanted(argv))(args=list(argv), prog_name="dds", standalone_mode=False)
        sys.stdout.flush()
        return code if isinstance(code, int) else exits.OK
    except (KeyboardInterrupt, exits.Interrupted):
        return exits.tell("interrupted", code="interrupted", exit_code=exits.INTERRUPTED, as_json=as_json)
    except (BrokenPipeError, exits.ReaderGone):
        _drop_output()
        return exits.BROKEN_PIPE
    except typer.Abort:
        return exits.tell("stopped at your word", code="aborted", exit_code=exits.FAILED, as_json=as_json)
    except typer.TyperException as error:
        return _usage_error(error, as_json)
    except Exception as error:
        if exits.is_debugging():
            raise
        return exits.tell_error(error, as_json=as_json)


def _usage_error(error: typer.TyperException, as_json: bool) -> int:
    """A command line that does not parse: the message, and where its help is."""
    words = getattr(error, "format_message", lambda: str(error))()
    context = getattr(error, "ctx", None)
    path = getattr(context, "command_path", "dds")
    if words.startswith("Usage:"):  # no command given: the words are its help
        print(words, file=sys.stderr)
        return exits.BAD_INPUT
    return exits.tell(words.rstrip("."), hint=f"see: {path} --help", code="usage", exit_code=exits.BAD_INPUT, as_json=as_json)


def _drop_output() -> None:
    """The reader has gone; the interpreter's own flush at exit must not complain about it."""
    with suppress(OSError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def main() -> None:
    """Run this process's command line, and end."""
    for name in ("stdin", "stdout", "stderr"):
        if getattr(sys, name) is None:  # closed: its number must not go to a file of the home
            setattr(sys, name, open(os.open(os.devnull, os.O_WRONLY), "r+"))  # noqa: SIM115 - reading it fails
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors="backslashreplace")  # foreign names may hold what the terminal's encoding lacks
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    code = run(sys.argv[1:])
    gc.freeze()  # the interpreter would go through all that was loaded before it ends
    sys.exit(code)


if __name__ == "__main__":
    main()
