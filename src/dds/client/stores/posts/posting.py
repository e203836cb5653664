"""Decides whether a small put goes into the log of posts, sees to the log's term, and appends the post.

Whatever keeps the log from taking a post, the put goes on and stores a segment. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace as replace_fields

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import HomeTerms
from dds.client.payment.books import read_books
from dds.client.payment.offers import Confirm, Offer
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.put_terms import PutTerms
from dds.client.replicated.log.holders import has_log_nodes
from dds.client.replicated.log.writer import Log
from dds.client.results import Payment, PutOptions, PutResult
from dds.client.stores.posts.choice import ANCHOR_NAME, ROOM_BYTES, noted_anchor
from dds.client.stores.posts.post_format import NewPost, make_post
from dds.client.stores.posts.post_log import LoggedPost, PostLog
from dds.client.write.class_choice import Explanation
from dds.client.write.put import KeptSource
from dds.client.write.renaming import renaming_notes
from dds.erasure.geometry import Geometry
from dds.ledger.rent import stripe_count
from dds.ledger_client.outage import surviving_outages
from dds.primitives.errors import DDSError, InputError, LedgerRefused, LogFenced, LogFull, NotEnoughNodes, NotFoundError
from dds.primitives.money import format_tokens
from dds.primitives.text import valid_name
from dds.protocol.log_anchor import anchor_bytes
from dds.protocol.nines import stated_nines
from dds.protocol.quote import packed_bytes_max, segments_of
from dds.protocol.terms import content_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.wire.log import LOGGED_CLASS, POST_BYTES_MAX, Record, record_bytes
from dds.wire.posts import Entry

log = logging.getLogger(__name__)

TERMS_MS: Final = 60_000  # that the ledger's price and the account's balance are remembered
SLACK_PART: Final = 30  # the anchor is paid for so much of a term longer, so that few puts have to extend it
PAUSE_MS: Final = 60_000  # after the log has failed, in which this session's puts do not try it
ANCHOR_BLOCKS_MAX: Final = 64
PAYMENTS_MAX: Final = 3  # adopting the anchor, extending it, and seeing that it is enough


@dataclass(frozen=True, slots=True)
class _Prices:
    terms: PutTerms
    offer: Offer
    geometry: Geometry
    asked: tuple[object, ...]
    asked_ms: int

    def quote(self, *sizes: int, more_epochs: int = 0) -> Offer:
        """Of a segment for each size, paid for `more_epochs` beyond the term.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        segments = [segment for size in sizes for segment in segments_of(self.geometry, size)]
        longer = replace(self.terms, epochs=self.terms.epochs + more_epochs)
        offer = longer.offer(segments, sum(sizes), self.offer.escrow, self.offer.balance)
        return replace(offer, quote=replace(offer.quote, term_epochs=self.terms.epochs))


