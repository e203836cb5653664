"""`dds`: builds the command line and turns the result of a run into an exit status. Each command is a module in a subpackage.

To start quickly, only the requested command is imported and built, and no command imports a heavy library at module level.
"""

from __future__ import annotations

if __name__ == "__main__":  # before the slow imports
    import sys

    from dds.apps.cli.common.command_line import hold_reloads_of_server

    hold_reloads_of_server(sys.argv[1:])

import gc
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final

import typer
from typer.main import get_command

from dds import platforms
from dds.apps.cli.common import exits, parser
from dds.apps.cli.common.session import common_options

YOUNG_OBJECTS_MAX: Final = 5_000  # allocations between collections; loading the program makes about 100,000 live objects
INTERRUPT_AGAIN_S: Final = 0.05  # by then the finalizer has returned
_EPILOG: Final = "\n\n".join(
    (
        "Run 'dds COMMAND --help' for details on a command.",
        "\b\nTo join a network, or to found one:\n  dds network join INVITATION\n  dds network create NAME",
        "\b\nTo try it on this machine:\n  dds devnet up\n  dds put DIR\n  dds get CONTENTID",
        "\b\nExit status:\n" + "\n".join(f"  {status:<4} {meaning}" for status, meaning in exits.MEANINGS.items()),
    )
)
DAILY: Final = ("status", "put", "backup", "publish", "get", "list", "rm")
SECTIONS: Final = {  # the headings of `dds --help-all`
    "Transfer": ("put", "backup", "publish", "edit", "share", "get", "ls", "cid", "import", "export", "gateway", "s3", "cache"),
    "Your content": (
        "list",
        "versions",
        "stat",
        "renew",
        "rm",
        "restore",
        "compact",
        "job",
        "index",
        "site",
        "catalog",
        "daemon",
        "key",
    ),
    "Durability": ("audit", "repair", "recover", "plan", "policy", "tier", "placement"),
    "Payments": ("wallet", "market", "contract", "endow", "sponsor", "explain", "verify-evidence"),
    "Networks": ("network", "setup", "node", "service", "stake", "ledger", "fund", "devnet"),
    "Diagnostics": ("status", "doctor", "alerts", "top", "version"),
}

# The module of each command, and of each group of commands.
COMMANDS: Final = {
    "cid": "content.cid",
    "setup": "admin.setup",
    "put": "content.put",
    "backup": "content.backup",
    "publish": "content.publish",
    "edit": "content.edit",
    "share": "content.share",
    "get": "content.get",
    "import": "content.car",
    "export": "content.car",
    "list": "content.listing",
    "renew": "content.renew",
    "repair": "content.repair",
    "recover": "content.recover",
    "audit": "content.audit",
    "rm": "content.rm",
    "restore": "content.restore",
    "compact": "content.compact",
    "index": "content.index",
    "ls": "content.ls",
    "versions": "content.versions",
    "stat": "content.stat",
    "plan": "content.plan",
    "top": "admin.top",
    "version": "admin.version",
    "status": "admin.status",
    "doctor": "admin.doctor",
    "alerts": "nodes.alerts",
    "endow": "money.endow",
    "sponsor": "content.sponsor",
    "explain": "ledgers.explain",
    "verify-evidence": "ledgers.evidence",
}
GROUPS: Final = {
    "network": "admin.network",
    "service": "admin.service",
    "devnet": "admin.devnet",
    "daemon": "admin.daemon",
    "node": "nodes.node",
    "gateway": "admin.gateway",
    "s3": "admin.s3",
    "cache": "admin.cache",
    "key": "admin.key",
    "wallet": "money.wallet",
    "fund": "ledgers.fund",
    "contract": "money.contract",
    "stake": "money.stake",
    "market": "money.market",
    "placement": "ledgers.placement",
    "ledger": "ledgers.ledger",
    "job": "content.job",
    "site": "content.site",
    "catalog": "content.catalog_check",
    "policy": "content.policy",
    "tier": "content.tier",
}


