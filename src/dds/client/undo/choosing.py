"""Turns the names and the time that a user gives into the objects and site versions to restore. Changes nothing.

Source: docs/spec/undo.md, "Restoring".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from dds.client.own_names import of_history, split_name
from dds.client.session import ClientSession
from dds.client.sites.reading import site_named
from dds.client.sites.sites import promised_until
from dds.client.undo.histories import outlived, removed_version
from dds.client.undo.removed import Names, Removed
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, NotFoundError, UnavailableError, UnknownNameError
from dds.primitives.text import counted, valid_name
from dds.primitives.time_span import Span
from dds.protocol.references import ADDRESS_PREFIX, SITE_PREFIX, Role
from dds.protocol.restoring import last_removal, live_at, reference_of, site_of, with_dependencies
from dds.runtime.dates import date_text, date_texts, exact_text
from dds.storage.client_state.selection import Selection, select
from dds.wire.catalog import Tombstone
from dds.wire.site_history import Version


@dataclass(frozen=True, slots=True)
class SiteChange:
    """An earlier version that is published again."""

    site: str
    content: CID
    size_bytes: int
    published_ms: int
    number: int  # 0: the site's history no longer has it
    until_ms: int  # the site is prepaid that long
    published: str = ""  # `published_ms` as the site's history shows it
    undo: str = ""  # the command that publishes again what the site shows until then


@dataclass(slots=True)
class Choice:
    """Call `make` once."""

    client: ClientSession
    removed: Removed
    at_ms: int | None
    with_erased: bool
    tombstones: list[Tombstone] = field(default_factory=list)
    sites: dict[str, SiteChange] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)  # what was asked for and cannot come back
    last_ms: int | None = None  # the end of the minute or second that begins at `at_ms`
    asked: list[tuple[str, str]] = field(default_factory=list)  # the names that are no sites, each with a path in it
    _restorable: Names = field(init=False)
    _gone: Names = field(init=False)

    def __post_init__(self) -> None:
        self._restorable = Names(self.removed.tombstones)
        self._gone = Names(self.removed.gone)

    @property
    def at(self) -> Span | None:
        return None if self.at_ms is None else Span(self.at_ms, self.last_ms or self.at_ms)

    async def make(self, names: Sequence[str]) -> None:
        """Raises InputError or NotFoundError for a name that leads to nothing."""
        addresses = await asyncio.to_thread(self.client.catalog.referred, Role.ADDRESS)
        sites = {*(note.references[0].owner for note in addresses), *map(site_of, self.removed.tombstones)}
        sites = {each for each in sites if each and not each.startswith(ADDRESS_PREFIX)}
        if not names:
            await self._add_since(self.removed.tombstones, self.removed.gone)
        for name in names:
            await self._add_named(name, is_site=name.removeprefix(SITE_PREFIX) in sites)
        if self.at_ms is not None:
            for site in sorted(sites & {each.removeprefix(SITE_PREFIX) for each in names or sites}):
                await self._add_site(site)
        self.tombstones = self._allowed(with_dependencies(self.tombstones, self.removed.tombstones))

    async def _add_named(self, name: str, *, is_site: bool) -> None:
        found = self._restorable.called(name)
        gone = self._gone.called(name)
        is_stored = await self._is_stored(name)
        # A known name is never a pattern, or restoring "a[1]" twice would bring back "a1".
        if not (found or gone or is_stored):
            found = self._restorable.matching(name)
            gone = self._gone.matching(name)
        whole, path = split_name(name)
        if (at := self.at) is not None and not is_site and not (path and (found or gone or is_stored)):
            self.asked.append((whole, path))
            if await self._add_version_at(whole, at) and (path or not found):
                return
        if not found and not (is_site and self.at_ms is not None):
            await self._explain_absence(name, gone, is_site=is_site)
        elif found and not self.with_erased and all(each.is_erased for each in found) and not (is_site and self.at_ms):
            raise InputError(
                f"{valid_name(name)} was erased", hint="to bring it back all the same, pass --erased (in Python: erased=True)"
            )
        elif self.at_ms is not None:
            await self._add_since(found, gone)
            if not is_site and found[0].removed_ms < self.at_ms:
                self.notes.append(f"{valid_name(name)} was removed before that time, on {date_text(found[0].removed_ms)}")
        else:
            await self._add_last(name, found)
            if gone and not is_site:
                self.notes.append(f"left out: {counted(len(gone), 'object')}; {_too_late(gone[0])}")

    async def _add_version_at(self, name: str, at: Span) -> bool:
        """Return whether the name has a history that is still listed. If so, add its version of that time."""
        listed = await asyncio.to_thread(self.client.catalog.histories.named, name)
        if listed:
            for each in removed_version(listed, [*self._restorable.called(name), *self._gone.called(name)], at):
                self._add_version(each)
        return bool(listed)

    async def _is_stored(self, name: str) -> bool:
        catalog = self.client.catalog
        return bool(await asyncio.to_thread(lambda: select(catalog, Selection(name)) or catalog.histories.named(name)))

    async def _explain_absence(self, name: str, gone: Sequence[Tombstone], *, is_site: bool) -> None:
        whole, path = split_name(name)
        histories = [*map(of_history, await asyncio.to_thread(self.client.catalog.histories.named, whole))]
        versions = " or ".join(each.command("versions", path) for each in histories)
        if await self._is_stored(name):
            advice = f"; for an earlier version, see: {versions}" * bool(versions)
            advice += "; for an earlier version of the site, use --at" * is_site
            self.notes.append(f"{valid_name(name)} is stored, and nothing removed under that name can be restored{advice}")
        elif gone:
            raise NotFoundError(_too_late(gone[0]), hint="put it again, if you have a copy")
        elif histories:
            message = f"{valid_name(name)} is part of a folder, and restore does not change a folder's files"
            raise InputError(message, hint=f"find a version to get it from: {versions}")
        elif self.removed.notes:
            raise UnavailableError(f"cannot tell whether {valid_name(name)} was removed: {self.removed.notes[0]}")
        else:
            hint = "see what can come back: dds list --removed. For a bucket, pass --bucket"
            if removed := self._restorable.called(name.partition("/")[0]):
                hint = f"a directory comes back as a whole: restore {removed[0].entry.name}"
            raise UnknownNameError(f"nothing called {valid_name(name)} was removed", hint=hint)

    async def _add_last(self, name: str, found: Sequence[Tombstone]) -> None:
        by_name = dict[str, list[Tombstone]]()
        for each in self._allowed(found):
            by_name.setdefault(site_of(each) or each.entry.name, []).append(each)
        for title, same in by_name.items():
            last = last_removal(same)
            if not all(map(self._is_dropped_version, last)):
                self.tombstones += last
                if earlier := len(same) - len(last):
                    self.notes.append(f"left out: {counted(earlier, 'version')} of {title} removed earlier; use --at for those")
            elif name == cid_text(CID(last[0].content)):
                await self._add_site(title, _versions(last[0])[-1])
            else:
                self.notes.append(f"the site {title} is online; for an earlier version, give its ContentID or use --at")

    async def _add_since(self, found: Sequence[Tombstone], gone: Sequence[Tombstone]) -> None:
        def is_wanted(each: Tombstone) -> bool:
            return each.removed_ms >= (self.at_ms or 0) and not self._is_dropped_version(each)

        self.tombstones += self._allowed([*filter(is_wanted, found)])
        routine = {each.content for each in await asyncio.to_thread(outlived, self.client.catalog, gone)}
        lost = [each for each in filter(is_wanted, gone) if each.content not in routine]
        self.problems += [_too_late(each) for each in lost if self.with_erased or not each.is_erased]

    def _is_dropped_version(self, tombstone: Tombstone) -> bool:
        """A version is kept only through its site's history, so it comes back with the address or as a publication."""
        return reference_of(tombstone).role == Role.VERSION and not site_of(tombstone).startswith(ADDRESS_PREFIX)

    async def _add_site(self, site: str, wanted: Version | None = None) -> None:
        own = [each for each in (*self._restorable.called(site), *self._gone.called(site)) if site_of(each) == site]
        address = next((each for each in own if reference_of(each).role == Role.ADDRESS), None)
        if wanted is None and address is not None and address not in self.tombstones:
            return  # the site was offline at that time, or stays erased
        versions = {each.content: each for each in own if each is not address}
        try:
            head = (await site_named(self.client, site)).certain().head
            assert head is not None
            listed = await asyncio.to_thread(self.client.catalog.referred, Role.VERSION, site)
            others = [Version(0, note.cid, note.size_bytes, note.put_ms) for note in listed]
            recorded = await asyncio.to_thread(
                lambda: [each for note in listed for each in self.client.catalog.deleted.of(note.cid)]
            )
            others += [one for each in (*versions.values(), *recorded) if site_of(each) == site for one in _versions(each)]
            if wanted is not None and any(each.content == wanted.content for each in head.history.versions):
                self._add_version(versions[wanted.content])  # its removal did not change what the site shows
                return
            wanted = wanted or live_at(head.history, others, self.last_ms or self.at_ms or 0)
            if wanted is None:
                self.notes.append(f"the site {site} stays as it is: no version of that time is known")
                return
            if not self._add_version(versions.get(wanted.content)):
                return
            times = date_texts(each.published_ms for each in (*head.history.versions, wanted))
            if head.history.versions and head.history.versions[0].content == wanted.content:
                if self.at_ms is not None and wanted.published_ms > self.at_ms:
                    self.notes.append(
                        f"the site {site} shows its version of {times[wanted.published_ms]} already; "
                        f"for the one before it, use --at {exact_text(wanted.published_ms - 1)}"
                    )
                return
            until_ms = address.entry.promised_ms if address else await promised_until(self.client, head)
        except UnavailableError as error:
            self.problems.append(f"the site {site} cannot be examined: {error.message}")
            return
        shown_ms = [each.published_ms for each in head.history.versions[:1]]
        self.sites[site] = SiteChange(
            site,
            CID(wanted.content),
            wanted.size_bytes,
            wanted.published_ms,
            wanted.number,
            until_ms,
            times[wanted.published_ms],
            f"dds restore {site} --at {exact_text(shown_ms[0])}" if shown_ms else "",
        )

    def _add_version(self, tombstone: Tombstone | None) -> bool:
        """Return whether the version is still listed or can come back."""
        if tombstone is None:
            return True
        if tombstone in self.removed.gone:
            self.problems.append(_too_late(tombstone))
            return False
        allowed = self._allowed([tombstone])
        self.tombstones += allowed
        return bool(allowed)

    def _allowed(self, tombstones: Sequence[Tombstone]) -> list[Tombstone]:
        allowed = [each for each in tombstones if self.with_erased or not each.is_erased]
        if count := len(tombstones) - len(allowed):
            self.notes.append(f"left out: {counted(count, 'erased object')}; --erased includes them")
        return allowed


def _versions(tombstone: Tombstone) -> list[Version]:
    times_ms = (tombstone.entry.put_ms, *tombstone.published_ms)
    return [Version(0, tombstone.content, tombstone.entry.size_bytes, each) for each in times_ms]


def _too_late(tombstone: Tombstone) -> str:
    return f"{tombstone.entry.name} was removed on {date_text(tombstone.removed_ms)}, and the time to restore it is over"
