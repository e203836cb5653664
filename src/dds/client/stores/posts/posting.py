"""Decides whether a small put goes into the log of posts, keeps the log paid, and appends the post.

If the log cannot take a post for any reason, the put stores a segment instead. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from msgspec.structs import replace as replace_fields

from dds.client.discovery.network import Network
from dds.client.links import link_text
from dds.client.objects.home_terms import HomeTerms
from dds.client.payment.dependency_offers import affordable, catalog_pricing, quoting_catalog
from dds.client.payment.offers import Confirm, Declined, Offer, accept
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.put_terms import PutTerms
from dds.client.payment.quoter import Prices, Quoter
from dds.client.replicated.log.writer import Log
from dds.client.results import Payment, Progress, PutOptions, PutResult
from dds.client.stores.catalog.points import are_posts_due
from dds.client.stores.catalog.schedule import SyncScheduler
from dds.client.stores.posts.choice import ANCHOR_NAME, ROOM_BYTES, may_share, noted_anchor
from dds.client.stores.posts.post_format import NewPost, make_post
from dds.client.stores.posts.post_log import LoggedPost
from dds.client.stores.posts.post_nines import PostNines
from dds.client.stores.posts.posts import Posts
from dds.client.write.class_choice import Choice, Explanation
from dds.client.write.named_versions import history_to_continue, note_version
from dds.client.write.put_source import Blocks, KeptSource, Source, stated_references
from dds.client.write.renaming import renaming_notes
from dds.client.write.stoppable_input import read_ahead
from dds.client.write.storing import BytesSource, Storing, limited
from dds.content.anchors import anchor_bytes
from dds.erasure.geometry import class_geometry
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.spending import open_limits
from dds.placement.content_type import content_type
from dds.placement.policy import Facts
from dds.primitives.errors import DDSError, InputError, LedgerRefused, LogFenced, LogFull, NotEnoughNodes, NotFoundError
from dds.primitives.ids import NodeID
from dds.primitives.money import format_tokens
from dds.protocol.dependency_quote import Dependency, with_dependencies
from dds.protocol.quote import packed_bytes_max
from dds.protocol.references import Reference, Role, anchor_reference, puts
from dds.runtime.coalescing import Coalescer, in_one_thread
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.storage.trees.source_types import SourceOptions
from dds.wire.log import LOGGED_CLASS, POST_BYTES_MAX, Record, record_bytes
from dds.wire.posts import Entry, QuotedTerm

log = logging.getLogger(__name__)

TERMS_MS: Final = 60_000  # how long the ledger's price and the account's balance are cached
SLACK_PART: Final = 30  # the anchor is paid for this fraction of a term longer, so that few puts have to extend it
PAUSE_MS: Final = 60_000  # after the log has failed, this session's puts skip it for this long
ANCHOR_BLOCKS_MAX: Final = 64
PACKINGS_MAX: Final = 32  # that one put waits for, if concurrent ones fill the log again
PAYMENTS_MAX: Final = 3  # adopt the anchor, extend it, and confirm that it suffices


class Posting:
    """The puts of one session that may use the log."""

    def __init__(self, network: Network, catalog: Catalog, posts: Posts, storing: Storing, batching: SyncScheduler) -> None:
        self._network, self._catalog, self._posts, self._storing, self._batching = network, catalog, posts, storing, batching
        self._log, self._term = posts.log, posts.term
        self._quoter = Quoter(network.now_ms, TERMS_MS, self._recheck_anchor)
        self._nines = PostNines(network)
        self._failed_ms = self._packs = 0
        self._missed = list[NodeID]()  # the silent nodes when too few holders last answered
        self._paying = asyncio.Lock()
        self._packed = asyncio.Event()  # clear while a put packs; a lock would release the others singly, into separate batches
        self._packed.set()
        own = network.connections.detach  # concurrent puts stay in step through these, and so share their batch in the log
        self._checking = Coalescer[Callable[[], bool], bool](in_one_thread, own)
        self._making = Coalescer[Callable[[], NewPost | None], NewPost | None](in_one_thread, own)
        self._finishing = Coalescer(self._finish, own)

    async def put(
        self,
        source: Path | BinaryIO,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        salt: bytes,
        *,
        may_pay: bool,
    ) -> PutResult:
        """As `Storing.put`, but try the log first. `may_pay`: the put may pay for the log's anchor."""
        storing = self._storing

        async def attempt(source: Path | BinaryIO, choice: Choice) -> PutResult:
            async with storing.prepared(source, choice, salt, progress) as put:
                result, asking = None, choice.warning(confirm)
                if choice.is_default and (desk := storing.payment(put.options, asking)) is not None:
                    small, put.source = await _as_post(put.source, put.options)
                    if small is not None:
                        with limited(asking) as limiting:
                            result = await self._post(small, put.options, desk, limiting, put.private_note, may_pay=may_pay)
                result = result or await storing.store(put.source, put.options, progress, total_bytes, asking, put.measured)
            return await storing.finish(put, result)

        return await storing.with_class(source, options, attempt)

    async def put_bytes(self, name: str, data: bytes, options: PutOptions, confirm: Confirm) -> PutResult | None:
        """See `ClientSession.post`. It neither encrypts, nor pays for the anchor."""
        if len(data) > POST_BYTES_MAX or not self._log.is_open or not may_share(options) or options.is_private:
            return None
        if options.private is None and await self._checking(partial(self._catalog.care.is_guarded, name)):
            return None
        return await self.put_block(name, BytesSource(data, SourceOptions.of(options)), len(data), options, confirm)

    async def put_block(
        self, name: str, block: Blocks, size: int, options: PutOptions, confirm: Confirm, *, may_pay: bool = False
    ) -> PutResult | None:
        """Append an object of one block. Returns None if the caller must store a segment instead."""
        choice = await self._storing.choose(Facts(name, "file", content_type(name), size), options, is_one_block=True)
        asking = choice.warning(confirm)
        if not choice.is_default or (desk := self._storing.payment(choice.options, asking)) is None:
            return None
        with limited(asking) as limiting:
            result = await self._post(KeptSource(block, name, b""), choice.options, desk, limiting, None, may_pay=may_pay)
        return result and replace(result, notes=[*choice.notes, *result.notes])

    async def prepare(self, options: PutOptions) -> None:
        """Pay for the log and open it, without a quote, so that the first post need not wait for that.

        Raises:
            DDSError: the first post will try again.
        """
        choice = await self._storing.choose(Facts("", "file", content_type(""), 0), options, is_one_block=True)
        if choice.is_default and (desk := self._storing.payment(choice.options, accept)) is not None:
            prices = await self._quoter.prices(desk)
            if await self._term.is_paid(prices.terms.until_ms) or await self._is_worth_paying(prices, 0, accept):
                await self._pay(prices.terms, [])
                await self._list_anchor()

    async def _post(
        self,
        source: Path | KeptSource,
        options: PutOptions,
        desk: PutPayment,
        confirm: Confirm,
        private: Private | None,
        *,
        may_pay: bool,
    ) -> PutResult | None:
        """Append the post to the log. Returns None if the caller must store a segment instead.

        Raises:
            InputError, SourceChangedError: the source is unusable, or the quote was declined.
        """
        started, now_ms = time.monotonic(), self._network.now_ms()
        is_silent = self._network.connections.silence.has_lasted
        if abs(now_ms - self._failed_ms) < PAUSE_MS or any(map(is_silent, self._missed)):
            return None
        if (new := await self._making(partial(self._make, source, options, now_ms))) is None:
            return None
        if not self._log.is_open:
            self._network.connections.detach(asyncio.create_task(self._log.open()))  # its round trips overlap the ledger's
        with surviving_outages():
            prices = await self._quoter.prices(desk)
            is_paid = await self._term.is_paid(prices.terms.until_ms)
        ends_ms, size = prices.terms.until_ms, packed_bytes_max(prices.geometry, new.tree.dag_bytes, len(new.tree.positions))
        offer = prices.quote(size) if is_paid else None
        if offer is not None and not confirm(offer):
            raise Declined(offer)
        if not is_paid:
            async with quoting_catalog(self._network, self._catalog, confirm, _slack_epochs(prices.terms)) as asking:
                if not (may_pay and await self._is_worth_paying(prices, size, asking)):
                    return None
        term = QuotedTerm(prices.terms.epochs, (offer or prices.quote(size)).total if open_limits() else None)
        entry, notes = _entry(stated_references(source, options)[0], new, options, ends_ms, term, private), list[str]()
        try:
            payment = None if is_paid else await self._pay(prices.terms, notes)
            with suppress(LogFenced):  # other writers are using it
                await self._list_anchor()
            position, taken = await self._append(new, entry, notes)
        except DDSError as error:
            log.info("the log of posts cannot be used, so this put stores a segment: %s", error.message)
            self._failed_ms = self._network.now_ms()
            self._missed = [*filter(is_silent, self._network.storing_nodes())] if isinstance(error, NotEnoughNodes) else []
            return None
        post = LoggedPost(position, new.manifest.content, entry, new.post)
        more, kept_ms = await self._finishing((post, taken.holders.preferred))
        notes += more
        terms = prices.terms
        payment = payment or Payment(terms.contract, terms.price_now, terms.epochs, 0, 0, 0, 0, 0, ends_ms)
        payment = replace_fields(payment, until_ms=max(payment.until_ms, kept_ms))
        nines = self._nines.of(taken, terms.params)
        return replace(self._result(new, taken, time.monotonic() - started), notes=notes, payment=payment, nines=nines)

    async def _finish(self, posts: list[tuple[LoggedPost, Sequence[NodeID]]]) -> list[tuple[list[str], int]]:
        """Record and announce appended posts, each with its holders. Returns as `_remember` for each."""
        batch = self._catalog.database.batch
        notes = await asyncio.to_thread(batch, "recording posts", lambda: [self._remember(post) for post, _ in posts])
        await gather_all([self._network.announce(post.content, holders) for post, holders in posts])
        if await asyncio.to_thread(are_posts_due, self._catalog, self._network.now_ms()):
            self._batching.changed()
        return notes

    def _remember(self, post: LoggedPost) -> tuple[list[str], int]:
        """Record the post in the home. Returns notes for the user, and the date of an earlier put of it, or 0."""
        earlier = self._catalog.posts.get(post.content)
        notes = renaming_notes(self._catalog, post.content, post.entry.name) if earlier and puts(post.references) else []
        self._catalog.posts.add(post.row)
        if earlier is not None:
            self._posts.forget_replay()
        if (entry := post.entry).history:
            self._posts.note_privates([post])
            note_version(self._catalog, post.content, entry.history, entry.name, entry.put_ms)
        return notes, 0 if earlier is None else min(earlier.ends_ms, self._term.paid_until_ms)

    def _make(self, source: Path | KeptSource, options: PutOptions, now_ms: int) -> NewPost | None:
        """Build the post. Returns None if the source is too large, or this home already has it in segments."""
        if isinstance(source, KeptSource) and (source.packed_bytes or 0) > 2 * POST_BYTES_MAX:  # only an upper bound
            return None
        new = make_post(source, options, self._network.key, self._network.name, now_ms)
        if new is None or self._catalog.content(new.manifest.content):
            return None
        logged = self._catalog.posts.get(new.manifest.content)
        references = [*(logged.references if logged else ()), *stated_references(source, options)]
        if options.name:
            new = replace(new, history=history_to_continue(self._catalog, options.name))
        # A logged post has one owner, so another owner's needs a segment.
        return new if len({(each.role, each.owner) for each in references}) == 1 else None

    async def _append(self, new: NewPost, entry: Entry, notes: list[str]) -> tuple[int, Log]:
        async def check(opened: Log) -> None:
            paid = self._term.check_paid(entry.ends_ms, opened)
            await (paid if opened is self._nines.located else gather_all([paid, self._nines.locate(opened)]))

        for _ in range(PACKINGS_MAX):
            packs = self._packs
            with suppress(LogFull):
                return await self._log.append(new.manifest.content, entry, new.post, check)
            if not self._packed.is_set():
                await self._packed.wait()
            elif packs == self._packs:  # else another put of this session has made room
                self._packed.clear()
                try:
                    spent, self._packs = await self._posts.pack(), packs + 1
                finally:
                    self._packed.set()
                notes.append(f"the log was full, and its objects were packed into a segment for {format_tokens(spent)}")
                break
        return await self._log.append(new.manifest.content, entry, new.post, check)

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
            losses_survived=self._nines.relay_losses,
            parity=copies - 1,
            fatal_losses=self._nines.fatal_losses,
            link=link_text(manifest.content),
        )

    # -- money ------------------------------------------------------------------------------------------------------------

    def _recheck_anchor(self) -> None:
        self._term.paid_until_ms = 0  # another process may have removed it
        self._nines.located = None  # and witnesses may have observed its holders

    async def explain(self, source: Path | BinaryIO, options: PutOptions, *, may_pay: bool) -> Explanation:
        """As `Storing.explain`, with what `put` would do about the log."""
        choice = await self._storing.choose(source, options, new_bytes=None)
        found, desk = await self._storing.explain_choice(source, choice), self._storing.payment(choice.options, accept)
        if desk is None or found.offer is None or not isinstance(source, Path) or not choice.is_default:
            return found
        try:
            return await self._explain_post(source, choice.options, desk, found, may_pay=may_pay)
        except InputError as error:  # the price is above the limit, or the account has too little
            return replace(found, no_offer=error.message)

    async def _explain_post(
        self, source: Path, options: PutOptions, desk: PutPayment, found: Explanation, *, may_pay: bool
    ) -> Explanation:
        if await asyncio.to_thread(self._make, source, options, self._network.now_ms()) is None:
            return found
        prices = await self._quoter.prices(desk)
        notes = ["it goes into the append log first; its class and its own rent apply once it is packed"]
        if not await self._term.is_paid(prices.terms.until_ms):
            if not may_pay or (offer := await self._quote_with_anchor(prices, found.packed_bytes)) is None:
                return found
            with_catalog = await catalog_pricing(self._network, self._catalog, _slack_epochs(prices.terms))
            found = replace(found, offer=with_catalog(offer))
            notes.append(f"the cost includes {ANCHOR_NAME}, which pays for the log of all small puts; --segment avoids it")
        elif found.offer is not None and found.offer.for_catalog:  # a post does not change the catalog
            found = replace(found, offer=prices.quote(found.packed_bytes))
        return replace(found, notes=(*found.notes, *notes))

    async def _list_anchor(self) -> None:
        """Add the anchor of an unused log to the catalog: the put that paid for it may have been killed before doing so. A home
        neither watches nor renews objects that it does not list.
        """
        network, catalog, ledger = self._network, self._catalog, self._network.configured_ledger()
        if ledger is None or not (await self._log.open()).is_unused:
            return
        if await asyncio.to_thread(noted_anchor, catalog) is not None:
            return
        from dds.client.objects.adoption import Adoption, find_foreign

        found = await find_foreign(network, catalog, self._log.key.anchor.content)
        adoption = Adoption(
            network, catalog, ledger, [replace(found, note=found.note.stating([anchor_reference(ANCHOR_NAME)]))]
        )
        await adoption.beside(HomeTerms([], {}, None, {}))
        await adoption.begin()
        self._batching.changed()

    async def _is_worth_paying(self, prices: Prices, size: int, confirm: Confirm) -> bool:
        """Whether to store or extend the anchor. A user who declines its price may still accept a segment's."""
        offer = await self._quote_with_anchor(prices, size)
        with suppress(InputError):
            return offer is not None and confirm(offer)
        return False

    async def _quote_with_anchor(self, prices: Prices, size: int) -> Offer | None:
        """None if the network or the account cannot have a log."""
        try:
            # On a small network a post may fit class standard, where the anchor gets a geometry with more overhead.
            options = await self._storing.in_default_class(anchor_bytes(ROOM_BYTES), PutOptions())
            geometry = class_geometry(options.class_name, options.k, options.m)
            terms = prices.terms
            ahead = _slack_epochs(terms) + 1
            anchor = Dependency(anchor_bytes(ROOM_BYTES), ANCHOR_BLOCKS_MAX, (prices.geometry, geometry), ahead_epochs=ahead)
            offer = prices.quote(size)
            quote = with_dependencies(terms.params, terms.epoch, terms.price, offer.quote, [anchor])
            both = replace(offer, quote=quote, with_log=True)
            return affordable(both, "the log of small objects")
        except InputError, NotEnoughNodes, LedgerRefused:
            return None

    async def _pay(self, terms: PutTerms, notes: list[str]) -> Payment | None:
        """Pay for the anchor until the end of the put's term. Returns the payment if it had to be stored."""
        key, slack, payment = self._log.key, _slack_epochs(terms), None
        async with self._paying:
            for _ in range(PAYMENTS_MAX):
                if await self._term.is_paid(terms.until_ms):
                    return payment
                missing = (
                    -((self._term.paid_until_ms - terms.until_ms) // terms.params.epoch_ms) if self._term.paid_until_ms else 0
                )
                until_ms = terms.until_ms + slack * terms.params.epoch_ms
                had_ended = self._term.paid_until_ms <= self._network.now_ms()
                stored = await self._log.logs.keep(key, None, until_ms, renewal=str(missing + slack))
                self._batching.changed()
                await self._log.close()  # a new anchor has other holders
                if had_ended:
                    await self._posts.pack_removed()
                if stored is None:
                    notes[:] = [f"the term of {ANCHOR_NAME}, which pays for the log of small objects, was extended"]
                elif stored.payment is not None:
                    payment = replace_fields(stored.payment, until_ms=terms.until_ms)
                    notes[:] = [f"this paid once for {ANCHOR_NAME}, the append log that makes your further small puts faster"]
        raise NotFoundError(f"{ANCHOR_NAME} is not paid for the term of this put")


async def _as_post(source: Source, options: PutOptions) -> tuple[Path | KeptSource | None, Source]:
    """Return the source to offer to the log, if any, and the source to store if the log does not take it."""
    if isinstance(source, Path | KeptSource):
        return source, source
    data, stream = await read_ahead(source, POST_BYTES_MAX)
    return None if data is None else KeptSource(BytesSource(data, SourceOptions.of(options)), "-", b""), stream


def _slack_epochs(terms: PutTerms) -> int:
    return 1 + terms.epochs // SLACK_PART


def _entry(
    reference: Reference, new: NewPost, options: PutOptions, ends_ms: int, term: QuotedTerm, private: Private | None
) -> Entry:
    return Entry(
        name=reference.name,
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
        term=term,
        role=(reference.role, "" if reference.role == Role.UPLOAD else reference.owner),
        history=new.history,
    )