@cache
def build(wanted: str = "") -> typer.Typer:
    """Build the application with only the command or group `wanted`, or with all of them if that name is unknown."""
    app = parser.program(
        "Store files on a network of untrusted nodes and get them back verified.", _EPILOG, SECTIONS, common_options, DAILY
    )
    modules = [COMMANDS[wanted]] if wanted in COMMANDS else [] if wanted in GROUPS else dict.fromkeys(COMMANDS.values())
    for name in modules:
        _module(name).register(app)
    for name in [wanted] if wanted in GROUPS else [] if wanted in COMMANDS else GROUPS:
        app.add_typer(_module(GROUPS[name]).app())
    return app


@cache
def prepared(wanted: str) -> Callable[..., object]:
    """Like `build`, but ready to run."""
    return get_command(build(wanted))


def _module(name: str) -> ModuleType:
    return import_module(f"dds.apps.cli.{name}")


def _wanted(argv: Sequence[str]) -> str:
    """Return the command in `argv` if only common options precede it; otherwise nothing."""
    words = iter(argv)
    for word in words:
        if word == "--home":
            next(words, None)
        elif word not in ("--json", "-v", "--verbose") and not word.startswith("--home="):
            return word if word in COMMANDS or word in GROUPS else ""
    return ""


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
    except (KeyboardInterrupt, exits.Interrupted) as error:
        return exits.tell_interrupted(error, as_json=as_json)
    except typer.Exit as error:
        return error.exit_code
    except typer.Abort:
        return exits.tell("cancelled", code="aborted", exit_code=exits.FAILED, as_json=as_json)
    except typer.TyperException as error:
        return _usage_error(error, as_json)
    except Exception as error:
        if exits.is_reader_gone(error):
            _drop_output()
            return exits.BROKEN_PIPE
        if exits.is_debugging():
            raise
        return exits.tell_error(error, as_json=as_json)


def _usage_error(error: typer.TyperException, as_json: bool) -> int:
    """Report a command line that does not parse, with a pointer to its help."""
    words = getattr(error, "format_message", lambda: str(error))()
    context = getattr(error, "ctx", None)
    path = getattr(context, "command_path", "dds")
    if words.startswith("Usage:"):  # no command was given, so the message is the help
        print(words, file=sys.stderr)
        return exits.BAD_INPUT
    words = words.replace("\n\t", " ")  # between the choices of an option
    return exits.tell(words.rstrip("."), hint=f"see: {path} --help", code="usage", exit_code=exits.BAD_INPUT, as_json=as_json)


def _drop_output() -> None:
    """Discard standard output after its reader has gone, so that the flush at exit does not fail."""
    with suppress(OSError):
        os.dup2(platforms.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _repeat_lost_interrupt(lost: sys.UnraisableHookArgs) -> None:
    """Python discards an exception in a finalizer, and a Ctrl-C can arrive in one."""
    if not issubclass(lost.exc_type, KeyboardInterrupt):
        sys.__unraisablehook__(lost)
        return
    import threading

    threading.Timer(INTERRUPT_AGAIN_S, platforms.interrupt).start()


def main() -> None:
    """Run this process's command line, and exit."""
    for name in ("stdin", "stdout", "stderr"):
        if getattr(sys, name) is None:  # closed: keep a file of the home from getting its descriptor
            setattr(sys, name, open(platforms.open(os.devnull, os.O_WRONLY), "r+"))  # noqa: SIM115 - reading it fails
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            if platforms.IS_WINDOWS and not os.environ.get("PYTHONIOENCODING"):
                stream.reconfigure(encoding="utf-8")  # as on the console; a pipe would get the legacy code page
            stream.reconfigure(errors="backslashreplace")  # foreign names may hold what the terminal's encoding lacks
    sys.unraisablehook = _repeat_lost_interrupt
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    gc.enable()
    code = run(sys.argv[1:])
    gc.freeze()  # otherwise the collector would scan everything loaded before exiting
    sys.exit(code)


if __name__ == "__main__":  # as in service files
    main()
