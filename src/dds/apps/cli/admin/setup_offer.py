"""What the offers of `dds setup` have in common."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, Protocol

from dds.apps.cli.common.session import Session


@dataclass(frozen=True, slots=True)
class Standing:
    state: Literal["done", "missing", "later"]  # later: it is missing, but cannot be offered now
    found: str
    todo: str = ""


class Offer(Protocol):
    name: str
    session: Session

    def examine(self) -> Standing | None:
        """None if the safeguard does not apply to this home. Changes nothing."""

    def make(self) -> None:
        """Ask, and set it up unless the answer is no. Raises DDSError."""
