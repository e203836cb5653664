"""Marks the requests of maintenance operations, so that nodes do not count them as reads, and those of resumed downloads.

Tasks that the operation starts inherit the mark. Source: docs/spec/tiering.md, "Popularity"; docs/spec/retrieval.md.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

from dds.wire.api import FOR_UPKEEP, METADATA, RESUMED

Params = ParamSpec("Params")
T = TypeVar("T")

_is_upkeep: Final = ContextVar("is_upkeep", default=False)
_is_metadata: Final = ContextVar("is_metadata", default=False)
_is_resumed: Final = ContextVar("is_resumed", default=False)


def upkeep(operation: Callable[Params, Coroutine[Any, Any, T]]) -> Callable[Params, Coroutine[Any, Any, T]]:
    """Decorates an operation that fetches nothing for a reader."""
    return _marking(_is_upkeep, operation)


def metadata(operation: Callable[Params, Coroutine[Any, Any, T]]) -> Callable[Params, Coroutine[Any, Any, T]]:
    """Decorates the read of a catalog or an index. As part of its owner's upkeep, it passes every traffic cap."""
    return _marking(_is_metadata, operation)


def resumed(operation: Callable[Params, Coroutine[Any, Any, T]]) -> Callable[Params, Coroutine[Any, Any, T]]:
    """Decorates the reads of a download that continues an interrupted one. Nodes do not charge again for what they sent it."""
    return _marking(_is_resumed, operation)


def is_resuming() -> bool:
    return _is_resumed.get()


def _marking(
    mark: ContextVar[bool], operation: Callable[Params, Coroutine[Any, Any, T]]
) -> Callable[Params, Coroutine[Any, Any, T]]:

    @wraps(operation)
    async def run(*args: Params.args, **kwargs: Params.kwargs) -> T:
        before = mark.get()
        mark.set(True)
        try:
            return await operation(*args, **kwargs)
        finally:
            mark.set(before)

    return run


def marked(path: str) -> str:
    """Add the current operation's marks to a request path."""
    marks = {FOR_UPKEEP: _is_upkeep.get(), METADATA: _is_upkeep.get() and _is_metadata.get(), RESUMED: _is_resumed.get()}
    fields = "&".join(name for name, is_set in marks.items() if is_set)
    return f"{path}{'&' if '?' in path else '?'}{fields}" if fields else path
