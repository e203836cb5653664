"""Released calls for putting small objects into the log."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import BinaryIO, cast

from dds.client.discovery.network import Network
from dds.client.payment.offers import Confirm, accept
from dds.client.payment.put_payment import PutPayment
from dds.client.replicated.log.logs import Logs
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.stores.catalog.schedule import SyncScheduler
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.stores.posts.post_log import AnchorTerm, PostLog
from dds.client.stores.posts.posting import Posting, _as_post
from dds.client.stores.posts.posts import Posts
from dds.client.stores.posts.routing import PostRouting
from dds.client.write.class_choice import Choice, Explanation
from dds.client.write.put_source import KeptSource
from dds.client.write.storing import Storing, limited
from dds.primitives.errors import InputError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private

PutPost = Callable[[Path | KeptSource, PutOptions, PutPayment, Confirm, Private | None], Awaitable[PutResult | None]]
ExplainPost = Callable[[Path, PutOptions, PutPayment, Explanation], Awaitable[Explanation]]


def _scheduler(changed: Callable[[], object]) -> SyncScheduler:
    return cast("SyncScheduler", SimpleNamespace(changed=changed))


def new_posts(
    self: Posts,
    network: Network,
    catalog: Catalog,
    logs: Logs,
    sync: CatalogSync,
    storing: Storing,
    changed: Callable[[], object],
) -> None:
    Posts.__init__(self, network, catalog, logs, sync, storing)
    _posting(self, changed)


def _posting(posts: Posts, changed: Callable[[], object] = lambda: None) -> Posting:
    """Return `posts.posting`. Without `changed`, a new anchor waits for the catalog's next synchronization."""
    if "posting" not in vars(posts):
        vars(posts)["posting"] = Posting(posts._network, posts._catalog, posts, posts._storing, _scheduler(changed))
    return cast("Posting", vars(posts)["posting"])


def new_posting(
    self: Posting,
    network: Network,
    catalog: Catalog,
    posts: PostLog,
    pack: Callable[[], Awaitable[int]],
    paid: Callable[[], object],
) -> None:
    parts = cast("Posts", SimpleNamespace(log=posts, term=AnchorTerm(network, posts.key), pack=pack))
    Posting.__init__(self, network, catalog, parts, posts.logs._storing, _scheduler(paid))


put_post, explain_post = Posting._post, Posting._explain_post


async def anchor_ends_ms(self: Posting) -> int:
    return await self._term.ends_ms()


def forget_term(self: Posting) -> None:
    self._term.forget()


async def putting(self: PostRouting, options: PutOptions) -> PutPost | None:
    may_use, may_pay = await self.may_post(options)
    return partial(_posting(self._posts())._post, may_pay=may_pay) if may_use else None


async def explaining(self: PostRouting, options: PutOptions) -> ExplainPost | None:
    may_use, may_pay = await self.may_post(options)
    return partial(_posting(self._posts())._explain_post, may_pay=may_pay) if may_use else None


async def put(
    self: Storing,
    source: Path | BinaryIO,
    options: PutOptions,
    progress: Callable[[Progress], None],
    total_bytes: int | None,
    confirm: Confirm,
    salt: bytes,
    post: PutPost | None = None,
) -> PutResult:
    async def attempt(source: Path | BinaryIO, choice: Choice) -> PutResult:
        async with self.prepared(source, choice, salt, progress) as prepared:
            result, asking = None, choice.warning(confirm)
            if post is not None and choice.is_default and (desk := self.payment(prepared.options, asking)) is not None:
                small, prepared.source = await _as_post(prepared.source, prepared.options)
                if small is not None:
                    with limited(asking) as limiting:
                        result = await post(small, prepared.options, desk, limiting, prepared.private_note)
            result = result or await self.store(prepared.source, prepared.options, progress, total_bytes, asking)
        return await self.finish(prepared, result)

    return await self.with_class(source, options, attempt)


async def explain(self: Storing, source: Path | BinaryIO, options: PutOptions, post: ExplainPost | None = None) -> Explanation:
    choice = await self.choose(source, options)
    found, desk = await self.explain_choice(source, choice), self.payment(choice.options, accept)
    if post is None or desk is None or found.offer is None or not isinstance(source, Path) or not choice.is_default:
        return found
    try:
        return await post(source, choice.options, desk, found)
    except InputError as error:  # the price is above the limit, or the account has too little
        return replace(found, no_offer=error.message)
