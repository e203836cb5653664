"""Publishes a site under a stable name, rolls it back, and removes old versions.

The order makes an interruption harmless: store the content, move the head, and only then remove old versions.
Source: docs/spec/heads.md, "Sites".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, closing, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from msgspec import structs

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.payment.books import read_books
from dds.client.payment.offers import Confirm, accept
from dds.client.payment.put_terms import TERM
from dds.client.reader import silent
from dds.client.replicated.heads.anchors import ANCHOR_ENDING
from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.heads.keys import PublicHead
from dds.client.replicated.heads.names import TTL_S_MAX
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.sites.address_quote import address_until_ms, with_address
from dds.client.sites.delegation import claim
from dds.client.sites.dropping import Dropped, remove_dropped
from dds.client.sites.endowed_term import (
    copies_kept,
    endowed_among,
    endowed_until,
    match_endowment,
    read_live,
    unmatched_until,
    warn_unmatched,
)
from dds.client.sites.history_access import seal_or_note
from dds.client.sites.site_head import (
    LABEL_ENDING,
    SiteHead,
    anchors_of,
    change_site,
    find_site,
    read_head,
    require_published,
    require_unrevoked,
    write_head,
)
from dds.client.write.earlier_copy import refer_to
from dds.content.block import Block
from dds.ledger.records import PARAMS
from dds.ledger_client.spending import metered, quoted, spendable
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, LimitError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.ipns_names import ed25519_public
from dds.protocol.quote import parse_term
from dds.protocol.references import SITE_PREFIX, Role, address_of, version_of
from dds.protocol.replacement import paying
from dds.protocol.terms import LedgerSnapshot, paid_until_ms
from dds.runtime.dates import date_text
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.homes.build_home import build_site_of
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.trees.emptiness import has_data
from dds.storage.trees.named_path import readable
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.wire.heads import Anchor, anchor_of
from dds.wire.log import POST_BYTES_MAX
from dds.wire.site_history import KEEP_MAX, History, Version

if TYPE_CHECKING:
    from dds.client.objects.removal import RemovalPlan
    from dds.client.objects.renewal import RenewalOffer

CATALOG_PREFIX: Final = SITE_PREFIX  # marks versions that retention may remove
TERM_SLACK_MS: Final = 3_600_000  # terms are whole epochs, so equal ones may end an epoch apart
ABANDONED_MS: Final = 24 * 3_600_000  # until then, an unlisted version may belong to a running publication
ABANDONED_BY_EDITS_MS: Final = 600_000  # a site that is edited has many, which other homes have stored
COPIES_MAX: Final = 16  # of the live version, whose dates are compared
COPIES_PATIENCE_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Site:
    name: str
    address: str  # the IPNS name, k51...
    ttl_s: int
    keep: int
    versions: tuple[Version, ...]  # the newest first
    has_build_key: bool
    has_public_history: bool = False

    @property
    def path(self) -> str:
        return f"/ipns/{self.address}"


@dataclass(frozen=True, slots=True)
class Publication:
    site: Site
    is_new: bool  # False: this content was already the newest version
    stored: PutResult | None = None  # None for a rollback
    removed: list[CID] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    warned: list[str] = field(default_factory=list)  # those of the notes that were logged before the quote
    removal: RemovalPlan | None = None  # of `removed`
    withdraws: bool = False  # the caller has lowered `keep`, or asked for this version alone


class Editing(Protocol):
    """A version that is made from the newest one, and must not follow any other (edits/targets.py)."""

    abandoned: list[PutResult]
    drop: Callable[[Dropped], None]

    def has_happened(self, head: SiteHead, added: History) -> bool: ...


def site_of(name: str, head: SiteHead) -> Site:
    history = head.history
    return Site(name, head.address, head.ttl_s, history.keep, history.versions, head.has_build_key, history.is_public)


def catalog_names(name: str) -> tuple[str, str]:
    """Return the catalog names of a site's versions and of its address."""
    return CATALOG_PREFIX + name, name + LABEL_ENDING + ANCHOR_ENDING


async def promised_until(client: ClientSession, head: SiteHead) -> int:
    """Until when a site is prepaid, or 0."""
    return (await _dates(client, head))[0]


