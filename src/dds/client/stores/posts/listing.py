"""Lists the posts that are still in the log, from the home's records alone. Source: docs/spec/log.md, "Posts"."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from dds.client.objects.home_terms import POSTS_KEPT, HomeTerms, noted_terms
from dds.client.objects.listing import ContentRow, HomeList, end_order, list_rows
from dds.client.stores.posts.choice import noted_anchor
from dds.protocol.references import puts
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.post_index import PostRow
from dds.wire.log import LOGGED_CLASS


def notes_of_posts(rows: Iterable[PostRow]) -> list[ContentNote]:
    return [ContentNote.of_post(row._replace(class_name=LOGGED_CLASS)) for row in rows]


def noted_list(catalog: Catalog, now_ms: int, *, is_paid: bool, of: HomeTerms | None = None) -> HomeList:
    """The home's list as it was last recorded."""
    return with_posts(list_rows(noted_terms(catalog, of), None, now_ms, is_paid=is_paid), catalog, now_ms)


def with_posts(found: HomeList, catalog: Catalog, now_ms: int) -> HomeList:
    """Add the posts to a listing. A post has the health of the log's anchor. One that is also in segments for a shorter term
    is listed as whichever copy is kept longer.
    """
    if twice := {post.cid: post for post in catalog.posts.in_segments()}:
        named = [_with_names(row, twice[row.content]) if row.content in twice else row for row in found.contents]
        found = replace(found, contents=named)
    listed = {row.content: row for row in found.contents}
    ends_ms = {post: listed[post.cid].paid_until_ms for post in twice.values() if post.cid in listed}
    shortened = [post for post, end_ms in ends_ms.items() if end_ms is not None and end_ms < post.ends_ms]
    if not (posts := [*catalog.posts.unpacked(), *shortened]):
        return found
    content, privates = noted_anchor(catalog), catalog.care.privates([post.cid for post in posts])
    anchor = listed.get(content) if content else None
    anchor = anchor and _without_endowment(anchor, catalog.care.due_ms(POSTS_KEPT))
    rows = [
        replace(
            _promised_row(post, now_ms) if anchor is None else _with_dates(anchor, post, now_ms),
            content=post.cid,
            name=post.name,
            kind=(inside := privates.get(post.cid) or post).kind,
            class_name=LOGGED_CLASS,
            size_bytes=inside.size_bytes,
            put_ms=post.put_ms,
            rent_month=0,
            private=post.cid in privates,
            live_bytes=None,
            paid_bytes=None,
            room=None,
            room_bytes=None,
            role=(references := post.references)[0].role,
            owner=references[0].owner,
            names=tuple(each.name for each in puts(references)),
        )
        for post in posts
    ]
    both, rows = {row.content: row for row in rows if row.content in listed}, [row for row in rows if row.content not in listed]
    stored = [_longer(row, both[row.content]) if anchor and row.content in both else row for row in found.contents]
    contents = sorted([*stored, *rows], key=end_order)
    return replace(found, contents=contents, size_bytes=found.size_bytes + sum(row.size_bytes for row in rows))


def _with_names(row: ContentRow, post: PostRow) -> ContentRow:
    return replace(row, names=tuple(sorted({*row.names, *(each.name for each in puts(post.references))})))


def _longer(stored: ContentRow, logged: ContentRow) -> ContentRow:
    logged = replace(logged, name=stored.name, put_ms=stored.put_ms, rent_month=stored.rent_month)
    logged = replace(logged, role=stored.role, owner=stored.owner, names=stored.names)
    return max(stored, logged, key=lambda row: (row.stored_until_ms or 0, row.paid_until_ms or 0))


def _without_endowment(anchor: ContentRow, kept_ms: int) -> ContentRow:
    """Keep only the renewals that a post still gets once it is packed. `kept_ms`: their end, or 0 if those are all."""
    if not kept_ms or anchor.paid_until_ms is None or anchor.stored_until_ms is None:
        return anchor
    renews = kept_ms > anchor.paid_until_ms
    stored_ms = min(anchor.stored_until_ms, max(kept_ms, anchor.paid_until_ms))
    return replace(
        anchor,
        renews=renews,
        kept_until=iso_text(kept_ms) if renews else None,
        kept_until_ms=kept_ms if renews else None,
        stored_until=iso_text(stored_ms),
        stored_until_ms=stored_ms,
    )


def _with_dates(anchor: ContentRow, post: PostRow, now_ms: int) -> ContentRow:
    """Give the anchor's row the post's date. Automatic renewal adds as much to that as to the anchor's."""
    if anchor.paid_until_ms is None or (paid_ms := post.end_ms(anchor.paid_until_ms, now_ms)) == anchor.paid_until_ms:
        return anchor
    kept_ms = anchor.kept_until_ms and anchor.kept_until_ms - anchor.paid_until_ms + paid_ms
    stored_ms = min(anchor.stored_until_ms or paid_ms, kept_ms or paid_ms)
    return replace(
        anchor,
        paid_until=iso_text(paid_ms),
        paid_until_ms=paid_ms,
        kept_until=iso_text(kept_ms) if kept_ms else None,
        kept_until_ms=kept_ms,
        stored_until=iso_text(stored_ms),
        stored_until_ms=stored_ms,
    )


def _promised_row(post: PostRow, now_ms: int) -> ContentRow:
    """Return a post's row with the term that its put promised, for a home that does not list the anchor."""
    return ContentRow(
        content=post.cid,
        name=post.name,
        kind=post.kind,
        class_name=LOGGED_CLASS,
        size_bytes=post.size_bytes,
        put_ms=post.put_ms,
        health="unknown",
        live=None,
        fragments=None,
        term="paid" if post.ends_ms > now_ms else "unknown",
        paid_until=iso_text(post.ends_ms),
        paid_until_ms=post.ends_ms,
        stored_until=iso_text(post.ends_ms),
        stored_until_ms=post.ends_ms,
        rent_month=0,
        looked_ms=None,
        kept_term=None,
        problem=None,
        hint=None,
    )
