"""Parses the TOML that people write, with errors that show the line."""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

from dds.primitives.errors import ConfigError
from dds.primitives.text import printable

SHOWN_CHARS_MAX: Final = 60  # of a line, in a message
_SPACE_OR_TEXT: Final = (
    r'(?s)("""(?:\\.|[^\\])*?"""|\'\'\'.*?\'\'\'|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|#[^\n]*)'
    "|[\u00a0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]"  # TOML treats none of these as a space
)
_HINT: Final = (
    'a line is key = value. Strings and numbers with a unit go in straight quotes: "10 GiB". '
    "Write 1.5 with a point, and true or false in lower case"
)


def plain_spaces(text: str) -> str:
    """Replace unusual spaces with plain ones, except within strings and comments."""
    return text if text.isascii() else re.sub(_SPACE_OR_TEXT, lambda found: found[1] or " ", text)


def parse_toml(text: str, where: str) -> dict[str, Any]:
    """Raises ConfigError."""
    try:
        return tomllib.loads(plain_spaces(text))
    except RecursionError:
        raise ConfigError(f"{where}: not TOML: lists are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        found = re.fullmatch(r"(?s)(.*) \(at line ([0-9]+), column [0-9]+\)", str(error))
        if found is None:  # a string or list is still open at the end
            raise ConfigError(f"{where}: not TOML: {error}", hint=_HINT) from None
        number = int(found[2])
        shown = printable(text.split("\n")[number - 1].strip()[:SHOWN_CHARS_MAX])
        raise ConfigError(f"{where}: line {number}: not TOML: {found[1]}: {shown}", hint=_HINT, line=number) from None
