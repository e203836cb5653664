"""Reads the funds behind readers' vouchers from the ledger: deposits, and the amounts already paid to this node.

Decides how long a result is cached. The ledger client verifies the entries; no funds are reserved for this node
(docs/spec/ledger.md, "Retrieval"). A payer is identified by its account, followed by the grant's name if it pays under one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from cachetools import FIFOCache

from dds.ledger.records import CHAIN, DEPOSITS, KEY_RINGS, PAID, UPGRADE, DepositEntry, Paid, signed_networks
from dds.ledger.rules.retrieval import direct_key, grant_key
from dds.ledger_client.heirs import last_heir
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID
from dds.wire.vouchers import Grant, Voucher

CHECK_TIMEOUT_S: Final = 5.0  # for the ledger, while a reader waits
HOLDS_MS: Final = 60_000  # cache time, for an amount within the known backing
RECHECK_MS: Final = 500  # cache time for a larger amount; a deposit may just have been made
CHECKS_MAX: Final = 4  # concurrent
REMEMBERED_MAX: Final = 16_384
ENTRIES: Final = 3  # ledger entries per payer

Payer = tuple[bytes, Grant | None]


@dataclass(frozen=True, slots=True)
class Backing:
    """Cumulative amounts, in base units."""

    paid: int  # to this node
    covered: int  # the amount paid plus the funds available
    epoch: int
    at_ms: int


class Backings:
    def __init__(self, ledger: LedgerPort, node: NodeID, now_ms: Callable[[], int]) -> None:
        self._ledger, self._node, self._now_ms = ledger, node, now_ms
        self._known = FIFOCache[bytes, Backing](REMEMBERED_MAX)
        self._checks = asyncio.Semaphore(CHECKS_MAX)
        self.networks: tuple[str, ...] = ()  # the names that vouchers may be signed for; empty until the first query

    async def of(self, payer: bytes, grant: Grant | None, voucher: Voucher) -> Backing | None:
        """Return the current or recently cached backing; None if there is none and the ledger is unreachable."""
        known = self._known.get(payer)
        if known is not None:
            age_ms = max(0, self._now_ms() - known.at_ms)
            if voucher.epoch > known.epoch:  # it may just have begun: the cached epoch is no reason to refuse a voucher
                await asyncio.sleep(max(0, RECHECK_MS - age_ms) / 1000)
            elif age_ms < (HOLDS_MS if voucher.cumulative <= known.covered else RECHECK_MS):
                return known
        try:
            async with self._checks, asyncio.timeout(CHECK_TIMEOUT_S):
                if (newer := self._known.get(payer)) is not known and newer is not None:
                    return newer
                (found,) = await self.now([(payer, grant)])
        except DDSError, TimeoutError:
            return known
        return found

    async def now(self, payers: Sequence[Payer]) -> list[Backing]:
        """Return the current backings, in order, bypassing the cache.

        Raises:
            DDSError: it is unreachable.
        """
        keys: list[tuple[Any, bytes]] = [(CHAIN, b""), (UPGRADE, b"")]
        for payer, grant in payers:
            account, name = payer[:ID_BYTES], payer[ID_BYTES:]
            own = direct_key(account, self._node)
            keys += [(DEPOSITS, account), (PAID, grant_key(name, self._node) if grant else own)]
            keys.append((PAID, grant_key(name) if grant else own))
        chain, upgrade, *found = await self._ledger.find_many(keys)
        if chain is None:
            raise UnavailableError("the ledger has no genesis state")
        self.networks = signed_networks(chain, upgrade)
        found[::ENTRIES] = await self._with_moved([payer[:ID_BYTES] for payer, _ in payers], found[::ENTRIES])
        at_ms = self._now_ms()
        backings = [
            _backing(grant, *found[ENTRIES * at : ENTRIES * (at + 1)], epoch=chain.epoch, at_ms=at_ms)
            for at, (_, grant) in enumerate(payers)
        ]
        for (payer, _), backing in zip(payers, backings, strict=True):
            self._known[payer] = backing
        return backings

    async def _with_moved(self, accounts: Sequence[bytes], deposits: list[DepositEntry | None]) -> list[DepositEntry | None]:
        """A root that has moved to a working key pays its vouchers and grants from that key's deposit."""
        missing = [at for at, each in enumerate(deposits) if each is None]
        for at, ring in zip(missing, await self._ledger.find_many([(KEY_RINGS, accounts[at]) for at in missing]), strict=True):
            if ring is not None and ring.heir:
                (deposits[at],) = await self._ledger.find_many([(DEPOSITS, await last_heir(self._ledger, ring.heir))])
        return deposits


def _backing(
    grant: Grant | None, deposit: DepositEntry | None, paid: Paid | None, total: Paid | None, *, epoch: int, at_ms: int
) -> Backing:
    there = deposit.amount + deposit.leaving if deposit else 0
    if grant is not None:
        left = grant.amount - (total.amount if total else 0) if epoch <= grant.expires_epoch else 0
        there = min(there, left)
    sofar = paid.amount if paid else 0
    return Backing(sofar, sofar + there, epoch, at_ms)
