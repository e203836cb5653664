"""Lists commands in `--help`: under headings, each with its whole first sentence. The program's page fits one screen."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from typer.core import TyperGroup

OPENING: Final = "Begin with 'dds network join INVITATION' or 'dds network create NAME'."
WAYS_BACK: Final = {  # commands with similar names, by the situation that each is for
    "restore": "You removed it, or want an earlier state of a site or bucket.",
    "key restore": "You lost your machine, and have a key backup.",
    "repair": "Nodes have failed, and 'dds list' shows content at risk.",
    "recover": "The ledger was rolled back or replaced, and has lost content.",
}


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
    """`dds` itself. Its help describes the daily commands and the ways to get data back, and only names the others."""

    daily: ClassVar[Sequence[str]] = ()

    def format_help(self, ctx: Any, formatter: Any) -> None:
        self.format_usage(ctx, formatter)
        formatter.write_text(OPENING)
        with formatter.section("Daily commands"):
            formatter.write_dl([(name, summary_of(self.commands[name].help)) for name in self.daily if name in self.commands])
        with formatter.section("When something is lost"):
            formatter.write_dl([*WAYS_BACK.items()])
        with formatter.section("Other commands (see 'dds COMMAND --help', or 'dds --help-all')"):
            described = {*self.daily, *WAYS_BACK}
            formatter.write_text(" ".join(sorted({name for names in self.by_section().values() for name in names} - described)))

    def whole_help(self, ctx: Any) -> str:
        formatter = ctx.make_formatter()
        super().format_help(ctx, formatter)
        return str(formatter.getvalue()).rstrip("\n")
