"""Marks the requests of maintenance operations, so that nodes do not count them as reads.

Tasks that the operation starts inherit the mark. Source: docs/spec/tiering.md, "Popularity".
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

from dds.wire.api import FOR_UPKEEP

Params = ParamSpec("Params")
T = TypeVar("T")

_is_upkeep: Final = ContextVar("is_upkeep", default=False)


def upkeep(operation: Callable[Params, Coroutine[Any, Any, T]]) -> Callable[Params, Coroutine[Any, Any, T]]:
    """Decorates an operation that fetches nothing for a reader."""

    @wraps(operation)
    async def run(*args: Params.args, **kwargs: Params.kwargs) -> T:
        before = _is_upkeep.get()
        _is_upkeep.set(True)
        try:
            return await operation(*args, **kwargs)
        finally:
            _is_upkeep.set(before)

    return run


def marked(path: str) -> str:
    """Add the maintenance mark to a request path if the current operation has it."""
    return f"{path}{'&' if '?' in path else '?'}{FOR_UPKEEP}" if _is_upkeep.get() else path
