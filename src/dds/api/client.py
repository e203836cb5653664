"""The asyncio client. It shares the home, configuration, account and limits of the `dds` command.

    async with Client() as client:
        stored = await client.put("site")
        async with client.open(f"{stored.content}/index.html") as file:
            print(await file.read())

A `content` argument is a ContentID, CONTENTID/PATH (the path is exact), or a URL; to read, the address of a site may
replace the ContentID. So may a name of this home's, whose version `at` selects (names.py).
This module is a thin layer over client/session.py; sync.py wraps it for programs without asyncio.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import Any, Final, Self, Unpack

from dds.api import names, patrons
from dds.api.arguments import Options as Options
from dds.api.arguments import checked_term, content_id, patterns, put_options
from dds.api.backups import BackedUp, BackupOptions, backed_up_of, request_of
from dds.api.costs import accepting, read_consent
from dds.api.file import File
from dds.api.incoming import Source, as_path, file_name, history_name, local_path
from dds.api.names import Version, span_of
from dds.api.results import (
    Audited,
    Compacted,
    Endowed,
    Entry,
    Erased,
    HomeContent,
    Moved,
    PartlyStoredError,
    Published,
    Quote,
    Renewed,
    Repaired,
    Sponsorship,
    Stat,
    Stored,
    audited_of,
    home_content_of,
    moment,
    moved_of,
    published_of,
    quote_of,
    renewed_of,
    repaired_of,
    stat_of,
    stored_of,
)
from dds.api.shares import Shared, shared_of
from dds.api.shutdown import abandon
from dds.api.undo import RemovedContent, Restored, removed_of, restored_of
from dds.client import session as core
from dds.client.links import Link, link_text, parse_path
from dds.client.named_links import find_name
from dds.client.read.opened import OpenedContent
from dds.client.read.tree_changes import Change
from dds.client.results import Progress, UnfinishedPut
from dds.content.names import default_name
from dds.ledger_client.spending import Priced
from dds.primitives.amounts import parse_rate
from dds.primitives.cid import CID
from dds.primitives.errors import ConfigError, InputError, InsufficientBalance, PrivateError, UnavailableError
from dds.primitives.moments import When
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.text import valid_name
from dds.runtime.logs import TOLD
from dds.storage.client_state._selection import Selection
from dds.storage.homes.home import Home, home_path, setup_hint

CONNECT_HINT: Final = "run 'dds network join INVITATION' or 'dds devnet up', or name another home: Client(home) or DDS_HOME"


def _silent(progress: Progress) -> None:
    """The default progress callback."""


def _complete(result: core.PutResult) -> Stored:
    """A caller may delete its source once its call returns."""
    if warnings := result.warnings:
        more = f" (and {len(warnings) - 1:,} more)" if warnings[1:] else ""
        raise PartlyStoredError(warnings[0] + more, stored_of(result))
    return stored_of(result)


class Client:
    """A session with the network: `async with Client() as client`. Its methods may run concurrently."""

    def __init__(
        self, home: str | Path | None = None, *, region: str | None = None, grant: bytes = b"", limit_rate: str | float = 0
    ) -> None:
        """
        Args:
            home: the directory with keys and settings; defaults to $DDS_HOME, then ~/.dds.
            region: prefer nodes in this region for reads.
            grant: a signed grant whose sponsor pays for reads.
            limit_rate: bytes per second in each direction, or a string such as "2Mbit".
        """
        self._root = home_path(None if home is None else Path(home))
        self._region, self._grant, self._bytes_per_s_max = region, grant, parse_rate(limit_rate)
        self._stack, self._process = AsyncExitStack(), os.getpid()
        self._core: core.ClientSession | None = None
        self._home: Home | None = None

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            ConfigError: the home is not set up.
            UnavailableError: the network is unreachable.
        """
        self._leave_to_parent()
        if self._core is not None:
            raise InputError("this client is already open", hint="create another one: Client()")
        if not self._root.exists():
            raise ConfigError(
                f"{self._root} is not connected to a network: the directory does not exist",
                hint=setup_hint(self._root, CONNECT_HINT),
            )
        self._home = Home.open(self._root)
        self._core = await self._stack.enter_async_context(core.open_client(self._home, region=self._region, grant=self._grant))
        self._core.network.client.limit_rate(self._bytes_per_s_max)
        try:
            await self._core.network.connections.open()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self._leave_to_parent()
        self._core = None
        await self._stack.aclose()

    def _leave_to_parent(self) -> None:
        """In a forked child the client counts as not yet opened."""
        if self._process != os.getpid():
            abandon(self._stack, self._core)
            self._stack, self._core, self._process = AsyncExitStack(), None, os.getpid()

    # -- storing ----------------------------------------------------------------------------------------------------------

    async def put(
        self,
        source: Source,
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
        allow_empty: bool = False,
        **options: Unpack[Options],
    ) -> Stored:
        """Store a path, bytes, a binary file, an iterator or an asynchronous stream. Returns once the network has it.

        Args:
            name: what `list` calls bytes or a stream; for a path, the history to continue or start.
            allow_empty: store a path without data even if its last version had some.
            max_cost: the most to pay, as a string in tokens ("0.5") or an integer in base units (`Quote.cost`). Without it,
                a paid put needs accept_quotes in config.toml.

        Raises:
            InputError: the source or an option is invalid, or the price is not accepted.
            NotEnoughNodes: too few nodes accepted their fragments. Repeat the put to resume it.
            PartlyStoredError: files of a folder changed or vanished. The rest is stored, and the error has the result.
        """
        client, home = self._opened()
        if isinstance(source, str | PathLike):  # other sources are temporary, so they wait for the network
            options.setdefault("ack", home.client_config().ack)
        else:
            options["preserve_mode"] = options["preserve_mtime"] = False  # they would be those of a temporary file
            if not name:  # unnamed data cannot be a new version of private content
                options.setdefault("private", False)
        chosen = replace(put_options(options), name=history_name(source, name), allow_empty=allow_empty)
        async with self._paying(max_cost, "storing") as confirm:
            if isinstance(source, bytes) and (posted := await client.post(file_name(name), source, chosen, confirm)):
                return stored_of(posted)
            async with as_path(source, home.spool_dir, name) as path:
                result = await client.put(path, chosen, progress, confirm=confirm)
        return _complete(result)

    async def backup(
        self,
        source: str | PathLike[str],
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
        **options: Unpack[BackupOptions],
    ) -> BackedUp:
        """Store a folder or file privately as the next version of its history, and apply its retention, as `dds backup` does.
        Check the result's `warnings`. `max_cost` includes the extension of earlier versions.

        Raises:
            As `put`. Only with PartlyStoredError has a version been stored.
        """
        from dds.client.histories.backing_up import back_up

        client, _ = self._opened()
        request = request_of(local_path(source), name, options)
        async with self._paying(max_cost, "backing up") as confirm:
            done = await back_up(client, request, progress, confirm=confirm)
        _complete(done.stored)
        return backed_up_of(done)

    async def accept_backup(self, name: str | PathLike[str]) -> int:
        """Accept the suspicious versions of a backup, given by its name or path. Returns the number of versions that were held.

        Raises:
            NotFoundError: there is no such backup. InputError: there are several.
        """
        from dds.client.histories.backing_up import accept_changes

        return (await accept_changes(self._opened()[0], str(local_path(name))))[1]

    async def end_backup(self, name: str | PathLike[str]) -> None:
        """Stop expecting regular runs of a backup. Its versions stay. Raises as `accept_backup`."""
        from dds.client.histories.backing_up import end_backups

        await end_backups(self._opened()[0], str(local_path(name)))

    async def publish(
        self,
        source: str | PathLike[str],
        name: str,
        *,
        keep: int | None = None,
        ttl_s: int | None = None,
        allow_empty: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
        **options: Unpack[Options],
    ) -> Published:
        """Store a directory or file as the newest version of the site `name`, whose address never changes.

        Args:
            keep: how many versions to keep; older ones are removed. Default: as before, or 10.
            ttl_s: how long readers may cache the address. Default: as before, or 60.
            allow_empty: replace the site even if `source` is empty.

        Raises:
            As `put`. UnavailableError: too few holders of the name answer. Repeating the call is safe.
        """
        from dds.client.sites.sites import publish

        client, _ = self._opened()
        chosen, path = put_options({**options, "segment": True}), local_path(source)
        async with self._paying(max_cost, "publishing") as confirm:
            done = await publish(
                client, path, name, chosen, progress, keep=keep, ttl_s=ttl_s, confirm=confirm, allow_empty=allow_empty
            )
        return published_of(done)

    async def share(
        self,
        content: str,
        *,
        at: When | None = None,
        term: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
    ) -> Shared:
        """Return a link that opens only one file or folder of private content: a copy under a new key, read from the network.
        `remove(shared.content, erase=True)` takes it offline. Public content is not copied, and gets its plain link.

        Args:
            content: NAME/PATH, CONTENTID/PATH or LINK/PATH. Without a key in it, this home's keys are used.
            at: use the name's version of that time.
            max_cost: as in `put`; it also covers reading beyond the free allowance.

        Raises:
            As `get` and `put`.
        """
        from dds.client.sharing import share

        (client, _), term = self._opened(), checked_term(term)
        link = await self._find(content, "now" if at is None and names.is_name(content) else at)
        async with self._paying(max_cost, "sharing") as confirm:
            consent = read_consent(max_cost)
            made = await share(
                client,
                link.cid,
                link.path,
                key=link.key,
                given=content,
                term=term,
                confirm=confirm,
                consent=consent,
                progress=progress,
            )
        return shared_of(made)

    async def shares(self, source: str = "") -> list[Shared]:
        """List this identity's shares, newest first: all, or those made from this NAME or NAME/PATH."""
        from dds.client.sharing import list_shares

        found, notes = await list_shares(self._opened()[0], source)
        for note in notes:
            logging.getLogger(TOLD).warning("%s", note)
        return [*map(shared_of, found)]

    async def quote(self, source: Source, *, name: str = "", **options: Unpack[Options]) -> Quote:
        """Return the size and the maximum cost of a `put`. Stores nothing; the same stream can then be put.

        Raises:
            InputError: the source or an option is invalid, the account cannot pay, or the network lacks space.
        """
        client, home = self._opened()
        if isinstance(source, str | PathLike):  # as in `put`: the daemon's puts are quoted in full
            options.setdefault("ack", home.client_config().ack)
        async with as_path(source, home.spool_dir, name, consume=False) as path:
            found = await client.explain(path, replace(put_options(options), name=history_name(source, name)))
        if found.no_offer:
            error = InputError(found.no_offer)
            await self._opened()[0].explain_empty_account(error)
            raise error
        return quote_of(found)

    async def jobs(self) -> list[UnfinishedPut]:
        """List the puts of this home that are running, or that the same `put` would resume."""
        from dds.client.write.unfinished import unfinished_puts

        return await asyncio.to_thread(unfinished_puts, self._opened()[0].catalog)

    async def abandon(self, source: str | PathLike[str]) -> None:
        """Give up the unfinished put of a path, and stop paying for its data. Raises InputError if it has none, or it runs."""
        await self._opened()[0].abandon(local_path(source))

    async def renew(self, *contents: str, term: str = "", max_cost: str | int | None = None) -> list[Renewed]:
        """Extend each object's paid term by `term` ("90d", "5y"; default 30 days). Content that others published is added to
        this home. `max_cost` limits the total, as in `put`. A failure of one object is reported in `Renewed.problem`.

        Raises:
            InputError: the network is unpaid, or the price is not accepted.
        """
        client, _ = self._opened()
        async with self._paying(max_cost, "renewing") as confirm:
            targets = [each for text in contents for each in await names.payable(client, text)]
            result = await patrons.renew(client, [*dict.fromkeys(targets)], checked_term(term), confirm)
        if result.shortens_others:
            logging.getLogger(TOLD).warning("%s", result.shortens_others)
        return [renewed_of(row) for row in result.contents]

    async def remove(
        self,
        *contents: str,
        force: bool = False,
        max_cost: str | int | None = None,
        erase: bool = False,
        name: str | None = None,
        at: When | None = None,
        all_versions: bool = False,
    ) -> Erased | None:
        """Stop paying for content and remove it from this home's list. Local files are not touched. Nodes then delete it,
        unless it shares a segment with other objects: see `compact`. Content that is also a version of a site or a user's
        upload stays stored for them, unless `force` is set. What it shared is repacked if that saves more than it costs,
        and costs at most `max_cost`. With `erase`, nodes stop serving it now, also if it was removed earlier, and the result
        says by when its bytes leave their disks. Content that was put under several names loses all, or only `name`.
        An erasure also takes names, sites and links, and covers their removed versions. A history's name takes `at` for one
        version, or `all_versions`; only the erasure of a sole version needs neither.

        Raises:
            InputError: this home did not store it; or it is kept for a site, a bucket or an upload, and `force` is not set.
            UnavailableError: the erasure is not finished. The home's daemon goes on with it; or repeat the call.
        """
        from dds.client._removing import remove
        from dds.client.own_names import Which
        from dds.client.takedowns import Targets
        from dds.protocol._references import Role

        client, _ = self._opened()
        which = Which(names.span_of(client, at), all_versions)
        found = await (Targets(client).to_erase(contents, which) if erase else names.removable(client, contents, which))
        async with self._paying(AMOUNT_MAX if max_cost is None else max_cost, "repacking") as confirm:
            plan = await remove(
                client,
                found.contents,
                how_to_force="pass force=True",
                force=list(Role) if force else (),
                confirm_repack=confirm,
                erase=erase,
                sites=found.sites,
                names=found.names if name is None else {each: {valid_name(name)} for each in found.contents},
                earlier=found.earlier,
                repeats=found.repeats,
            )
        if plan.erasure is not None and plan.erasure.problems:
            raise UnavailableError(
                f"the erasure is not finished: {'; '.join(plan.erasure.problems)}", hint="remove the cause, and try again"
            )
        cost = 0 if plan.compaction is None else plan.compaction.cost
        return None if plan.erasure is None else Erased(moment(plan.erasure.gone_by_ms), plan.erasure.staying, cost)

    async def removed(
        self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None
    ) -> list[RemovedContent]:
        """List what `restore` can bring back, the latest removal first. The arguments select as in `list`."""
        from dds.client.undo.removed import find_removed

        found = await find_removed(self._opened()[0])
        for note in found.notes:
            logging.getLogger(TOLD).warning("%s", note)
        return [*map(removed_of, found.select(Selection(name, pattern, limit)))]

    async def restore(
        self,
        *names: str,
        at: When | None = None,
        erased: bool = False,
        term: str = "",
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """Undo the last removal of each name, site, ContentID or pattern. With `at` ("2 hours ago"), undo all their removals
        since, or the whole home's, and publish the sites' versions of that time. `erased` includes erased objects. Each gets
        its former date back, or else `term`. What fails is reported in `Restored.problems`; repeating the call is safe.
        A file or folder is not rolled back: `Restored.earlier_versions` names its version of that time.

        Raises:
            InputError: a name is unknown or erased, or the price is not accepted. NotFoundError: it is too late for a name.
        """
        from dds.client.undo.restoring import restore

        client, _ = self._opened()
        at_ms = span_of(client, at)
        async with self._paying(max_cost, "restoring") as confirm:
            done = await restore(
                client,
                names,
                at_ms=at_ms,
                erased=erased,
                term=checked_term(term),
                dry_run=dry_run,
                confirm=lambda plan: not plan.total or confirm(plan),
            )
        return restored_of(done)

    async def restore_bucket(
        self,
        path: str,
        *,
        at: When | None = None,
        public: bool = False,
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """Bring back the deleted keys of `path` ("BUCKET" or "BUCKET/PREFIX"), or with `at` every key's version of that time.
        Newer keys stay. `public` also restores ACLs and policies. An S3 server on another machine stops.

        Raises:
            InputError: the bucket is unknown, this home's S3 server is running, or the price is not accepted.
        """
        from dds.client.buckets.restoring import planning, select

        client, _ = self._opened()
        async with planning(client, select(path, names.span_of(client, at), public=public)) as restore:
            done = restore.planned
            async with self._paying(max_cost, "restoring") as confirm:
                if not dry_run and (not done.cost or confirm(done)):
                    done = await restore.run()
        return Restored([], {}, done.cost, done.notes, done.problems, done.buckets)

    async def compact(
        self, *, purge: bool = False, max_cost: str | int | None = None, progress: Callable[[Progress], None] = _silent
    ) -> Compacted:
        """Pack the append log, and repack segments where that saves rent. With `purge`, also repack every segment that holds
        removed data, so that nodes delete it. ContentIDs do not change. `max_cost` limits the repacking, as in `put`.

        Raises:
            InputError: the network is unpaid, or the price is not accepted.
            UnavailableError: the home is busy, or another home may rely on its segments. Repeating the call is safe.
        """
        client, _ = self._opened()
        async with self._paying(max_cost, "compacting") as confirm:
            done = await client.compact(purge=purge, confirm=confirm, progress=progress)
        return Compacted(
            done.segments_before,
            done.released,
            done.cost,
            done.saving,
            done.unpurged,
            done.notes,
            done.problems,
            done.packing_cost,
        )

    # -- paying for anybody's content -------------------------------------------------------------------------------------

    async def sponsor(
        self,
        content: str,
        amount: str | int,
        *,
        over: str = "",
        max_price: int | None = None,
        edges: Sequence[str] = (),
        edge_share: int = 50,
    ) -> Sponsorship:
        """Pay for everybody's reads of an object, up to `amount`: tokens as a string, or base units. A second call adds more.

        Args:
            over: the term in which the amount is released evenly; default "30d".
            max_price: base units per KiB; default: the network's usual price.
            edges: NodeIDs of edge caches, which share `edge_share` percent of the amount.

        Raises:
            InputError: the network is unpaid, or an argument is invalid. LedgerRefused: the account cannot pay.
        """
        return await patrons.sponsor(
            self._opened()[0], await self._content(content), amount, checked_term(over), max_price, edges, edge_share
        )

    async def sponsorship(self, content: str) -> Sponsorship:
        """Return the state of this account's sponsorship. Raises NotFoundError if there is none."""
        return await patrons.sponsorship(self._opened()[0], await self._content(content))

    async def stop_sponsoring(self, content: str) -> Sponsorship:
        """Stop paying for reads. Call it again from `refund_epoch` on to refund the rest; the state is then "closed"."""
        return await patrons.stop_sponsoring(self._opened()[0], await self._content(content))

    async def endow(self, content: str, amount: str | int) -> Endowed:
        """Give non-refundable money for the rent of an object or a site, and of its dependencies. Raises as `sponsor`."""
        client, _ = self._opened()
        return await patrons.endow(client, (await names.payable(client, content))[0], amount)

    # -- maintenance ------------------------------------------------------------------------------------------------------

    async def audit(
        self,
        content: str,
        *,
        read: bool = False,
        at: When | None = None,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
    ) -> Audited:
        """Ask every node that holds the content to prove that it has every byte. With `read`, download and verify all
        fragments instead. Missing or damaged data is reported in the result. `max_cost` is as in `get`.

        Raises:
            UnavailableError: the content cannot be found.
            RemoteError: the ledger is unreachable.
        """
        client, _ = self._opened()
        cid = await self._content(content, at)
        return audited_of(await client.audit(cid, read=read, progress=progress, consent=read_consent(max_cost)))

    async def repair(
        self, *contents: str, max_cost: str | int | None = None, progress: Callable[[Progress], None] = _silent
    ) -> list[Repaired]:
        """Rebuild lost fragments on other nodes. Anyone may repair any content. Each result says what is still wrong.
        `max_cost` is as in `get`.

        Raises:
            RemoteError: the ledger is unreachable.
        """
        client, _ = self._opened()
        result = await client.repair(await names.all_contents(client, contents), progress, consent=read_consent(max_cost))
        return [repaired_of(row) for row in result.contents]

    async def move(
        self,
        content: str,
        class_name: str,
        *,
        k: int | None = None,
        m: int | None = None,
        term: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
    ) -> Moved:
        """Move content to the storage class "standard", "hot", "archive" or "custom" (with `k` and `m`). It keeps its
        ContentID and stays readable. `term` and `max_cost` are as in `put`.

        Raises:
            InputError: this home did not store it, others also pay for it, or the price is not accepted.
            UnavailableError: nodes or the ledger failed. The content is intact; repeat the move to resume it.
        """
        client, _ = self._opened()
        term = checked_term(term)
        cid, *older = await names.all_contents(client, [content])
        if older:
            raise InputError(f"{content} has several versions", hint="move each one's `content` from client.versions(name)")
        reading = client.read_quoter([cid], read_consent(max_cost, is_open_ended=True), all_shares=True)
        async with self._paying(max_cost, "moving") as confirm, reading.paying():
            return moved_of(await client.move(cid, class_name, k=k, m=m, term=term, confirm=confirm, progress=progress))

    # -- reading ----------------------------------------------------------------------------------------------------------

    async def resolve(self, content: str, *, at: When | None = None) -> str:
        """The present ContentID of a site or a history, or that of the time `at`; CONTENTID/PATH if `content` has a path.
        Use it to read several files of one version. A ContentID is returned as it is. The reading methods resolve
        addresses by themselves, and cache the result for the site's TTL. Private content needs `at`, and gives a link.

        Raises:
            InputError: neither a site, a history nor a ContentID.
            NotFoundError: nothing is published there. UnavailableError: too few holders of the name answer.
        """
        from dds.client.sites.site_head import site_address
        from dds.client.sites.sites import site_names

        client, _ = self._opened()
        if at is None and "/" not in content and content in await site_names(client):
            content = (await site_address(client, content)).name
        if own := await names.link_of(client, content, at):
            return link_text(own.cid, own.key) + (f"/{own.path}" if own.path else "")
        text, named = await self._follow(content), find_name(content)
        link = parse_path(text)
        if named is None or not (named.before or named.host):
            return text
        return link_text(link.cid, link.key) + (f"/{link.path}" if link.path else "")

    async def versions(self, name: str, *, limit: int | None = None) -> Sequence[Version]:
        """The versions of a history or a site, the newest first, with what each changed. For NAME/PATH, those that added,
        changed or removed that path. A version that cannot be read has a `problem`.

        Raises:
            InputError: the name is unknown or ambiguous. NoEntryError: no version has the path.
        """
        from dds.client.versions import list_versions

        client, _ = self._opened()
        named, _, path = await names.find(client, name)
        return [*map(names.version_of, (await list_versions(client, named, path, limit=limit)).versions)]

    async def changes(self, name: str, *, at: When | None = None, since: When | None = None) -> Sequence[Change]:
        """The paths in NAME or NAME/PATH that the newest version changed, or that of the time `at`. With `since`, all that
        differ from the version of that time. Raises as `versions`, and UnavailableError if one of the two cannot be read.
        """
        from dds.client.versions import changes_between

        client, _ = self._opened()
        named, _, path = await names.find(client, name)
        old, new = named.to_compare(names.span_of(client, at), names.span_of(client, since))
        return await changes_between(client, old.content if old else None, new.content, path.strip("/"))

    async def _follow(self, content: str) -> str:
        """Replace a site's address in the link with its current ContentID."""
        client, _ = self._opened()
        named = find_name(content)
        return content if named is None else await client.heads.names.follow(named)

    def open(
        self, content: str, *, at: When | None = None, follow_symlinks: bool = True, max_cost: str | int | None = None
    ) -> Opening:
        """Open a file for random access: `async with client.open(...) as file`, or `await` it. `max_cost`: the most to
        pay for all its reads beyond the free allowance.

        Raises (when awaited):
            InputError: not a ContentID. NoEntryError: the path does not exist.
            UnavailableError: the content cannot be fetched now; NotFoundError if no node has it.
        """
        return Opening(self, content, at=at, follow_symlinks=follow_symlinks, max_cost=max_cost)

    async def read(
        self,
        content: str,
        start: int = 0,
        stop: int | None = None,
        *,
        at: When | None = None,
        max_cost: str | int | None = None,
    ) -> bytes:
        """A file's bytes, or the range [start, stop). `start=-500` gives the last 500. Pays and raises as `get`."""
        client, _ = self._opened()
        link = await self._find(content, at)
        quoter = client.read_quoter([link.cid], read_consent(max_cost))
        async with quoter.paying():
            opened = await client.open(link.cid, link.path, link.key, follow_symlinks=True)
            if opened.kind == "file":
                await quoter.expect(len(range(opened.size)[start:stop]))
            return await opened.read(start, stop)

    async def get(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        at: When | None = None,
        overwrite: bool = False,
        follow_symlinks: bool = False,
        keep_going: bool = False,
        exclude: str | Sequence[str] = (),
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = _silent,
    ) -> Path:
        """Download a file or directory to `out` (default: its own name) and return its path. If `out` is an existing
        directory, the file or the directory's entries go into it. `follow_symlinks` applies to the path in `content`; symbolic
        links below it are always written as links. `max_cost`: the most to pay beyond the free allowance, as in `put`.

        The same call resumes an interrupted one. `exclude`: patterns of entries that are not fetched, as in `put`.

        If `out` cannot take some entries, nothing is written, and the error's `fields["unwritable"]` has the `path` of each and
        `what` is wrong. With `keep_going`, all other files are written before StorageError is raised, or UnavailableError if
        some were unavailable; its `fields["missing"]` has their paths.

        Raises:
            InputError: a file exists and `overwrite` is not set, or the quote is above `max_cost`.
            PaymentRequired: it is not free, and `max_cost` is missing or the account cannot pay. Otherwise as `open`.
        """
        client, _ = self._opened()
        link = await self._find(content, at)
        cid, path, key = link.cid, link.path, link.key
        quoter = client.read_quoter([cid], read_consent(max_cost))
        async with quoter.paying(settle=False):
            name = link.filename or (await client.name_inside(cid, key) if key and not path else "") or default_name(cid, path)
            if follow_symlinks:
                path = (await client.open(cid, path, key, follow_symlinks=True)).path
        target = Path(name) if out is None else local_path(out)
        is_into = target.is_dir()
        result = await client.get(
            cid,
            target,
            path=path,
            name=name,
            overwrite=overwrite,
            progress=progress,
            key=key,
            quoter=quoter,
            keep_going=keep_going,
            exclude=patterns(exclude),
        )
        result.require_complete()
        return target / name if is_into and result.kind != "directory" else target

    async def ls(self, content: str, *, at: When | None = None) -> AsyncGenerator[Entry, None]:
        """A directory's entries: `async for entry in client.ls(...)`. A file or symbolic link is listed as itself."""
        async with aclosing(File(await self._open(content, at, follow_symlinks=False)).entries()) as entries:
            async for entry in entries:
                yield entry

    async def block(self, cid: str, *, within: str | None = None) -> bytes:
        """One raw block. `within` names the content that has it; omit it for a root, or for a block that an earlier one
        links to."""
        client, _ = self._opened()
        return await client.block(content_id(cid), within=None if within is None else content_id(within))

    async def stat(self, content: str, *, at: When | None = None, measure: bool = False) -> Stat:
        """Size and redundancy of the content, and until when it is stored.

        For large content that another home stored, `stored_bytes` counts whole segments unless `measure` is set.
        """
        client, _ = self._opened()
        address = named.name if (named := find_name(content)) else ""
        cid = await self._content(await self._follow(content) if at is None else content, at)
        return stat_of(await client.stat(cid, as_listed=True, address=address, measure=measure))

    async def link(self, content: str, *, at: When | None = None) -> str:
        """The link, including the key, of private content stored with this home's identity. It opens the whole object, and
        its key every version with the same key, later ones too. For one file or folder, use `share`."""
        client, _ = self._opened()
        return await client.link(await self._content(content, at))

    async def list(self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None) -> list[HomeContent]:
        """Everything stored from this home, earliest expiry first.

        `name` selects all versions with that name, `pattern` the names that match it as in a shell (`*.jpg`), and `limit` only
        the newest. With any of them, the newest comes first.
        """
        client, _ = self._opened()
        return [home_content_of(row) for row in (await client.contents(Selection(name, pattern, limit))).contents]

    # -- shared -----------------------------------------------------------------------------------------------------------

    def _opened(self) -> tuple[core.ClientSession, Home]:
        self._leave_to_parent()
        if self._core is None or self._home is None:
            raise InputError("this client is not open in this process", hint="async with Client() as client: ...")
        return self._core, self._home

    @asynccontextmanager
    async def _paying(self, max_cost: str | int | None, what: str) -> AsyncIterator[Callable[[Priced], bool]]:
        """As `accepting`. The caller gets an error before the session ends, which would correct its hint."""
        client, home = self._opened()
        try:
            with accepting(home, max_cost, what) as confirm:
                yield confirm
        except InsufficientBalance as error:
            await client.explain_empty_account(error)
            raise

    async def _content(self, text: str, at: When | None = None) -> CID:
        return await names.one_content(self._opened()[0], text, at)

    async def _open(self, content: str, at: When | None, *, follow_symlinks: bool) -> OpenedContent:
        client, _ = self._opened()
        link = await self._find(content, at)
        return await client.open(link.cid, link.path, link.key, follow_symlinks=follow_symlinks)

    async def _find(self, text: str, at: When | None = None) -> Link:
        """Resolve a link or a name to its ContentID, path and key. Only a name gives a file name."""
        client, _ = self._opened()
        if own := await names.link_of(client, text, at):
            return own
        text = await self._follow(text)
        link = parse_path(text)
        if link.key and link != (
            public := parse_path(text, is_public=True)
        ):  # CID/path#KEY, or a file name that only looks like it
            with suppress(PrivateError):
                await client.open(link.cid)
                link = public
        path = link.path if link.other_path is None else await client.first_path(link.cid, link.paths, link.key)
        return Link(link.cid, path, key=link.key)


class Opening:
    """The result of `Client.open`: await it, or use it with `async with`."""

    def __init__(
        self,
        client: Client,
        content: str,
        *,
        at: When | None = None,
        follow_symlinks: bool = True,
        max_cost: str | int | None = None,
    ) -> None:
        self._consent = read_consent(max_cost, is_open_ended=True)
        self._client, self._content, self._follow_symlinks = client, content, follow_symlinks
        self._at = at
        self._file: File | None = None

    async def _open(self) -> File:
        client, _ = self._client._opened()
        link = await self._client._find(self._content, self._at)
        quoter = client.read_quoter([link.cid], self._consent)
        async with quoter.paying(settle=False):
            opened = await client.open(link.cid, link.path, link.key, follow_symlinks=self._follow_symlinks)
        await quoter.expect(opened.size)
        return File(opened, quoter)

    def __await__(self) -> Generator[Any, None, File]:
        return self._open().__await__()

    async def __aenter__(self) -> File:
        self._file = await self._open()
        return self._file

    async def __aexit__(self, *_: object) -> None:
        if self._file is not None:
            await self._file.close()
