"""How often an attack failed, beside how often it should. Tests make few trials, benchmarks/attacks.py many."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import comb

UNLIKELY = 1e-4


@dataclass(frozen=True)
class Rate:
    name: str
    succeeded: Sequence[bool]  # by trial
    chance: float  # that it succeeds, by the formula

    @property
    def fits(self) -> bool:
        """Whether the formula could have given this count; a chance of 0 or 1 allows no exception."""
        trials, count = len(self.succeeded), sum(self.succeeded)
        return trials > 0 and comb(trials, count) * self.chance**count * (1 - self.chance) ** (trials - count) > UNLIKELY
