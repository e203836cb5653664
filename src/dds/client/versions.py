"""Finds the version that NAME/PATH means at a time, and lists the versions of a name or of a path with what each changed.

Histories and sites follow the same rules. A version that cannot be read is unknown, and never taken to lack a file.
Source: docs/manual/backups.md, "Finding a version".
"""

from __future__ import annotations

import asyncio
import os
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final, Literal, NamedTuple

from dds.client.links import parse_link
from dds.client.named_links import find_name
from dds.client.own_names import Named, NamedVersion, look_up_path, shown, site_in
from dds.client.read.paths import find_path, split_path
from dds.client.read.tree_changes import Change, How, Tree, describe, tree_changes
from dds.client.reader import silent
from dds.client.results import Progress
from dds.client.session import ClientSession
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NoEntryError, NotFoundError
from dds.primitives.time_span import Span
from dds.primitives.units import MIB
from dds.protocol.histories import source_text
from dds.protocol.references import ADDRESS_PREFIX, Role
from dds.runtime.tasks import gather_all
from dds.wire.site_history import History

SUMMARY_READ_BYTES_MAX: Final = 16 * MIB  # for each version; the counts of a larger change are estimates
VERSIONS_AT_ONCE: Final = 4  # with the versions before them, they stay within the private objects that a client keeps open
EXAMPLES_MAX: Final = 3


class Found(NamedTuple):
    named: Named
    version: NamedVersion
    path: str


@dataclass(frozen=True, slots=True)
class Summary:
    """How many files differ. `metadata`: only in their date or mode."""

    added: int
    changed: int
    removed: int
    metadata: int
    is_exact: bool  # otherwise a directory may have been counted as one file
    examples: list[str]  # some of their paths


@dataclass(frozen=True, slots=True)
class VersionRow:
    content: CID  # of the whole version
    put_ms: int
    time: str  # selects it with --at
    change: How | Literal["oldest", "unknown"]  # compared with the version before
    kind: str | None  # None, like the size: the path is absent or unknown
    size_bytes: int | None
    files: int | None
    changes: Summary | None = None  # of a directory
    doubt: str = ""  # why it is suspicious
    held: str = ""  # why a later one is suspicious, if this one is kept for that
    problem: str = ""  # why something is unknown
    partial: str = ""  # what the whole version lacks
    source: str = ""  # the machine and path that it was stored from, if that is known
    source_label: str = ""  # selects only that source's versions, if the name has others too
    is_from_here: bool = False  # this machine is the source; a clone has the same hostname and path


@dataclass(frozen=True, slots=True)
class VersionList:
    """The newest first. With a `path`, only the versions that added, changed or removed it, and the unknown ones."""

    name: str
    label: str
    path: str
    source: str  # where it was last put from, if that is known
    versions: list[VersionRow]
    restore: str | None  # the command that gets the path as it was before its last change


async def find_version(client: ClientSession, text: str, at: Span | None = None) -> Found | None:
    """Resolve NAME or NAME/PATH in the home's catalog, which the caller refreshes. An object's name goes before a site's.
    The address of anybody's site may replace the name.

    Raises:
        InputError: the name is ambiguous, or has no version that old. UnavailableError: a site's head cannot be read.
    """
    if link := find_name(text):
        version = (published := await _of_address(client, link.name)).at(at)
        return Found(published, version, parse_link(link.at(cid_text(version.content))).path)
    if own := await asyncio.to_thread(look_up_path, client.catalog, text):
        named, path = own
    elif site := await asyncio.to_thread(site_in, client.catalog, text):
        named, path = await _of_site(client, site[0]), site[1]
    else:
        return None
    return Found(named, named.at(at), path)


async def _of_site(client: ClientSession, name: str) -> Named:
    from dds.client.sites.site_head import find_site, require_published

    return _published(name, require_published(await find_site(client, name), name).history)


