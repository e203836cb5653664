"""Hooks that lead calls of earlier releases to `dds._released`, which is imported only by such a call.

A `target` is "module:name" within that package. A hook's `forms()` returns the functions whose arguments it accepts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from importlib import import_module
from typing import Any, TypeVar, cast

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def load(target: str) -> Any:
    module, _, name = target.partition(":")
    return getattr(import_module(f"dds._released.{module}"), name)


def forwarded(target: str) -> Callable[..., Any]:
    """A function or method that only earlier releases had."""

    def call(*args: Any, **kwargs: Any) -> Any:
        return load(target)(*args, **kwargs)

    vars(call)["forms"] = lambda: [load(target)]
    return call


def or_released(target: str, given: str = "") -> Callable[[F], F]:
    """Send to `target` the calls that do not fit the signature, or have a positional argument of the class named `given`."""

    def decorate(function: F) -> F:
        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            if given and any(_is_a(each, given) for each in args):
                return load(target)(*args, **kwargs)
            try:
                return function(*args, **kwargs)
            except TypeError as error:
                if error.__traceback__ and error.__traceback__.tb_next:  # the arguments did fit
                    raise
                return load(target)(*args, **kwargs)

        del vars(call)["__wrapped__"]  # or inspect.signature would show only one of the forms
        vars(call)["forms"] = lambda: [*_forms(function), *_forms(load(target))]
        return cast("F", call)

    return decorate


def or_released_fields(target: str, given: str = "") -> Callable[[type[T]], type[T]]:
    """`or_released` for the constructor of a dataclass."""

    def decorate(kind: Any) -> Any:
        kind.__init__ = or_released(target, given)(kind.__init__)
        return kind

    return decorate


def _is_a(value: object, name: str) -> bool:
    return callable(value) if name == "Callable" else any(kind.__name__ == name for kind in type(value).__mro__)


def _forms(function: Any) -> Any:
    return function.forms() if hasattr(function, "forms") else [function]
