"""Whether a read exceeds the holders' free allowances, and the most that it may cost.

Pure; money is in base units. client/payment/read_quoter.py collects the inputs. Source: docs/spec/retrieval.md, "Quotes".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.ids import NodeID
from dds.primitives.money import SYMBOL, format_tokens
from dds.primitives.units import KIB, MIB, human_bytes
from dds.wire.retrieval import ReadingTerms

MARGIN_PERCENT: Final = 25  # for requests that are hedged or repeated
LOOKUP_BYTES: Final = 2 * MIB  # for indexes, directories, and the rest of a range's first and last block
DEBT_BYTES_MAX: Final = 128 * MIB  # the most that is believed of one node's claim for earlier reads
QUOTE_DIGITS: Final = 2  # significant ones, so that a repeated command usually gets the same quote


@dataclass(frozen=True, slots=True)
class SegmentLoad:
    """A read takes `size_bytes` in equal parts from `k` of the holders, and prefers the first."""

    size_bytes: int
    k: int
    holders: Sequence[NodeID]


@dataclass(frozen=True, slots=True)
class ReadQuote:
    size_bytes: int
    total: int  # the most that is paid
    least: int = 0  # what is due even if every allowance is used
    debt: int = 0  # the part of `total` that is for earlier reads

    @property
    def tokens(self) -> str:
        """`total`, as it is typed."""
        return format_tokens(self.total).removesuffix(f" {SYMBOL}")

    def __str__(self) -> str:
        earlier = f", of which {format_tokens(self.debt)} is for earlier reads that nodes served on credit" if self.debt else ""
        return (
            f"reading {human_bytes(self.size_bytes)} exceeds today's free allowance, "
            f"and costs at most {format_tokens(self.total)}{earlier}"
        )


def debt_bytes(terms: ReadingTerms) -> int:
    return min(DEBT_BYTES_MAX, -(-max(0, terms.owed - terms.paid) * KIB // max(1, terms.price)))


def bytes_until_refusal(terms: ReadingTerms) -> int:
    return terms.free_bytes + max(0, terms.debt_bytes_max - debt_bytes(terms))


def exceeds_allowance(loads: Sequence[SegmentLoad], terms: Mapping[NodeID, ReadingTerms]) -> bool:
    """Play the read without payments. A holder whose terms are unknown counts as the most generous one."""
    left = {node: bytes_until_refusal(each) for node, each in terms.items()}
    if not left:
        return False
    unknown = max(left.values())
    for load in loads:
        holders = list(dict.fromkeys(load.holders))
        part = load.size_bytes // load.k if len(holders) >= load.k else 0
        while part:
            serving = [node for node in holders if left.setdefault(node, unknown)][: load.k]
            if len(serving) < load.k:
                return True
            step = min(part, *(left[node] for node in serving))
            part -= step
            for node in serving:
                left[node] -= step
    return False


def quote_read(
    size_bytes: int, loads: Sequence[SegmentLoad], terms: Mapping[NodeID, ReadingTerms], price_max: int
) -> ReadQuote:
    """Any holder may fail, so the total assumes the highest price and the k smallest allowances. It includes debts, because
    a node serves again only once they are paid. `loads` may be empty if they are not known.
    """
    prices = [each.price for each in terms.values() if each.price <= price_max]
    k = min((load.k for load in loads), default=0)
    free = sum(sorted(min(each.free_bytes, size_bytes // max(1, k)) for each in terms.values())[:k])
    most = size_bytes + size_bytes * MARGIN_PERCENT // 100 + LOOKUP_BYTES - free + sum(map(debt_bytes, terms.values()))
    total = -(-most * max(prices, default=0) // KIB)
    unit = 10 ** max(0, len(str(total)) - QUOTE_DIGITS)
    least = 0
    if all(node in terms for load in loads for node in load.holders):
        least = max(0, sum(load.size_bytes for load in loads) - sum(map(bytes_until_refusal, terms.values())))
    debt = sum(debt_bytes(each) * each.price // KIB for each in terms.values() if each.price <= price_max)
    return ReadQuote(size_bytes, -(-total // unit) * unit, least * min(prices, default=0) // KIB, debt)