async def _of_address(client: ClientSession, address: str) -> Named:
    """A private history has only its live version, unless the site is this key's."""
    from dds.client.sites.reading import site_at, site_named

    state = await site_at(client.heads, address, address)
    if state.value.sealed_note and not state.gaps:
        await client.refresh_catalog()
        references = await asyncio.to_thread(client.catalog.references, state.value.anchors[0])
        for name in (each.owner for each in references if each.role == Role.ADDRESS):
            if not name.startswith(ADDRESS_PREFIX):
                state = await site_named(client, name)
    for gap in state.gaps:
        raise gap.error
    if not state.value.history.versions:
        raise NotFoundError(f"no versions are published at {address}", hint="only an address from 'dds publish' has versions")
    return _published(address, state.value.history)


def _published(name: str, history: History) -> Named:
    versions = [NamedVersion(CID(each.content), each.published_ms, each.size_bytes) for each in history.versions]
    return Named(name, name, versions, is_site=True)


async def changes_between(
    client: ClientSession, old: CID | None, new: CID, path: str = "", progress: Callable[[Progress], None] = silent
) -> list[Change]:
    """List all that differs at or below `path`, sorted by path. Without `old`, everything counts as added.

    Raises:
        NoEntryError: neither has the path. UnavailableError, FormatError, PrivateError: one cannot be read.
    """
    before, after = await gather_all([_tree(client, each, path) for each in (old, new)])
    if before is None and after is None:
        raise NoEntryError(f"there is no entry {path!r} in these versions", hint="list a directory's entries with: dds ls")
    found: list[Change] = []
    done_bytes = 0
    async for change in tree_changes(before, after, path):
        found.append(change)
        done_bytes += change.size_bytes or change.size_before_bytes or 0
        progress(Progress("comparing", done_bytes))
    return sorted(found, key=lambda each: (each.path, each.change != "removed"))


async def list_versions(
    client: ClientSession,
    named: Named,
    path: str = "",
    *,
    limit: int | None = None,
    progress: Callable[[Progress], None] = silent,
) -> VersionList:
    """`limit`: only so many of the newest rows. What cannot be read is reported in its row.

    Raises:
        InputError: the path or the limit is invalid. NoEntryError: every version was read, and none has the path.
    """
    if limit is not None and (type(limit) is not int or limit < 1):
        raise InputError(f"the limit is {limit!r}", hint="give a whole number of at least 1")
    split_path(path := path.strip("/"))
    walk, versions = _Walk(client, named, path), named.versions
    total_bytes = sum(each.size_bytes for each in versions)
    rows: list[VersionRow] = []
    for start in range(0, len(versions), VERSIONS_AT_ONCE):
        if limit is not None and len(rows) >= limit:
            break
        stop = min(start + VERSIONS_AT_ONCE, len(versions))
        rows += await walk.rows(start, stop if path or limit is None else min(stop, limit))
        progress(Progress("comparing", sum(each.size_bytes for each in versions[:stop]), total_bytes))
    if not rows:
        hint = f"list the newest with: {named.command('ls')}"
        raise NoEntryError(f"no version of {shown(named.label)} has {path!r}", hint=hint)
    source = "" if named.history is None else named.history.path
    home = await asyncio.to_thread(client.catalog.histories.home_id) if path and not client.catalog.refusal else b""
    return VersionList(named.name, named.label, path, source, rows[:limit], _restore_command(named, path, rows, home))


def _restore_command(named: Named, path: str, rows: Sequence[VersionRow], home: bytes) -> str | None:
    """A deleted entry goes back to its place, if this machine has the folder that it was in."""
    own_first = sorted(rows[1:], key=lambda row: row.source_label != rows[0].source_label)
    if (earlier := next((row for row in own_first if row.kind is not None), None)) is None:
        return None
    command = named.command("get", path, earlier.time)
    place = named.history and named.history.place_of(home)
    target = os.path.join(os.fsdecode(place.path), path) if place and rows[0].kind is None else ""
    is_free = os.path.isdir(os.path.dirname(target)) and not os.path.lexists(target)
    return f"{command} -o {shlex.quote(target)}" if is_free else command


