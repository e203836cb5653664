"""The methods of the asyncio client that find, read and list content."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

from dds.api import names
from dds.api.arguments import content_id, link_in, patterns
from dds.api.checking import RULES, argument, checking
from dds.api.connection import Connection, silent
from dds.api.costs import read_consent
from dds.api.file import File, refuse_directory
from dds.api.incoming import local_path
from dds.api.names import Update, Version
from dds.api.results import (
    Entry,
    HomeContent,
    Stat,
    entry_of,
    home_content_of,
    stat_of,
)
from dds.client.link_lookup import Domains
from dds.client.links import Link, link_text, parse_path
from dds.client.name_uses import ALL_OBJECTS
from dds.client.named_links import find_name
from dds.client.payment.read_quoter import ReadConsent
from dds.client.read.tree_changes import Change
from dds.client.results import Progress
from dds.content.names import default_name
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, PrivateError, UnavailableError
from dds.primitives.time_span import When
from dds.storage.client_state.selection import Selection


@checking
class Reading(Connection):
    async def resolve(self, content: str, *, at: When | None = None) -> str:
        """The present ContentID of a site or a history, or that of the time `at`; CONTENTID/PATH if `content` has a path.
        Use it to read several files of one version. It also takes a domain, and an upload's SHA-256 or URL. A ContentID is
        returned as it is. The reading methods resolve addresses by themselves, and cache the result for the site's TTL.
        Private content needs `at`, and gives a link. It takes this home's names without `at`, so pass it no visitor's text.

        Raises:
            InputError: neither a site, a history nor a ContentID.
            NotFoundError: nothing is published there. UnavailableError: too few holders of the name answer.
        """
        client, _ = self._opened()
        if at is None:
            content = await self._address_of(content)
        if own := await names.link_of(client, content, at):
            return link_text(own.cid, own.key) + (f"/{own.path}" if own.path else "")
        text, named = await self._links.follow(content), find_name(content)
        link = link_in(text)
        if text == content or (named is not None and not (named.before or named.host)):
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
        link, consent = await self._find_paying(content, at, read_consent(max_cost))
        quoter = client.read_quoter([link.cid], consent)
        async with quoter.paying():
            opened = await client.open(link.cid, link.path, link.key, follow_symlinks=True)
            refuse_directory(opened)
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
        progress: Callable[[Progress], None] = silent,
    ) -> Path:
        """Download a file or directory to `out` (default: its own name) and return its path. If `out` is an existing
        directory, the file or the directory's entries go into it. `follow_symlinks` applies to the path in `content`; symbolic
        links below it are always written as links. `max_cost`: the most to pay beyond the free allowance, as in `put`.

        The same call resumes an interrupted one. `exclude`: patterns of entries that are not fetched, as in `put`. With
        `overwrite`, one that matches nothing raises InputError before anything is written.

        If `out` cannot take some entries, nothing is written, and the error's `fields["unwritable"]` has the `path` of each and
        `what` is wrong. With `keep_going`, all other files are written before StorageError is raised, or UnavailableError if
        some were unavailable; its `fields["missing"]` has their paths.

        Raises:
            InputError: a file exists and `overwrite` is not set, or the quote is above `max_cost`.
            PaymentRequired: it is not free, and `max_cost` is missing or the account cannot pay. Otherwise as `open`.
        """
        client, _ = self._opened()
        link, consent = await self._find_paying(content, at, read_consent(max_cost))
        cid, path, key = link.cid, link.path, link.key
        quoter = client.read_quoter([cid], consent)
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

    async def export_car(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        at: When | None = None,
        overwrite: bool = False,
        partial: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Path:
        """Write content, or a path in it, to an IPFS CAR file (default: its own name, with `.car`), and return the file's path.
        Private content stays encrypted. `partial` leaves out blocks that were never stored. Pays and raises as `get`.
        """
        from dds.client.read.exporting import car_path

        client, _ = self._opened()
        link, consent = await self._find_paying(content, at, read_consent(max_cost))
        target = car_path(link, None if out is None else local_path(out))
        await client.export(
            link.cid,
            target,
            path=link.path,
            spelled=link.spelled,
            overwrite=overwrite,
            partial=partial,
            progress=progress,
            consent=consent,
        )
        return target

    async def ls(
        self,
        content: str,
        *,
        at: When | None = None,
        after: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncGenerator[Entry]:
        """A directory's entries: `async for entry in client.ls(...)`. A file or symbolic link is listed as itself.
        With `after`, `limit` or `reverse` they are sorted by name, and begin behind the name `after`.
        """
        if limit is not None and limit < 0:
            raise InputError(f"the limit is {limit}", hint="give a whole number of at least 0")
        (client, _), link = self._opened(), await self._find(content, at)
        opened = await client.open(link.cid, link.path, link.key)
        if opened.kind == "directory" and (after is not None or limit is not None or reverse):
            entries = self._pager.page(opened, link.key, after=after or "", limit=limit, reverse=reverse)
        else:
            entries = opened.entries()
        async with aclosing(entries):
            async for entry in entries:
                yield entry_of(entry)

    async def watch(self, address: str, *, since: str | None = None) -> AsyncGenerator[Update]:
        """Each new version of a site, or of ADDRESS/PATH: `async for update in client.watch(address)`. It waits out outages,
        and ends when the client is closed. The first update is the present version, with all its paths. With `since`, the
        `content` of an update, it has only what has changed since then.

        Raises:
            NotFoundError: nothing is published there. InputError: it is a ContentID, which never changes.
        """
        from dds.client.sites.following import follow_site

        client, _ = self._opened()
        former = None if since is None else content_id(argument("since", since, RULES["content"]))
        name, slash, path = address.partition("/")
        text = await Domains(client.home).follow(await self._address_of(name) + slash + path)
        if (named := find_name(text)) is None:
            content_id(text)
            raise InputError("a ContentID never changes", hint="give the address of a site")
        async with aclosing(follow_site(client, named, former)) as updates:
            async for update in updates:
                yield Update(cid_text(update.content), update.changes, update.is_full)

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
        cid = await self._version(content, at)
        key = b"" if at is not None else parse_path(await self._links.follow(content)).key
        return stat_of(await client.stat(cid, as_listed=True, address=address, measure=measure, key=key))

    async def link(self, content: str, *, at: When | None = None) -> str:
        """The link, including the key, of private content stored with this home's identity. It opens the whole object, and
        its key every version with the same key, later ones too. For one file or folder, use `share`."""
        client, _ = self._opened()
        return await client.link(await self._version(content, at))

    async def list(self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None) -> list[HomeContent]:
        """Everything stored from this home, earliest expiry first.

        `name` selects all versions with that name, `pattern` the names that match it as in a shell (`*.jpg`), and `limit` only
        the newest. With any of them, the newest comes first.
        """
        client, _ = self._opened()
        name = name and await names.typed(client, name, ALL_OBJECTS)
        return [home_content_of(row) for row in (await client.contents(Selection(name, pattern, limit))).contents]

    async def _address_of(self, text: str) -> str:
        """Turn the name of one of this home's sites into its address. Other text is returned unchanged."""
        from dds.client.sites.reading import site_names
        from dds.client.sites.site_head import is_site_name, site_address

        client, _ = self._opened()
        is_own = is_site_name(text) and not find_name(text) and text in await site_names(client)
        return (await site_address(client, text)).name if is_own else text

    async def _version(self, text: str, at: When | None) -> CID:
        """A link's ContentID. A name needs `at`."""
        client, _ = self._opened()
        if at is not None:
            return await names.one_content(client, self._links, text, at)
        names.require_link(text)
        return content_id(await self._links.follow(text))

    async def _find(self, text: str, at: When | None = None) -> Link:
        """Resolve a link, or a name with `at`, to its ContentID, path and key. Only a name gives a file name."""
        return await self._named(text, at) or await self._exact(await self._links.follow(text))

    async def _named(self, text: str, at: When | None) -> Link | None:
        """None without `at`; `text` must then be a link."""
        client, _ = self._opened()
        if at is not None:
            return await names.link_of(client, text, at)
        names.require_link(text)
        return None

    async def _find_paying(self, text: str, at: When | None, consent: ReadConsent) -> tuple[Link, ReadConsent]:
        """As `_find`, for a read. Checking an upload's SHA-256 may use up a part of `consent`, so the rest is returned."""
        if own := await self._named(text, at):
            return own, consent
        text, consent = await self._links.follow_paying(text, consent)
        return await self._exact(text), consent

    async def _exact(self, text: str) -> Link:
        """Of the readings of a link with a ContentID, the one that exists."""
        client, _ = self._opened()
        link = parse_path(text)
        if link.key and link != (
            public := parse_path(text, is_public=True)
        ):  # CID/path#KEY, or a file name that only looks like it
            with suppress(PrivateError):
                await client.open(link.cid)
                link = public
        path = link.path if link.other_path is None else await client.first_path(link.cid, link.paths, link.key)
        return Link(link.cid, path, spelled=link.spelled, key=link.key)