async def _dates(client: ClientSession, head: SiteHead) -> tuple[int, int]:
    """Until when a site is prepaid, and until when it is endowed; or 0. Other identities' prepayments count only while it has
    a build key, whose account and the owner's both pay, and only as far as they cover the address too.
    """
    network, catalog = client.network, client.catalog
    if (ledger := network.configured_ledger()) is None or not head.history.versions:
        return 0, 0
    live = CID(head.history.versions[0].content)
    noted = await asyncio.to_thread(catalog.terms.end, live)
    books, needs = await read_live(client, head)

    def end_of(books: LedgerSnapshot) -> int:
        return min(
            max((each.end_epoch for each in paying(entry) if head.has_build_key or each.contract in books.contracts), default=0)
            for entry in books.segments.values()
        )

    end, anchor = end_of(books), head.key.anchor.segment
    references = await asyncio.to_thread(catalog.references, live)
    is_published_here = any(each.key == (Role.VERSION, head.key.label.removesuffix(LABEL_ENDING)) for each in references)
    may_have_longer_copy = head.has_build_key or not is_published_here  # the owner and a build key each renew their own
    if may_have_longer_copy and end < end_of(replace(books, segments={anchor: books.segments[anchor]})):
        for copy in await _copies(network, live):  # the one above may be of a shorter put of the same files
            if copy and copy != set(needs):
                end = max(end, end_of(await read_books(ledger, network.key.public, [anchor, *sorted(copy)], network.now_ms)))
    prepaid_ms = max(paid_until_ms(books.params, end), 0 if noted is None else noted.ends_ms)
    return prepaid_ms, endowed_until(books, needs, anchor) or await unmatched_until(client, head, books, prepaid_ms)


async def _copies(network: Network, content: CID) -> list[set[SegmentID]]:
    """Return the segments in the first section of each manifest that is found in time."""
    copies = list[set[SegmentID]]()
    with suppress(DDSError, TimeoutError), closing(Resolver(network)) as resolver:
        async with asyncio.timeout(COPIES_PATIENCE_S), aclosing(resolver.manifests(content)) as manifests:
            async for found in manifests:
                copies.append({row.segment_id for body in (found.manifest.body, found.manifest.meta) for row in body.segments})
                if len(copies) == COPIES_MAX:
                    break
    return copies


async def show_site(client: ClientSession, name: str) -> Site:
    """
    Raises:
        NotFoundError: the site was never published, or has expired. UnavailableError: too few of its holders answer.
    """
    return site_of(name, require_published(await find_site(client, name), name))


async def site_contents(client: ClientSession, name: str) -> list[CID]:
    """Return the objects that keep a site online: its newest version and its anchors. Raises as `show_site`."""
    head = require_published(await find_site(client, name), name)
    return [CID(head.history.versions[0].content), *anchors_of(head)]


async def publish(
    client: ClientSession,
    source: Path,
    name: str,
    options: PutOptions | None = None,
    progress: Callable[[Progress], None] = silent,
    *,
    keep: int | None = None,
    ttl_s: int | None = None,
    confirm: Confirm = accept,
    index: bool = False,
    allow_empty: bool = False,
) -> Publication:
    """Store a directory or file and make it the newest version of `name`. `keep` and `ttl_s` are unchanged unless given.
    It is paid at least as long as the version that it replaces, unless the account can afford only `options.term`.
    Without a term, that includes the time for which that version is endowed (endowed_term.py).
    `index`: see `ClientSession.index`. `allow_empty`: an empty source may replace a version.

    Raises:
        As `ClientSession.put` and `Heads.update`. Running it again is safe.
    """
    options = replace(options or PutOptions(), ack="all", well_known=True)
    if options.private or options.key_of is not None or options.keep_key is not None:
        raise InputError("a site is public", hint="store private content with 'dds put --private'")
    if keep is not None and not 1 <= keep <= KEEP_MAX:
        raise InputError(f"a site keeps 1 to {KEEP_MAX} versions, not {keep}")
    if ttl_s is not None and not 1 <= ttl_s <= TTL_S_MAX:
        raise InputError(f"the TTL of a site is 1 to {TTL_S_MAX} seconds, not {ttl_s}")
    head = await begin_publication(client, name)
    replaced = CID(head.history.versions[0].content) if head.history.versions else None
    may_be_empty = allow_empty or replaced is None or not head.history.versions[0].size_bytes

    async def store(until_ms: int, ask: Confirm) -> PutResult:
        following = replace(options, previous=replaced, until_ms_min=until_ms, allow_empty=allow_empty)
        stored = await _store(client, source, name, following, progress, ask, may_be_empty=may_be_empty)
        if index:
            await client.index(stored.content)
        return stored

    copies = partial(copies_kept, client.catalog, source, options, keep or head.history.keep)
    return await publish_version(client, name, head, store, options, confirm, copies=copies, keep=keep, ttl_s=ttl_s)


