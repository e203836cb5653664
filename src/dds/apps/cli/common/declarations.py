"""Reads a command's parameters from the annotations of its function, for parser.py and shortcut.py."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache


@cache
def parameters_of(function: Callable[..., object], typer: object) -> tuple[inspect.Parameter, ...]:
    """Return the parameters after the session. `typer` resolves that name in annotations, so their module need not import
    it.
    """
    return tuple(inspect.signature(function, eval_str=True, locals={"typer": typer}).parameters.values())[1:]
