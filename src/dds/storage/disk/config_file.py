"""Reads TOML configuration files into dataclasses, and changes single values in them.

Reading is strict: an unknown key, wrong type or out-of-range value raises a ConfigError that names the file, the key and the
allowed values. Writing preserves comments, order and unchanged values, and never writes a default as if it had been chosen. A
field's type defines how text is parsed into a number (`Size`, `seconds`, `BaseUnits`). The keys are defined in home.py and
ledger_home.py.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Callable, Collection
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar, cast, get_args, get_origin, get_type_hints

import msgspec

from dds.primitives.amounts import DIGITS_MAX, parse_duration_ms, parse_limit, parse_monthly, parse_size
from dds.primitives.encoding import decode_text
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.money import SYMBOL, parse_tokens
from dds.primitives.toml import parse_toml, plain_spaces
from dds.primitives.units import MIB
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import UPGRADE_HINT, newer

CONFIG_FILE_BYTES_MAX: Final = MIB
CONFIG_VERSION: Final = 1  # shared by all TOML files
SHOWN_CHARS_MAX: Final = 60  # when a message quotes a value
_HEAD: Final = "# Commented lines show the defaults. Remove the # to change a setting.\n"
NOT_A_KEY: Final = {"key": False}  # the metadata of a field that is not in the file
RETIRED_KEYS: Final = frozenset({"iroh", "iroh_port", "iroh_relays"})  # may be in stored files, and have no effect
C = TypeVar("C")


def _seconds(text: str) -> int:
    if text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX:
        return int(text)
    return -(-parse_duration_ms(text) // 1000)


def _base_units(text: str) -> int:
    if not text.upper().endswith(SYMBOL):  # otherwise tokens and base units would be ambiguous
        raise InputError(f"invalid amount: {text[:40]!r}", hint=f'write "0.5 {SYMBOL}", or base units without quotes')
    return parse_tokens(text)


_READERS: Final[dict[str, Callable[[str], int]]] = {
    "size": parse_size,
    "rate": parse_limit,
    "monthly": parse_monthly,
    "seconds": _seconds,
    "money": _base_units,
}
SIZE_WORDS: Final = 'a size: bytes, or with its unit in quotes, "10 GiB"'
Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 62, description=SIZE_WORDS, extra={"text": "size"})]
UNITS_MAX: Final = 1 << 62  # base units
BaseUnits = Annotated[
    int,
    msgspec.Meta(
        ge=0, le=UNITS_MAX, description=f'an amount: base units, or "0.5 {SYMBOL}" in quotes', extra={"text": "money"}
    ),
]


def seconds(least: int, most: int) -> msgspec.Meta:
    """Marks a number of seconds, which may be written as "7d" too."""
    words = f'a length of time from {least:,} to {most:,} seconds: a number, or with its unit in quotes, "7d"'
    return msgspec.Meta(ge=least, le=most, description=words, extra={"text": "seconds"})


def load_config(path: Path, kind: type[C]) -> C:
    """Load a TOML file as the dataclass `kind`.

    Raises:
        ConfigError: naming the file, and the line or the key.
    """
    return parse_config(path, read_text(path, CONFIG_FILE_BYTES_MAX), kind)


def parse_config(path: Path, text: str, kind: type[C]) -> C:
    """Like `load_config`, but from text."""
    return _convert(path, parse_toml(text, str(path)), kind)


def read_text(path: Path, bytes_max: int) -> str:
    """Read a hand-edited file.

    Raises:
        ConfigError: it cannot be read, is too large, or is not text.
    """
    try:
        with path.open("rb") as file:
            raw = file.read(bytes_max + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from None
    if len(raw) > bytes_max:
        raise ConfigError(f"{path}: larger than {bytes_max} bytes")
    return re.sub(r"\r\n?", "\n", decode_text(raw, str(path), ConfigError))


def write_config(path: Path, config: Any, *, before: Any = None, chosen: Collection[str] = ()) -> None:
    """Write a dataclass of numbers, strings and tuples of strings as TOML.

    In an existing file, only values that differ are changed; `before` gives the effective values if some are not in the file. A
    new file sets the fields that lack a default, differ from it or are `chosen`; the rest become comments.

    Raises:
        ConfigError: the existing or the new values are invalid.
    """
    table = {field.name: getattr(config, field.name) for field in keys_of(config)}
    _convert(path, table, type(config))  # check that the result can be loaded again
    if path.exists():
        before = before or load_config(path, type(config))
        changed = {name: value for name, value in table.items() if value != getattr(before, name)}
        if changed:
            text = _with_values(read_text(path, CONFIG_FILE_BYTES_MAX), changed)
            is_windows = b"\r\n" in path.read_bytes()
            write_atomic(path, (text.replace("\n", "\r\n") if is_windows else text).encode())
        return
    lines = [_HEAD]
    for field in keys_of(config):
        value = table[field.name]
        is_chosen = field.name in chosen or value != field.default
        lines.append(
            f"{field.name} = {_toml_value(value)}\n" if is_chosen else f"# {field.name} = {_toml_value(value, wide=True)}\n"
        )
    write_atomic(path, "".join(lines).encode())


def _with_values(text: str, changed: dict[str, object]) -> str:
    import tomlkit  # imported late: most commands change no file

    document = tomlkit.parse(text := plain_spaces(text))
    for name in changed.keys() - document.keys():  # in the place of its comment, which the user could otherwise enable too
        text = re.sub(rf"(?m)^# {name} = [^#\n]*?(?= *#|$)", f"{name} = 0", text, count=1)
    document = tomlkit.parse(text)
    for name, value in changed.items():
        document[name] = tomlkit.value(_toml_value(value))
    return tomlkit.dumps(document)


def _toml_value(value: object, *, wide: bool = False) -> str:
    match value:
        case bool():
            return str(value).lower()
        case int():
            return str(value)
        case tuple() if wide:
            return f"[{', '.join(map(_toml_value, value))}]"
        case tuple():
            return "[" + "".join(f"\n  {_toml_value(item)}," for item in value) + ("\n]" if value else "]")
        case _:
            return json.dumps(value, ensure_ascii=False)  # no field allows a character that TOML and JSON escape differently


# -- what a value may be ----------------------------------------------------------------------------------------------------


def _convert(path: Path, table: dict[str, Any], kind: type[C]) -> C:
    record = cast(Any, kind)
    hints, fields = field_types(record), keys_of(record)
    if "version" not in hints:
        table = {key: value for key, value in table.items() if key != "version"} if _is_known(path, table) else table
    table = {key: value for key, value in table.items() if key not in RETIRED_KEYS}
    for key in table:
        if key not in hints:
            from difflib import get_close_matches

            near = get_close_matches(key, hints, n=1)
            hint = f"did you mean {near[0]}? " if near else ""
            raise ConfigError(f"{path}: unknown key {key[:64]!r}", hint=f"{hint}known keys: {', '.join(hints)}", key=key[:64])
    for field in fields:
        if field.default is dataclasses.MISSING and field.name not in table:
            raise ConfigError(f"{path}: {field.name} is missing", hint=f'add a line: {field.name} = "..."', key=field.name)
    values = {}
    for key, value in table.items():
        try:
            values[key] = checked(value, hints[key])
        except InputError as error:
            raise ConfigError(f"{path}: {key}: {error.message}", hint=error.hint, key=key) from None
    return kind(**values)


def _is_known(path: Path, table: dict[str, Any]) -> bool:
    """Return whether the file declares the current version. No release writes a version yet.

    Raises:
        ConfigError: it declares a newer version.
    """
    version = table.get("version")
    if type(version) is int and version > CONFIG_VERSION:
        raise ConfigError(newer(str(path), version, CONFIG_VERSION), hint=UPGRADE_HINT, key="version")
    return version == CONFIG_VERSION


@cache
def field_types(kind: type) -> dict[str, Any]:
    hints = get_type_hints(kind, include_extras=True)
    return {field.name: hints[field.name] for field in keys_of(kind)}


def keys_of(config: Any) -> list[dataclasses.Field[Any]]:
    """The fields of a dataclass that its file has."""
    return [field for field in dataclasses.fields(config) if field.metadata.get("key", True)]


def checked(value: Any, hint: Any) -> Any:
    """Validate and convert `value` to the annotated type `hint`.

    Raises:
        InputError: the message describes the allowed values.
    """
    kind, metas = (hint.__origin__, hint.__metadata__) if get_origin(hint) is Annotated else (hint, ())
    if isinstance(value, str):
        value = value.strip()
        if get_origin(kind) is Literal and value.lower() in get_args(kind):
            value = value.lower()
        for meta in metas:
            value = _READERS[meta.extra["text"]](value) if meta.extra else value
    elif isinstance(value, list | tuple) and get_origin(kind) is tuple:
        value = [checked(item, get_args(kind)[0]) for item in value]
    try:
        return msgspec.convert(value, hint)
    except msgspec.ValidationError:
        raise InputError(f"{_shown(value)} is not {_allowed(kind, metas)}") from None


def _shown(value: object) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN_CHARS_MAX else text[:SHOWN_CHARS_MAX] + "..."


def _allowed(kind: Any, metas: tuple[msgspec.Meta, ...]) -> str:
    """Describe the allowed values, to complete `x is not ...`."""
    if words := next((meta.description for meta in metas if meta.description), None):
        return words
    if get_origin(kind) is Literal:
        return "one of " + ", ".join(map(str, get_args(kind)))
    if get_origin(kind) is tuple:
        counts = next(((meta.min_length or 0, meta.max_length) for meta in metas), (0, None))
        return 'a list, ["...", "..."]' + (f", of {counts[0]} to {counts[1]:,}" if counts[1] else "")
    if kind is int:
        bounds = next(((meta.ge, meta.le) for meta in metas), None)
        return f"an integer from {bounds[0]:,} to {bounds[1]:,}" if bounds else "an integer"
    return "true or false" if kind is bool else "a quoted string"
