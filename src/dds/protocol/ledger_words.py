"""The ledger's spans, prices and shares, worded for people."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from dds.ledger.months import month_price
from dds.primitives.amounts import duration_text
from dds.primitives.money import about_tokens
from dds.primitives.node_names import node_label
from dds.primitives.units import GIB

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import Node

ROLE_WORDS: Final = {"ssn": "storage", "asn": "archive", "ecn": "edge cache", "origin": "own content"}


def node_text(node: Node, name: str = "") -> str:
    """Commands accept both the number and the short ID."""
    return node_label(node.node_id, name, node.number)


def roles_text(roles: Iterable[str]) -> str:
    """Each role in plain words, with the name that options take."""
    return ", ".join(f"{ROLE_WORDS[each]} ({each})" if each in ROLE_WORDS else each for each in roles)


def period_text(epochs: int, params: Params) -> str:
    """`720` epochs of one hour -> `30 d`."""
    return duration_text(epochs * params.epoch_ms)


def span_text(epochs: int, params: Params) -> str:
    """`720` epochs of one hour -> `720 epochs (30 d)`, for commands that also take or show epochs."""
    return f"{epochs:,} epoch{'' if epochs == 1 else 's'} ({period_text(epochs, params)})"


def ask_text(price: int, params: Params) -> str:
    """A price in the unit that operators compare."""
    return f"{about_tokens(month_price(price, GIB << 10, params))} per TiB a month"


def price_text(price: int, params: Params) -> str:
    """Format a price in the ledger's unit, and in the unit that people compare."""
    month = about_tokens(month_price(price, GIB << 10, params))
    return f"{price:,} base units per MiB-epoch ({month} per TiB of fragments for 30 days)"


def ppm_text(ppm: int) -> str:
    """`998500` -> `99.85 %`."""
    whole, part = divmod(ppm, 10_000)
    fraction = f".{part:04d}".rstrip("0") if part else ""
    return f"{whole}{fraction} %"


def percent_text(ppm: int) -> str:
    """A score, rounded down to a tenth of a per cent."""
    return ppm_text(ppm // 1000 * 1000)