async def _tree(client: ClientSession, content: CID | None, path: str) -> Tree | None:
    """None only if the version was read and lacks the path."""
    if content is None:
        return None
    root = await client.open(content, "", client.keys.key_of)
    try:
        return Tree(await find_path(root.ref, split_path(path), root.fetch), root.fetch)
    except NoEntryError:
        return None


class _Walk:
    """Compares each version with the one before it from its source."""

    def __init__(self, client: ClientSession, named: Named, path: str) -> None:
        self._client, self._named, self._path = client, named, path
        self._times = named.time_texts()
        self._trees: dict[CID, Tree | DDSError | None] = {}
        self._machine_id = b""

    async def rows(self, start: int, stop: int) -> list[VersionRow]:
        versions = self._named.versions
        if self._named.history is not None and not self._machine_id:
            self._machine_id = (await asyncio.to_thread(self._client.catalog.histories.machine)).id
        pairs = [(each, self._named.previous(each)) for each in versions[start:stop]]
        contents = list(dict.fromkeys(each.content for pair in pairs for each in pair if each is not None))
        self._trees = dict(zip(contents, await gather_all([self._find(each) for each in contents]), strict=True))
        return [row for row in await gather_all([self._row(*pair) for pair in pairs]) if row is not None]

    async def _find(self, content: CID) -> Tree | DDSError | None:
        try:
            return self._trees[content] if content in self._trees else await _tree(self._client, content, self._path)
        except DDSError as error:
            return error

    async def _row(self, version: NamedVersion, older: NamedVersion | None) -> VersionRow | None:
        """None if the version did nothing to the path."""
        size_bytes, files = (None, None) if self._path else (version.size_bytes, version.files)
        time = self._times[version.put_ms]
        row = VersionRow(
            version.content, version.put_ms, time, "unknown", None, size_bytes, files, None, version.doubt, version.held
        )
        if source := self._named.source_of(version):
            row = replace(row, source=source_text(source), source_label=self._named.source_label(version))
            row = replace(row, is_from_here=source.id.startswith(self._machine_id))
        row = replace(row, partial=version.partial)
        new = self._trees[version.content]
        old = None if older is None else self._trees[older.content]
        if isinstance(new, DDSError):
            return replace(row, problem=new.message)
        try:
            if new is not None:
                kind, size_bytes = await describe(new)
                row = replace(row, kind=kind, size_bytes=size_bytes if self._path else row.size_bytes)
            if isinstance(old, DDSError):
                return replace(row, problem="the version before it cannot be read")
            if older is None:
                return None if new is None else replace(row, change="oldest")
            return await self._compared(row, old, new)
        except DDSError as error:
            return replace(row, problem=error.message)

    async def _compared(self, row: VersionRow, old: Tree | None, new: Tree | None) -> VersionRow | None:
        if self._path and (old and old.ref.cid) == (new and new.ref.cid):
            return None
        counts, examples, is_exact = Counter[How](), list[str](), True
        async with aclosing(tree_changes(old, new, self._path, read_bytes_max=SUMMARY_READ_BYTES_MAX)) as changes:
            async for change in changes:
                counts[change.change] += 1
                is_exact &= change.kind != "unread"
                if len(examples) < EXAMPLES_MAX and change.path != self._path:
                    examples.append(change.path)
        how: How = "added" if old is None else "removed" if new is None else "changed"
        if how == "changed" and counts.keys() <= {"metadata"}:
            how = "metadata"
        found = Summary(counts["added"], counts["changed"], counts["removed"], counts["metadata"], is_exact, sorted(examples))
        return replace(row, change=how, changes=found if examples or row.kind == "directory" else None)
