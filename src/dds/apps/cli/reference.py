"""Generates docs/manual/commands.md from the program's own help texts. Run it with `make reference`."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from dds.apps.cli.common.help_pages import CommandGroup, summary_of
from dds.apps.cli.main import prepared

COMMON_OPTIONS: Final = frozenset({"home", "json", "verbose", "help"})
ARGUMENT_TYPE: Final = re.compile(r" <(list\[)?(str|path)]?>$")  # which typer appends
INTRODUCTION: Final = """\
# Command reference

<!-- Generated from the program by `make reference`. Edit the help texts in src/dds/apps/cli instead. -->

`dds COMMAND --help` prints the same text. [Command conventions](conventions.md) describes [units](conventions.md#units),
[exit codes](conventions.md#exit-codes) and [JSON output](conventions.md#json)."""


def commands(command: Any, context: Any) -> Iterator[tuple[Any, Any]]:
    """Every visible command below `command` with its context, in the order of `--help`."""
    if isinstance(command, CommandGroup):
        for names in command.by_section().values():
            for name in names:
                child = command.commands[name]
                inner = child.context_class(child, parent=context, info_name=name)
                yield child, inner
                yield from commands(child, inner)


def program() -> tuple[Any, Any]:
    """The root command and its context."""
    root: Any = prepared("")
    return root, root.context_class(root, info_name="dds", **root.context_settings)


def page() -> str:
    root, context = program()
    blocks = [INTRODUCTION]
    for title, names in root.by_section().items():
        blocks.append(_index(title, root, "dds", names))
    blocks += ["## Global options", "`--home`, `--json` and `--verbose` may come before or after the command's name."]
    blocks += [_parameters(context, root.get_params(context))]
    for command, inner in commands(root, context):
        blocks += _section(command, inner)
    return "\n\n".join(blocks) + "\n"


def _section(command: Any, context: Any) -> Iterator[str]:
    path = context.command_path
    yield f"{'#' * len(path.split())} {path}"
    yield from (_markdown(paragraph) for paragraph in inspect.cleandoc(command.help).split("\n\n"))
    if isinstance(command, CommandGroup):
        yield from (_index(title, command, path, names) for title, names in command.by_section().items())
        return
    yield f"```text\n{' '.join([path, *command.collect_usage_pieces(context)])}\n```"
    if own := [each for each in command.get_params(context) if each.name not in COMMON_OPTIONS]:
        yield _parameters(context, own)


def _index(title: str, group: CommandGroup, path: str, names: list[str]) -> str:
    anchor = path.replace(" ", "-")
    rows = ((f"[`{name}`](#{anchor}-{name})", _markdown(summary_of(group.commands[name].help))) for name in names)
    return _table((title, "Description"), rows)


def _parameters(context: Any, parameters: Iterable[Any]) -> str:
    records = filter(None, (each.get_help_record(context) for each in parameters))
    rows = ((f"`{name if name.startswith('-') else ARGUMENT_TYPE.sub('', name)}`", _markdown(text)) for name, text in records)
    return _table(("Argument or option", "Description"), rows)


def _table(head: tuple[str, str], rows: Iterable[tuple[str, str]]) -> str:
    lines = ("| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in (head, ("---", "---"), *rows))
    return "\n".join(lines)


def _markdown(text: str) -> str:
    """Format help text as one line, with quoted commands and options as code."""
    quoted = re.sub(r"'(dds [^']+)'", r"`\1`", " ".join(text.split()))
    return re.sub(r"`[^`]*`|(?<![\w-])(--[a-z][a-z-]*)", lambda found: f"`{found[1]}`" if found[1] else found[0], quoted)


if __name__ == "__main__":
    print(page(), end="")
