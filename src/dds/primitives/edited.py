"""TOML that people wrote: bytes as editors, phones and Windows save them -> text -> a table, or what is wrong in which line.

Decides which encodings are understood (UTF-8, and UTF-16 that says so with its byte-order mark), that any kind of space
separates and any kind of line end ends a line, and how a slip is told. Nothing is guessed: an old code page is refused, since
its letters cannot be known. Does not decide what a file may say.
"""

from __future__ import annotations

import codecs
import re
import tomllib
from typing import Any, Final

from dds.primitives.errors import ConfigError
from dds.primitives.text import printable

SHOWN_CHARS_MAX: Final = 60  # of a line, in a message
_MARKS: Final = ((codecs.BOM_UTF8, "utf-8"), (codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))
_CURLY: Final = frozenset("“”„‟‘’‚‛«»‹›＂＇`´″′")
_SPACES: Final = "\u00a0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff"  # none of them is a space to TOML
_SPACE_OR_TEXT = re.compile(
    r'("""(?:\\.|[^\\])*?"""|\'\'\'.*?\'\'\'|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|#[^\n]*)' + f"|[{_SPACES}]", re.DOTALL
)
_PLACE = re.compile(r" \(at (?:line ([0-9]+), column ([0-9]+)|end of document)\)$")
_SPOKEN_BOOL = re.compile(r"=\s*(true|false|yes|no|on|off)\b", re.IGNORECASE)
_DECIMAL_COMMA = re.compile(r"=\s*[+-]?[0-9]+,[0-9]")
_PLAIN_HINT: Final = 'a line is key = value; texts, and numbers with a unit, stand in quotes: "10 GiB"'


def decode_text(raw: bytes, where: str) -> str:
    """What a file says, without its byte-order mark; lines end with a line feed.

    Raises:
        ConfigError: naming the first line that cannot be read.
    """
    mark, encoding = _mark_of(raw)
    if not mark and b"\0" in raw[:4]:
        raise ConfigError(f"{where}: not UTF-8 but UTF-16 without a byte-order mark", hint="save it as UTF-8")
    try:
        text = raw[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        found = f"the byte 0x{error.object[error.start]:02x}" if encoding == "utf-8" else "a broken character"
        raise ConfigError(
            f"{where}: line {line}: {found} is not {encoding.upper()}", hint="save the file as UTF-8 in your editor", line=line
        ) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def unmarked(raw: bytes) -> bytes:
    """For files that may hold any bytes: those, or UTF-8 where a byte-order mark says that they are a text."""
    mark, encoding = _mark_of(raw)
    rest = raw[len(mark) :]
    return rest if encoding == "utf-8" else rest.decode(encoding, "replace").encode()


def _mark_of(raw: bytes) -> tuple[bytes, str]:
    return next(((mark, name) for mark, name in _MARKS if raw.startswith(mark)), (b"", "utf-8"))


def plain_spaces(text: str) -> str:
    """TOML with a plain space for every other kind, except within texts and comments."""
    return text if text.isascii() else _SPACE_OR_TEXT.sub(lambda found: found[1] or " ", text)


def parse_toml(text: str, where: str) -> dict[str, Any]:
    """
    Raises:
        ConfigError: naming the line, and the cause where it is a common one.
    """
    plain = plain_spaces(text)
    try:
        return tomllib.loads(plain)
    except RecursionError:
        raise ConfigError(f"{where}: not TOML: lists within lists without end") from None
    except tomllib.TOMLDecodeError as error:
        raise _slip(plain, where, str(error)) from None


def _slip(text: str, where: str, said: str) -> ConfigError:
    place = _PLACE.search(said)
    lines = text.rstrip("\n").split("\n")
    number = int(place[1]) if place and place[1] else 0  # 0: something is open until the end of the document
    problem, hint = f"not TOML: {_PLACE.sub('', said)}", _PLAIN_HINT
    curly = {at: found for at, line in enumerate(lines, 1) if number in (at, 0) and (found := _curly(line))}
    number = number or next(iter(curly), len(lines))
    line = lines[min(number, len(lines)) - 1]
    if line.lstrip().startswith("```"):
        problem, hint = "a line of Markdown, not of TOML", "take out the lines that begin with ```"
    elif curly:
        problem, hint = f"{curly[number]} is not a quotation mark that TOML knows", 'write the straight one: "'
    elif _DECIMAL_COMMA.search(line):
        problem, hint = "a comma in a number", "write 1.5 with a point, and a thousand as 1000 or 1_000"
    elif _SPOKEN_BOOL.search(line):
        hint = "yes is true and no is false, in lower case"
    return ConfigError(
        f"{where}: line {number}: {problem}: {printable(line.strip()[:SHOWN_CHARS_MAX])}", hint=hint, line=number
    )


def _curly(line: str) -> str | None:
    """A quotation mark of word processors and phones that stands where only a straight one can."""
    return None if _CURLY.isdisjoint(line) else next((char for char in _SPACE_OR_TEXT.sub("", line) if char in _CURLY), None)
