"""What all commands share: the options --home, --json and --verbose, and output.

Standard output carries only results: text, or with --json one object per line. Messages and progress go to standard error.
Commands print through `Session`, which escapes terminal control characters. Heavy libraries are imported where they are used,
so that `dds --help` stays fast.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import os
import shlex
import stat
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, TypeVar

import typer

from dds import platforms
from dds.apps.cli.common import exits, parser
from dds.apps.cli.common.linux_only import check_command
from dds.apps.cli.common.missing_units import with_units
from dds.primitives.amounts import is_decimal_size, parse_rate, parse_size
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.ids import ID_BYTES, id_text
from dds.primitives.text import printable, printable_lines
from dds.primitives.units import CID_BYTES, human_bytes
from dds.runtime.loading import loading_modules
from dds.runtime.silence import Silence, command_silence

if TYPE_CHECKING:
    from dds.client.results import Progress
    from dds.client.session import ClientSession
    from dds.storage.homes.home import Home

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Session:
    """One run of a command."""

    home: Path | None = None
    json: bool = False
    verbose: bool = False
    quiet: bool = False  # --quiet, where supported: no messages except errors
    given: frozenset[str] = frozenset()  # the command's parameters that were given explicitly
    bytes_per_s_max: int = 0  # --limit-rate; 0: none
    overdue: list[Home] = dataclasses.field(default_factory=list, compare=False, kw_only=True)  # its daily check, if any
    unsent: list[DDSError] = dataclasses.field(default_factory=list, compare=False, kw_only=True)  # raised after the output
    ledger_silence: Silence = dataclasses.field(default_factory=Silence, compare=False, kw_only=True)
    is_warm: ClassVar[bool] = False  # True in the fork server (warm.py)

    def open_home(self, *, create: bool = False) -> Home:
        """
        Raises:
            ConfigError: the home is unusable, or is missing and cannot be created.
        """
        from dds.storage.homes.home import Home, home_path, setup_hint

        path = home_path(self.home)
        if not create and not path.exists():
            raise ConfigError(f"{path} is not connected to a network: the directory does not exist", hint=setup_hint(path))
        return Home.open(path)

    def result(self, data: object, text: str | Sequence[str], *, exact: str | None = None) -> None:
        """Print a result: `data` with --json, otherwise `text`. If `text` is a list of lines, line breaks inside them are
        escaped. `exact` is printed instead to a pipe, with names unescaped; a terminal never gets it.
        """
        if self.json:
            print(json.dumps(plain(data)), flush=True)
        elif exact is None or sys.stdout.isatty():
            print(printable_lines(text) if isinstance(text, str) else "\n".join(map(printable, text)), flush=True)
        else:
            sys.stdout.flush()
            sys.stdout.buffer.write(platforms.fsencode(exact) + b"\n")
            sys.stdout.flush()

    def protect_output(self) -> None:
        """Call it before printing a key: with `> FILE`, the shell has made a file that others may read."""
        with suppress(OSError):  # it is no file, or has no modes
            if stat.S_ISREG(os.fstat(descriptor := sys.stdout.fileno()).st_mode):
                platforms.set_mode(descriptor, stat.S_IRUSR | stat.S_IWUSR)

    def line(self, text: str) -> None:
        """Print one line of a text result that is produced incrementally."""
        print(printable(text), flush=True)

    def say(self, text: str) -> None:
        """Print a one-line message, unless the output is JSON."""
        if not (self.json or self.quiet):
            print(printable(text), file=sys.stderr, flush=True)

    def size(self, text: str) -> int:
        """Parse a size from the command line, and explain GB and GiB if the difference matters.

        Raises:
            InputError: not a size.
        """
        size = parse_size(text)
        if is_decimal_size(text):
            self.say(f"{text.strip()} is {size:,} bytes, {human_bytes(size)}")
        return size

    def detail(self, text: str) -> None:
        if self.verbose:
            self.say(text)


def plain(value: object) -> object:
    """A JSON-ready form of results: dataclasses and the wire's structs become objects, identifiers their text."""
    if value is None or isinstance(value, (int, str)):  # most values
        return value
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if (names := getattr(value, "__struct_fields__", None)) and not isinstance(value, type):  # without importing msgspec
        return {name: plain(getattr(value, name)) for name in names}
    match value:
        case bytes() if len(value) == CID_BYTES:
            return cid_text(CID(value))
        case bytes() if len(value) == ID_BYTES:
            return id_text(value)
        case bytes():
            return value.hex()
        case dict():
            return {str(key): plain(item) for key, item in value.items()}
        case list() | tuple():
            return [plain(item) for item in value]
        case _:
            return value