class Posting:
    """One session's. `pack` empties the log. `paid` hears that the anchor's entry in the catalog has changed."""

    def __init__(
        self,
        network: Network,
        catalog: Catalog,
        posts: PostLog,
        pack: Callable[[], Awaitable[int]],
        paid: Callable[[], object],
        default_geometry: Callable[[int], Awaitable[Geometry]],
    ) -> None:
        self._default_geometry = default_geometry
        self._network, self._catalog, self._posts, self._pack, self._paid = network, catalog, posts, pack, paid
        self._prices: _Prices | None = None
        self._paid_until_ms = self._failed_ms = self._packs = 0
        self._checked: Log | None = None  # the anchor was still paid after this was opened
        self._paying, self._packing, self._checking = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()

    async def put(
        self,
        source: Path | KeptSource,
        options: PutOptions,
        desk: PutPayment,
        confirm: Confirm,
        private: Private | None,
        *,
        may_pay: bool,
    ) -> PutResult | None:
        """None: the caller is to store a segment, and `desk` is unspent. `may_pay`: for the anchor.

        Raises:
            InputError, SourceChangedError: about the source; or the quote was declined.
        """
        started, now_ms = time.monotonic(), self._network.now_ms()
        if abs(now_ms - self._failed_ms) < PAUSE_MS:
            return None
        if (new := await asyncio.to_thread(self._make, source, options, now_ms)) is None:
            return None
        self._network.connections.detach(asyncio.create_task(self._posts.open()))  # its round trips overlap the ledger's
        with surviving_outages():
            prices = await self._current_prices(desk)
            is_paid = await self._is_paid(prices.terms.until_ms)
        ends_ms, size = prices.terms.until_ms, packed_bytes_max(prices.geometry, new.tree.dag_bytes, len(new.tree.positions))
        if is_paid and not confirm(prices.quote(size)):
            raise InputError("the quote was not accepted: nothing was stored", hint="accept it with --yes")
        if not is_paid and not (may_pay and await self._is_worth_paying(prices, size, confirm)):
            return None
        entry, notes = _entry(source.name, new, options, ends_ms, private), list[str]()
        try:
            payment = None if is_paid else await self._pay(prices.terms, notes)
            with suppress(LogFenced):  # others are using it
                await self._list_anchor()
            position, taken = await self._append(new, entry, notes)
        except DDSError as error:
            log.info("the log of posts cannot be used, so this put stores a segment: %s", error.message)
            self._failed_ms = self._network.now_ms()
            return None
        notes += await asyncio.to_thread(self._remember, LoggedPost(position, new.manifest.content, entry, new.post))
        if not self._network.is_small:  # there readers ask every node
            await self._network.announce(new.manifest.content, taken.holders.preferred)
        terms = prices.terms
        payment = payment or Payment(terms.contract, terms.price_now, terms.epochs, 0, 0, 0, 0, 0, ends_ms)
        copies = taken.holders.copies
        nines = stated_nines([(Geometry(1, copies - 1), copies)], terms.params, len(self._network.storing_nodes()))
        return replace(self._result(new, taken, time.monotonic() - started), notes=notes, payment=payment, nines=nines)

    def _remember(self, post: LoggedPost) -> list[str]:
        """Returns notes for the user."""
        notes = renaming_notes(self._catalog, post.content, post.entry.name)
        self._catalog.posts.add(post.row)
        return notes

    def _make(self, source: Path | KeptSource, options: PutOptions, now_ms: int) -> NewPost | None:
        """Content that this home has in segments stays there."""
        if isinstance(source, KeptSource) and (source.packed_bytes or 0) > 2 * POST_BYTES_MAX:  # it knows only an upper bound
            return None
        new = make_post(source, options, self._network.key, self._network.name, now_ms)
        return None if new is None or self._catalog.content(new.manifest.content) else new

    async def _append(self, new: NewPost, entry: Entry, notes: list[str]) -> tuple[int, Log]:
        packs, check = self._packs, partial(self._check_paid, entry.ends_ms)
        try:
            return await self._posts.append(new.manifest.content, entry, new.post, check)
        except LogFull:
            async with self._packing:
                if packs == self._packs:  # else another put of this session has made room
                    spent, self._packs = await self._pack(), packs + 1
                    notes.append(f"the log was full, and its objects were packed into a segment for {format_tokens(spent)}")
        return await self._posts.append(new.manifest.content, entry, new.post, check)

    def _result(self, new: NewPost, taken: Log, seconds: float) -> PutResult:
        manifest, nodes, copies = new.manifest, taken.holders.preferred, taken.holders.copies
        labels, size = [self._network.labels(node) for node in nodes], copies * record_bytes(Record(b"", new.post))
        return PutResult(
            content=manifest.content,
            kind=manifest.kind,
            files=new.tree.files,
            content_bytes=manifest.content_bytes,
            dag_bytes=manifest.dag_bytes,
            unique_bytes=manifest.unique_bytes,
            stored_bytes=manifest.stored_bytes,
            encoded_bytes=size,
            sent_bytes=size,
            reused_bytes=0,
            segments=0,
            nodes=len(nodes),
            regions=len({region for region, _ in labels}),
            operators=len({operator for _, operator in labels}),
            seconds=seconds,
            class_name=LOGGED_CLASS,
            parity=copies - 1,
        )

    # -- money ------------------------------------------------------------------------------------------------------------

    async def _current_prices(self, desk: PutPayment) -> _Prices:
        prices, asked, now_ms = self._prices, (desk.class_name, desk.price_max), self._network.now_ms()
        if prices is None or prices.asked != asked or abs(now_ms - prices.asked_ms) >= TERMS_MS:
            offer = await desk.offer(0)
            prices = self._prices = _Prices(desk.terms, offer, desk.geometry, asked, now_ms)
            self._paid_until_ms = 0  # another process may have removed the anchor
        return prices

    async def _is_paid(self, ends_ms: int) -> bool:
        """By the ledger: any home of the identity may have extended or removed the anchor."""
        if self._paid_until_ms < ends_ms:
            self._paid_until_ms = await self.anchor_ends_ms()
        return self._paid_until_ms >= ends_ms

    async def anchor_ends_ms(self) -> int:
        """0: the ledger has no anchor.

        Raises:
            DDSError: the ledger cannot be read.
        """
        if (ledger := self._network.configured_ledger()) is None:
            return 0
        segment = await asyncio.to_thread(lambda: self._posts.key.anchor.segment)
        books = await read_books(ledger, self._network.key.public, [segment])
        entry = books.segments.get(segment)
        end = None if entry is None else content_end(books, {segment: (1 << stripe_count(entry.stripes)) - 1})
        return 0 if end is None else paid_until_ms(books.params, end)

    async def _check_paid(self, ends_ms: int, opened: Log) -> None:
        """A process that removes the anchor then takes the log and packs it. So a writer that finds the anchor paid after
        opening the log has its posts packed, or is fenced."""
        async with self._checking:
            if opened is not self._checked:
                self._checked = opened
                try:
                    if await self.anchor_ends_ms() < ends_ms:
                        raise NotFoundError(f"{ANCHOR_NAME} was removed")
                except BaseException:
                    self.forget_term()
                    raise

    def forget_term(self) -> None:
        self._paid_until_ms, self._checked = 0, None

    async def explain(
        self, source: Path, options: PutOptions, desk: PutPayment, found: Explanation, *, may_pay: bool
    ) -> Explanation:
        """`found`, with what `put` would do about the log.

        Raises:
            InputError: as `put`.
        """
        if await asyncio.to_thread(self._make, source, options, self._network.now_ms()) is None:
            return found
        prices, offers = await self._current_prices(desk), list[Offer]()

        def take(offer: Offer) -> bool:
            offers.append(offer)
            return True

        notes = ["it goes into the append log first; its class and its own rent apply once it is packed"]
        if not await self._is_paid(prices.terms.until_ms):
            if not (may_pay and await self._is_worth_paying(prices, found.packed_bytes, take)):
                return found
            found = replace(found, offer=offers[0])
            notes.append(f"the cost includes {ANCHOR_NAME}, which pays for the log of all small puts; --segment avoids it")
        return replace(found, notes=(*found.notes, *notes))

    async def _list_anchor(self) -> None:
        """If the log is unused, the put that paid for it may have been killed before it recorded that. A home neither watches
        nor renews what it does not list."""
        network, catalog, ledger = self._network, self._catalog, self._network.configured_ledger()
        if ledger is None or not (await self._posts.open()).is_unused:
            return
        if await asyncio.to_thread(noted_anchor, catalog) is not None:
            return
        from dds.client.objects.adoption import Adoption, find_foreign

        found = await find_foreign(network, catalog, self._posts.key.anchor.content)
        adoption = Adoption(network, catalog, ledger, [replace(found, note=replace(found.note, name=ANCHOR_NAME))])
        await adoption.beside(HomeTerms([], {}, None, {}))
        await adoption.begin()
        self._paid()

    async def _is_worth_paying(self, prices: _Prices, size: int, confirm: Confirm) -> bool:
        """Whether the anchor is to be stored or extended. Who does not accept its price may still accept a segment's."""
        if not await has_log_nodes(self._network):
            return False
        try:
            # On a small network a post may fit class standard, where the anchor gets a geometry with more overhead.
            geometry = await self._default_geometry(anchor_bytes(ROOM_BYTES))
            prices = replace(prices, geometry=max(prices.geometry, geometry, key=lambda each: each.n / each.k))
            anchor = packed_bytes_max(prices.geometry, anchor_bytes(ROOM_BYTES), ANCHOR_BLOCKS_MAX)
            return confirm(replace(prices.quote(anchor, size, more_epochs=_slack_epochs(prices.terms) + 1), with_log=True))
        except (InputError, NotEnoughNodes, LedgerRefused):
            return False

    async def _pay(self, terms: PutTerms, notes: list[str]) -> Payment | None:
        """Have the anchor paid for the put's term. What storing it cost, if that was needed."""
        key, slack, payment = self._posts.key, _slack_epochs(terms), None
        async with self._paying:
            for _ in range(PAYMENTS_MAX):
                if await self._is_paid(terms.until_ms):
                    return payment
                missing = -((self._paid_until_ms - terms.until_ms) // terms.params.epoch_ms) if self._paid_until_ms else 0
                until_ms = terms.until_ms + slack * terms.params.epoch_ms
                stored = await self._posts.logs.keep(key, None, until_ms, renewal=str(missing + slack))
                self._paid()
                await self._posts.close()  # a new anchor has other holders
                if stored is None:
                    notes[:] = [f"the term of {ANCHOR_NAME}, which pays for the log of small objects, was extended"]
                elif stored.payment is not None:
                    payment = replace_fields(stored.payment, until_ms=terms.until_ms)
                    notes[:] = [f"the cost is that of {ANCHOR_NAME}, which lets further small puts go without a transaction"]
        raise NotFoundError(f"{ANCHOR_NAME} is not paid for the term of this put")


def _slack_epochs(terms: PutTerms) -> int:
    return 1 + terms.epochs // SLACK_PART


def _entry(name: str, new: NewPost, options: PutOptions, ends_ms: int, private: Private | None) -> Entry:
    return Entry(
        name=valid_name(name),
        kind=new.manifest.kind,
        put_ms=new.manifest.created_ms,
        ends_ms=ends_ms,
        tree=new.tree,
        class_name=options.class_name,
        k=options.k,
        m=options.m,
        chunker=options.chunker,
        archive_after_days=options.archive_after_days,
        private=None if private is None else (private.salt, private.kind, private.size_bytes),
    )
