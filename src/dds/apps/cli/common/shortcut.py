"""Reads a well-formed command line from the commands' declarations, without typer.

typer and its pydantic take a third of a small command's time. Anything unusual is left to it: help, every mistake, and rarer
forms such as `-qf` or `--`. So this module has no messages, and typer would parse everything that it accepts the same way.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin

from dds.apps.cli.common.declarations import parameters_of
from dds.apps.cli.common.session import Command, common_options

COMPLETION_VARIABLE: Final = "_DDS_COMPLETE"
DIGITS_MAX: Final = 18
_UNDERSTOOD: Final = frozenset(("default", "param_decls", "help", "metavar", "show_default", "autocompletion", "min", "max"))


class Call(NamedTuple):
    command: Command
    values: dict[str, Any]  # for all of its parameters
    given: frozenset[str]


class _InDoubtError(Exception):
    """The line is left to typer."""


class _Declared:
    """What was written in `typer.Option(...)` or `typer.Argument(...)`."""

    def __init__(self, is_option: bool, *spellings: object, **settings: Any) -> None:
        self.is_option, self.spellings, self.settings = is_option, spellings, settings

    @classmethod
    def of(cls, info: object) -> _Declared:
        """A shared declaration is a real typer object, made when its module was imported."""
        if isinstance(info, cls):
            return info
        from typer.models import OptionInfo, ParameterInfo

        assert isinstance(info, ParameterInfo)
        usual = vars(type(info)())
        settings = {name: value for name, value in vars(info).items() if value != usual[name]}
        return cls(isinstance(info, OptionInfo), info.default, *(info.param_decls or ()), **settings)


class _Typer:
    """Stands in for the typer module in annotations."""

    Option, Argument = staticmethod(partial(_Declared, True)), staticmethod(partial(_Declared, False))


class _Parameter:
    def __init__(self, declared: inspect.Parameter) -> None:
        kind, info = get_args(declared.annotation)
        if get_origin(kind) in (Union, UnionType):
            kind, *others = (each for each in get_args(kind) if each is not NoneType)
            _require(not others)
        self.name, self.default, self.is_list = declared.name, declared.default, get_origin(kind) is list
        self.kind = get_args(kind)[0] if self.is_list else kind
        self.info = _Declared.of(info)
        _require(_UNDERSTOOD.issuperset(self.info.settings))

    def flags(self) -> Iterator[tuple[str, bool]]:
        """Return the option's flags, each with the value that it sets if it is a switch."""
        spelled = [each for each in self.info.spellings if isinstance(each, str)]
        for spelling in spelled or ["--" + self.name.replace("_", "-")]:
            yield from zip(spelling.split("/"), (True, False), strict=False)

    def take(self, word: str, values: dict[str, Any]) -> None:
        value = self._convert(word)
        values[self.name] = [*values.get(self.name, ()), value] if self.is_list else value

    def _convert(self, word: str) -> object:
        _require(word.isprintable())
        if self.kind is Path:
            _require(bool(word) and (os.access(word, os.R_OK) or not os.path.exists(word)))
            return Path(word)
        if self.kind is int:
            _require(word.isascii() and word.isdigit() and len(word) <= DIGITS_MAX)
            number, least, most = int(word), self.info.settings.get("min"), self.info.settings.get("max")
            _require((least is None or least <= number) and (most is None or number <= most))
            return number
        _require(self.kind is str or (get_origin(self.kind) is Literal and word in get_args(self.kind)))
        return word


def read(commands: Mapping[str, Any], argv: Sequence[str]) -> Call | None:
    """Parse a command line, or return None if typer must. `commands` is by name; a group is a nested mapping."""
    try:
        _require(COMPLETION_VARIABLE not in os.environ)
        words, values = iter(argv), dict[str, Any]()
        command = _find(commands, words, values)
        parameters = [_Parameter(each) for each in command.parameters(_Typer)]
        arguments = [each for each in parameters if not each.info.is_option]
        _require(not any(each.is_list for each in arguments[:-1]))
        for word in _without_options(words, parameters, values):
            _require(bool(arguments))
            (arguments[0] if arguments[0].is_list else arguments.pop(0)).take(word, values)
        defaults = {each.name: each.default for each in parameters if each.name not in values}
        _require(not any(default is inspect.Parameter.empty for default in defaults.values()))
    except _InDoubtError:
        return None
    return Call(command, values | defaults, frozenset(values))


def _find(commands: Mapping[str, Any], words: Iterator[str], values: dict[str, Any]) -> Command:
    """Consumes the command's name, and the common options before it."""
    for word in _without_options(words, [_Parameter(each) for each in parameters_of(common_options, _Typer)], values):
        found = commands.get(word)
        if isinstance(found, Command):
            return found
        if found is None:
            break
        commands = found
    raise _InDoubtError


def _without_options(words: Iterator[str], parameters: Sequence[_Parameter], values: dict[str, Any]) -> Iterator[str]:
    """Move the options into `values`, and return the other words."""
    options = {flag: (each, is_on) for each in parameters if each.info.is_option for flag, is_on in each.flags()}
    for word in words:
        if not _is_flag(word):
            yield word
            continue
        flag, equals, attached = word.partition("=") if word.startswith("--") else (word, "", "")
        _require(flag in options)
        option, is_on = options[flag]
        if option.kind is bool:
            _require(not equals)
            values[option.name] = is_on
        else:
            value = attached if equals else next(words, "--")
            _require(not _is_flag(value))
            option.take(value, values)


def _is_flag(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _require(is_certain: bool) -> None:
    if not is_certain:
        raise _InDoubtError
