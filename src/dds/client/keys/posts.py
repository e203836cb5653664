"""The steps of a succession that pack the old key's log of posts, and empty it. Source: docs/spec/keys.md, "Succession"."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from dds.client.keys.catalogs import OUTAGES, distrusting
from dds.client.keys.differences import stored_text
from dds.client.keys.forgotten import recover_log
from dds.client.keys.plan import Aspect
from dds.client.keys.succession import Succession
from dds.client.stores.posts.post_log import LoggedPost
from dds.client.stores.posts.reading import WHOLE, LoggedPosts, read_posts
from dds.primitives.cid import cid_text
from dds.primitives.errors import ContentRefused, DDSError, OverLimit, UnavailableError
from dds.protocol.references import ROUNDING_MS, puts
from dds.wire.log import POST_BYTES_MAX
from dds.wire.segment import INDEX_ROW_BYTES


async def recover_posts(succession: Succession) -> None:
    try:
        await recover_log(succession, succession.old.posts.log.key)
    except UnavailableError as error:
        succession.problems.append(f"{WHOLE}: {error.message}")


async def plan_posts(succession: Succession) -> None:
    """Packing stores one segment for the posts of each end date."""
    with suppress(DDSError):  # `inherit_posts` reports it
        log = succession.old.posts.log
        posts = (await read_posts(log.logs, log.key, log.catalog)).value.posts
        anchor_ms = await _anchor_ms(succession, posts)
        sizes = Counter[int]()
        for post in posts:
            tree = post.entry.tree
            day = min(post.row.end_ms(anchor_ms, succession.new.network.now_ms()), anchor_ms) // ROUNDING_MS
            sizes[day + 1] += min(max(0, tree.dag_bytes), POST_BYTES_MAX) + len(tree.positions) * INDEX_ROW_BYTES
            if succession.since_ms is not None and post.content not in succession.entries:
                text = stored_text(post.entry.put_ms, post.entry.private is not None, succession.new.network.now_ms())
                for each in puts(post.references):
                    succession.plan.differ(Aspect.CONTENT, each.name, f"{text}; it is kept", cid_text(post.content))
        for day, size_bytes in sizes.items():
            await succession.plan.add_cost(succession.new, size_bytes, day * ROUNDING_MS)


async def inherit_posts(succession: Succession) -> None:
    """Pack the old key's log of posts, as the heir."""
    succession.obsolete_rooms.add(succession.old.posts.log.key.anchor.segment)
    async with distrusting(succession, WHOLE):
        await _pack(succession, (await _read(succession)).posts)


async def empty_posts(succession: Succession) -> None:
    """Pack what other homes have posted until the old log was released. Then empty it, or it would serve erased posts."""
    async with distrusting(succession, WHOLE):
        found = await _read(succession)
        await _pack(succession, found.posts)
        await succession.new.catalog_sync.sync(with_point=True)
        contents = {each.content for each in found.posts} - succession.left_erased.keys()
        listed = await asyncio.to_thread(succession.new.catalog.contents_of, contents)
        if found.records and len(listed) == len(contents) and not succession.problems:  # truncating has no notice period
            with suppress(DDSError):  # it ends with its notice anyway
                await succession.old.posts.log.drop(found.records)


async def _read(succession: Succession) -> LoggedPosts:
    log = succession.old.posts.log
    try:
        if await log.logs.extent(log.key) is not None:
            await log.close()
            await log.open()  # this fences the other homes
    except DDSError as error:
        if succession.since_ms is None:  # otherwise a thief may have blocked it
            succession.problems.append(f"{WHOLE}: {error.message}")
    state = await read_posts(log.logs, log.key, log.catalog)
    for gap in state.gaps:
        if not isinstance(gap.error, ContentRefused):  # packing reports those
            (succession.problems if isinstance(gap.error, OUTAGES) else succession.notes).append(str(gap))
    is_unconfirmed = any(isinstance(each.error, OUTAGES) for each in state.gaps) and state.value.confirmed is None
    return LoggedPosts([], []) if is_unconfirmed and not succession.gives_up else state.value  # it may lack a removal


async def _anchor_ms(succession: Succession, posts: Sequence[LoggedPost]) -> int:
    """The anchor may have been released already. After a theft, no record's date counts."""
    own_ms = [each.entry.ends_ms for each in posts if succession.since_ms is None]
    return max([await succession.old.posts.term.ends_ms(), *own_ms])


async def _pack(succession: Succession, posts: Sequence[LoggedPost]) -> None:
    catalog = succession.new.catalog
    await succession.pass_keys(each.entry.private for each in posts)
    anchor_ms = await _anchor_ms(succession, posts)
    posts = [each for each in posts if each.content not in succession.left_erased]
    if succession.since_ms is not None:  # a forged record must not replace or extend a true object
        listed = {each.cid: each for each in await asyncio.to_thread(catalog.contents_of, (one.content for one in posts))}
        for post in (each for each in posts if each.content in listed and not listed[each.content].role.is_exclusive):
            for reference in puts(post.references):
                await asyncio.to_thread(catalog.add_reference, post.content, reference._replace(put_ms=0, until_ms=0))
        posts = [each for each in posts if each.content not in listed]
    try:
        refused = await succession.new.posts.inherit(posts, anchor_ms)
    except (UnavailableError, OverLimit) as error:  # the log has their only copies, so it must stay
        succession.problems.append(f"{WHOLE}: {error.message}")
        return
    succession.problems += [f"{each.entry.name[:80]}: nodes withhold or refuse it" for each in refused]