async def begin_publication(client: ClientSession, name: str, *, refresh: bool = True) -> SiteHead:
    """Find the head that this key may publish to. `refresh`: read the catalog first. Raises InputError, and as `find_site`."""
    if (only := build_site_of(client.home)) not in ("", name):
        raise InputError(f"this build key publishes only the site {only}, not {name}", hint=f"pass --name {only}")
    if refresh:
        await client.refresh_catalog()
    head = require_unrevoked(await find_site(client, name), name)
    await _use_build_catalog(client, head)
    return head


def as_version(options: PutOptions, name: str) -> PutOptions:
    return replace(options, version_name=CATALOG_PREFIX + name, role=Role.VERSION, owner=name)


async def publish_version(
    client: ClientSession,
    name: str,
    head: SiteHead,
    store: Callable[[int, Confirm], Awaitable[PutResult]],
    options: PutOptions,
    confirm: Confirm,
    *,
    copies: Callable[[], int] = lambda: 1,
    keep: int | None = None,
    ttl_s: int | None = None,
    editing: Editing | None = None,
) -> Publication:
    """`store` stores it at least until a date. `copies`: see `copies_kept`. Raises as `publish`."""
    allowed = await spendable()  # before the quote's own limit opens, which is 0 until it is accepted
    unquoted = list[CID]()
    with metered() as spent, nullcontext(accept) if confirm is accept else quoted(confirm) as limiting:

        async def with_both(until_ms: int, ask: Confirm) -> PutResult:
            return await store(until_ms, await with_address(client, head, options, ask, unquoted))

        stored, warned = await _store_as_long(client, head, with_both, limiting, options.term, copies, allowed)
        done = await _make_live(client, name, head, stored, options, keep, ttl_s, editing, unquoted)
    if stored.payment is not None:  # add the cost of the address
        ends = await asyncio.to_thread(client.catalog.terms.ends, anchors_of(head))  # shared data may be paid for longer
        until_ms = min([stored.payment.until_ms, *(each.ends_ms for each in ends.values())])
        payment = structs.replace(stored.payment, until_ms=until_ms, **spent.reported)
        stored = replace(stored, payment=payment)
    withdraws = keep is not None and (keep == 1 or keep < head.history.keep)
    return replace(done, stored=stored, notes=[*warned, *done.notes], warned=warned, withdraws=withdraws)


async def _store_as_long(
    client: ClientSession,
    head: SiteHead,
    store: Callable[[int, Confirm], Awaitable[PutResult]],
    confirm: Confirm,
    term: str,
    copies: Callable[[], int],
    allowed: int,
) -> tuple[PutResult, list[str]]:
    """Store a version until the site's endowed date, or else its prepaid date, or else for the `term` that the user named.
    Also returns the warnings that it has logged.
    """
    warned = []
    prepaid_ms, endowed_ms = await _dates(client, head)
    if endowed_ms > prepaid_ms:
        outcome: PutResult | str = "you named a shorter term"
        if not term:
            outcome = await match_endowment(partial(store, endowed_ms), confirm, await in_stoppable_thread(copies), allowed)
        if not isinstance(outcome, str):
            return outcome, []
        (params,) = await client.ledger().find_many([(PARAMS, b"")])
        now_ms = client.network.now_ms()
        if not term or now_ms + parse_term(term, params.epoch_ms) * params.epoch_ms < endowed_ms:
            warned.append(warn_unmatched(head, endowed_ms, now_ms, outcome))
    try:
        return await store(prepaid_ms, confirm), warned
    except InsufficientBalance as error:
        if not term:
            error.hint = f"{error.hint}; or name a shorter term than the site has, with --term"
            raise
        return await store(0, confirm), warned


async def _use_build_catalog(client: ClientSession, head: SiteHead) -> None:
    """A build server may start clean each time, so only a catalog on the network tells it which versions it pays for."""
    is_builder = head.has_build_key and head.key.name == client.heads.key(head.key.label).name
    if is_builder and catalog_mode(client.home) == CatalogMode.UNSET:
        await asyncio.to_thread(set_catalog_mode, client.home, CatalogMode.RESTORING)
        await client.refresh_catalog()


