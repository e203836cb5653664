"""Ledger access for auditors and witnesses: entries on demand, and notice of each new epoch.

The ledger is queried once when an epoch should have begun, a few more times if it is late, and otherwise only for the entries
of a challenge. reader.py verifies the entries.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol, TypeVar

from dds.ledger.facts import Entries, Key, NotLoaded, Reader
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, PARAMS, Chain
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.runtime.logs import event
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger import AnyBody

T = TypeVar("T")
_log: Final = logging.getLogger("dds.audits")
CHAIN_KEY: Final[Key] = (CHAIN, b"")

ROUNDS_MAX: Final = 64  # of fetching missing entries; an inventory's trie is a few pages deep
LATE_POLLS: Final = 8  # per epoch, while the next epoch is late
PAST_BOUNDARY: Final = 100  # the ledger is polled 1/N of an epoch after the boundary
APART_EPOCHS_MAX: Final = 3  # if the ledger's time differs by more, it is tracked separately


class EntriesPort(Protocol):
    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        """Return the entries in order, with None for absent ones.

        Raises:
            DDSError: the ledger is unreachable, or its answer is not proven.
        """
        ...


class LedgerPort(EntriesPort, Protocol):
    """The subset of `LedgerClient` that workers use."""

    async def submit(self, key: SigningKey, body: AnyBody, /) -> object:
        """Return when the transaction is final.

        Raises:
            LedgerRefused: the rules refuse it.
            DDSError: its outcome is unknown.
        """
        ...


class NodeKeys:
    """A cache of NodeIDs by number. A restored ledger gives the numbers that it has lost to other nodes."""

    def __init__(self, ledger: LedgerPort) -> None:
        self._ledger, self._rollbacks, self._keys = ledger, 0, dict[int, bytes]()

    def current(self) -> dict[int, bytes]:
        if (rollbacks := getattr(self._ledger, "rollbacks", 0)) != self._rollbacks:  # a port need not count them
            self._rollbacks, self._keys = rollbacks, {}
        return self._keys


async def look_up(port: LedgerPort, look: Callable[[Reader], T], known: Entries | None = None) -> T:
    """Run `look` over proven entries, fetching them as it needs them.

    Each request ends with the chain's entry, so the epoch needs no request of its own. `known` caches entries for other lookups
    in the same epoch; discard it after an error.

    Raises:
        UnavailableError: the epoch changed meanwhile, so that entries of two epochs may have been mixed; try again.
        DDSError: the ledger is unreachable.
    """
    entries = Entries() if known is None else known
    for _ in range(ROUNDS_MAX):
        try:
            return look(entries)
        except NotLoaded as lack:
            await _fetch(port, entries, [key for key in dict.fromkeys(lack.keys) if key != CHAIN_KEY])
    raise UnavailableError("the ledger's responses did not resolve the query")


async def _fetch(port: LedgerPort, entries: Entries, keys: list[Key]) -> None:
    """A long list takes several replies, so the first begins with the chain, and each ends with it."""
    before: Chain | None
    try:
        before, asked = entries.find(CHAIN), [*keys, CHAIN_KEY]
        values = await port.find_many(asked)
    except NotLoaded:
        before, *values = await port.find_many([CHAIN_KEY, *keys, CHAIN_KEY])
        entries.put(CHAIN_KEY, before)
    now = values.pop()
    if now is None or before is None or now.epoch != before.epoch:
        raise UnavailableError("the ledger's epoch changed while it was read")
    for key, value in zip(keys, values, strict=True):
        entries.put(key, value)


class EpochClock:
    """Predicts epochs by this machine's clock; only the ledger confirms that one has begun.

    A ledger whose host once had a wrong clock may stay ahead for long, and this machine's clock may be wrong too. Then epochs
    are timed from when they were seen to begin, and the ledger is polled throughout.
    """

    def __init__(self, port: LedgerPort, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._port, self._clock_ms = port, clock_ms
        self._params = Params()
        self._epoch = -1  # the last one that the ledger reported
        self._apart_ms = 0  # the ledger's time minus this clock's, if they are far apart

    async def start(self) -> int:
        """Fetch and return the current epoch.

        Raises:
            DDSError
        """
        chain, params = await self._port.find_many([CHAIN_KEY, (PARAMS, b"")])
        if chain is None or params is None:
            raise UnavailableError("the ledger has no genesis state")
        self._params = params
        return self._compared(int(chain.epoch), 1)

    def _compared(self, epoch: int, part: int) -> int:
        """Return the epoch, and compare the clocks if it is new. `part` of it is over: 0, or 1 if its start was not observed,
        since its messages may have been missed.
        """
        if epoch != self._epoch:
            self._epoch = epoch
            apart_ms = self._params.genesis_ms + (epoch + part) * self._params.epoch_ms - self._clock_ms()
            self._apart_ms = apart_ms if abs(apart_ms) > APART_EPOCHS_MAX * self._params.epoch_ms else 0
        return epoch

    async def after(self, epoch: int) -> int:
        """Sleep until an epoch after `epoch` has begun, through any ledger outage, and return it."""
        if self._apart_ms:
            await self.pause()
        else:
            await self.until(epoch + 1, 1 / PAST_BOUNDARY)
        while True:
            try:
                (chain,) = await self._port.find_many([CHAIN_KEY])
            except DDSError as error:
                event(_log, logging.WARNING, "the ledger does not say which epoch it is", error=error)
            else:
                if chain is not None and chain.epoch > epoch:
                    return self._compared(int(chain.epoch), 0)
            await self.pause()

    async def pause(self) -> None:
        """Sleep before polling the ledger again."""
        await asyncio.sleep(self.epoch_s / LATE_POLLS)

    async def until(self, epoch: int, part: float) -> None:
        """Sleep until the fraction `part` of an epoch has passed."""
        await asyncio.sleep(max(0.0, self.seconds_until(epoch, part)))

    def seconds_until(self, epoch: int, part: float) -> float:
        """Negative if that time has passed."""
        at_ms = self._params.genesis_ms + (epoch + part) * self._params.epoch_ms
        return (at_ms - self._clock_ms() - self._apart_ms) / 1000

    @property
    def epoch_s(self) -> float:
        return self._params.epoch_ms / 1000
