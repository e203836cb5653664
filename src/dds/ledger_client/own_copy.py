"""How a ledger client uses a replayed copy on its own machine in place of the host's proofs.

A copy answers only under a head that the client has accepted, so its entries are those that the host would have proven.
Source: docs/spec/hosts.md, "Reading a copy".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

from dds.ledger_client.prefetch import Wanted
from dds.wire.ledger_api import Head

LAG_MS_MAX: Final = 60_000  # longer than a keeper's poll

_may_lag: Final = ContextVar("may_lag", default=False)


class Found(NamedTuple):
    height: int
    values: list[Any]


class OwnCopy(Protocol):
    @property
    def is_following(self) -> bool:
        """False while asking would be in vain."""
        ...

    async def find_under(self, head: Head, newest: Callable[[], Head | None], wanted: Sequence[Wanted]) -> Found | None:
        """Return the entries as stored under `head`, or under the client's newest head. None: the host must be asked."""
        ...


@contextmanager
def lagging_reads() -> Iterator[None]:
    """Let this task's lookups in the copy skip the request for the host's head, for work that repeats with every few shares.

    They may then miss the last LAG_MS_MAX, but nothing that this client has read, sent or been shown. Delete nothing on them.
    """
    token = _may_lag.set(True)
    try:
        yield
    finally:
        _may_lag.reset(token)


def lagging(step: Callable[[], Awaitable[object]]) -> Callable[[], Awaitable[object]]:
    """A worker's step, with `lagging_reads`."""

    async def run() -> object:
        with lagging_reads():
            return await step()

    return run


def may_lag() -> bool:
    return _may_lag.get()
