"""Refusals of transactions. A refusal is an outcome, not an error: it never leaves the state machine as an exception."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any


class Refused(Exception):
    """Raised by a rule at any point; the state machine rolls back its changes.

    `code` is stable, for programs: lower-case words joined by hyphens. `message` is for people and gives the numbers.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code, self.message = code, message


def require(condition: bool, code: str, message: str) -> None:
    if not condition:
        raise Refused(code, message)


def require_ascending(items: Sequence[Any], what: str) -> None:
    """Raise Refused unless `items` are strictly ascending; `what` names them in the message."""
    require(all(one < two for one, two in pairwise(items)), "not-ascending", f"{what} must be strictly ascending")
