"""Reads a command's parameters from the annotations of its function, for parser.py and shortcut.py."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache


@cache
def parameters_of(function: Callable[..., object], typer: object) -> tuple[inspect.Parameter, ...]:
    """Those after the session. `typer` is what that name means in the annotations, so their module need not import it."""
    return tuple(inspect.signature(function, eval_str=True, locals={"typer": typer}).parameters.values())[1:]