async def _make_live(
    client: ClientSession,
    name: str,
    head: SiteHead,
    stored: PutResult,
    options: PutOptions,
    keep: int | None,
    ttl_s: int | None,
    editing: Editing | None,
    unquoted: Collection[CID],
) -> Publication:
    """Pay for the address, and point it at the stored content."""
    replaced, paid = CID(head.history.versions[0].content) if head.history.versions else None, stored.payment
    like = options if paid is None else replace(options, term=str(paid.term_epochs))  # the contract or a rule may have set it
    first = head.record

    async def change(head: SiteHead) -> History:
        history = structs.replace(head.history, keep=keep or head.history.keep)
        added = history.with_version(stored.content, stored.content_bytes, client.network.now_ms())
        if editing is not None and editing.has_happened(head, added):
            return head.history
        if head.record != first:  # the other publication may have dropped this content, and be about to remove it
            network = client.network
            await refer_to(network, client.catalog, network.configured_ledger(), stored.content, [version_of(name)])
        await keep_anchors(client, head, like, None if paid is None else await address_until_ms(client, paid), unquoted)
        return added

    shorter = []
    if paid is not None and paid.until_ms and replaced not in (None, stored.content):
        assert replaced is not None
        shorter = await _shorter_term(client, name, replaced, paid.until_ms)
    done = await _switch(client, name, head, change, ttl_s, editing)
    return replace(done, notes=[*shorter, *done.notes])


async def _shorter_term(client: ClientSession, name: str, replaced: CID, until_ms: int) -> list[str]:
    """Return a note if the replaced version is paid for longer. Others' prepayments are reported, but never matched."""
    end = await asyncio.to_thread(client.catalog.terms.end, replaced)
    before_ms = None if end is None else end.ends_ms
    if end is None:
        with suppress(DDSError):
            before_ms = (await client.stat(replaced)).paid_until_ms
    if before_ms is None or before_ms <= until_ms + TERM_SLACK_MS:
        return []
    return [
        f"this version is paid only until {date_text(until_ms)}, but the one before it until {date_text(before_ms)}; "
        f"to extend it, run: dds site renew {name} --term TERM"
    ]


async def rollback(
    client: ClientSession,
    name: str,
    number: int | None = None,
    *,
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
    on_ready: Callable[[], None] = lambda: None,
) -> Publication:
    """Publish a kept version again: `number`, or by default the one before the live version. If it would expire before the
    newest version, it is renewed after `confirm`. `on_ready` is called before the head changes, and may raise.

    Raises:
        InputError: no such version is kept. NotFoundError: it has expired. As `Heads.update`.
    """
    await client.refresh_catalog()
    head = require_unrevoked(require_published(await find_site(client, name), name), name)
    await _use_build_catalog(client, head)
    wanted = _version(head.history, name, number)
    await client.ls(CID(wanted.content))  # unlike `open`, this bypasses the home's caches
    until_ms = None
    warned = []
    if client.network.configured_ledger() is not None:
        prepaid_ms, endowed_ms = await _dates(client, head)
        pay = partial(pay_for, client, name, CID(wanted.content), anchors=anchors_of(head))
        if endowed_ms > prepaid_ms:
            outcome = await match_endowment(partial(pay, endowed_ms), confirm, 0, await spendable())
            if isinstance(outcome, str):
                warned.append(warn_unmatched(head, endowed_ms, client.network.now_ms(), outcome))
            else:
                until_ms = outcome
        until_ms = until_ms or await pay(prepaid_ms, confirm)
    on_ready()

    async def change(head: SiteHead) -> History:
        if not any(each.content == wanted.content for each in head.history.versions):
            raise InputError(f"another publication has just dropped version {wanted.number} of {name}")
        await keep_anchors(client, head, PutOptions(), until_ms)
        return head.history.with_version(wanted.content, wanted.size_bytes, client.network.now_ms(), wanted.number)

    done = await _switch(client, name, head, change)
    return replace(done, notes=[*warned, *done.notes], warned=warned)


def _version(history: History, name: str, number: int | None) -> Version:
    newest = history.versions[0]
    if number is None:
        number = (newest.restores or newest.number) - 1
        while any(each.number == number and each.content == newest.content for each in history.versions):
            number -= 1  # an erased path has made them equal
    found = next((each for each in history.versions if each.number == number), None)
    if found is None:
        what = f"version {number}" if number else "earlier version"
        raise InputError(f"{name} keeps no {what}", hint=f"see which it keeps: dds site history {name}")
    return found


