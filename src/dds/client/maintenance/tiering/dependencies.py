"""Extends what a moved object depends on, such as a site's address, to the object's new end and within the move's quote.

The catalog is left out: its next synchronization extends it. Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.dependencies import Dependencies
from dds.client.objects.home_terms import HomeTerms, contract_of, load_terms
from dds.client.objects.renewal import keep_until
from dds.client.payment.offers import Confirm, Offer
from dds.ledger.rent import Quote
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import InsufficientBalance, UnavailableError
from dds.primitives.money import format_tokens
from dds.protocol.terms import Wish, plan_segment
from dds.storage.client_state.catalog import Catalog

SLACK_EPOCHS: Final = 2  # a term starts with the next epoch, and another may begin during the move


@dataclass(frozen=True, slots=True)
class DependencyRenewal:
    network: Network
    catalog: Catalog
    ledger: LedgerClient
    found: HomeTerms
    contracts: dict[CID, bytes]  # the paying contract of each dependency

    @classmethod
    async def load(cls, network: Network, catalog: Catalog, ledger: LedgerClient, content: CID) -> DependencyRenewal:
        needed = await asyncio.to_thread(Dependencies.needed_by, catalog, [content])
        notes = [note for note in needed if not note.holds_catalog]
        contracts = {note.cid: await asyncio.to_thread(contract_of, catalog, network.key.public, note) for note in notes}
        found = await load_terms(network, catalog, ledger, notes) if notes else HomeTerms([], {}, None)
        return cls(network, catalog, ledger, found, contracts)

    def including(self, confirm: Confirm) -> Confirm:
        """Wrap `confirm`, so that its quote includes the extensions. The result may raise InsufficientBalance."""

        def confirm_both(offer: Offer) -> bool:
            quote, costs = offer.quote, self._costs(offer.quote.term_epochs)
            both = replace(
                quote,
                rent=quote.rent + sum(each.rent for each in costs),
                fee=quote.fee + sum(each.fee for each in costs),
                reserve=quote.reserve + sum(each.reserve for each in costs),
            )
            if offer.balance < both.total:
                raise InsufficientBalance(
                    f"insufficient balance: the account has {format_tokens(offer.balance)} but needs "
                    f"{format_tokens(both.total)} for the object and what it depends on",
                    hint="add tokens to the account; 'dds wallet show' prints its ID and balance",
                )
            return confirm(replace(offer, quote=both))

        return confirm_both

    def _costs(self, term_epochs: int) -> list[Quote]:
        if (books := self.found.books) is None:
            return []
        end, costs = max(books.epoch, books.params.epoch_of(self.network.now_ms())) + term_epochs + SLACK_EPOCHS, list[Quote]()
        for content, needs in self.found.needs.items():
            for segment, need in needs.items():
                with suppress(UnavailableError):  # `extend` reports it
                    if step := plan_segment(books, segment, Wish(need.stripes, end, self.contracts[content])):
                        costs.append(step.cost)
        return costs

    async def extend(self, until_ms: int) -> list[str]:
        """Return notes for the user about what could not be extended."""
        rows = (await keep_until(self.network, self.catalog, self.ledger, dict.fromkeys(self.contracts, until_ms))).contents
        return [f"it needs {row.name}, which was not extended: {row.problem}" for row in rows if row.problem is not None]
