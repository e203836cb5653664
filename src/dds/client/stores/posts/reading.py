"""The one reader of a log of posts, for any key. It fences no writer.

Posts have no restore points of their own: packing moves them to the catalog. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.logs import Logs
from dds.client.replicated.log.replay import Logged, Salvage
from dds.client.stores.posts.post_log import LoggedPost, posts_in
from dds.client.stores.state import Gap, State
from dds.primitives.errors import (
    ContentRefused,
    DDSError,
    FormatError,
    LogIncomplete,
    NotEnoughNodes,
    NotFoundError,
    RemoteError,
)
from dds.primitives.text import counted
from dds.storage.client_state.catalog import Catalog
from dds.wire.posts import open_note

WHOLE: Final = "the log of small objects"


@dataclass(frozen=True, slots=True)
class LoggedPosts:
    posts: list[LoggedPost]  # those that were not removed, each once; a withheld one has no `post`
    records: list[Logged]
    confirmed: Salvage | None = None  # None: no quorum has shown the log, so a missing post proves nothing


async def read_posts(
    logs: Logs, key: LogKey, catalog: Catalog | None = None, *, with_unconfirmed: bool = True, or_claimed: bool = False
) -> State[LoggedPosts]:
    """`logs` may be those of another identity. `with_unconfirmed`: if the log has expired, or if the ledger or too many
    holders do not answer, take what any holder shows. `or_claimed`: also if the ledger has forgotten the log.
    `catalog`: see `posts_in`.
    """
    gaps = list[Gap]()
    doubts = list[Gap]()
    found = None
    records = list[Logged]()
    try:
        found = await logs.read_what_is_left(key)
        if found is not None:
            records = found.records
            gaps += _missing(found)
        elif with_unconfirmed:
            records = await (logs.glimpse_claimed if or_claimed else logs.glimpse_lapsed)(key)
    except DDSError as error:
        if with_unconfirmed and isinstance(error, NotEnoughNodes | RemoteError):
            with suppress(DDSError):
                records = await logs.glimpse(key)
        (doubts if records else gaps).append(Gap(WHOLE, error))
    try:
        posts = posts_in(key, records, catalog)
    except FormatError as error:
        gaps.append(Gap(f"a record in {WHOLE}", error))
        posts = posts_in(key, _readable(key, records), catalog)
    gaps += [Gap(each.entry.name, ContentRefused("its holders withhold it")) for each in posts if each.post is None]
    needs = {await asyncio.to_thread(lambda: key.anchor.content): WHOLE} if posts else {}
    return State(LoggedPosts(posts, records, found), needs, gaps, doubts)


def _missing(found: Salvage) -> list[Gap]:
    if not found.gaps:
        return []
    lacks = f"it lacks {counted(sum(map(len, found.gaps)), 'record')}"
    if found.silent:
        return [Gap(WHOLE, LogIncomplete(f"{lacks}, and {found.silent} of its holders do not answer"))]
    return [Gap(WHOLE, NotFoundError(lacks))]


def _readable(key: LogKey, records: Sequence[Logged]) -> list[Logged]:
    readable = []
    for record in records:
        with suppress(FormatError):
            open_note(key.signer.seed, record.data)
            readable.append(record)
    return readable
