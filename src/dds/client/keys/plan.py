"""What a succession shows its owner before it spends anything: the differences, and a quote.

Source: docs/spec/keys.md, "The plan".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from dds.client.buckets.pack_cost import pack_cost_max
from dds.client.session import ClientSession
from dds.erasure.geometry import Geometry
from dds.protocol.terms import DAY_MS

UNVERIFIED_MS_MAX: Final = 20 * 365 * DAY_MS  # how far the heir matches a date that a thief or a stranger may have bought


class Aspect(StrEnum):
    CONTENT = "content"
    VISIBILITY = "visibility"
    DATE = "date"
    SETTING = "setting"


@dataclass(frozen=True, slots=True)
class Difference:
    """Something that has changed since the chosen time, or that the new key gets otherwise than the old one had it."""

    aspect: Aspect
    name: str  # of the object, site, bucket or setting. A thief may have chosen it
    text: str  # what happened, and what the new key gets
    content: str = ""  # a ContentID, if it concerns one object


@dataclass(slots=True)
class Plan:
    differences: list[Difference] = field(default_factory=list)
    erased: list[str] = field(default_factory=list)  # since the chosen time; the owner chooses whether they return
    cost: int = 0  # base units, at most, for the new heads, logs, indexes and packs
    problems: list[str] = field(default_factory=list)  # what cannot be read now
    until_ms: int = 0  # the latest date that `cost` pays for

    def differ(self, aspect: Aspect, name: str, text: str, content: str = "") -> None:
        self.differences.append(Difference(aspect, name, text, content))

    async def add_cost(self, heir: ClientSession, size_bytes: int, until_ms: int, like: Sequence[Geometry] = ()) -> None:
        """Add an object that the heir will store, in a default geometry or one of `like`. Raises as `LedgerClient.find`."""
        self.cost += await pack_cost_max(heir, size_bytes, until_ms, like)
        self.until_ms = max(self.until_ms, until_ms)
