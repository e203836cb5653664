"""typer's side of the command line: the program, its groups and its commands."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, update_wrapper
from typing import Annotated, Any, Protocol, TypeVar

import typer

from dds import __version__
from dds.apps.cli.common.help_pages import CommandGroup, ProgramGroup

F = TypeVar("F", bound=Callable[..., None])
CommonOptions = Callable[..., object]  # (the session so far or None, the options) -> the session


class Command(Protocol):
    """See session.py."""

    function: Callable[..., None]

    def parameters(self) -> list[inspect.Parameter]: ...

    def run(self, outer: Any, values: Mapping[str, Any], given: frozenset[str]) -> None: ...


@cache
def parameters_of(function: Callable[..., object]) -> tuple[inspect.Parameter, ...]:
    """Return the parameters after the session."""
    return tuple(inspect.signature(function, eval_str=True).parameters.values())[1:]


def program(
    help_text: str, epilog: str, headings: Mapping[str, Sequence[str]], common: CommonOptions, first: Sequence[str] = ()
) -> typer.Typer:
    """Create the empty program. `headings` lists command names by help section, and `first` those that the short help
    describes.
    """

    class Program(ProgramGroup):
        sections, daily = headings, first

    made = typer.Typer(
        name="dds",
        cls=Program,
        help=help_text,
        epilog=epilog,
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    _take_common_options(made, common, *parameters_of(_program_options))
    return made


def group(name: str, help_text: str, common: CommonOptions) -> typer.Typer:
    made = typer.Typer(name=name, cls=CommandGroup, help=help_text, no_args_is_help=True, rich_markup_mode=None)
    _take_common_options(made, common)
    return made


def add_command(app: typer.Typer, name: str, command: Command, *, hidden: bool) -> None:
    def invoke(ctx: typer.Context, **values: Any) -> None:
        command.run(ctx.find_root().obj, values, _given(ctx, values))

    update_wrapper(invoke, command.function, assigned=["__doc__"], updated=[])
    app.command(name, hidden=hidden)(_taking(invoke, command.parameters()))


def _take_common_options(app: typer.Typer, common: CommonOptions, *others: inspect.Parameter) -> None:
    def callback(ctx: typer.Context, **values: Any) -> None:
        values.pop("version", None)
        values.pop("help_all", None)
        root = ctx.find_root()
        root.obj = common(root.obj, **values)

    app.callback()(_taking(callback, [*parameters_of(common), *others]))


def _taking(function: F, parameters: Iterable[inspect.Parameter]) -> F:
    """Set the function's signature to the context plus these parameters."""
    context = inspect.Parameter("ctx", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)
    named = [item.replace(kind=inspect.Parameter.KEYWORD_ONLY) for item in (context, *parameters)]
    function.__signature__ = inspect.Signature(named)  # type: ignore[attr-defined]  # typer reads it
    function.__annotations__ = {item.name: item.annotation for item in named}  # newer typers read these
    return function


def _given(ctx: typer.Context, names: Iterable[str]) -> frozenset[str]:
    sources = {name: ctx.get_parameter_source(name) for name in names}
    return frozenset(name for name, source in sources.items() if source is not None and source.name == "COMMANDLINE")


def _print_version(wanted: bool) -> None:
    if wanted:
        print(f"dds {__version__}")
        raise typer.Exit


def _print_whole_help(ctx: typer.Context, wanted: bool) -> None:
    if wanted and isinstance(ctx.command, ProgramGroup):
        print(ctx.command.whole_help(ctx))
        raise typer.Exit


def _program_options(
    session: object,
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", callback=_print_version, is_eager=True)
    ] = False,
    help_all: Annotated[
        bool, typer.Option("--help-all", help="Describe all commands and exit.", callback=_print_whole_help, is_eager=True)
    ] = False,
) -> None: ...
