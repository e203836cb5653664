"""Limits what one visitor, an IPv4 address or an IPv6 prefix, can ask of a gateway beyond its response cache."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dds.gateway.errors import Refusal
from dds.protocol.uploads import MINUTE_US, Policy, Rates, TooFast
from dds.protocol.warming_budget import account_of

REQUESTS_PER_MINUTE: Final = 6000
AT_ONCE_MAX: Final = 256  # twice what a browser sends on one HTTP/2 connection


class Visitors:
    """`per_minute`: 0 lifts both limits."""

    def __init__(self, per_minute: int = REQUESTS_PER_MINUTE) -> None:
        self._rates = Rates(Policy(key_writes_per_minute=per_minute, total_writes_per_minute=MINUTE_US)) if per_minute else None
        self._running = Counter[str]()

    @contextmanager
    def one(self, address: str) -> Iterator[None]:
        """Count a request while it lasts; an empty address has no limits. Raises Refusal."""
        visitor = address and account_of(address)
        if visitor and self._rates is not None:
            if self._running[visitor] >= AT_ONCE_MAX:
                raise Refusal(429, f"your address has {AT_ONCE_MAX} requests in progress", "wait for one to end", wait_s=1)
            try:
                self._rates.take(visitor, 0, int(time.monotonic() * 1000))
            except TooFast as error:
                wait_s = int(str(error.fields["wait_s"]))
                raise Refusal(429, "your address has sent too many requests", error.hint or "", wait_s) from None
        self._running[visitor] += 1
        try:
            yield
        finally:
            self._running[visitor] -= 1
            if not self._running[visitor]:
                del self._running[visitor]