async def _store(
    client: ClientSession,
    source: Path,
    name: str,
    options: PutOptions,
    progress: Callable[[Progress], None],
    confirm: Confirm,
    *,
    may_be_empty: bool,
) -> PutResult:
    """Store a version. Retention never removes content that was also put by hand or for another site."""
    with readable(source) as opened:
        if not isinstance(opened, Path):
            raise InputError(f"{source} is a pipe, and cannot be published", hint="write it to a file first")
        tree = await in_stoppable_thread(_small_tree, opened, SourceOptions.of(options))
    if not (may_be_empty or await in_stoppable_thread(has_data, opened, SourceOptions.of(options))):
        raise InputError(
            f"there is nothing in {source} to publish, so {name} stays as it is",
            hint="check your build and its exclusions; to empty the site, pass --allow-empty (in Python: allow_empty=True)",
        )
    with suppress(NotFoundError):  # the log has expired
        await client.pack([] if tree is None else [tree.root.cid])  # a post that was put by hand may not be in the catalog yet
    return await client.put(source, as_version(options, name), progress, confirm=confirm)


def _small_tree(source: Path, options: SourceOptions) -> BuiltTree | None:
    """Build a source, but stop as soon as it is too large for a post."""

    def check(block: Block, position: int) -> None:
        if block.data and codec_of(block.cid) == RAW and position + len(block.data) > POST_BYTES_MAX:
            raise LimitError("this is no post")

    with suppress(LimitError):
        return build_dag(source, replace(options, file_bytes_max=POST_BYTES_MAX), check)
    return None


async def pay_for(
    client: ClientSession,
    name: str,
    content: CID,
    until_ms: int,
    confirm: Callable[[RenewalOffer], bool],
    anchors: Sequence[CID] = (),
) -> int:
    """Make this home pay for a version until `until_ms`, renewing it by at least one term if it ends earlier. The same quote
    covers the `anchors` that would then end before it. Returns the time until which the version and the anchors are paid.

    Raises:
        NotFoundError: it cannot be renewed. As `ClientSession.renew`.
    """
    catalog, now_ms, usual_ms = client.catalog, client.network.now_ms(), parse_duration_ms(TERM)
    known = await asyncio.to_thread(
        lambda: {each: catalog.terms.end(each) for each in (content, *anchors) if catalog.content(each)}
    )
    ends = {each: end.ends_ms for each, end in known.items() if end is not None}
    await asyncio.to_thread(catalog.add_reference, content, version_of(name))
    if (paid_ms := min(ends.get(each, 0) for each in (content, *anchors))) >= max(until_ms, now_ms):
        return paid_ms
    new_end_ms = max(until_ms, max(ends.get(content, 0), now_ms) + usual_ms)
    short = [each for each in anchors if ends.get(each, 0) < new_end_ms and not await client.heads.anchors.was_removed(each)]
    missing_ms = until_ms - max(min(ends.get(each, 0) for each in (content, *short)), now_ms)
    term = f"{-(-missing_ms // 1000)}s" if missing_ms > usual_ms else ""
    rows = {row.content: row for row in (await client.renew([content, *short], term, confirm=confirm, adopt=True)).contents}
    if rows[content].after_ms is None:
        raise NotFoundError(
            f"that version of {name} cannot be renewed: {rows[content].problem}", hint="publish its files again"
        )
    for each, row in rows.items():
        if each in (content, *anchors) and each not in known and row.after_ms is not None:
            reference = version_of(name) if each == content else address_of(name)
            await asyncio.to_thread(catalog.add_reference, each, reference, instead_of=cid_text(each))
    unchanged = [ends[each] for each in anchors if ends.get(each, 0) >= new_end_ms and each not in rows]
    return min([*unchanged, *(row.after_ms for row in rows.values() if row.after_ms is not None)])


