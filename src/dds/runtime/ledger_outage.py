"""Lets ledger requests wait while this machine's own link is down, inside operations that are costly to repeat.

A dead link and a ledger whose hosts are all powered off look the same: silence. A refused connection proves that the link
works, so it is never waited out.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import PeerTimeout, PeerUnreachable, RemoteError
from dds.runtime.logs import TOLD

OUTAGE_S_MAX: Final = 120.0
_NO_LINK: Final = (errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, socket.EAI_AGAIN)


@dataclass(slots=True)
class Outage:
    """The waiting budget of one operation. Its requests share it, so cleaning up after a failure does not wait again."""

    limit_s: float
    since_s: float | None = None  # None: the last request was answered

    def should_wait(self, errors: Collection[RemoteError], now_s: float) -> bool:
        """`errors`: one for each host."""
        if not self.limit_s or not all(map(_is_silence, errors)):
            return False
        if self.since_s is None:
            self.since_s = now_s
            logging.getLogger(TOLD).warning("no ledger host answers; waiting up to %g s for the network", self.limit_s)
        return now_s - self.since_s < self.limit_s


_outage: Final[ContextVar[Outage]] = ContextVar("ledger_outage")


@contextmanager
def surviving_outages() -> Iterator[None]:
    """Ledger requests in this block, and in tasks that it starts, outlast OUTAGE_S_MAX of silence."""
    outage = Outage(OUTAGE_S_MAX)
    token = _outage.set(outage)
    try:
        yield
    finally:
        outage.limit_s = 0  # for tasks that outlive the block
        _outage.reset(token)


def current_outage() -> Outage:
    return _outage.get(Outage(0))


def _is_silence(error: RemoteError) -> bool:
    if isinstance(error, PeerUnreachable):
        return bool(error.fields.get("silent")) or getattr(error.__context__, "errno", None) in _NO_LINK
    return isinstance(error, PeerTimeout)