def fields(result: object) -> dict[str, object]:
    """A result dataclass or record as a JSON-ready object."""
    made = plain(result)
    assert isinstance(made, dict)
    return made


class Command:
    """A command's function. `transfers` means that it moves stored data, and takes --limit-rate."""

    def __init__(self, function: Callable[..., None], *, transfers: bool) -> None:
        self.function, self._transfers = function, transfers

    def parameters(self) -> list[inspect.Parameter]:
        """Return its own and the common parameters."""
        rate = parser.parameters_of(_rate_option) if self._transfers else ()
        return [*parser.parameters_of(self.function), *rate, *parser.parameters_of(common_options)]

    def run(self, outer: Session | None, values: Mapping[str, Any], given: frozenset[str]) -> None:
        """`outer` holds the common options given before the command's name, and `given` the explicit parameters."""
        own = dict(values)
        told = common_options(outer, own.pop("home"), own.pop("json"), own.pop("verbose"))
        check_command(self.function)
        try:
            rate = parse_rate(own.pop("limit_rate", 0))
            own = with_units(own, told.say, may_ask=not (told.json or own.get("yes")))
            session = dataclasses.replace(told, given=given.intersection(own), bytes_per_s_max=rate)
            with _then_catching_up(session):
                self.function(session, **own)
                if session.unsent:
                    raise session.unsent[-1]
        except KeyboardInterrupt:  # typer would otherwise handle both in its own way
            raise exits.Interrupted from None
        except BrokenPipeError:
            raise exits.ReaderGone from None


@contextmanager
def _then_catching_up(session: Session) -> Iterator[None]:
    """After a command that has run to its end, whatever its exit status, do a part of an overdue daily check, remove
    ended shares, repeat failed consents, and finish earlier removals.
    """

    def catch_up() -> None:
        if session.overdue:
            with nullcontext() if "dds.client.undo.daily_check" in sys.modules else loading_modules():
                import dds.client.undo.daily_check  # noqa: F401 - it is loaded faster here than where it is used
                from dds.apps.cli.common import overdue_check

            overdue_check.catch_up(session.overdue[0], run_async, session.bytes_per_s_max)

    try:
        yield
    except typer.Exit as error:
        if error.exit_code != exits.TERMINATED:
            catch_up()
        raise
    catch_up()


def command(
    app: typer.Typer, name: str | None = None, *, hidden: bool = False, transfers: bool = False
) -> Callable[[Callable[..., None]], None]:
    """Register `run(session, ...)` as a command: its own parameters as typer reads them, and the common options.

    `transfers` means that it moves stored data, and takes --limit-rate.
    """

    def register(run: Callable[..., None]) -> None:
        parser.add_command(app, name or run.__name__, Command(run, transfers=transfers), hidden=hidden)

    return register


def group(name: str, help_text: str) -> typer.Typer:
    """A group of commands, which takes the common options too."""
    return parser.group(name, help_text, common_options)


def common_options(
    outer: Session | None,
    home: Annotated[
        Path | None,
        typer.Option(
            "--home", metavar="DIR", help="Home directory, which holds keys and settings. [default: $DDS_HOME or ~/.dds]"
        ),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print results and errors as JSON.")] = False,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Print more detail.")] = False,
) -> Session:
    """Merge the common options, which may come before or after each word of a command's name. `outer` holds earlier ones."""
    outer = outer or Session()
    return Session(home or outer.home, json or outer.json, verbose or outer.verbose)


def _rate_option(
    session: Session,
    limit_rate: Annotated[
        str,
        typer.Option(
            "--limit-rate",
            metavar="RATE",
            show_default=False,
            help="Limit the transfer rate in each direction, for example 500k, 1.5MB/s or 2Mbit.",
        ),
    ] = "0",
) -> None: ...