async def keep_anchors(
    client: ClientSession, head: SiteHead, like: PutOptions, until_ms: int | None, unquoted: Collection[CID] = ()
) -> None:
    """Keep the address paid as long as the version. A build server also renews the owner's head. See `with_address`."""

    def until(anchor: Anchor) -> int | None:
        return None if anchor.content in unquoted else until_ms

    if head.delegation is not None:
        await claim(client, head.key.label.removesuffix(LABEL_ENDING), head.delegation)
        address = PublicHead(head.key.label, head.delegation.address)
        await client.heads.keep(address, like, until(address.anchor))
    await client.heads.keep(head.key, like, until(head.key.anchor))
    parent = ed25519_public(head.history.parent)
    if parent is None or head.delegation is not None or (ledger := client.network.configured_ledger()) is None:
        return
    own = client.heads.key(head.key.label)
    if own.signer.public != parent or await ledger_group(ledger, own.anchor.segment) is not None:
        if not await _is_kept_by_others(client, head, anchor_of(parent).segment, until_ms):
            await client.heads.anchors.extend(head.key.label, anchor_of(parent).content, like.term, until(anchor_of(parent)))
        return
    expired = require_published(await read_head(client, own), head.key.label.removesuffix(LABEL_ENDING))
    await client.heads.keep(own, like, until_ms)  # if it cannot be revived, its new holders lack the record
    await write_head(client, await read_head(client, own), expired.history, expired.ttl_s, f"/ipns/{head.key.name}")


async def _is_kept_by_others(client: ClientSession, head: SiteHead, address: SegmentID, until_ms: int | None) -> bool:
    """Whether revoked build keys have left no place for another sponsor. Raises LimitError if the address then ends early."""
    books = await read_books(client.ledger(), client.network.key.public, [address], client.network.now_ms)
    sponsors = entry.sponsors if (entry := books.segments[address]) else ()
    if len(sponsors) < books.params.segment_sponsors_max or any(each.contract in books.contracts for each in sponsors):
        return False
    if paid_until_ms(books.params, max((each.end_epoch for each in paying(entry)), default=0)) < (until_ms or 0):
        name = head.key.label.removesuffix(LABEL_ENDING)
        raise LimitError(
            f"the address of {name} would end before this version, and too many keys pay for it to add this one",
            hint=f"in the owner's home, run: dds site renew {name} --term TERM",
        )
    return True


async def confirm_head(client: ClientSession, name: str, head: SiteHead, editing: Editing, *, is_any: bool = False) -> Site:
    """Update the head without a change, and drop what edits have abandoned. `is_any`: it need not be `head` any more."""

    async def unchanged(head: SiteHead) -> History:
        if not is_any:
            editing.has_happened(head, head.history)
        return head.history

    return (await _switch(client, name, head, unchanged, None, editing)).site


async def _switch(
    client: ClientSession,
    name: str,
    head: SiteHead,
    change: Callable[[SiteHead], Awaitable[History]],
    ttl_s: int | None = None,
    editing: Editing | None = None,
) -> Publication:
    """Move the head, and remove the versions that the site no longer keeps; if that fails, the publication stands. A version
    that is stored again after the head has moved belongs to a later publication, and stays.
    """
    put_ms = dict[CID, int]()

    async def noting(head: SiteHead) -> History:
        nonlocal put_ms
        history = await change(head)
        put_ms = {each.cid: each.put_ms for each in await asyncio.to_thread(client.catalog.referred, Role.VERSION, name)}
        return history

    before, after = await change_site(client, name, head, noting, ttl_s)
    is_new = before.history.versions[:1] != after.history.versions[:1]
    done = Publication(site_of(name, after), is_new, notes=await seal_or_note(client, name, after))
    kept, listed = ({CID(each.content) for each in head.history.versions} for head in (after, before))
    listed.update(() if editing is None else (each.content for each in editing.abandoned))
    abandoned_ms = client.network.now_ms() - (ABANDONED_MS if editing is None else ABANDONED_BY_EDITS_MS)
    going = {cid: at_ms for cid, at_ms in put_ms.items() if cid not in kept and (cid in listed or at_ms < abandoned_ms)}
    if not going:
        return done
    dropped = Dropped(name, going, kept, before.history)
    if editing is not None:
        editing.drop(dropped)
        return done
    if not await asyncio.to_thread(dropped.is_known, client.catalog):
        note = "old versions stay for now: they may share data with versions from another home"
        return replace(done, notes=[*done.notes, note])
    try:
        endowed = await endowed_among(client, [*going])
        plan = await remove_dropped(client, [dropped])
    except DDSError as error:
        return replace(done, notes=[*done.notes, f"old versions stay until a later publication: {error.message}"])
    notes = [f"the site has dropped {cid_text(each)}, but its endowment goes on keeping that version" for each in endowed]
    removed = [each for each in going if each not in plan.staying]
    return replace(done, removed=removed, notes=[*done.notes, *notes], removal=plan)
