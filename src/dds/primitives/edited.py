"""The one reader of text files that people write: bytes as editors, phones and Windows save them, to text and to TOML tables.

It accepts UTF-8, and UTF-16 or UTF-32 with a byte-order mark, with any line ending. A legacy code page is never guessed.

    decode_text      configuration and keys: any doubt is an error that names the line
    decode_lenient   lists of independent lines: never fails, so one bad line cannot disable the others
    unmarked         files that may hold arbitrary bytes, such as file names or a passphrase
"""

from __future__ import annotations

import codecs
import re
import tomllib
from typing import Any, Final

from dds.primitives.errors import ConfigError
from dds.primitives.text import printable

SHOWN_CHARS_MAX: Final = 60  # of a line, in a message
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # starts with the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_INVISIBLE: Final = re.compile("[\0\x1a\u200b\u200e\u200f\u2060\ufeff]|\udcff\udcfe|\udcfe\udcff")
_CURLY: Final = frozenset("“”„‟‘’‚‛«»‹›＂＇`´″′")
_SPACES: Final = "\u00a0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff"  # TOML treats none of these as a space
_SPACE_OR_TEXT = re.compile(
    r'("""(?:\\.|[^\\])*?"""|\'\'\'.*?\'\'\'|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|#[^\n]*)' + f"|[{_SPACES}]", re.DOTALL
)
_PLACE = re.compile(r" \(at (?:line ([0-9]+), column ([0-9]+)|end of document)\)$")
_SPOKEN_BOOL = re.compile(r"=\s*(true|false|yes|no|on|off)\b", re.IGNORECASE)
_DECIMAL_COMMA = re.compile(r"=\s*[+-]?[0-9]+,[0-9]")
_PLAIN_HINT: Final = 'a line is key = value; strings and numbers with a unit go in quotes: "10 GiB"'


def decode_text(raw: bytes, where: str) -> str:
    """Decode a file, dropping its byte-order mark and normalizing line endings to line feeds.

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


def decode_lenient(raw: bytes) -> str:
    """Like `decode_text`, but undecodable bytes become surrogates, and zero bytes and invisible marks are removed anywhere.

    So ASCII survives UTF-16 without a mark, concatenated files, and PowerShell's `>>`, which appends UTF-16 to any file.
    """
    text = _INVISIBLE.sub("", unmarked(raw).decode("utf-8", "surrogateescape"))
    return text.replace("\r\n", "\n").replace("\r", "\n")


def unmarked(raw: bytes) -> bytes:
    """Return a file's bytes unchanged, or converted to UTF-8 if a byte-order mark identifies them as text."""
    mark, encoding = _mark_of(raw)
    rest = raw[len(mark) :]
    return rest if encoding == "utf-8" else rest.decode(encoding, "replace").encode()


def encoding_of(start: bytes) -> str:
    """The encoding of a file too large to read at once, from its first four bytes. Decoding keeps the byte-order mark."""
    return _mark_of(start)[1]


def _mark_of(raw: bytes) -> tuple[bytes, str]:
    return next(((mark, name) for mark, name in _MARKS if raw.startswith(mark)), (b"", "utf-8"))


def plain_spaces(text: str) -> str:
    """Replace unusual spaces in TOML with plain ones, except within strings and comments."""
    return text if text.isascii() else _SPACE_OR_TEXT.sub(lambda found: found[1] or " ", text)


def parse_toml(text: str, where: str) -> dict[str, Any]:
    """Parse TOML; raises ConfigError naming the line, and the cause if it is a common one."""
    plain = plain_spaces(text)
    try:
        return tomllib.loads(plain)
    except RecursionError:
        raise ConfigError(f"{where}: not TOML: lists are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        raise _slip(plain, where, str(error)) from None


def _slip(text: str, where: str, said: str) -> ConfigError:
    place = _PLACE.search(said)
    lines = text.rstrip("\n").split("\n")
    number = int(place[1]) if place and place[1] else 0  # 0: a construct is still open at the end of the document
    problem, hint = f"not TOML: {_PLACE.sub('', said)}", _PLAIN_HINT
    curly = {at: found for at, line in enumerate(lines, 1) if number in (at, 0) and (found := _curly(line))}
    number = number or next(iter(curly), len(lines))
    line = lines[min(number, len(lines)) - 1]
    if line.lstrip().startswith("```"):
        problem, hint = "a line of Markdown, not of TOML", "remove the lines that start with ```"
    elif curly:
        problem, hint = f"{curly[number]} is not a quotation mark that TOML knows", 'write the straight one: "'
    elif _DECIMAL_COMMA.search(line):
        problem, hint = "a comma in a number", "write 1.5 with a point, and a thousand as 1000 or 1_000"
    elif _SPOKEN_BOOL.search(line):
        hint = "write true or false, in lower case"
    return ConfigError(
        f"{where}: line {number}: {problem}: {printable(line.strip()[:SHOWN_CHARS_MAX])}", hint=hint, line=number
    )


def _curly(line: str) -> str | None:
    """The first typographic quotation mark outside strings and comments, if any."""
    return None if _CURLY.isdisjoint(line) else next((char for char in _SPACE_OR_TEXT.sub("", line) if char in _CURLY), None)
