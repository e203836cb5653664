"""The term of one object as `stat` reports it, and the explanation added to errors when the content is gone.

Works for any publisher's content: its term ends with that publisher's contracts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.objects.expiry import RECOVER, RESCUE, UNREGISTERED
from dds.client.objects.home_terms import kept_until_ms, note_unregistered
from dds.client.objects.listing import ContentRow
from dds.client.objects.stored_until import explained_text, is_estimate, until_text
from dds.client.payment.books import read_books
from dds.client.results import ContentStat
from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS
from dds.ledger.seals import sealed_stripes
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import ASN
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID, id_text
from dds.protocol.renewal_forecast import after_renewals, in_grace
from dds.protocol.replacement import weakest_tier
from dds.protocol.terms import PUT_AGAIN, LedgerSnapshot, content_end, is_unpaid, paid_until_ms
from dds.protocol.tiering import Tier
from dds.runtime.dates import date_text, iso_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import End
from dds.wire.log import LOGGED_CLASS

UNPAID_PATIENCE_S: Final = 5.0
NO_LEDGER: Final = "cannot determine the end of its term"
GONE_HINT: Final = f"nodes delete content that is not paid for; {PUT_AGAIN}"


async def add_term(stat: ContentStat, ledger: LedgerClient | None, catalog: Catalog, now_ms: int) -> ContentStat:
    """Add the term to `stat`: from the ledger, or else from this home's records. Leaves it out if neither knows it."""
    if ledger is None:
        return stat
    if stat.class_name == LOGGED_CLASS:  # its segment is not registered, and only its owner knows the log
        post = await asyncio.to_thread(catalog.posts.get, stat.content)
        if post is None or post.ends_ms <= now_ms:
            return stat
        return paid_until(stat, post.ends_ms)
    needs = {segment.segment: sum(1 << stripe for stripe in segment.used_stripes) for segment in stat.segments}
    noted = await asyncio.to_thread(catalog.terms.end, stat.content)
    ends_ms, is_gone = None if noted is None else noted.ends_ms, False
    is_unsure = bool(await asyncio.to_thread(catalog.terms.kept, [stat.content]))  # it may have been renewed since
    if needs and all(needs.values()):
        try:
            books = await read_books(ledger, stat.publisher, needs)
            sealed = _sealed(books, needs)
            if await note_unregistered(ledger, catalog, stat.publisher, {stat.content: needs}, books):
                return replace(stat, term="unregistered")
        except DDSError as error:
            stat = replace(stat, findings=[*stat.findings, f"{NO_LEDGER}: {error.message}"])
        else:
            end, is_unsure = content_end(books, needs), False
            ends_ms, is_gone = (ends_ms, True) if end is None else (paid_until_ms(books.params, end), False)
            stat = replace(_ahead(stat, books, needs, ends_ms), sealed=sealed, class_name=_class_now(stat, books))
    if not is_gone and (ends_ms is None or (is_unsure and ends_ms <= now_ms)):
        return stat
    if is_gone or ends_ms is None or ends_ms <= now_ms:
        return replace(stat, term="ended", paid_until=None if ends_ms is None else iso_text(ends_ms), paid_until_ms=ends_ms)
    return paid_until(stat, ends_ms)


def paid_until(stat: ContentStat, ends_ms: int) -> ContentStat:
    until_ms = max(ends_ms, stat.kept_until_ms or 0)
    stat = replace(stat, term="paid", paid_until=iso_text(ends_ms), paid_until_ms=ends_ms)
    return replace(stat, stored_until=iso_text(until_ms), stored_until_ms=until_ms)


def with_dates_of(stat: ContentStat, row: ContentRow | None) -> ContentStat:
    if row is None or row.stored_until_ms is None:
        return stat
    if stat.term == "paid" and (ends_ms := row.paid_until_ms or 0) > (stat.paid_until_ms or 0):
        stat = paid_until(stat, ends_ms)  # this home has paid for longer than the publisher
    stat = replace(stat, renews=row.renews, kept_until=row.kept_until, kept_until_ms=row.kept_until_ms)
    return replace(stat, stored_until=row.stored_until, stored_until_ms=row.stored_until_ms)


