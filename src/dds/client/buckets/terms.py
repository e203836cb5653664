"""Renews a store's packs and log, and warns before the money runs out. Source: docs/spec/buckets.md, "Upkeep"."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from dds.client.buckets.packs import paying
from dds.client.objects.renewal_loop import Keeper, is_due
from dds.client.payment.put_terms import TERM
from dds.client.payment.renewal_budget import Funded, budget_limit, ensure_budget, provide_budget
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.logs import ANCHOR_ENDING
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.packs import InternalPacks, anchor_ends_ms
from dds.ledger.price_limit import NO_LIMIT
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.protocol.buckets.errors import REPAIR_HINT

BUDGET_OFF: Final = "automatic renewal is off, so the buckets end with their term: turn it on with 'dds renew --auto AMOUNT'"


class Terms:
    def __init__(self, client: ClientSession, key: LogKey, options: PutOptions) -> None:
        self._client, self._key = client, key
        self._ledger, self._term = client.network.configured_ledger(), options.term or TERM
        self.funded: Funded | None = None  # None: the ledger has no budgets, or was not asked yet
        self.chosen_limit: int | None = None  # the limit that a server chose, and so may raise

    @property
    def is_paid(self) -> bool:
        return self._ledger is not None

    @property
    def warning(self) -> str:
        return "" if self.funded is None else self.funded.problem if self.funded.budget else BUDGET_OFF

    async def provide_budget(self) -> None:
        """Set or raise the renewal budget. A limit that the user has set is never changed.

        Raises:
            LedgerRefused, RemoteError, UnavailableError
        """
        client, ledger, key = self._client, self._ledger, self._client.network.key
        if ledger is None:
            return
        if (limit := client.home.client_config().first_budget) != NO_LIMIT:
            await ensure_budget(ledger, key, limit)
        before = await budget_limit(ledger, key)
        self.funded = await provide_budget(ledger, key, client.catalog, self.chosen_limit)
        if self.funded.budget != before:
            self.chosen_limit = self.funded.budget

    async def renew(self, packs: Collection[bytes]) -> None:
        """Renew the log and the packs that no budget renews.

        Raises:
            OutOfMoney. UnavailableError: a pack cannot be renewed. RemoteError: the ledger is unreachable.
        """
        assert self._ledger is not None
        client, catalog, anchor = self._client, self._client.catalog, self._key.anchor.content
        with paying():  # Lists it in this home. Not `logs.keep`: if the ledger has lost the anchor, that stores an empty log.
            await client.heads.anchors.extend(self._key.label, anchor, self._term, None, ANCHOR_ENDING)
        if self.funded is not None and not self.funded.not_renewing:
            return
        contents, now_ms = [anchor, *map(CID, sorted(packs))], client.network.now_ms()
        marked, ends, kept = await asyncio.to_thread(
            lambda: (catalog.care.kept(contents), catalog.terms.ends(contents), catalog.terms.kept(contents))
        )
        await asyncio.to_thread(catalog.care.keep, [cid for cid in contents if cid not in marked], self._term)
        due = [cid for cid in contents if is_due(ends.get(cid), now_ms, kept.get(cid))]
        await Keeper(client.network, catalog, self._ledger).renew(due, now_ms)
        marked = await asyncio.to_thread(catalog.care.kept, due)
        if failed := [marked[cid] for cid in due if cid in marked and marked[cid].problem]:
            problem = f"{len(failed)} of the packs cannot be renewed: {failed[0].problem}"
            raise UnavailableError(problem, hint=failed[0].hint or REPAIR_HINT)

    async def log_end_ms(self) -> int:
        """Return the log's prepaid end, or 0 on an unpaid network. Data that leaves the log must last as long."""
        return (await anchor_ends_ms(self._client.network, self._key.anchor.segment))[0]

    async def match_endowment(self, layers: Collection[bytes]) -> None:
        """Prepay the index for as long as the log is endowed. Raises as `renew`."""
        if layers:
            packs = InternalPacks(self._client.network, self._client.catalog, self._client.storing)
            with paying():
                await packs.match_endowment(self._key.anchor.segment, [*map(CID, layers)])