def show_log(*, verbose: bool) -> None:
    """With --verbose, send the log to standard error. Otherwise an operation's result reports what matters."""
    import logging

    from dds.runtime.logs import TOLD, PlainLines, ToStderr

    root = logging.getLogger()
    if not root.handlers:
        handler = ToStderr() if verbose else logging.NullHandler()
        handler.setFormatter(PlainLines())
        root.addHandler(handler)
        root.setLevel(logging.INFO)
    told = logging.getLogger(TOLD)
    if not (verbose or told.handlers):
        lines = ToStderr()
        lines.setFormatter(PlainLines("note: %(message)s"))
        told.addHandler(lines)


def run_async(work: Coroutine[Any, Any, T], *, verbose: bool = False) -> T:
    """Run a coroutine to its end; SIGINT and SIGTERM cancel it, so that its clean-up is done before the process ends."""
    import asyncio
    import signal

    show_log(verbose=verbose)
    terminated, handler = False, signal.getsignal(signal.SIGTERM)

    async def cancellable() -> T:
        task = asyncio.current_task()
        assert task is not None

        def on_terminate() -> None:
            nonlocal terminated
            terminated = True
            task.cancel()

        platforms.on_terminate(asyncio.get_running_loop(), on_terminate)
        return await work

    try:
        with asyncio.Runner(loop_factory=platforms.new_event_loop) as runner:
            return runner.run(cancellable())
    except asyncio.CancelledError:
        if not terminated:
            raise
        raise typer.Exit(exits.TERMINATED) from None
    finally:
        if handler is not None and signal.getsignal(signal.SIGTERM) != handler:  # uvloop leaves one that ignores the signal
            signal.signal(signal.SIGTERM, handler)


def with_client(
    session: Session,
    use: Callable[[ClientSession], Coroutine[Any, Any, T]],
    *,
    region: str | None = None,
    grant: bytes = b"",
    is_put: bool = False,
    wait_ms: int = 0,
) -> T:
    """Open the home's client for one command. `region` overrides the configured one, and `grant` lets a sponsor pay for
    reads. `is_put`: it may run every night, and so waits longer before it takes on the daily check. `wait_ms`: how long
    to wait for the network.
    """
    home = session.open_home()
    home.client_config()  # fails with its hint before anything heavy is imported
    with nullcontext() if "dds.client.session" in sys.modules else loading_modules():
        from dds.client.overdue_work import has_overdue_work
        from dds.client.session import open_client
        from dds.client.waiting import when_online

    async def work() -> T:
        command_silence.set(session.ledger_silence)
        connect = partial(open_client, home, region=region, grant=grant, via_daemon=Session.is_warm)
        teller = dataclasses.replace(session, quiet=session.quiet and not sys.stderr.isatty())
        async with when_online(connect, wait_ms, teller.say) as client:
            client.network.client.limit_rate(session.bytes_per_s_max)
            result = await use(client)
            if unsent := await client.send_changes():
                session.unsent.append(unsent)
            with suppress(DDSError):
                if has_overdue_work(home, client.catalog, client.network.now_ms(), is_put=is_put):
                    session.overdue.append(home)
            return result

    result = run_async(work(), verbose=session.verbose)
    if not (session.json or session.quiet):
        from dds.apps.cli.common.ends_notice import tell_ends

        tell_ends(home, command_hint("renew --all", session))
    return result


@contextmanager
def progress_on(session: Session) -> Iterator[Callable[[Progress], None]]:
    """Provide a progress reporter: a bar if standard error is a terminal, otherwise only messages about waits."""
    if session.json or session.quiet or not sys.stderr.isatty():
        told: set[str] = set()

        def tell(progress: Progress) -> None:
            if progress.phase == "waiting" and progress.detail and progress.detail not in told:
                told.add(progress.detail)
                session.say(progress.detail)

        yield tell
        return
    from dds.apps.cli.common.bar import ProgressBar

    with ProgressBar() as bar:
        yield bar.show


def command_hint(words: str, session: Session) -> str:
    """Format a command for this home, for use in a hint."""
    home = "" if session.home is None else f" --home {shlex.quote(str(session.home))}"
    options, mark, operands = words.partition(" -- -")  # no option may follow a name that begins with a dash
    return f"dds {options}{home}{mark}{operands}"
