"""Lists commands in `--help`: under headings, each with its whole first sentence. The program's page fits one screen."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from typer.core import TyperGroup

CLOSING: Final = (
    "Try it with 'dds devnet up', then 'dds put DIR' and 'dds get CONTENTID'.",
    "See 'dds COMMAND --help'; 'dds --help-all' has all commands and options.",
)


def summary_of(help_text: str | None) -> str:
    """The first sentence of a command's help, on one line."""
    return re.split(r"(?<=\.) ", " ".join((help_text or "").split()), maxsplit=1)[0]


class CommandGroup(TyperGroup):
    """Wraps a long summary, where typer would cut it off with "..."."""

    sections: ClassVar[Mapping[str, Sequence[str]]] = {}  # command names by heading

    def by_section(self) -> dict[str, list[str]]:
        """The visible commands by heading. Those in no section come last."""
        visible = [name for name, command in self.commands.items() if not command.hidden]
        found = {title: [name for name in names if name in visible] for title, names in self.sections.items()}
        found["Commands"] = [name for name in visible if not any(name in names for names in self.sections.values())]
        return {title: names for title, names in found.items() if names}

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        for title, names in self.by_section().items():
            with formatter.section(title):
                formatter.write_dl([(name, summary_of(self.commands[name].help)) for name in names])


class ProgramGroup(CommandGroup):
    """`dds` itself. Its help describes the daily commands, and only names the others."""

    daily: ClassVar[Sequence[str]] = ()

    def format_help(self, ctx: Any, formatter: Any) -> None:
        self.format_usage(ctx, formatter)
        with formatter.section("Daily commands"):
            formatter.write_dl([(name, summary_of(self.commands[name].help)) for name in self.daily if name in self.commands])
        with formatter.section("Other commands"):
            others = ((title, [name for name in names if name not in self.daily]) for title, names in self.by_section().items())
            formatter.write_dl([(title, " ".join(names)) for title, names in others])
        formatter.write_paragraph()
        for line in CLOSING:
            formatter.write_text(line)

    def whole_help(self, ctx: Any) -> str:
        formatter = ctx.make_formatter()
        super().format_help(ctx, formatter)
        return str(formatter.getvalue()).rstrip("\n")
