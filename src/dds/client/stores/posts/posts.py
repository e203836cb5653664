"""The posts of a session that are still in the log: `client.posts`. Lists, removes and packs them; posting.py puts them.

Packing stores the posts in one segment, publishes them together (write/pack_publishing.py), uploads the catalog, and only
then truncates the log. Any step can be killed and repeated, by any home of the identity. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace as replace_fields

from dds.client.discovery.network import Network
from dds.client.objects.expiry import RECOVER
from dds.client.objects.paid import paid_ends
from dds.client.objects.planner import Which, every
from dds.client.objects.removal import RemovalPlan
from dds.client.objects.segment_lock import only_packing
from dds.client.replicated.log.holders import count_denials
from dds.client.replicated.log.logs import Logs
from dds.client.replicated.log.replay import Logged
from dds.client.replicated.log.writer import Log
from dds.client.stores.catalog.sync import CatalogSync, report
from dds.client.stores.posts.choice import ABANDONED, noted_anchor
from dds.client.stores.posts.listing import notes_of_posts
from dds.client.stores.posts.post_log import AnchorTerm, LoggedPost, PostLog, last_puts, posts_in, removal_id, removed_ids
from dds.client.stores.posts.post_packs import PostPacks, TopUp
from dds.client.stores.posts.reading import read_posts
from dds.client.write.earlier_copy import refer_to
from dds.client.write.named_versions import note_version
from dds.ledger_client.spending import separately, spending_limit
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    ContentRefused,
    DDSError,
    FormatError,
    InputError,
    LogFull,
    LogIncomplete,
    NotFoundError,
    UnavailableError,
)
from dds.primitives.money import AMOUNT_MAX, format_tokens
from dds.protocol.lookup import Presence
from dds.protocol.references import ROUNDING_MS
from dds.runtime.logs import TOLD
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.daemon_records import Private
from dds.storage.client_state.post_index import PostRow

if TYPE_CHECKING:
    from dds.client.write.storing import Storing

LOCK_WAIT_S: Final = 600.0  # for another process that packs a full log
REPLAY_EVERY_MS: Final = 600_000  # even the only writer reads the log again, to notice records that holders have lost
NAMES_SHOWN_MAX: Final = 5
REMOVAL_TERM: Final = "1d"
GAP_HINT: Final = "try again when all nodes are online; if it stays missing, give it up with: dds repair posts.log"

RemoveStored = Callable[[Sequence[CID], Callable[[RemovalPlan], bool]], Awaitable[RemovalPlan]]

told = logging.getLogger(TOLD)


class Posts:
    def __init__(self, network: Network, catalog: Catalog, logs: Logs, sync: CatalogSync, storing: Storing) -> None:
        self._network, self._catalog, self._storing, self._sync = network, catalog, storing, sync
        self._packs = PostPacks(network, catalog, storing)
        self.log = PostLog(logs, catalog)
        self.term = AnchorTerm(network, self.log.key)
        self._asking = asyncio.Lock()
        self._replayed: tuple[Log | None, int] = None, 0  # the writer under which the whole log was last read, and when

    async def anchor(self) -> CID:
        return await asyncio.to_thread(lambda: self.log.key.anchor.content)

    async def refresh(self, *, is_synced: bool) -> list[str]:
        """Learn which posts other homes have put, removed and packed. `is_synced`: the catalog on the network is read
        afterwards. Returns notes for the user.

        Raises:
            As `Logs.salvage`.
        """
        if await self._is_current():
            return []
        held, known = self.log.held, await asyncio.to_thread(self._catalog.posts.unpacked)
        state = await read_posts(self.log.logs, self.log.key, self._catalog, with_unconfirmed=is_synced)
        for gap in state.unreadable:
            if isinstance(gap.error, FormatError):  # the posts that seem to be missing would be forgotten
                raise gap.error
        if (found := state.value.confirmed) is None:
            # List the visible posts and forget none: a read with a quorum corrects this, and an expired log can be revived.
            listed = {row.cid for row in known}
            if seen := [each for each in state.value.posts if each.content not in listed]:
                await asyncio.to_thread(self._record, 0, 0, seen, is_synced=True)
            for gap in state.gaps:
                if not isinstance(gap.error, ContentRefused):
                    raise gap.error
        if found is None or not found.end:
            return []  # never written, or expired: the home keeps listing the posts that it knows
        await asyncio.to_thread(self._record, found.start, found.end, state.value.posts, is_synced, known, found.gaps)
        self._replayed = None if found.gaps else held, self._network.now_ms()
        return [f"{_missing(found.gaps, known)}; {GAP_HINT}"] if found.gaps else []

    def forget_replay(self) -> None:
        """Make the next refresh read the log: only that merges the records of one post exactly."""
        self._replayed = None, 0

    async def _is_current(self) -> bool:
        """Whether only this session has written to the log since it has read it."""
        held, read_ms = self._replayed
        if held is not None and held.is_open and abs(self._network.now_ms() - read_ms) < REPLAY_EVERY_MS:
            with suppress(DDSError):
                await held.check()
                return True
        return False

    async def is_removed(self, content: CID) -> bool:
        """Whether the log certainly keeps it under no name. Raises as `refresh`."""
        async with self._asking:  # a removal of many posts reads the log once
            if not await self._is_current():
                await self.log.open()
                await self.refresh(is_synced=await self._sync.is_on())
                if not await self._is_current():
                    return False
        return not self.log.appended.get(content) and await asyncio.to_thread(self._catalog.posts.get, content) is None

    async def purge(self) -> None:
        """Pack the log if it has the bytes of a removed post.

        Raises:
            UnavailableError: it still has them. As `pack`.
        """

        async def has_removed() -> bool:
            found = await self.log.logs.read_what_is_left(self.log.key)
            records = [] if found is None else found.records
            posts = {each.post.content for each in records if each.post is not None}
            return bool(posts - {each.content for each in self.log.posts_in(records)})

        if await has_removed():
            await self.pack()
            if await has_removed():
                raise UnavailableError("the log of small objects could not be emptied", hint="run: dds repair posts.log")

    async def repair(self) -> str | None:
        """Give up the records that no holder has, and pack the others. Returns the problem if they may yet come back.

        Raises:
            As `pack`.
        """
        state = await read_posts(self.log.logs, self.log.key, with_unconfirmed=False)
        if (found := state.value.confirmed) is None:
            state.certain()
        if found is None or not found.gaps:
            return None
        if found.silent:
            known = await asyncio.to_thread(self._catalog.posts.unpacked)
            return f"{_missing(found.gaps, known)}, and {found.silent} of its holders do not answer"
        await self.pack(gives_up=lambda gap, silent: not silent)
        return None

    async def forget_abandoned(self) -> list[str]:
        """Forget the posts of a removed log; call this after reading the catalog on the network. The home that removed the
        anchor packed the log first, so a post that the catalog lacks was removed too, or never acknowledged. Returns notes for
        the user.
        """
        catalog, now_ms = self._catalog, self._network.now_ms()
        await asyncio.to_thread(self._forget_removed)
        rows = [row for row in await asyncio.to_thread(catalog.posts.unpacked) if row.ends_ms > now_ms]
        if not rows or await asyncio.to_thread(noted_anchor, catalog) is not None:
            return []
        if (await self.log.logs.look_up(self.log.key)).presence is not Presence.ABSENT:
            return []
        await asyncio.to_thread(catalog.posts.replace, 0, (), rows)
        return [f"{row.name} is no longer listed: {ABANDONED}" for row in rows]

    def _forget_removed(self) -> None:
        """Apply the removals that another home could record only in the catalog."""
        rows = self._catalog.posts.unpacked()
        removed = removed_ids(self._catalog, [removal_id(row.cid, row.put_ms, name) for row in rows for name in _names(row)])
        for row in rows if removed else ():
            if not (left := [each for each in row.references if removal_id(row.cid, row.put_ms, each.name) not in removed]):
                self._forget(row.cid)
            elif len(left) < len(row.references):
                self._catalog.posts.restate(row.stating(left))

    async def pack_removed(self) -> None:
        """After a revival, holders serve the posts that were removed while the log had expired. Packing ends that. If it fails,
        the daily check repeats it.
        """
        try:
            found = await self.log.logs.read_what_is_left(self.log.key)
            if found is None or not (logged := posts_in(self.log.key, found.records)):
                return
            if await self._sync.is_on():
                await self._sync.pull()
            if len(self.log.posts_in(found.records)) < len(logged):
                await self.pack(only_store=True)
        except DDSError as error:
            logging.getLogger(__name__).info("the log of posts was not checked for removed posts: %s", error.message)

    def _record(
        self,
        start: int,
        end: int,
        posts: Sequence[LoggedPost],
        is_synced: bool,
        known: Sequence[PostRow] = (),
        gaps: Sequence[range] = (),
    ) -> None:
        """Record the log's posts in the home. `known` were listed before the log was read: those that it lacks are forgotten,
        even beyond its `end`, unless they lie in its `gaps`.
        """
        catalog, now_ms = self._catalog, self._network.now_ms()
        missing = _rows_in(gaps, catalog.posts.unpacked()) if gaps else []
        for row in [] if is_synced else catalog.posts.unpacked():
            if row.position < start and row.ends_ms > now_ms:  # another home has packed it, and nothing else would tell us
                note = ContentNote.of_post(row)
                catalog.posts.note_packed_elsewhere(row.cid)
                catalog.add_content(note, TierNote(row.k, row.m))
        self.note_privates(posts)

        def write() -> None:
            seen = {(row.cid, row.put_ms) for row in catalog.posts.unpacked()}
            catalog.posts.replace(end, [*missing, *(each.row for each in posts)], known)
            self._note_versions([each for each in posts if (each.content, each.entry.put_ms) not in seen])

        catalog.database.batch("recording posts", write)

    def _note_versions(self, posts: Sequence[LoggedPost]) -> None:
        versions = ((entry, each.content) for each in posts for entry in each.versions)
        for entry, content in sorted(versions, key=lambda each: each[0].put_ms):
            note_version(self._catalog, content, entry.history, entry.name, entry.put_ms, is_last=False)

    def note_privates(self, posts: Sequence[LoggedPost]) -> None:
        catalog = self._catalog
        for each in posts:
            if each.entry.private is not None and catalog.care.private(content := each.content) is None:
                catalog.care.note_private(content, Private(*each.entry.private))
                for name in (*(one.name for one in each.references), cid_text(content)):
                    catalog.care.guard(name)

    async def remove(
        self,
        contents: Sequence[CID],
        confirm: Callable[[RemovalPlan], bool],
        remove_stored: RemoveStored,
        which: Which = every,
        *,
        is_undoable: bool = False,
        must_be_undoable: bool = False,
    ) -> RemovalPlan:
        """See `ClientSession.remove`. Removing the anchor first packs the remaining posts."""
        if await self.anchor() not in contents:
            return await self._remove(
                contents, confirm, remove_stored, which, is_undoable=is_undoable, must_be_undoable=must_be_undoable
            )
        if (found := await self.log.logs.salvage(self.log.key)) is not None and found.gaps and found.silent:
            raise LogIncomplete(_missing(found.gaps, []), hint=GAP_HINT)
        with suppress(NotFoundError):  # it has expired
            await self.pack()
        try:
            plan = await self._remove(contents, confirm, remove_stored, which)
        finally:
            self.term.forget()
        with suppress(NotFoundError):
            await self.pack()  # posts put during the prompt; holders keep the log until the epoch ends
        return plan

    async def _remove(
        self,
        contents: Sequence[CID],
        confirm: Callable[[RemovalPlan], bool],
        remove_stored: RemoveStored,
        which: Which = every,
        *,
        is_undoable: bool = False,
        must_be_undoable: bool = False,
    ) -> RemovalPlan:
        def find_posts() -> tuple[list[PostRow], set[CID]]:
            rows = [row for content in dict.fromkeys(contents) if (row := self._catalog.posts.get(content))]
            return rows, {row.cid for row in rows if self._catalog.content(row.cid) is None}

        rows, unpacked = await asyncio.to_thread(find_posts)
        going = {row.cid: [each.name for each in row.references if which(row.cid, each)] for row in rows}
        rows = [row for row in rows if going[row.cid]]
        staying = {row.cid: left for row in rows if (left := [each for each in row.references if not which(row.cid, each)])}
        logged = notes_of_posts(row for row in rows if row.cid in unpacked)

        def with_logged(plan: RemovalPlan) -> RemovalPlan:
            return replace(plan, contents=[*logged, *plan.contents], staying={**staying, **plan.staying})

        plan = RemovalPlan([], 0, 0, 0, 0, None, [], [])
        if stored := [content for content in contents if content not in unpacked]:
            plan = await remove_stored(stored, lambda plan: confirm(with_logged(plan)))
        elif not confirm(with_logged(plan)):
            raise InputError("nothing was removed", hint="pass --yes to confirm")
        if rows and await self.anchor() not in contents:
            await self._revive_for_removal()
        if staying:
            await self._withdraw_names({content: going[content] for content in staying})
        gone = [row for row in rows if row.cid not in staying]
        if is_undoable and (only_logged := unpacked.intersection(row.cid for row in gone)):
            await self._store_for_undo(only_logged, is_required=must_be_undoable)
        if gone:
            await self._withdraw(gone)

        def is_packed(content: CID) -> bool:
            note = self._catalog.content(content)
            return note is not None and any(which(content, each) for each in note.references)

        if packed := await asyncio.to_thread(lambda: [row.cid for row in rows if is_packed(row.cid)]):
            await remove_stored(packed, lambda plan: True)  # also those that another process has packed meanwhile
        return with_logged(plan)

    async def _revive_for_removal(self) -> None:
        """An expired log takes no record of a removal, and gives no post that could be stored for a restore."""
        try:
            with separately(), unattended(self._catalog.path, "recording a removal"), spending_limit(AMOUNT_MAX) as limit:
                is_revived = await self.log.logs.revive(self.log.key, REMOVAL_TERM)
        except DDSError:  # the catalog records the removal instead
            return
        if is_revived:
            await self.log.close()
            told.warning("reviving the expired log to record the removal cost %s", format_tokens(limit.reported.total()))

    async def _store_for_undo(self, contents: Collection[CID], *, is_required: bool) -> None:
        """A log has no notice period, so its posts first get the segment that their quotes cover, apart from the others."""
        try:
            async with only_packing(self._catalog, LOCK_WAIT_S):
                posts = [each for each in self.log.posts_in((await self.log.salvage()).records) if each.content in contents]
                await self._packs.store(await self._still_to_store(posts), lambda amount, term_ms: False)
                await asyncio.to_thread(self._catalog.keep_post_times, contents)
        except DDSError as error:
            if is_required and not isinstance(error, NotFoundError):  # an expired log has nothing left to lose
                error.hint = (
                    "small objects stay until their removal can be undone: try again later, or remove them with --erase"
                )
                raise
            told.warning("the removal of small objects from the log cannot be undone: %s", error.message)

    async def _withdraw_names(self, going: Mapping[CID, Sequence[str]]) -> None:
        """Remove these names of posts that have others. Raises as `_withdraw`."""
        try:
            async with only_packing(self._catalog, LOCK_WAIT_S):
                await self._append_removals(going)
        except NotFoundError:  # the log has expired
            await self._record_in_catalog(going)
        except LogFull:
            await self.pack()
        if await self._sync.is_on():
            await self._sync.pull()  # if another home has packed them, the caller removes the names from the catalog
        for content, names in going.items():
            row = await asyncio.to_thread(self._catalog.posts.get, content)
            if row is not None and (left := [each for each in row.references if each.name not in names]):
                await asyncio.to_thread(self._catalog.posts.restate, row.stating(left))

    async def _append_removals(self, going: Mapping[CID, Sequence[str]]) -> None:
        found = await self.log.salvage()
        posts = [each for each in self.log.posts_in(found.records) if each.content in going]
        if (found.gaps and len(posts) < len(going)) or not all(each.post for each in posts):
            hint = "try again when all nodes are online, or remove all its names by its ContentID"
            raise UnavailableError("the name cannot be removed while no holder of the log gives its post", hint=hint)
        for post in posts:
            left = post.without(going[post.content])  # repeated, so that its last record is a put: see `last_puts`
            entry, body = (left.entry, left.post) if left else (None, None)
            await self.log.append(post.content, entry, body, removed=going[post.content])

    async def _withdraw(self, rows: Sequence[PostRow]) -> None:
        """Mark posts as removed, so that they are not packed. Holders serve them until the log is next packed or has no other
        posts.

        Raises:
            As `Log.append`, or `pack` if the log is full.
        """
        positions = {row.position for row in rows}

        def is_removed(gap: range, _silent: int) -> bool:
            return positions.issuperset(gap)

        try:
            async with only_packing(self._catalog, LOCK_WAIT_S):
                await gather_all([self.log.append(row.cid, removed=_names(row)) for row in rows])
        except NotFoundError:  # the log has expired
            await self._record_in_catalog({row.cid: _names(row) for row in rows})
        except LogFull:
            await self.pack(without={row.cid for row in rows}, gives_up=is_removed)
        for row in rows:
            await asyncio.to_thread(self._forget, row.cid)
        if not await asyncio.to_thread(self._catalog.posts.unpacked, 1):  # otherwise nothing would ever empty it
            with suppress(DDSError):  # they count as removed even if this fails
                found = await self.log.salvage()
                if not (self.log.posts_in(found.records) or last_puts(self.log.key, found.records)):
                    await self.log.drop(found.records, [gap for gap in found.gaps if is_removed(gap, found.silent)])

    async def _record_in_catalog(self, going: Mapping[CID, Sequence[str]]) -> None:
        """Keep these names removed if their expired log is revived, or its holders get a new one."""
        catalog = self._catalog

        def record() -> None:
            for row in filter(None, map(catalog.posts.get, going)):
                catalog.wanted.note_removed(removal_id(row.cid, row.put_ms, name) for name in going[row.cid])

        await asyncio.to_thread(catalog.database.batch, "recording a removal", record)
        if await self._sync.is_on():
            with suppress(DDSError):  # it stays pending
                report(await self._sync.sync())

    def _forget(self, content: CID) -> None:
        self._catalog.posts.forget(content)
        if self._catalog.content(content) is None:
            self._catalog.forget_content(content)

    async def pack(
        self,
        *,
        without: Collection[CID] = (),
        only_store: bool = False,
        gives_up: Callable[[range, int], bool] = lambda gap, silent: False,
        top_up: TopUp = lambda amount, term_ms: False,
    ) -> int:
        """Move all posts into a segment, and empty the log. Returns the cost in base units. With `only_store`, a failure to
        empty the log is only reported. Emptying stops at a gap, unless `gives_up(gap, unreachable_holders)` is true.

        Raises:
            OverLimit: the posts' quotes no longer pay for their dates, and `top_up` declined. They stay in the log.
            NotFoundError: the anchor has expired. As `Logs.open`, `put` and `CatalogSync.sync`.
        """
        async with only_packing(self._catalog, LOCK_WAIT_S):
            known = await asyncio.to_thread(self._catalog.posts.unpacked)
            try:
                found, is_synced = await self.log.salvage(), await self._sync.is_on()
                begun_end = await self.log.packing_end()
            except NotFoundError:
                hint = f"'dds renew --all' may still revive it, and 'dds rm' forgets them; {RECOVER}"
                raise NotFoundError("the log of small objects has expired", hint=hint) from None
            if is_synced:
                await self._sync.pull(is_patient=True)  # another home may have been interrupted before it emptied the log
            records, given_up = found.records, [gap for gap in found.gaps if gives_up(gap, found.silent)]
            gaps = [gap for gap in found.gaps if gap not in given_up]
            posts = await asyncio.to_thread(self._without, self.log.posts_in(records), without)
            if records:
                await asyncio.to_thread(self._record, found.start, records[-1].position + 1, posts, is_synced, (), found.gaps)
            spent, refused = await self._store_all(posts, begun_end, top_up)
            await asyncio.to_thread(self._pass_mark_on, [each.content for each in posts])
            await asyncio.to_thread(self._keep_order, posts)
            kept = await self._drop_denylisted(refused, must_empty=bool(without))
            excused = {*without, *(each.content for each in refused)}
            kept += await asyncio.to_thread(self._unstored, records, [each for each in posts if each not in refused], excused)
            if gaps and without:
                raise LogIncomplete(_missing(gaps, known), hint=GAP_HINT)
            if gaps:
                told.warning("%s; %s", _missing(gaps, known), GAP_HINT)
            try:
                if is_synced:
                    report(await self._sync.sync())
                start = await self.log.drop([each for each in records if not kept or each.position < min(kept)], given_up)
            except DDSError as error:
                if not only_store:
                    raise
                told.warning("the log of small objects was packed, but not emptied: %s", error.message)
            else:
                await asyncio.to_thread(self._record_emptied, start, found.gaps, posts, is_synced, known, without)
        return spent

    async def inherit(self, posts: Sequence[LoggedPost], anchor_ms: int) -> list[LoggedPost]:
        """Store an earlier key's posts, for no longer than their anchor. Returns those that nodes refuse. Raises as `pack`."""
        refused = []
        now_ms = self._network.now_ms()
        dated = []
        for post in posts:
            ends_ms = max(now_ms, min(post.row.end_ms(anchor_ms, now_ms), anchor_ms))
            dated.append(post._replace(entry=replace_fields(post.entry, ends_ms=ends_ms, term=None)))
        by_day = defaultdict[int, list[LoggedPost]](list)
        for post in await self._still_to_store(dated) if dated else ():
            by_day[post.entry.ends_ms // ROUNDING_MS].append(post)
        for some in by_day.values():
            await asyncio.to_thread(self.note_privates, some)
            refused += (await self._packs.store(some, lambda amount, term_ms: False))[1]
        stored = [each for each in dated if each not in refused]
        await asyncio.to_thread(self._catalog.database.batch, "recording versions", lambda: self._note_versions(stored))
        return refused

    def _keep_order(self, posts: Sequence[LoggedPost]) -> None:
        """Packing dates them anew. One without a note must not overtake the versions of its name."""
        histories = self._catalog.histories
        notes = histories.notes(each.content for each in posts)
        self._catalog.keep_post_times(
            each.content for each in posts if not notes[each.content] and histories.recent(each.entry.name)
        )

    def _pass_mark_on(self, posts: Collection[CID]) -> None:
        """`renew --keep` of the log has kept its posts, so it must keep them in their segments too."""
        catalog, anchor = self._catalog, noted_anchor(self._catalog)
        if anchor is not None and (mark := catalog.care.kept([anchor]).get(anchor)):
            packed = {note.cid for note in catalog.contents_of(posts)}
            catalog.care.keep(sorted(packed - catalog.care.kept(packed).keys()), mark.term)

    def _unstored(self, records: Sequence[Logged], posts: Sequence[LoggedPost], excused: Collection[CID]) -> list[int]:
        """The positions of those that packing has missed. Truncating has no notice period, so this does not trust it."""
        live = {cid: each for cid, each in last_puts(self.log.key, records).items() if cid not in excused}
        for post in posts_in(self.log.key, records):
            ids = {removal_id(post.content, post.entry.put_ms, each.name) for each in post.references}
            if removed_ids(self._catalog, ids) == ids:
                live.pop(post.content, None)
        live |= {each.content: (each.position, each.entry.name) for each in posts}
        stored = {note.cid for note in self._catalog.contents_of(live)}
        missed = [each for cid, each in live.items() if cid not in stored]
        for _, name in missed:
            told.warning("%s was not packed, and stays in the log", name)
        return [position for position, _ in missed]

    def _without(self, posts: Sequence[LoggedPost], removed: Collection[CID]) -> list[LoggedPost]:
        """A removed post stays for the names that another home has given it meanwhile."""

        def left(post: LoggedPost) -> LoggedPost | None:
            row = self._catalog.posts.get(post.content)
            return None if row is None else post.without(_names(row))

        return [*filter(None, (left(each) if each.content in removed else each for each in posts))]

    def _record_emptied(
        self,
        start: int,
        gaps: Sequence[range],
        posts: Sequence[LoggedPost],
        is_synced: bool,
        known: Sequence[PostRow],
        removed: Collection[CID],
    ) -> None:
        """Record that the log now begins at `start`. The gaps before that were given up."""
        for row in _rows_in([gap for gap in gaps if gap.stop <= start], self._catalog.posts.unpacked()):
            self._forget(row.cid)
            if row.cid not in removed:
                told.warning("%s (%s) is lost: no holder of the log has it; put it again", row.name, cid_text(row.cid))
        self._record(start, start, [each for each in posts if each.position >= start], is_synced, known, gaps)

    async def _still_to_store(self, posts: Sequence[LoggedPost]) -> list[LoggedPost]:
        """Return the posts that the ledger does not keep until their dates yet, each with its date as of now."""
        catalog, anchor_ms, now_ms = self._catalog, await self.term.ends_ms(), self._network.now_ms()
        paid = await paid_ends(self._network, catalog, [each.content for each in posts])
        unreadable = await asyncio.to_thread(lambda: catalog.care.partials() | catalog.care.unfindable())
        waiting = []
        for post in posts:
            ends_ms = max(post.entry.ends_ms, post.row.end_ms(anchor_ms, now_ms))
            if paid.get(post.content, 0) >= ends_ms and post.content not in unreadable:
                await self._list_as_post(post)
            else:
                waiting.append(post._replace(entry=replace_fields(post.entry, ends_ms=ends_ms)))
        return waiting

    async def _list_as_post(self, post: LoggedPost) -> None:
        """Record a post whose bytes are stored already; a new copy might end earlier."""
        note = await asyncio.to_thread(self._catalog.content, post.content)
        network = self._network
        if (
            note is None
            or note.put_ms < post.entry.put_ms
            or {each.key for each in post.references} - {each.key for each in note.references}
        ):
            await refer_to(network, self._catalog, network.configured_ledger(), post.content, post.references)

    async def _drop_denylisted(self, refused: Sequence[LoggedPost], *, must_empty: bool) -> list[int]:
        """Forget the posts that m + 1 holders of the log have on their denylists. Fewer may be lying, or holders that would
        serve a post may be offline. Returns the positions of the posts that stay.

        Raises:
            UnavailableError: a post stays, and `must_empty` is set.
        """
        kept = []
        for post in refused:
            holders, name = (await self.log.open()).holders, post.entry.name
            if await count_denials(self._network, holders.group.nodes, post.content) >= holders.copies:
                await asyncio.to_thread(self._forget, post.content)
                told.warning(
                    "%s (%s) is no longer stored: its holders have it on their denylists", name, cid_text(post.content)
                )
                continue
            problem = f"{name} cannot be packed, and keeps the log from being emptied: the holders that answer refuse it"
            hint = f"try again when more nodes are online, or give it up: dds rm {cid_text(post.content)}"
            if must_empty:
                raise UnavailableError(problem, hint=hint)
            told.warning("%s; %s", problem, hint)
            kept.append(post.position)
        return kept

    async def _store_all(self, posts: Sequence[LoggedPost], begun_end: int, top_up: TopUp) -> tuple[int, list[LoggedPost]]:
        """Store the posts, and return the cost and those that nodes withhold or refuse. An interrupted packing of the posts
        before `begun_end` may have registered its segment; storing them apart from the later ones reuses it.
        """
        waiting = await self._still_to_store(posts) if posts else []
        spent, refused = await self._packs.store([each for each in waiting if each.position < begun_end], top_up)
        if not (later := [each for each in waiting if each.position >= begun_end]):
            return spent, refused
        with suppress(DDSError):  # the note only saves rent after a kill
            await self.log.note_packing(later[-1].position + 1)
        spent_later, refused_later = await self._packs.store(later, top_up)
        return spent + spent_later, [*refused, *refused_later]


def _names(row: PostRow) -> list[str]:
    return [each.name for each in row.references]


def _rows_in(gaps: Sequence[range], rows: Sequence[PostRow]) -> list[PostRow]:
    return [row for row in rows if any(row.position in gap for gap in gaps)]


def _missing(gaps: Sequence[range], known: Sequence[PostRow]) -> str:
    names = [row.name for row in _rows_in(gaps, known)]
    shown = ", ".join([*names[:NAMES_SHOWN_MAX], *(["..."] if len(names) > NAMES_SHOWN_MAX else [])])
    return f"the log of small objects lacks {sum(map(len, gaps))} of its records" + (f" ({shown})" if names else "")
