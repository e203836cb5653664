"""Decides whether an operation of the client involves the log of posts, and does the log's part of it.

Most operations do not, which the home's records show. So the rest of this package is loaded only when it is needed.
Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from msgspec.structs import replace as replace_fields

from dds.client.stores.posts.choice import ABANDONED, cut_short, may_share, noted_anchor, wants_anchor
from dds.primitives.errors import DDSError, NotFoundError
from dds.storage.homes.catalog_mode import catalog_mode
from dds.wire.log import LOGGED_CLASS

if TYPE_CHECKING:
    from dds.client.discovery.network import Network
    from dds.client.maintenance.repair.results import RepairResult
    from dds.client.objects.renewal import RenewalOffer, RenewalResult, Renewed
    from dds.client.results import ContentStat, PutOptions, PutResult
    from dds.client.stores.posts.post_packs import TopUp
    from dds.client.stores.posts.posts import Posts
    from dds.primitives.cid import CID
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.homes.home import Home


class PostRouting:
    def __init__(self, network: Network, catalog: Catalog, home: Home, posts: Callable[[], Posts]) -> None:
        self._network, self._catalog, self._home, self._posts = network, catalog, home, posts

    async def may_post(self, options: PutOptions) -> tuple[bool, bool]:
        """Whether the put may use the log, and whether it may pay for the anchor."""
        catalog, network = self._catalog, self._network
        if not may_share(options) or network.configured_ledger() is None:
            return False, False

        def read_home() -> tuple[bool, bool]:
            return wants_anchor(catalog, self._home, options, network.now_ms()), noted_anchor(catalog) is not None

        may_pay, is_noted = await asyncio.to_thread(read_home)
        return may_pay or is_noted, may_pay

    async def logged(self, contents: Sequence[CID] | None = None) -> set[CID]:
        """Return the objects that are only in the log: all, or those among `contents`."""
        logged = {row.cid for row in await asyncio.to_thread(self._catalog.posts.unpacked)}
        return logged if contents is None else logged.intersection(contents)

    async def involves(self, contents: Sequence[CID]) -> bool:
        """Whether any of the objects is the log's anchor, or has a record in the log."""
        catalog = self._catalog
        return await asyncio.to_thread(lambda: noted_anchor(catalog) in contents or any(map(catalog.posts.get, contents)))

    async def with_anchor(self, contents: Sequence[CID]) -> list[CID]:
        """Replace the objects that are in the log by its anchor, whose new holders copy them."""
        if not (logged := await self.logged(contents)):
            return [*contents]
        anchor = await self._posts().anchor()
        return list(dict.fromkeys(anchor if each in logged else each for each in contents))

    async def repair(self, result: RepairResult) -> RepairResult:
        """Repair the log if its anchor is in `result`, and add any problem to that row."""
        anchor = await asyncio.to_thread(noted_anchor, self._catalog)
        if self._catalog.refusal or all(row.content != anchor for row in result.contents):
            return result
        try:
            problem, hint = await self._posts().repair(), "try again when they are online, or have been replaced"
        except DDSError as error:
            problem, hint = error.message, error.hint or "try again later"
        rows = [
            replace(row, state="waiting", problem=problem, hint=hint)
            if problem and not row.problem and row.content == anchor
            else row
            for row in result.contents
        ]
        return replace(result, contents=rows)

    async def with_term(self, found: ContentStat) -> ContentStat:
        """Give a post of this home its date, also if its bytes are in segments for a shorter term."""
        from dds.client.objects.term import paid_until

        post = await asyncio.to_thread(self._catalog.posts.get, found.content)
        if post and (found.class_name == LOGGED_CLASS or (found.paid_until_ms or 0) < post.ends_ms):
            with suppress(DDSError):  # then it has the term that its put promised
                if (ends_ms := await self._posts().term.ends_ms()) > self._network.now_ms():
                    return paid_until(found, post.end_ms(ends_ms, self._network.now_ms()))
        return found

    async def refresh(self) -> list[str]:
        """Learn what other homes have done with the log. Returns notes for the user."""
        is_synced = catalog_mode(self._home).is_on
        if self._catalog.refusal or self._network.configured_ledger() is None:
            return []
        try:
            if is_synced or await asyncio.to_thread(noted_anchor, self._catalog) is not None:
                return await self._posts().refresh(is_synced=is_synced)
        except DDSError as error:
            return [f"small objects from other homes may be missing: {error.message}"]
        return []

    async def forget_abandoned(self) -> list[str]:
        """See `Posts.forget_abandoned`."""
        return await self._posts().forget_abandoned() if await self.logged() else []

    async def pack(self, contents: Sequence[CID] | None = None, top_up: TopUp = lambda amount, term_ms: False) -> int:
        """See `ClientSession.pack`. Returns the cost in base units."""
        due = await self.logged() | await asyncio.to_thread(cut_short, self._catalog)
        if due if contents is None else due.intersection(contents):
            return await self._posts().pack(only_store=True, top_up=top_up)
        return 0

    async def keep_date(self, result: PutResult) -> PutResult:
        """After a put in segments: if the same bytes are a post with a later date, pay for them until then."""
        try:
            if result.content in await asyncio.to_thread(cut_short, self._catalog):
                await self._posts().pack(only_store=True)
                end = await asyncio.to_thread(self._catalog.terms.end, result.content)
                if end is not None and result.payment is not None:
                    return replace(result, payment=replace_fields(result.payment, until_ms=end.ends_ms))
        except DDSError as error:
            note = f"it was put before for a longer term, which 'dds compact' restores: {error.message}"
            return replace(result, notes=[*result.notes, note])
        return result

    async def to_renew(self, contents: Sequence[CID]) -> list[CID]:
        """Add the posts in the log if its anchor is among `contents`: packing would leave the anchor's new term behind."""
        if await asyncio.to_thread(noted_anchor, self._catalog) not in contents:
            return [*contents]
        await self.refresh()
        return list(dict.fromkeys([*contents, *sorted(await self.logged())]))

    async def after_revival(
        self, result: RenewalResult, renew: Callable[[Sequence[CID], str], Awaitable[RenewalResult]]
    ) -> RenewalResult:
        """Posts come back with their anchor, and are reported with its date. Pack them, and `renew` them up to that."""
        logged = await self.logged()
        if not (revived := {row.content: row for row in result.contents if row.content in logged and row.after_ms}):
            if await asyncio.to_thread(noted_anchor, self._catalog) in {row.content for row in result.contents}:
                await self._posts().pack_removed()
            return result
        await self.pack()
        ends = await asyncio.to_thread(self._catalog.terms.ends, list(revived))
        missing_ms = {cid: gap for cid, end in ends.items() if (gap := (revived[cid].after_ms or 0) - end.ends_ms) > 0}
        if not missing_ms:
            return result
        more = await renew(list(missing_ms), f"{-(-max(missing_ms.values()) // 1000)}s")
        rows = {row.content: row for row in [*result.contents, *more.contents]}
        rent, fee, reserve = result.rent + more.rent, result.fee + more.fee, result.reserve + more.reserve
        return replace(result, contents=list(rows.values()), rent=rent, fee=fee, reserve=reserve)

    async def pack_to_compact(
        self, top_up: TopUp = lambda amount, term_ms: False, on_paid: Callable[[int], None] = lambda cost: None
    ) -> int:
        """Pack the log, and return the number of objects packed. `on_paid` is given the cost."""
        logged = await self.logged()
        with suppress(NotFoundError):  # the log has expired
            on_paid(await self.pack(top_up=top_up))
        return await asyncio.to_thread(lambda: sum(self._catalog.content(each) is not None for each in logged))

    async def pack_to_renew(
        self,
        contents: Sequence[CID],
        refresh_catalog: Callable[[], Awaitable[object]],
        confirm: Callable[[RenewalOffer], bool] = lambda offer: False,
    ) -> list[Renewed]:
        """Pack the posts among `contents`, and return failure rows for those that stay in the log or have vanished from it, so
        that the others can still be renewed. Raises if packing fails and there are no others. `confirm` is asked if
        packing costs more than the posts' quotes.
        """
        from dds.client.objects.renewal import RenewalOffer, Renewed

        def top_up(amount: int, term_ms: int) -> bool:
            posts = [Renewed(row.cid, row.name, row.ends_ms, row.ends_ms) for row in rows]
            return confirm(RenewalOffer(posts, term_ms, rent=amount, fee=0, reserve=0, balance=amount))

        wanted = set(contents)
        rows = [row for row in await asyncio.to_thread(self._catalog.posts.unpacked) if row.cid in wanted]
        await refresh_catalog()
        problem, hint, failure = ABANDONED, None, None
        try:
            await self.pack(contents, top_up)
        except DDSError as error:
            problem, hint, failure = error.message, error.hint, error
        rows = await asyncio.to_thread(lambda: [row for row in rows if self._catalog.content(row.cid) is None])
        if failure is not None and len(rows) == len(wanted):
            raise failure
        staying = set() if failure else await self.logged()
        stuck = ("its record in the log is missing, or its holders refuse it", "run: dds repair posts.log")
        return [Renewed(row.cid, row.name, None, None, *(stuck if row.cid in staying else (problem, hint))) for row in rows]
