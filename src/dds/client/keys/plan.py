"""What a succession shows its owner before it spends anything: the differences, and a quote.

Source: docs/spec/keys.md, "The plan".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from dds.client.payment.dependency_offers import CATALOG_AHEAD_MS, catalog_dependencies
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.client.session import ClientSession
from dds.erasure.geometry import Geometry
from dds.ledger.records import CHAIN, PARAMS
from dds.placement.roles import storage_role
from dds.primitives.money import share_ppm
from dds.protocol.quote import packed_bytes_max, put_quote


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

    def differ(self, aspect: Aspect, name: str, text: str, content: str = "") -> None:
        self.differences.append(Difference(aspect, name, text, content))

    async def add_cost(self, heir: ClientSession, size_bytes: int, until_ms: int, like: Sequence[Geometry] = ()) -> None:
        """Add an object that the heir will store, in a default geometry or one of `like`. Raises as `LedgerClient.find`."""
        ledger = heir.ledger()
        params, chain = await ledger.find_many([(PARAMS, b""), (CHAIN, b"")])
        (part,) = catalog_dependencies(chain, [(size_bytes, 0)], 0, ledger.numbers.load_bytes)
        price = chain.lane(storage_role("standard")).price
        price += share_ppm(price, PRICE_SLACK_PPM)
        term_ms = max(0, until_ms - heir.network.now_ms()) + CATALOG_AHEAD_MS  # which also covers a default term
        epochs = term_ms // params.epoch_ms + part.ahead_epochs
        self.cost += max(
            put_quote(params, each, packed_bytes_max(each, size_bytes, part.blocks), price, epochs).total
            for each in (*part.geometries, *like)
        )
