"""Checks the types of what a program passes to the public methods, so that a mistake is named where it is made.

A parameter's name means the same in every method, so one table has all the rules. None stands for a parameter's default.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from numbers import Integral, Real
from pathlib import PurePath
from typing import Any, Final, NamedTuple, TypeVar, cast

from dds.primitives.errors import InputError

C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., Any])


class ArgumentError(InputError, TypeError):
    """A wrong type, or a missing argument. Python would raise TypeError for it, so programs may be catching that."""


class Rule(NamedTuple):
    kinds: tuple[type, ...]
    what: str
    hint: str | None = None
    convert: Callable[[Any], object] = lambda value: value  # applied before the check


def _text(value: object) -> object:
    return value.as_posix() if isinstance(value, PurePath) else value


def _link(value: object) -> object:
    """The results of storing stand for their links, and those that describe one object for its ContentID."""
    from dds.api.results import Published, Stored, _OfOneObject
    from dds.api.shares import Shared

    if isinstance(value, _OfOneObject):
        return getattr(value, "link", None) or getattr(value, "content", None)
    if isinstance(value, Stored | Shared):
        return value.link
    return value.address if isinstance(value, Published) else _text(value)


def _path(value: object) -> object:
    return os.fsdecode(value) if isinstance(value, os.PathLike) and isinstance(os.fspath(value), bytes) else value


_CONTENT: Final = Rule((str,), "a ContentID, a link or a name, as a string", "for example stored.content", _link)
_SEVERAL: Final = _CONTENT._replace(hint="pass each as an argument of its own, as in *a_list")
_TEXT: Final = Rule((str,), "a string", None, _text)
PATH: Final = Rule((str, os.PathLike), "a path", None, _path)
_INTEGER: Final = Rule((Integral,), "an integer")
_AMOUNT: Final = Rule((str, int), "a string or an integer", '"0.5" is in tokens, and 500 in base units')
_LIST: Final = Rule((Iterable,), "a list")
_CHECKED_LATER: Final = Rule((object,), "")
RULES: Final[dict[str, Rule]] = {
    **dict.fromkeys(("content", "cid", "within", "address"), _CONTENT),
    **dict.fromkeys(("contents", "names"), _SEVERAL),
    **dict.fromkeys(("name", "path", "pattern", "class_name", "dedup", "region", "passphrase", "wait", "after"), _TEXT),
    **dict.fromkeys(("home", "backup", "files"), PATH),
    **dict.fromkeys(("start", "stop", "size", "offset", "whence", "limit", "keep", "ttl_s", "k", "m"), _INTEGER),
    **dict.fromkeys(("max_price", "edge_share"), _INTEGER),
    **dict.fromkeys(("max_cost", "amount"), _AMOUNT),
    **dict.fromkeys(("edges", "stores", "keys", "remove"), _LIST),
    **dict.fromkeys(("source", "options", "at", "since", "until", "term", "over", "exclude", "ttl"), _CHECKED_LATER),
    "expected": Rule((str,), "a ContentID, as a string", None, lambda value: getattr(value, "content", value)),
    "put": Rule((Mapping,), "a dict of paths and their sources", 'for example put={"posts/a.md": b"text"}'),
    "private": Rule((bool,), "True or False"),
    "out": PATH._replace(hint="to get the bytes, use read() or open()"),
    "grant": Rule((bytes, bytearray), "bytes", 'read the grant\'s file with mode "rb"'),
    "limit_rate": Rule((str, Real), 'bytes per second, or a string such as "2Mbit"'),
    "progress": Rule((cast("type", Callable),), "a function that takes a Progress"),
}


def argument(name: str, value: object, rule: Rule | None = None) -> Any:
    """Return the value as the methods need it. Raises ArgumentError."""
    rule = rule or RULES[name]
    converted = rule.convert(value)
    if not isinstance(converted, rule.kinds):
        raise wrong_type(name, rule.what, value, rule.hint)
    if isinstance(converted, str | os.PathLike) and rule.what == PATH.what and "\0" in os.fspath(converted):
        raise InputError(f"{name} is no path: it contains a null character")
    return converted


def wrong_type(name: str, what: str, value: object, hint: str | None = None) -> ArgumentError:
    """Names only the type, because the value may hold a key or the user's data."""
    return ArgumentError(f"{name} must be {what}, not {'None' if value is None else type(value).__name__}", hint=hint)


def checked(function: F) -> F:
    """Check a function's arguments. A parameter that has no rule fails at import, unless it is a flag."""
    signature = inspect.signature(function)
    parameters = [each for each in signature.parameters.values() if each.name != "self"]
    rules = {each.name: _CHECKED_LATER if isinstance(each.default, bool) else RULES[each.name] for each in parameters}

    def bind(args: tuple[Any, ...], keywords: dict[str, Any]) -> inspect.BoundArguments:
        try:
            bound = signature.bind(*args, **keywords)
        except TypeError as error:
            usage = ", ".join(str(each.replace(annotation=each.empty, default=each.empty)) for each in parameters)
            raise ArgumentError(f"{function.__qualname__}: {error}", hint=f"its parameters are: {usage or 'none'}") from None
        for each in parameters:
            if each.name not in bound.arguments:
                continue
            value = bound.arguments[each.name]
            if each.kind == each.VAR_POSITIONAL:
                value = tuple(argument(f"each of {each.name}", one, rules[each.name]) for one in value)
            elif value is None and each.default is not each.empty:
                value = each.default
            else:
                value = argument(each.name, value, rules[each.name])
            bound.arguments[each.name] = value
        return bound

    @wraps(function)
    def call(*args: Any, **keywords: Any) -> Any:
        bound = bind(args, keywords)
        return function(*bound.args, **bound.kwargs)

    @wraps(function)
    async def call_awaiting(*args: Any, **keywords: Any) -> Any:
        return await call(*args, **keywords)

    return cast("F", call_awaiting if inspect.iscoroutinefunction(function) else call)


def checking(owner: C) -> C:
    """Apply `checked` to the public methods that a class defines."""
    for name, member in list(vars(owner).items()):
        if inspect.isfunction(member) and not name.startswith("_"):
            setattr(owner, name, checked(member))
    return owner
