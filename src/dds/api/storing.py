"""The methods of the asyncio client that store new content: puts, backups, sites and shares."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from datetime import timedelta
from os import PathLike
from typing import Unpack

from dds.api import names
from dds.api.arguments import Options, checked_term, put_options, ttl_seconds
from dds.api.backups import BackedUp, BackupOptions, backed_up_of, request_of
from dds.api.checking import argument, checking
from dds.api.connection import silent
from dds.api.costs import read_consent
from dds.api.incoming import Source, as_path, file_name, history_name, local_path, options_for
from dds.api.reading import Reading
from dds.api.results import (
    PartlyStoredError,
    Published,
    Quote,
    Stored,
    published_of,
    quote_of,
    stored_of,
)
from dds.api.shares import Shared, shared_of
from dds.client import session as core
from dds.client.name_uses import SHARE
from dds.client.results import Progress, UnfinishedPut
from dds.client.target_links import to_look_up
from dds.primitives.errors import InputError
from dds.primitives.time_span import When
from dds.runtime.logs import TOLD


def _complete(result: core.PutResult) -> Stored:
    """A caller may delete its source once its call returns."""
    if warnings := result.warnings:
        more = f" (and {len(warnings) - 1:,} more)" if warnings[1:] else ""
        raise PartlyStoredError(warnings[0] + more, stored_of(result))
    return stored_of(result)


@checking
class Storing(Reading):
    async def put(
        self,
        source: Source,
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
        allow_empty: bool = False,
        **options: Unpack[Options],
    ) -> Stored:
        """Store a path, bytes, a binary file, an iterator, an asynchronous stream, or a folder given as {"a/b.txt": bytes or
        text}. Returns once the network has it.

        Args:
            name: the history to continue or start. Earlier versions stay until they are removed.
            allow_empty: store a path without data even if its last version had some.
            max_cost: the most to pay, as a string in tokens ("0.5") or an integer in base units (`Quote.cost`). Without it,
                a paid put needs accept_quotes in config.toml.

        Raises:
            InputError: the source or an option is invalid, the price is not accepted, or the put needs `allow_degraded`.
            NotEnoughNodes: too few nodes accepted their fragments. Repeat the put to resume it.
            PartlyStoredError: files of a folder changed or vanished. The rest is stored, and the error has the result.
        """
        client, home = self._opened()
        await self._check_opened(source, options)
        if isinstance(source, str | PathLike):  # other sources are temporary, so they wait for the network
            options.setdefault("ack", home.client_config().ack)
        chosen = replace(put_options(options_for(source, options)), name=history_name(source, name), allow_empty=allow_empty)
        if not (name or isinstance(source, str | PathLike) or chosen.is_private):
            chosen = replace(chosen, private=False)  # unnamed data cannot be a new version of private content
        async with self._paying(max_cost, "storing") as confirm:
            if isinstance(source, bytes) and (posted := await client.post(file_name(name), source, chosen, confirm)):
                return stored_of(posted)
            async with as_path(source, home.spool_dir, name) as path:
                result = await client.put(path, chosen, progress, confirm=confirm)
        return _complete(result)

    async def _check_opened(self, source: Source, options: Options) -> None:
        """The copy of an open file no longer shows where it came from."""
        if hasattr(source, "fileno"):
            from dds.client.write.public_streams import check_opened

            client, _ = self._opened()
            await asyncio.to_thread(check_opened, client.catalog, client.network.key, source, put_options(options))

    async def import_car(
        self,
        *files: str | PathLike[str],
        class_name: str = "auto",
        k: int | None = None,
        m: int | None = None,
        dedup: str = "network",
        term: str = "",
        partial: bool = False,
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Sequence[Stored]:
        """Store each root of these IPFS CAR files under its own CID, as `dds import` does. A DAG may be split across the files.
        Nothing is stored if a block is missing, unless `partial` is set. `max_cost` limits the total; the rest is as in `put`.

        Raises:
            FormatError: a file is not a CAR, or is damaged. InputError: blocks are missing. Otherwise as `put`.
        """
        client, _ = self._opened()
        if not files:
            raise InputError("no CAR file is given")
        options = put_options(
            {"class_name": class_name, "k": k, "m": m, "dedup": dedup, "term": term, "allow_degraded": allow_degraded}
        )
        async with (
            self._paying(max_cost, "importing") as confirm,
            aclosing(
                client.import_car([*map(local_path, files)], options, progress, confirm=confirm, partial=partial)
            ) as roots,
        ):
            return [replace(stored_of(root.result), content=root.content) async for root in roots]

    async def backup(
        self,
        source: str | PathLike[str],
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
        **options: Unpack[BackupOptions],
    ) -> BackedUp:
        """Store a folder or file privately as the next version of its history, and apply its retention, as `dds backup` does.
        Check the result's `warnings`. `max_cost` includes the extension of earlier versions.

        Raises:
            PartlyStoredError: as in `put`, or the network lacks the space for the usual safety, or earlier versions could
                not be revived, extended or thinned.
            UnavailableError: also if the version is stored, but the catalog on the network does not list it yet.
        """
        from dds.client.histories.backing_up import back_up

        client, _ = self._opened()
        request = request_of(local_path(source), name, options)
        async with self._paying(max_cost, "backing up") as confirm:
            done = await back_up(client, request, progress, confirm=confirm)
        stored = _complete(done.stored)
        if done.failures:
            hint = "the version is stored (see this error's `stored`); remove the cause, and back up again"
            raise PartlyStoredError("; ".join(done.failures), stored, hint)
        return backed_up_of(done)

    async def accept_backup(self, name: str | PathLike[str], *, at: When | None = None, until: When | None = None) -> int:
        """Accept the suspicious version of the time `at`, all up to `until`, or else the only one, of a backup that is given by
        its name or path. Returns the number of versions that are no longer held. The next backup applies retention to them.

        Raises:
            NotFoundError: there is no such backup. InputError: there are several, or it is not clear which version is meant.
        """
        from dds.client.histories.backing_up import find_backup
        from dds.client.histories.judging import accept_changes, choose_suspicions

        client, _ = self._opened()
        when, limit = names.span_of(client, at), names.span_of(client, until)
        history = await find_backup(client, os.fsdecode(name))
        chosen = choose_suspicions(history, when, limit)
        return (await accept_changes(client, history, chosen)).released

    async def end_backup(self, name: str | PathLike[str]) -> None:
        """Stop expecting regular runs of a backup. Its versions stay. Raises as `accept_backup`."""
        from dds.client.histories.backing_up import find_backup
        from dds.client.histories.judging import end_backups

        client, _ = self._opened()
        await end_backups(client, await find_backup(client, os.fsdecode(name)))

    async def publish(
        self,
        source: Source,
        name: str,
        *,
        keep: int | None = None,
        ttl: str | int | timedelta | None = None,
        ttl_s: int | None = None,
        allow_empty: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
        **options: Unpack[Options],
    ) -> Published:
        """Store any source of `put` as the newest version of the site `name`, whose address never changes.

        Args:
            keep: how many versions to keep; older ones are removed. Default: as before, or 10.
            ttl: how long readers may cache the address: "30s", seconds or a timedelta. Default: as before, or 60 s.
            ttl_s: the same, in seconds.
            allow_empty: replace the site even if `source` is empty.

        Raises:
            As `put`. UnavailableError: too few holders of the name answer. Repeating the call is safe.
        """
        from dds.client.removing import with_readable_note
        from dds.client.sites.sites import publish

        client, home = self._opened()
        ttl_s = ttl_s if ttl is None else ttl_seconds(ttl)
        await self._check_opened(source, options)
        chosen = put_options({**options_for(source, options), "segment": True})
        if chosen.private is None and not isinstance(source, str | PathLike):
            chosen = replace(chosen, private=False)  # as in `put`: its temporary name says nothing about it
        async with self._paying(max_cost, "publishing") as confirm, as_path(source, home.spool_dir, "") as path:
            done = await publish(
                client, path, name, chosen, progress, keep=keep, ttl_s=ttl_s, confirm=confirm, allow_empty=allow_empty
            )
        return published_of(await with_readable_note(client, done))

    async def share(
        self,
        content: str,
        *,
        at: When | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Shared:
        """Return a link that opens only one file or folder of private content: a copy under a new key, read from the network.
        `remove(shared.content, erase=True)` takes it offline. Public content is not copied, and gets its plain link.

        Args:
            content: NAME/PATH, ./PATH, CONTENTID/PATH or LINK/PATH. Without a key in it, this home's keys are used.
            at: use the name's version of that time. Without it, InputError is raised if the local copy differs.
            max_cost: as in `put`; it also covers reading beyond the free allowance.

        Raises:
            DDSError: as `get` and `put`.
        """
        from dds.client.shared_version import Asked
        from dds.client.sharing import share

        (client, _), term = self._opened(), checked_term(term)
        is_name = names.is_name(content) and to_look_up(content) is None
        asked = Asked(content, await names.typed(client, content, SHARE, at), names.span_of(client, at))
        when = "now" if at is None and is_name else at
        link = await names.link_of(client, asked.name, when, None) or await self._exact(await self._links.follow(content))
        async with self._paying(max_cost, "sharing") as confirm:
            consent = read_consent(max_cost)
            made = await share(
                client,
                link.cid,
                link.path,
                key=link.key,
                asked=asked,
                term=term,
                allow_degraded=allow_degraded,
                confirm=confirm,
                consent=consent,
                progress=progress,
            )
        return shared_of(made)

    async def shares(self, source: str = "") -> list[Shared]:
        """List this identity's shares, newest first: all, or those made from this NAME or NAME/PATH."""
        from dds.client.sharing import list_shares

        found, notes = await list_shares(self._opened()[0], argument("name", source))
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
            found = await client.explain(
                path, replace(put_options(options_for(source, options)), name=history_name(source, name))
            )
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
