"""Generates docs/manual/commands.md from the program's own help texts. Run it with `make reference`."""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from dds.apps.cli.common.help_pages import CommandGroup, summary_of
from dds.apps.cli.main import prepared

COMMON_OPTIONS: Final = frozenset({"home", "json", "verbose", "help"})
SHARING_COMMANDS_MIN: Final = 3  # an option with the same help in so many commands is described once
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
        blocks.append(_index(title, root, names))
    blocks += ["## Global options", "`--home`, `--json` and `--verbose` may come before or after the command's name."]
    blocks += [_parameters(_records(context, root.get_params(context)))]
    everything = list(commands(root, context))
    shared = _shared_options(record for command, inner in everything for record in _own_records(command, inner))
    blocks += ["## Shared options", "Each command lists those that it takes.", _parameters(sorted(shared.items()))]
    for command, inner in everything:
        blocks += _section(command, inner, shared)
    return "\n\n".join(blocks) + "\n"


def _shared_options(records: Iterable[tuple[str, str]]) -> dict[str, str]:
    """The most common help of each frequent option. A command whose help differs describes the option itself."""
    shared: dict[str, str] = {}
    for (name, text), count in Counter(records).most_common():
        if name.startswith("-") and count >= SHARING_COMMANDS_MIN:
            shared.setdefault(name, text)
    return shared


def _section(command: Any, context: Any, shared: Mapping[str, str]) -> Iterator[str]:
    path = context.command_path
    yield f"{'#' * len(path.split())} {path}"
    yield from (_markdown(paragraph) for paragraph in inspect.cleandoc(command.help).split("\n\n"))
    if isinstance(command, CommandGroup):
        for title, names in command.by_section().items():
            yield f"{title}: {', '.join(_link(path, name) for name in names)}."
        return
    records = _own_records(command, context)
    if any(not name.startswith("-") for name, _ in records):  # without arguments, the usage only repeats the heading
        yield f"```text\n{' '.join([path, *command.collect_usage_pieces(context)])}\n```"
    if own := [(name, text) for name, text in records if shared.get(name) != text]:
        yield _parameters(own)
    if listed := [f"`{name}`" for name, text in records if shared.get(name) == text]:
        yield f"[Shared options](#shared-options): {', '.join(listed)}."


def _index(title: str, root: CommandGroup, names: list[str]) -> str:
    rows = ((_link("dds", name), _markdown(summary_of(root.commands[name].help))) for name in names)
    return _table((title, "Description"), rows)


def _link(path: str, name: str) -> str:
    return f"[`{name}`](#{path.replace(' ', '-')}-{name})"


def _own_records(command: Any, context: Any) -> list[tuple[str, str]]:
    return _records(context, (each for each in command.get_params(context) if each.name not in COMMON_OPTIONS))


def _records(context: Any, parameters: Iterable[Any]) -> list[tuple[str, str]]:
    """The name and help of each visible parameter."""
    return [record for each in parameters if (record := each.get_help_record(context))]


def _parameters(records: Iterable[tuple[str, str]]) -> str:
    rows = ((f"`{name if name.startswith('-') else ARGUMENT_TYPE.sub('', name)}`", _markdown(text)) for name, text in records)
    return _table(("Argument or option", "Description"), rows)


def _table(head: tuple[str, str], rows: Iterable[tuple[str, str]]) -> str:
    lines = ("| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in (head, ("---", "---"), *rows))
    return "\n".join(lines)


def _markdown(text: str) -> str:
    """Format help text as one line, with quoted commands and options as code."""
    quoted = re.sub(r"'(dds [^']+)'", r"`\1`", " ".join(text.split()))
    return re.sub(r"`[^`]*`|(?<![\w-])(--[a-z][a-z0-9-]*)", lambda found: f"`{found[1]}`" if found[1] else found[0], quoted)


if __name__ == "__main__":
    print(page(), end="")
