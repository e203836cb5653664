"""Limits what one visitor, an IPv4 address or an IPv6 prefix, can ask of a gateway beyond its response cache."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Final

from dds.gateway.errors import Refusal
from dds.protocol.uploads import MINUTE_US, Policy, Rates, TooFast
from dds.protocol.warming_budget import account_of
from dds.runtime.logs import TOLD

REQUESTS_PER_MINUTE: Final = 6000
AT_ONCE_MAX: Final = 256  # twice what a browser sends on one HTTP/2 connection


class Visitors:
    """`per_minute`: 0 lifts both limits."""

    def __init__(self, per_minute: int = REQUESTS_PER_MINUTE) -> None:
        self._rates = Rates(Policy(key_writes_per_minute=per_minute, total_writes_per_minute=MINUTE_US)) if per_minute else None
        self._running = Counter[str]()
        self._has_warned = False

    @contextmanager
    def one(self, address: str) -> Iterator[None]:
        """Count a request while it lasts; an empty address has no limits. Raises Refusal."""
        visitor = address and account_of(address)
        if visitor and self._rates is not None:
            if self._running[visitor] >= AT_ONCE_MAX:
                self._warn_if_shared(address)
                raise Refusal(429, f"your address has {AT_ONCE_MAX} requests in progress", "wait for one to end", wait_s=1)
            try:
                self._rates.take(visitor, 0, int(time.monotonic() * 1000))
            except TooFast as error:
                self._warn_if_shared(address)
                wait_s = int(str(error.fields["wait_s"]))
                raise Refusal(429, "your address has sent too many requests", error.hint or "", wait_s) from None
        self._running[visitor] += 1
        try:
            yield
        finally:
            self._running[visitor] -= 1
            if not self._running[visitor]:
                del self._running[visitor]

    def _warn_if_shared(self, address: str) -> None:
        with suppress(ValueError):  # a proxy may forward any text
            if not self._has_warned and ip_address(address).is_private:
                self._has_warned = True
                logging.getLogger(TOLD).warning(
                    "the private address %s has reached the limit for one visitor. If it is a proxy's, all visitors behind "
                    "it share that limit: make it send X-Forwarded-For and list it with --trusted-proxy. Docker hides IPv6 "
                    "visitors in this way unless the container's network has IPv6",
                    address,
                )
