"""Limits the bytes that an edge may fetch on cache misses.

A small, free request can name gigabytes of blocks. So the budget follows what the edge serves: a burst, a few bytes per byte
served, and a slow refill. There is one total budget, and each reader has a quarter of it, so no reader can exhaust it.
protocol/edge_cache.py decides what is worth caching, and node/edge/warming.py counts the bytes. Pure: time is an argument.

Source: docs/spec/retrieval.md, "Warming".
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from cachetools import LRUCache

from dds.primitives.units import KIB, MIB

BURST_BYTES: Final = 256 * MIB  # an account's initial and maximum balance
FETCHED_PER_SERVED: Final = 4
REFILL_BYTES_PER_S: Final = 256 * KIB
READERS_SHARE: Final = 4  # a reader gets 1/4 of the total burst and refill
READERS_MAX: Final = 1024  # accounts; beyond this, the least recently used is dropped
IPV6_PREFIX_BITS: Final = 64  # the prefix of one subscriber


@dataclass(slots=True)
class _Account:
    burst: int
    refill_per_s: int
    level: float
    at_s: float

    def refill(self, now_s: float) -> None:
        self.add((now_s - self.at_s) * self.refill_per_s)
        self.at_s = now_s

    def add(self, byte_count: float) -> None:
        self.level = min(self.burst, self.level + byte_count)


class WarmingBudget:
    """One edge's budget. Readers are identified by `account_of`."""

    def __init__(self) -> None:
        self._all = _Account(BURST_BYTES, REFILL_BYTES_PER_S, BURST_BYTES, 0.0)
        self._readers = LRUCache[str, _Account](READERS_MAX)

    @property
    def left_bytes(self) -> int:
        """The total balance at the last update; negative if blocks were larger than estimated."""
        return int(self._all.level)

    def served(self, reader: str, byte_count: int, now_s: float) -> None:
        """Credit the budget for bytes served to a reader."""
        for account in (self._all, self._account(reader, now_s)):
            account.refill(now_s)
            account.add(FETCHED_PER_SERVED * byte_count)

    def spend(self, readers: Iterable[str], byte_count: int, now_s: float) -> str | None:
        """Debit the total and the first of these readers that can afford it; return that reader, or None."""
        self._all.refill(now_s)
        if self._all.level < byte_count:
            return None
        for reader in readers:
            account = self._account(reader, now_s)
            account.refill(now_s)
            if account.level >= byte_count:
                account.level -= byte_count
                self._all.level -= byte_count
                return reader
        return None

    def settle(self, reader: str, byte_count: int, now_s: float) -> None:
        """Refund unused bytes; a negative count debits an overrun."""
        for account in (self._all, self._account(reader, now_s)):
            account.add(byte_count)

    def _account(self, reader: str, now_s: float) -> _Account:
        account = self._readers.get(reader)
        if account is None:
            burst = BURST_BYTES // READERS_SHARE
            account = self._readers[reader] = _Account(burst, REFILL_BYTES_PER_S // READERS_SHARE, burst, now_s)
        return account


def account_of(address: str) -> str:
    """Identify a reader by its source address, since keys are free to create."""
    try:
        found = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(found, ipaddress.IPv4Address):
        return str(found)
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(ipaddress.ip_network((found, IPV6_PREFIX_BITS), strict=False))
