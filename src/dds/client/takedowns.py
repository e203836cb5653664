"""Finds what a link or a name stands for when it is erased or refused: every version that is still readable. Changes nothing.

Source: docs/spec/erasure.md, "What a link covers".
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from dds.client.links import parse_link
from dds.client.own_names import SOLE_VERSION, Named, Which, histories_named, look_up, of_history, removal_of
from dds.client.read.by_digest import listed_upload, search_file
from dds.client.replicated.heads.names import STEPS_MAX
from dds.client.session import ClientSession
from dds.client.sites.reading import site_named
from dds.client.sites.site_head import known_heads, site_address
from dds.client.target_links import TargetLink, listed_names, parse_target
from dds.client.undo.removed import Removed, find_removed
from dds.client.write.local_puts import held_here, notes_of
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.errors import (
    DDSError,
    FormatError,
    InputError,
    NotFoundError,
    RemoteError,
    UnavailableError,
    UnknownNameError,
)
from dds.primitives.ipns_names import ed25519_public
from dds.primitives.text import counted, printable
from dds.protocol.histories import History, Version
from dds.protocol.references import ADDRESS_PREFIX, SITE_PREFIX, Role
from dds.protocol.restoring import site_of
from dds.storage.client_state.catalog import Catalog
from dds.wire.catalog import Tombstone
from dds.wire.heads import anchor_of
from dds.wire.site_history import decode_history

DnsLink = Callable[[str], Awaitable[str]]  # the path that a DNS name leads to, or an empty string


@dataclass(frozen=True, slots=True)
class Earlier:
    """Versions that a name or a site no longer has in the catalog. Erasing them takes no reference away."""

    contents: list[CID] = field(default_factory=list)
    tombstones: list[Tombstone] = field(default_factory=list)  # some may be only in a restore point
    notes: list[str] = field(default_factory=list)  # what is left out
    doubts: list[str] = field(default_factory=list)  # why some may be missing


@dataclass(frozen=True, slots=True)
class Erasable:
    """The arguments of a removal."""

    contents: list[CID] = field(default_factory=list)
    sites: list[str] = field(default_factory=list)
    names: dict[CID, set[str]] = field(default_factory=dict)
    earlier: Earlier = field(default_factory=Earlier)
    repeats: list[Version] = field(default_factory=list)  # they go, but their objects stay as other versions


def with_versions(found: Erasable, catalog: Catalog, histories: Iterable[Named], which: Which) -> Erasable:
    """Add the chosen versions of histories to a removal. Raises as `removal_of`."""
    by_content = set(found.contents) - found.names.keys()
    names = {content: {*each} for content, each in found.names.items()}
    contents, repeats = removal_of(catalog, [*histories], which)
    for content in contents.keys() - by_content:
        names.setdefault(content, set()).update(contents[content])
    return replace(found, contents=_united([found.contents, contents]), names=names, repeats=repeats)


@dataclass(frozen=True, slots=True)
class _Target:
    contents: list[CID]
    earlier: list[CID] = field(default_factory=list)
    anchors: list[CID] = field(default_factory=list)  # of a site, the one of its address first
    site: str = ""  # if it is this key's
    name: str = ""  # if an object was given by it
    named: Named | None = None  # its history, if the text selects one
    paths: Sequence[str] = ("",)
    is_by_dns: bool = False  # whoever has the domain chose it


def how_to_take_back(site: str) -> str:
    publish = shlex.join(["dds", "publish", "DIR", "--name", printable(site), "--keep", "1"])
    return f"publish the site without it, and take the old versions offline: {publish}"


def _require_whole(target: _Target, verb: str) -> None:
    if not target.paths[0]:
        return
    if target.site:
        hint = how_to_take_back(target.site)
    else:
        whole = _shown(target.name or cid_text(target.contents[0]))
        hint = f"{verb} all of {whole}; or store a version without it, and {verb} the earlier ones by their ContentIDs"
    raise InputError(f"one file or folder cannot be {verb}d from a version, because a version never changes", hint=hint)


class Targets:
    """For one command."""

    def __init__(self, client: ClientSession, dns_link: DnsLink | None = None) -> None:
        self.notes: list[str] = []
        self.doubts: list[str] = []  # why some versions may not have been found
        self._client = client
        self._dns_link = dns_link
        self._removed: Removed | None = None

    async def to_erase(self, texts: Iterable[str], which: Which = SOLE_VERSION) -> Erasable:
        """Raises InputError if one is unknown, ambiguous, a path, or another publisher's site."""
        found = []
        for text in texts:
            target = await self._find(text)
            if target.anchors and not target.site:
                hint = "to stop serving it in this home, use 'dds gateway refuse'"
                raise InputError(f"{_shown(text)} is not a site of this home", hint=hint)
            if target.is_by_dns:
                meant = target.site or cid_text(target.contents[0])
                hint = f"if you mean that, give {_shown(meant)}"
                raise InputError(f"{_shown(text)} leads to {_shown(meant)}, but anybody's domain can do so", hint=hint)
            _require_whole(target, "erase")
            if target.named is None:
                which.require_no_time(text)
            found.append(await asyncio.to_thread(self._one_history, target, which) if target.name else target)
        plain = [each for each in found if each.named is None]
        result = Erasable(_united(each.contents for each in plain), [each.site for each in found if each.site])
        for note in await asyncio.to_thread(self._client.catalog.contents_of, result.contents):
            if note.holds_catalog:
                raise InputError(f"{cid_text(note.cid)} holds this home's catalog", hint="list your objects with: dds list")
        by_content = {cid for each in found if not (each.name or each.site) for cid in each.contents}
        for each in plain:
            for cid in set(each.contents) - by_content if each.name else ():
                result.names.setdefault(cid, set()).add(each.name)
        histories = [each.named for each in found if each.named is not None]
        result = await asyncio.to_thread(with_versions, result, self._client.catalog, histories, which)
        for content, version in result.repeats:
            hint = f"to erase every version with this content, give {cid_text(content)}"
            raise InputError(
                f"another version named {_shown(version.name)} has the same content; nothing was erased", hint=hint
            )
        earlier = [cid for cid in _united(each.earlier for each in found) if cid not in result.contents]
        tombstones = [each for each in await self._tombstones() if each.content in earlier] if earlier else []
        # The same bytes may be the only way back for another site or name.
        others = {each.content: each.entry.name for each in tombstones if not each.is_erased and not _covers(found, each)}
        self.notes += [f"{cid_text(CID(cid))}: not erased, so that {name} can be restored" for cid, name in others.items()]
        earlier = [cid for cid in earlier if cid not in others]
        tombstones = [each for each in tombstones if each.content not in others]
        again = shlex.join(["dds", "rm", "--erase", *(each.site or each.name for each in found if each.site or each.name)])
        by_name = any(each.site or each.name for each in found)
        doubts = [f"{each} (to find them later, repeat: {again})" for each in self.doubts if by_name]
        return replace(result, earlier=Earlier(earlier, tombstones, self.notes, doubts))

    async def refuse_paths(self, texts: Iterable[str]) -> None:
        """For a plain removal that has failed. Raises InputError if that is because one is a path in an object or own site."""
        for text in texts:
            try:
                target = await self._find(text)
            except DDSError:
                continue
            if target.site or not target.anchors:
                _require_whole(target, "remove")

    async def to_refuse(self, text: str) -> list[CID]:
        """A site's address comes first. Raises InputError if it is unknown, and UnavailableError if it cannot be looked up."""
        target = await self._find(text)
        every = _united([target.anchors, target.contents, target.earlier])
        if target.anchors and not target.site:
            every = await self._without_own(every)
        if not target.paths[0]:
            return every
        versions = [cid for cid in every if cid not in target.anchors]
        parts = [await self._part(cid, target.paths, is_page=bool(target.anchors)) for cid in versions]
        if not any(parts):
            raise InputError(f"there is nothing at {_shown(target.paths[0])}", hint="give the link without its path")
        return _united(parts)

    async def _without_own(self, contents: list[CID]) -> list[CID]:
        """Another publisher's history is only their word, and may name what this home stores."""
        own = [note.cid for note in await asyncio.to_thread(self._client.catalog.contents_of, contents[1:])]
        if own:
            self.notes.append(f"left out, because this home stores it too: {' '.join(map(cid_text, own))}")
        return [cid for cid in contents if cid not in own]

    async def _part(self, content: CID, paths: Sequence[str], *, is_page: bool) -> list[CID]:
        for path in paths:
            found = []
            for each in (path, f"{path}.html") if is_page else (path,):  # a site's page can be either
                with suppress(InputError, NotFoundError):
                    found.append((await self._client.open(content, each)).cid)
            if found:
                return found
        return []

    async def _find(self, text: str) -> _Target:
        link = parse_target(text)
        for name in listed_names(text) if link.content is None and not link.address else ():
            if target := await self._named(name):
                return target
        if link != TargetLink():
            return await self._linked(link)
        name, _, path = text.partition("/")
        if path and (target := await self._named(name)):
            return replace(target, paths=[path])
        if text.lower().startswith("s3://"):
            raise InputError("a bucket's objects have no ContentID", hint="delete it through S3, which takes effect at once")
        if "://" in text:
            parse_link(text)  # raises the reason
        hint = "give a link, a ContentID, or a name from 'dds list' or 'dds list --removed'"
        raise UnknownNameError(f"{_shown(text)} was not stored from this home", hint=hint)

    async def _linked(self, link: TargetLink, steps: int = STEPS_MAX) -> _Target:
        if link.content is not None:
            if link.is_private and not link.is_whole:
                raise InputError("private content can only be taken down as a whole", hint=f"give {cid_text(link.content)}")
            return _Target([link.content], paths=link.paths)
        if link.digest:
            large = await asyncio.to_thread(listed_upload, self._client.catalog, link.digest)
            large = large or await search_file(self._client.network, self._client.open, link.digest)
            return _Target([large or cid_from_digest(bytes.fromhex(link.digest), RAW)])
        for site in await self._sites():
            with suppress(InputError):  # a file that is only named like an address
                if (await site_address(self._client, site)).name == link.address:
                    return replace(await self._site(site), paths=link.paths)
        anchors, versions, value = await self._look_up(link.address)
        further = parse_target(value)
        if not steps or not (further.content or further.address):
            if anchors:
                return _Target([], anchors=anchors, paths=link.paths)
            raise UnknownNameError(
                f"this home knows no site at {link.address}", hint="give the site's name, or its address k51…"
            )
        paths = tuple(f"{further.paths[0]}/{path}".strip("/") for path in link.paths)
        target = await self._linked(replace(further, paths=paths), steps - 1)
        if not anchors:
            is_local = await asyncio.to_thread((self._client.home.names_dir / link.address).is_file)
            return target if is_local else replace(target, is_by_dns=True)
        # Anybody can point a name at this key's site, and that must not make it erasable by that name.
        return _Target(_united([target.contents, versions]), target.earlier, _united([anchors, target.anchors]), paths=paths)

    async def _look_up(self, address: str) -> tuple[list[CID], list[CID], str]:
        """A name's anchor, the versions in its history, and its value."""
        if (public := ed25519_public(address)) is None:
            return [], [], "" if self._dns_link is None else await self._dns_link(address)
        anchors = [anchor_of(public).content]
        if (record := await self._client.heads.resolve(address)) is None:
            return anchors, [], ""
        with suppress(FormatError):  # not every name is a site's
            return anchors, [CID(each.content) for each in decode_history(record.note).versions], record.path
        return anchors, [], record.path

    async def _named(self, name: str) -> _Target | None:
        """What is listed goes before what was removed."""
        catalog = self._client.catalog
        removed = [CID(each.content) for each in await self._tombstones() if each.entry.name == name]
        site = name.removeprefix(SITE_PREFIX)
        is_site = site in await self._sites()
        if is_site and site != name:
            return await self._site(site)
        held = notes_of(await asyncio.to_thread(held_here, self._client.home))
        notes = [*await asyncio.to_thread(catalog.called, name), *(each for note in held for each in note.by_name())]
        listed = _united([note.cid] for note in notes if note.name == name)
        if is_site:
            is_listed = bool(await asyncio.to_thread(self._listed, site))
            if namesakes := (listed if is_listed else [] if listed else removed):
                hint = f"give the object's ContentID, {cid_text(namesakes[0])}, or {SITE_PREFIX}{site}"
                raise InputError(f"{site} is the name of a site and of an object", hint=hint)
            if not listed:
                return await self._site(site)
        histories, _ = await asyncio.to_thread(histories_named, catalog, name)
        if histories and not listed:  # a label
            named = replace(of_history(histories[0]), label=name)
            own = await asyncio.to_thread(self._ever_in, histories[0])
            ever = {CID(each.content): None for each in await self._tombstones() if each.entry.name == named.name}
            earlier = [cid for cid in ever if cid in own and cid not in named.contents]
            return _Target(named.contents, earlier, name=named.name, named=named)
        is_one = len(histories) == 1 and {each.content for each in histories[0].versions} == set(listed)
        earlier = [cid for cid in removed if cid not in listed]
        return (
            _Target(listed, earlier, name=name, named=of_history(histories[0]) if is_one else None)
            if listed or removed
            else None
        )

    def _ever_in(self, history: History) -> set[CID]:
        """Its versions, also the removed ones. For a source's label, only those of that source."""
        found = [each for each in self._client.catalog.histories.from_path("", history.name) if each.id == history.id]
        owns = (each.of_source(history.source) if history.source else each for each in found)
        return {content for own in owns if own is not None for content, _ in own.versions}

    def _one_history(self, target: _Target, which: Which) -> _Target:
        """A removed namesake counts as a version only if it was in the same history."""
        if which.at is not None:
            return replace(target, earlier=[])
        if target.contents and target.named is None:
            look_up(self._client.catalog, target.name)  # its error names the labels
        sources = self._client.catalog.histories.of([*target.contents, *target.earlier])
        newest = [*target.contents, *target.earlier][0]
        others = [cid for cid in target.earlier if cid != newest and not sources[cid] & sources[newest]]
        if target.named is None and len(rivals := target.contents or [newest, *others]) > 1:
            hint = f"select them by their ContentIDs: {' '.join(map(cid_text, rivals))}"
            raise InputError(f"{len(rivals)} objects are named {_shown(target.name)}", hint=hint)
        deleted = self._client.catalog.deleted
        if readable := [cid for cid in others if not any(each.is_erased for each in deleted.of(cid))]:
            what = f"{counted(len(readable), 'removed object')} named {target.name} that may be from another path"
            self.notes.append(f"not erased: {what}: {' '.join(map(cid_text, readable))}")
        return replace(target, earlier=[cid for cid in target.earlier if cid not in others])

    async def _site(self, site: str) -> _Target:
        catalog = self._client.catalog
        listed = await asyncio.to_thread(self._listed, site)
        removed = [CID(each.content) for each in await self._tombstones() if site_of(each) == site]
        state = await site_named(self._client, site)
        versions = [CID(each.content) for each in state.value.history.versions]
        if state.value.head is not None and state.value.head.has_build_key:
            self.notes.append(f"{site} has a build key, which pays for its own versions: repeat this in a home that has it")
        for gap in state.gaps[:1]:
            self.doubts.append(f"versions of {site} that this home has not stored may stay readable: {gap.error.message}")
        # A build server's version that this home has renewed is listed by its ContentID.
        notes = await asyncio.to_thread(catalog.contents_of, versions)
        adopted = [note.cid for note in notes if all(each.name == cid_text(note.cid) for each in note.references)]
        anchors = [each.anchor.content for each in await known_heads(self._client, site)]
        return _Target(_united([listed, adopted]), _united([removed, versions]), anchors, site)

    def _listed(self, site: str) -> list[CID]:
        return [note.cid for role in (Role.VERSION, Role.ADDRESS) for note in self._client.catalog.referred(role, site)]

    async def _sites(self) -> list[str]:
        removed = map(site_of, await self._tombstones())
        notes = await asyncio.to_thread(self._client.catalog.referred, Role.ADDRESS)
        notes += await asyncio.to_thread(self._client.catalog.referred, Role.VERSION)
        listed = (each.owner for note in notes for each in note.references if each.role in (Role.ADDRESS, Role.VERSION))
        return sorted(name for name in {*removed, *listed} if name and not name.startswith(ADDRESS_PREFIX))

    async def _tombstones(self) -> list[Tombstone]:
        """The first call also synchronizes the catalog."""
        if self._removed is None:
            try:
                self._removed = await find_removed(self._client)
            except (RemoteError, UnavailableError) as error:
                note = f"versions that only restore points know may stay readable: {error.message}"
                self._removed = Removed(await asyncio.to_thread(self._client.catalog.deleted.since), {}, [], [note])
            self.doubts += self._removed.notes
        return self._removed.tombstones


def _covers(targets: Iterable[_Target], tombstone: Tombstone) -> bool:
    if site := site_of(tombstone):
        return any(each.site == site for each in targets)
    return tombstone.entry.name in (cid_text(CID(tombstone.content)), *(each.name for each in targets))


def _united(lists: Iterable[Iterable[CID]]) -> list[CID]:
    return list(dict.fromkeys(cid for each in lists for cid in each))


def _shown(text: str) -> str:
    return printable(text[:80])
