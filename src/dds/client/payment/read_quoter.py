"""Quotes a read that exceeds the free allowance, and has the quote accepted.

A large read is quoted before it starts. One that was expected to be free, or was too small to check, is quoted when a node
demands payment; if that quote is declined, the read goes on from the nodes that serve it. protocol/read_quote.py computes
the amounts. Source: docs/spec/retrieval.md, "Quotes".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, closing, suppress
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.payment.channels import ASK_TIMEOUT_S, HUNG_TIMEOUT_S, Purse, ask_terms
from dds.client.payment.read_budget import ReadBudget, current_budget
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.client.read.sources import MANIFESTS_TRIED_MAX
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, NotEnoughFragments, NotFoundError, PaymentRequired, PeerRefused
from dds.primitives.ids import NodeID
from dds.primitives.money import AMOUNT_MAX, format_tokens
from dds.primitives.units import MIB
from dds.protocol.read_quote import DEBT_BYTES_MAX, ReadQuote, SegmentLoad, bytes_until_refusal, exceeds_allowance, quote_read
from dds.runtime.tasks import cancel_all, gather_all
from dds.wire.manifest import SegmentRow
from dds.wire.retrieval import ReadingTerms

CHECKED_BYTES_MIN: Final = 4 * MIB  # a smaller read is not worth another round trip
NODES_ASKED_MAX: Final = 64
NODES_SAMPLED: Final = 7  # to see that a read is free
SEGMENTS_SAMPLED: Final = 32
_UNMETERED: Final = ReadingTerms(0, AMOUNT_MAX, 0, 0, 0, 0)


@dataclass(frozen=True, slots=True)
class ReadConsent:
    """A quote is accepted if it is at most `cost_max` base units or, without that, if `confirm` says so."""

    confirm: Callable[[ReadQuote], bool] = lambda quote: False
    cost_max: int | None = None
    is_open_ended: bool = False  # the caller cannot say how much it reads, so `cost_max` replaces the quote


class ReadQuoter:
    """The quote and the budget of one operation. Without `consent` it does nothing."""

    def __init__(
        self,
        network: Network,
        contents: Sequence[CID],
        hints: Callable[[CID], Sequence[NodeID]],
        consent: ReadConsent | None,
        *,
        all_shares: bool = False,
    ) -> None:
        """`hints`: returns an object's remembered holders. `all_shares`: whole segments may be read, with their parity."""
        self._network = network
        self._contents = contents
        self._hints = hints
        self._consent = consent or ReadConsent()
        self._all_shares = all_shares
        self._purse: Purse | None = None
        # A home that is set up to pay needs no quote, unless this call has a limit of its own.
        if consent is not None and isinstance(purse := network.purse, Purse) and purse.can_deposit:
            self._purse = purse if consent.cost_max is not None or not purse.is_willing else None
        self._budget = ReadBudget(self._approve)
        self._size_bytes: int | None = None
        self._is_accepted: bool | None = None
        self._deciding = asyncio.Lock()

    @property
    def spent(self) -> int:
        """What the operation has promised or deposited so far, in base units."""
        return max(self._budget.promised, self._budget.deposited)

    @asynccontextmanager
    async def paying(self, *, settle: bool = True) -> AsyncIterator[None]:
        """Apply the budget to the block and to the tasks that it starts.

        Raises:
            PaymentRequired: the read failed because nodes were not paid. InputError: the quote is above `cost_max`.
        """
        if self._purse is None:
            yield
            return
        token = current_budget.set(self._budget)
        try:
            yield
            if settle and self._is_accepted:
                await self._purse.settle()
        except NotEnoughFragments, NotFoundError:
            await self.require_paid()
            raise
        finally:
            current_budget.reset(token)

    async def require_paid(self) -> None:
        """For an operation that has failed: raise as `paying` if a holder was not paid."""
        edges = {node for node, _ in self._network.edges()} - set(self._network.storing_nodes())
        unpaid = [node for node in self._budget.unpaid if node not in edges]
        if not unpaid:
            return
        if self._is_accepted is False:  # quoted again, because the debts have grown
            raise self._declined(await self._quote_late(unpaid))
        why = self._budget.unpaid[unpaid[0]]
        raise PaymentRequired(f"today's free allowance is used up, and nodes were not paid: {why.message}", hint=why.hint)

    async def expect(self, size_bytes: int | None, sources: Sequence[NodeID] = (), local_bytes: int = 0) -> None:
        """Announce a read of one object, and have it accepted unless it may be free. Raises as `paying`.

        Args:
            size_bytes: None for the whole object.
            sources: nodes that will probably serve it.
            local_bytes: how much of it may be on this machine already.
        """
        self._size_bytes = size_bytes
        if self._purse is None or self._is_accepted or self._consent.is_open_ended:
            return
        if size_bytes is not None and await self._is_plainly_free(size_bytes - local_bytes, sources):
            return
        try:
            quote = await self._quote_early(local_bytes)
        except DDSError, TimeoutError:  # the read itself finds out what is available
            return
        if quote is None or self._is_accepted:
            return
        if not self._decide(quote):
            raise self._declined(quote)
        await self._purse.require_funds(max(1, quote.least))

    async def expect_many(self, size_bytes: int) -> ReadQuote | None:
        """Announce a read of at most this size from any number of objects. It is quoted now if all nodes together would not
        serve that much for free, and otherwise when one demands payment. Returns the quote if it was declined.
        """
        self._size_bytes = size_bytes
        if self._purse is None or await self._is_plainly_free(size_bytes, ()):
            return None
        nodes = self._network.storing_nodes()
        if not exceeds_allowance([SegmentLoad(size_bytes, 1, nodes)], await self._terms(nodes)):
            return None
        try:
            quote = await self._quote_late(nodes)
        except DDSError, TimeoutError:  # the read itself finds out what is available
            return None
        return None if self._decide(quote) else quote

    # -- deciding ---------------------------------------------------------------------------------------------------------

    async def _approve(self, node: NodeID) -> None:
        async with self._deciding:
            if self._is_accepted is None:
                self._decide(await self._quote_late([node]))
        if not self._is_accepted:
            raise PaymentRequired("the quote for reading was not accepted")

    def _decide(self, quote: ReadQuote) -> bool:
        limit = self._consent.cost_max
        if limit is not None and self._consent.is_open_ended:
            quote = replace(quote, total=limit)
        self._is_accepted = self._consent.confirm(quote) if limit is None else quote.total <= limit
        if self._is_accepted:
            self._budget.amount = quote.total
            # The last replies may overshoot a node's credit, and stay unpaid.
            self._budget.certain = quote.least - quote.total * DEBT_BYTES_MAX // max(1, quote.size_bytes)
        return self._is_accepted

    def _declined(self, quote: ReadQuote) -> DDSError:
        accepting = f'max_cost="{quote.tokens}"'
        if (limit := self._consent.cost_max) is not None:
            message = f"{quote}, but max_cost is {format_tokens(limit)}"
            return InputError(message, hint=f"{accepting} accepts that", cost=quote.total)
        return PaymentRequired(str(quote), hint=f"to pay, pass --yes (in Python: {accepting})", cost=quote.total)

    # -- quoting ----------------------------------------------------------------------------------------------------------

    async def _is_plainly_free(self, size_bytes: int, sources: Sequence[NodeID]) -> bool:
        """Whether most of a few nodes would each serve all of it. The others are not waited for."""
        if size_bytes < CHECKED_BYTES_MIN:
            return True
        nodes = list(dict.fromkeys(sources or self._network.storing_nodes()))[:NODES_SAMPLED]

        def count_ample(terms: Iterable[ReadingTerms]) -> int:
            return sum(bytes_until_refusal(each) >= size_bytes for each in terms)

        answers = await self._terms(nodes, lambda terms: 2 * count_ample(terms) > len(nodes))
        return count_ample(answers.values()) > min(len(nodes) // 2, len(answers) - 1)

    async def _quote_early(self, local_bytes: int) -> ReadQuote | None:
        """Anyone can publish a manifest, so the read may be free if any manifest says so. The best one sets the price."""
        assert self._purse is not None
        (content,) = self._contents
        quotes: list[ReadQuote] = []
        with closing(Resolver(self._network)) as resolver:
            async with aclosing(resolver.manifests(content, self._hints(content))) as manifests:
                async for found in manifests:
                    rows = await ContentBlocks(found, resolver, Fetcher(self._network)).rows()
                    size_bytes, loads = await self._loads(resolver, found, rows, local_bytes)
                    terms = await self._terms(node for row in rows for node in row.holders)
                    if not exceeds_allowance(loads, terms) or await self._is_sponsored(rows):
                        return None
                    self._budget.quoted |= terms
                    quotes.append(quote_read(size_bytes, loads, terms, self._purse.price_max))
                    if len(quotes) == MANIFESTS_TRIED_MAX:
                        break
        return next((quote for quote in quotes if quote.total), None)

    async def _quote_late(self, refusing: Sequence[NodeID]) -> ReadQuote:
        """Reads are waiting for this quote, so it may use only requests that are free: no sections of a manifest."""
        assert self._purse is not None
        nodes = list(refusing)
        whole_bytes = 0
        with closing(Resolver(self._network)) as resolver:
            for content in self._contents:
                with suppress(DDSError):  # an origin may serve it without a manifest
                    async with aclosing(resolver.manifests(content, self._hints(content))) as manifests:
                        found = await anext(manifests)
                    rows = found.manifest.body.segments or found.manifest.meta.segments
                    nodes += [node for row in rows for node in row.holders]
                    shares_bytes = (await self._loads(resolver, found, rows, 0))[0] if self._all_shares else 0
                    whole_bytes += max(found.manifest.dag_bytes, shares_bytes)
        terms = await self._terms(nodes)
        self._budget.quoted |= terms
        quote = quote_read(self._size_bytes or whole_bytes, (), terms, self._purse.price_max)
        if not quote.total:
            hint = "try again later, or raise reading_price_max in config.toml"
            raise PaymentRequired("no holder has named a price that this home pays", hint=hint)
        return quote

    async def _loads(
        self, resolver: Resolver, found: Found, rows: Sequence[SegmentRow], local_bytes: int
    ) -> tuple[int, list[SegmentLoad]]:
        """Return the most bytes that the read needs, and the likely load on each segment, which may be compressed."""
        sample = _sample(rows)
        segments = await gather_all([resolver.segment(row, found) for row in sample])
        loads = []
        for at, row in enumerate(rows):
            record = segments[at * len(sample) // len(rows)].record
            if self._all_shares:
                shares_bytes = sum(each.slot_bytes * (each.k + each.m) for each in record.stripes)
                loads.append(SegmentLoad(shares_bytes, record.width, row.holders))
            else:
                loads.append(SegmentLoad(record.data_bytes, record.stripes[0].k, row.holders))
        stored_bytes = sum(load.size_bytes for load in loads)
        if self._all_shares:
            return stored_bytes, loads
        size_bytes = self._size_bytes or found.manifest.dag_bytes
        whole_bytes = max(1, size_bytes, stored_bytes, found.manifest.dag_bytes)
        wanted_bytes = max(0, size_bytes - local_bytes)
        return size_bytes, [replace(load, size_bytes=load.size_bytes * wanted_bytes // whole_bytes) for load in loads]

    async def _is_sponsored(self, rows: Sequence[SegmentRow]) -> bool:
        from dds.ledger.records import READ_OFFERS

        ledger = self._network.configured_ledger()
        assert ledger is not None, "the purse can deposit"
        async with asyncio.timeout(self._network.connections.wait_s(ASK_TIMEOUT_S)):
            return any(await ledger.find_many([(READ_OFFERS, row.segment_id) for row in _sample(rows)]))

    async def _terms(
        self, nodes: Iterable[NodeID], is_enough: Callable[[Iterable[ReadingTerms]], bool] = lambda terms: False
    ) -> dict[NodeID, ReadingTerms]:
        """Ask the nodes that are named most often. Those that are much slower than the others are left out."""
        found: dict[NodeID, ReadingTerms] = {}

        async def ask(node: NodeID) -> None:
            try:
                found[node] = await ask_terms(self._network.client, node)
            except DDSError as error:
                if isinstance(error, PeerRefused) and error.remote_code == NotFoundError.code:
                    found[node] = _UNMETERED

        tasks = [asyncio.create_task(ask(node)) for node, _ in Counter(nodes).most_common(NODES_ASKED_MAX)]
        asking = set(tasks)
        try:
            while asking and not is_enough(found.values()):
                timeout_s = self._network.connections.wait_s(HUNG_TIMEOUT_S) if found else None
                done, asking = await asyncio.wait(asking, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    break
        finally:
            await cancel_all(tasks)
        return found


def _sample(rows: Sequence[SegmentRow]) -> Sequence[SegmentRow]:
    return rows[:: max(1, -(-len(rows) // SEGMENTS_SAMPLED))]
