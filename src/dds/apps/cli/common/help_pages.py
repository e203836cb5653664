"""Lists commands in `--help`: under headings, each with its whole first sentence."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from typer.core import TyperGroup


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