def _class_now(stat: ContentStat, books: LedgerSnapshot) -> str:
    """A manifest keeps the class of the put. Once a segment has moved, the class follows from the weakest stripes."""
    segments = [each for each in books.segments.values() if each is not None]
    paying = [books.contracts.get(each.contract) for segment in segments for each in segment.sponsors]
    weakest = min(filter(None, paying), key=lambda each: (each.m, each.k), default=None)
    if weakest is None or all(each.former is None for each in segments):
        return stat.class_name
    named = Tier(weakest.class_name.partition("-")[0], weakest.k, weakest.m)
    if all(each.role == ASN for each in segments):
        return ARCHIVE_CLASS
    # Two classes can have one geometry, and a funded contract goes on paying after a move. So the encoding's own name is first.
    stated = [Tier(each.class_name, each.k, each.n - each.k) for each in stat.segments if each.class_name]
    likely = [each for each in (*stated, named) if each.class_name != ARCHIVE_CLASS]
    tier = weakest_tier([each.stripes[0] for each in segments], likely)
    return CUSTOM_CLASS if tier is None else tier.class_name


def _sealed(books: LedgerSnapshot, needs: Mapping[SegmentID, int]) -> str | None:
    found = {each: sealed_stripes(segment) & needs[each] for each in needs if (segment := books.segments.get(each))}
    if not any(found.values()):
        return None
    return "all" if found == needs else "partly"


def _ahead(stat: ContentStat, books: LedgerSnapshot, needs: Mapping[SegmentID, int], ends_ms: int | None) -> ContentStat:
    """Add the publisher's contracts and their automatic renewals to `stat`."""
    segments = [segment for segment_id in needs if (segment := books.segments.get(segment_id)) is not None]
    payers = dict.fromkeys(
        each.contract for segment in segments for each in segment.sponsors if each.contract in books.contracts
    )
    stat = replace(stat, contracts=[id_text(each) for each in payers])
    kept_ms = kept_until_ms(books, after_renewals(books), needs)
    if kept_ms is None or ends_ms is None:
        return stat
    if kept_ms <= ends_ms:
        return replace(stat, renews=False, in_grace=in_grace(books, needs))
    return replace(stat, renews=True, kept_until=iso_text(kept_ms), kept_until_ms=kept_ms, in_grace=in_grace(books, needs))


def term_text(stat: ContentStat, now_ms: int) -> str | None:
    """Return the "stored until" date with its explanation, or None if there is no term."""
    if stat.term is None and stat.stored_until_ms is None:
        return None
    until = until_text(stat, now_ms)
    if stat.term == "unregistered":
        return f"{until}: {UNREGISTERED}; {RECOVER}"
    if stat.term == "ended":
        return f"{until}; {RESCUE}"
    if stat.paid_until_ms is None or stat.stored_until_ms is None:
        return until
    if is_estimate(stat):
        return explained_text(stat, now_ms)
    if stat.in_grace:
        return f"{until}, paid from its repair reserve; extend it with: dds renew {cid_text(stat.content)}"
    if stat.stored_until_ms < max(stat.paid_until_ms, stat.kept_until_ms or 0):
        return f"{until}, when its address, log or catalog ends; extend that with: dds renew {cid_text(stat.content)}"
    return until + ("" if stat.renews is None else "; nothing renews it")


def explain_expiry(error: DDSError, end: End | None, now_ms: int) -> None:
    """If a missing object's term has ended, add that to the error, since retrying will not help."""
    if end is not None and end.ends_ms <= now_ms:
        error.message = f"{error.message}; its term ended on {date_text(end.ends_ms)}"
        error.hint = GONE_HINT


async def explain_unpaid(error: DDSError, network: Network, ledger: LedgerClient, content: CID) -> None:
    """Like `explain_expiry`, for another publisher's object. Its manifest may still exist, and the ledger knows whether its
    segments are paid for. Leaves the error unchanged if that cannot be determined quickly.
    """
    with suppress(DDSError, TimeoutError):
        async with asyncio.timeout(UNPAID_PATIENCE_S):
            unpaid, count = await count_unpaid(network, ledger, content)
        if unpaid:
            error.message = f"{error.message}; its term has ended: {unpaid} of its {count} segments are no longer paid for"
            error.hint = GONE_HINT


async def count_unpaid(network: Network, ledger: LedgerClient, content: CID) -> tuple[int, int]:
    """Count the unpaid segments, and all segments, in the first section of the object's best-paid manifest. A failed put may
    have left another, whose segments were never registered.

    Raises:
        DDSError: no manifest is available, nodes that may have a paid one do not answer, or the ledger is unreachable.
    """
    resolver, counts = Resolver(network), list[tuple[int, int]]()
    try:
        async with aclosing(resolver.manifests(content, (), exhaustive=True)) as manifests:
            async for found in manifests:
                manifest = found.manifest
                segments = {row.segment_id for body in (manifest.body, manifest.meta) for row in body.segments}
                books = await read_books(ledger, manifest.publisher, segments)
                counts.append((sum(is_unpaid(books, segment_id) for segment_id in segments), len(segments)))
                if not counts[-1][0]:
                    break
    finally:
        resolver.close()
    return min(counts)
