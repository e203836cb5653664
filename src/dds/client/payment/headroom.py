"""Marks the operations that may store in the nodes' headroom (ledger/headroom.py), because a full network needs them.

Tasks that the operation starts inherit the mark. Source: docs/spec/ledger.md, "Headroom".
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from enum import Enum, auto
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

Params = ParamSpec("Params")
T = TypeVar("T")


class Purpose(Enum):
    CONTENT = auto()  # no headroom
    REPACK = auto()  # as much as a repair
    UPKEEP = auto()  # all; only for what stays small


purpose: Final = ContextVar("purpose", default=Purpose.CONTENT)


def storing_for(
    chosen: Purpose,
) -> Callable[[Callable[Params, Coroutine[Any, Any, T]]], Callable[Params, Coroutine[Any, Any, T]]]:
    def decorate(operation: Callable[Params, Coroutine[Any, Any, T]]) -> Callable[Params, Coroutine[Any, Any, T]]:
        @wraps(operation)
        async def run(*args: Params.args, **kwargs: Params.kwargs) -> T:
            before = purpose.get()
            purpose.set(chosen)
            try:
                return await operation(*args, **kwargs)
            finally:
                purpose.set(before)

        return run

    return decorate
