"""Takes paths out of the earlier versions of a site or history, once the newest is without them.

The order makes an interruption harmless, and a repetition goes on: store each kept version again without the paths, list it
in the place of the old one, and only then erase the old ones. Source: docs/spec/edits.md, "Erasing a path".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import filterfalse
from typing import Final

from msgspec import structs

from dds.client.edits.changes import Changes, RefusedError, Size, change_tree, path_text
from dds.client.edits.origins import Origins
from dds.client.edits.storing import Record, VersionStore
from dds.client.edits.targets import Edited, HistoryTarget, OutdatedError, SiteTarget, list_version, only_history, size_of
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.objects.removal import Erasure
from dds.client.payment.offers import Confirm
from dds.client.removing import remove
from dds.client.results import PutResult
from dds.client.sites.dropping import Dropped
from dds.client.sites.site_head import SiteHead, change_site, find_site
from dds.client.stores.catalog.schedule import BATCH_S
from dds.client.undo.removed import examine
from dds.client.write.earlier_copy import refer_to
from dds.content.tree_editing import Folder, Names, Subtree
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import NoEntryError, NotFoundError, UnavailableError
from dds.primitives.text import printable
from dds.protocol.references import Owner, Role, version_of
from dds.protocol.restoring import reference_of
from dds.wire.histories import VersionNote
from dds.wire.site_history import History

LOOKS_MAX: Final = 4  # for what another home has not sent to the catalog yet
PASSES_MAX: Final = 6


@dataclass(slots=True)
class PathErasure:
    """Call `run` once. `edited`: the edit that has removed the paths from the newest version."""

    target: SiteTarget | HistoryTarget
    edited: Edited
    paths: Sequence[Names]
    confirm: Confirm
    _found: dict[CID, list[Names] | None] = field(default_factory=dict)  # in each version; None: it is offline

    @property
    def store(self) -> VersionStore:
        return self.target.store

    async def run(self) -> Erasure:
        """
        Raises:
            NoEntryError: no version has any of the paths. As a put, a read and `remove`.
        """
        name, done = self.store.name, list[Erasure]()
        for _ in range(PASSES_MAX):  # an erasure of another path may have replaced a version by one that has these
            offline = self._offline()
            with suppress(OutdatedError):
                if (erasure := await self._pass()) is not None:
                    done.append(erasure)
                elif self._offline() == offline:
                    break
        else:
            raise UnavailableError(f"earlier versions of {printable(name)} keep changing", hint="repeat the edit")
        deleted = self.store.client.catalog.deleted
        unread = await asyncio.to_thread(lambda: [at for at in offline if not any(each.is_erased for each in deleted.of(at))])
        found = {path for paths in self._found.values() for path in paths or ()}
        notes = [f"no version of {printable(name)} has {path_text(each)}" for each in self.paths if each not in found]
        if not (found or unread or self.edited.stored):
            raise NoEntryError("; ".join(notes))
        notes += [
            f"the version {text} is offline, and may have it if it comes back; to prevent that: dds rm --erase {text}"
            for text in map(cid_text, unread)
        ]
        dates = [each.gone_by_ms for each in done]
        return Erasure(
            withdrawn=[content for each in done for content in each.withdrawn],
            gone_by_ms=max(filter(None, dates), default=None) if all(dates) else None,
            staying=[*(note for each in done for note in each.staying), *notes],
            problems=[problem for each in done for problem in each.problems],
            purge_by_ms=min(filter(None, (each.purge_by_ms for each in done)), default=None),
        )

    def _offline(self) -> list[CID]:
        return sorted(content for content, paths in self._found.items() if paths is None)

    async def _pass(self) -> Erasure | None:
        """None if no version has a path. Raises OutdatedError."""
        client, name, target = self.store.client, self.store.name, self.target
        await client.refresh_catalog(to_list=True)
        owner = Role.VERSION if isinstance(target, SiteTarget) else Role.PUT, name
        going = await (self._in_site() if isinstance(target, SiteTarget) else self._in_history())
        restorable = await self._having(await self._restorable(owner))
        removed = await asyncio.to_thread(lambda: [each for each in restorable if not self._is_others_too(each, owner)])
        await self._forget(restorable, owner)
        if not (contents := [*going, *removed]):
            return None
        erase = partial(remove, client, how_to_force="use dds rm --force", erase=True)
        if isinstance(target, SiteTarget):
            erasure = (await erase(contents, sites=[name])).erasure
        else:
            erasure = (await erase(contents, names={each: {name} for each in going})).erasure
        await self._forget(going, owner)
        for _ in range(LOOKS_MAX):  # an edit that another home has not sent yet looks like a put of the same content
            if not (erasure and erasure.problems):
                break
            await asyncio.sleep(BATCH_S)
            await client.refresh_catalog(to_list=True)  # what is listed again must stay
            if left := await asyncio.to_thread(lambda: [*filterfalse(client.catalog.references, contents)]):
                erasure = (await erase(left)).erasure
        return erasure

    async def _in_site(self) -> list[CID]:
        client, name, number = self.store.client, self.store.name, self.edited.version or 0
        head = await find_site(client, name)
        earlier = {CID(each.content): each for each in head.history.versions if each.number < number}
        for _ in range(0 if self._found else LOOKS_MAX):
            if await asyncio.to_thread(Dropped(name, {}, earlier).is_known, client.catalog):
                break
            await asyncio.sleep(BATCH_S)
            await client.refresh_catalog()

        def put_times() -> dict[CID, int]:
            return {each.cid: each.put_ms for each in client.catalog.referred(Role.VERSION, name)}

        listed = await asyncio.to_thread(put_times)  # before the update, which a running edit notices
        later = {CID(each.content) for each in head.history.versions} - earlier.keys()  # they may have a path again
        if not (having := await self._having({*earlier, *listed} - later)):
            return []
        new = {old: await self._rewrite(old, Size(0, earlier[old].size_bytes)) for old in having if old in earlier}
        # One that is not used after all may have a path that another erasure has just removed.
        added = {each.content for each in new.values()} - listed.keys()

        async def change(now: SiteHead) -> History:
            versions = list(now.history.versions)
            for at, each in enumerate(versions):
                if each.number < number and (stored := new.get(CID(each.content))):
                    if now.record != head.record:  # it may equal a version that another edit has dropped
                        network = client.network
                        await refer_to(network, client.catalog, network.configured_ledger(), stored.content, [version_of(name)])
                    versions[at] = structs.replace(each, content=stored.content, size_bytes=stored.content_bytes)
            listed.update({cid: put_ms for cid, put_ms in (await asyncio.to_thread(put_times)).items() if cid in added})
            return structs.replace(now.history, versions=tuple(versions))

        _, after = await change_site(client, name, head, change)
        kept, now = {each.content for each in after.history.versions}, await asyncio.to_thread(put_times)
        return [each for each in (*having, *sorted(added)) if each not in kept and now.get(each) == listed.get(each)]

    async def _in_history(self) -> list[CID]:
        history = await asyncio.to_thread(only_history, self.store.client.catalog, self.store.name)
        versions = () if history is None else history.versions
        at = next((at for at, each in enumerate(versions) if each.content == self.edited.content), 0)
        having = await self._having({each.content for each in versions} - {each.content for each in versions[:at]})
        for old in having:
            notes = [each.note for each in versions if each.content == old]
            await self._rewrite(old, size_of(notes[0]), notes)
        return having

    async def _rewrite(self, old: CID, size: Size | None, notes: Sequence[VersionNote] = ()) -> PutResult:
        """It keeps the key and the date, since it has nothing that the old one lacks. With `notes`, it is listed only while the
        old one is. Raises OutdatedError.
        """
        client, name = self.store.client, self.store.name

        async def commit(new: CID, record: Record) -> None:
            def add() -> None:
                if all(each.name != name for each in client.catalog.references(old)) and not client.catalog.posts.get(old):
                    raise OutdatedError
                record()
                files, size_bytes, _ = tree.size
                for note in notes:
                    client.catalog.histories.write(new, structs.replace(note, files=files, size_bytes=size_bytes))

            await list_version(client, add, record)

        with closing(Origins(client, self.store.cache)) as origins:
            try:
                base = await origins.open_version(old)
                tree = await change_tree(origins, base, size, [Changes({}, list(self.paths), may_be_absent=True)])
                options = replace(self.target.options, until_ms_min=await self.store.promised_ms(old))
                salt = b"" if base.envelope is None else base.envelope.salt
                return await self.store.store(tree, options, self.confirm, salt=salt, commit=commit if notes else None)
            except RefusedError as refused:
                raise refused.error from None
            except NotFoundError:  # another erasure was faster
                del self._found[old]
                raise OutdatedError from None

    async def _restorable(self, owner: Owner) -> set[CID]:
        """The removed versions that can come back."""
        removed = await asyncio.to_thread(self.store.client.catalog.deleted.since)
        own = [each for each in removed if not each.is_erased and reference_of(each).key == owner]
        return {CID(each.content) for each in (await examine(self.store.client, own)).tombstones}

    def _is_others_too(self, content: CID, owner: Owner) -> bool:
        """Whether anything has the object, or another name can restore it. It blocks."""
        catalog = self.store.client.catalog
        others = [each for each in catalog.deleted.of(content) if not each.is_erased and reference_of(each).key != owner]
        return bool(others or catalog.references(content))

    async def _forget(self, contents: Sequence[CID], owner: Owner) -> None:
        """An object that stays for others must not come back under this name."""
        deleted = self.store.client.catalog.deleted

        def drop() -> None:
            for content in (each for each in contents if self._is_others_too(each, owner)):
                deleted.drop(each for each in deleted.of(content) if reference_of(each).key == owner)

        await asyncio.to_thread(drop)

    async def _having(self, contents: Collection[CID]) -> list[CID]:
        async def look(content: CID) -> None:
            with closing(Origins(self.store.client, self.store.cache)) as origins:
                try:
                    origin = await origins.open_version(content)
                    root = await Folder.of(Subtree(origin, origin.root))
                    self._found[content] = [path for path in self.paths if root is not None and await root.spelling(path)]
                except NotFoundError:
                    self._found[content] = None

        await for_each(sorted(set(contents) - self._found.keys()), look)
        return sorted(filter(self._found.get, contents))