class Opening:
    """The result of `Client.open`: await it, or use it with `async with`."""

    def __init__(
        self,
        client: Reading,
        content: str,
        *,
        at: When | None = None,
        follow_symlinks: bool = True,
        max_cost: str | int | None = None,
        finds_type: bool = True,
    ) -> None:
        """Without `finds_type`, the caller calls `File._find_type` if it needs the media type, which may cost a block."""
        self._consent = read_consent(max_cost, is_open_ended=True)
        self._client, self._content, self._follow_symlinks = client, content, follow_symlinks
        self._at, self._finds_type = at, finds_type
        self._file: File | None = None

    async def _open(self) -> File:
        client, _ = self._client._opened()
        link, consent = await self._client._find_paying(self._content, self._at, self._consent)
        quoter = client.read_quoter([link.cid], consent)
        async with quoter.paying(settle=False):
            opened = await client.open(link.cid, link.path, link.key, follow_symlinks=self._follow_symlinks)
        await quoter.expect(opened.size)
        name = link.path.rpartition("/")[2] or link.filename
        file = File(opened, quoter, name or (await client.name_inside(link.cid, link.key) if link.key else ""))
        if self._finds_type:
            with suppress(UnavailableError):  # other parts may be readable
                await file._find_type()
        return file

    def __await__(self) -> Generator[Any, None, File]:
        return self._open().__await__()

    async def __aenter__(self) -> File:
        self._file = await self._open()
        return self._file

    async def __aexit__(self, *_: object) -> None:
        if self._file is not None:
            await self._file.close()
