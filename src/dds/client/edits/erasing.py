"""Takes paths out of the earlier versions of a site or history, once the newest is without them.

The order makes an interruption harmless, and a repetition goes on: store each kept version again without the paths, list it
in the place of the old one, and only then erase the old ones. Source: docs/spec/edits.md, "Erasing a path".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Final

from msgspec import structs

from dds.client.edits.changes import Changes, RefusedError, Size, change_tree, path_text
from dds.client.edits.origins import Origins
from dds.client.edits.storing import Record, VersionStore
from dds.client.edits.targets import Edited, HistoryTarget, SiteTarget, only_history, size_of
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.objects.removal import Erasure
from dds.client.payment.offers import Confirm
from dds.client.removing import remove
from dds.client.results import PutOptions, PutResult
from dds.client.sites.site_head import SiteHead, change_site, find_site
from dds.client.stores.catalog.schedule import BATCH_S
from dds.client.undo.removed import examine
from dds.client.write.earlier_copy import refer_to
from dds.content.tree_editing import Folder, Names, Subtree
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import NoEntryError, NotFoundError
from dds.primitives.text import printable
from dds.protocol.references import Owner, Role, version_of
from dds.protocol.restoring import reference_of
from dds.wire.histories import VersionNote
from dds.wire.site_history import History

LOOKS_MAX: Final = 4  # for versions that another home has not sent to the catalog yet


@dataclass(slots=True)
class PathErasure:
    """Call `run` once."""

    store: VersionStore
    options: PutOptions
    paths: Sequence[Names]
    confirm: Confirm
    _found: set[Names] = field(default_factory=set)
    _unread: list[CID] = field(default_factory=list)

    async def run(self, target: SiteTarget | HistoryTarget, edited: Edited) -> Erasure:
        """
        Raises:
            NoEntryError: no version has any of the paths. As a put, a read and `remove`.
        """
        client, name = self.store.client, self.store.name
        await client.refresh_catalog(to_list=True)
        owner = Role.VERSION if isinstance(target, SiteTarget) else Role.PUT, name
        going = await (self._in_site(edited) if isinstance(target, SiteTarget) else self._in_history(edited))
        restorable = await self._having(await self._restorable(owner), may_be_offline=True)
        removed = await asyncio.to_thread(lambda: [each for each in restorable if not self._is_others_too(each, owner)])
        notes = [f"no version of {printable(name)} has {path_text(each)}" for each in self.paths if each not in self._found]
        if not (self._found or self._unread or edited.stored):
            raise NoEntryError("; ".join(notes))
        notes += [
            f"the removed version {text} is offline, and may have it if restored; to prevent that: dds rm --erase {text}"
            for text in sorted(map(cid_text, self._unread))
        ]
        await self._forget(restorable, owner)
        if not (going or removed):
            return Erasure([], None, notes, [])
        plan = await remove(
            client,
            [*going, *removed],
            how_to_force="use dds rm --force",
            sites=[name] if isinstance(target, SiteTarget) else (),
            names=None if isinstance(target, SiteTarget) else {each: {name} for each in going},
            erase=True,
        )
        assert plan.erasure is not None
        await self._forget(going, owner)
        return replace(plan.erasure, staying=[*plan.erasure.staying, *notes])

    async def _in_site(self, edited: Edited) -> list[CID]:
        client, name = self.store.client, self.store.name
        head = await find_site(client, name)
        earlier = {CID(each.content): each for each in head.history.versions if each.number < (edited.version or 0)}
        for _ in range(LOOKS_MAX):
            if await asyncio.to_thread(lambda: all(map(client.catalog.content, earlier))):
                break
            await asyncio.sleep(BATCH_S)
            await client.refresh_catalog()

        def put_times() -> dict[CID, int]:
            return {each.cid: each.put_ms for each in client.catalog.referred(Role.VERSION, name)}

        listed = await asyncio.to_thread(put_times)  # before the update, which a running edit notices
        having = await self._having({*earlier, *listed} - {edited.content})
        new = {old: await self._rewrite(old, Size(0, earlier[old].size_bytes)) for old in having if old in earlier}

        async def change(now: SiteHead) -> History:
            versions = list(now.history.versions)
            for at, each in enumerate(versions):
                if each.number < (edited.version or 0) and (stored := new.get(CID(each.content))):
                    if now.record != head.record:  # it may equal a version that another edit has dropped
                        network = client.network
                        await refer_to(network, client.catalog, network.configured_ledger(), stored.content, [version_of(name)])
                    versions[at] = structs.replace(each, content=stored.content, size_bytes=stored.content_bytes)
            return structs.replace(now.history, versions=tuple(versions))

        _, after = await change_site(client, name, head, change)
        kept, now = {each.content for each in after.history.versions}, await asyncio.to_thread(put_times)
        return [each for each in having if each not in kept and now.get(each) == listed.get(each)]

    async def _in_history(self, edited: Edited) -> list[CID]:
        catalog = self.store.client.catalog
        history = await asyncio.to_thread(only_history, catalog, self.store.name)
        versions = () if history is None else history.versions
        at = next((at for at, each in enumerate(versions) if each.content == edited.content), 0)
        later = {each.content for each in versions[: at + 1]}  # they may have a path again
        having = await self._having({each.content for each in versions} - later)
        for old in having:
            notes = [each.note for each in versions if each.content == old]
            await self._rewrite(old, size_of(notes[0]), notes)
        return having

    async def _rewrite(self, content: CID, size: Size | None, notes: Sequence[VersionNote] = ()) -> PutResult:
        """It keeps the key and the date, since it has nothing that the old one lacks. It is listed together with `notes`."""
        catalog = self.store.client.catalog

        async def commit(new: CID, record: Record) -> None:
            def add() -> None:
                record()
                files, size_bytes, _ = tree.size
                for note in notes:
                    catalog.histories.write(new, structs.replace(note, files=files, size_bytes=size_bytes))

            await asyncio.to_thread(catalog.database.batch, "recording a version", add)

        with closing(Origins(self.store.client, self.store.cache)) as origins:
            base = await origins.open_version(content)
            try:
                tree = await change_tree(origins, base, size, [Changes({}, list(self.paths), may_be_absent=True)])
            except RefusedError as refused:
                raise refused.error from None
            options = replace(self.options, until_ms_min=await self.store.promised_ms(content))
            salt = b"" if base.envelope is None else base.envelope.salt
            return await self.store.store(tree, options, self.confirm, salt=salt, commit=commit)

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

    async def _having(self, contents: Collection[CID], *, may_be_offline: bool = False) -> list[CID]:
        client, having = self.store.client, list[CID]()

        async def look(content: CID) -> None:
            with closing(Origins(client, self.store.cache)) as origins:
                try:
                    origin = await origins.open_version(content)
                    root = await Folder.of(Subtree(origin, origin.root))
                    if found := [path for path in self.paths if root is not None and await root.spelling(path)]:
                        having.append(content)
                        self._found.update(found)
                except NotFoundError:
                    if not may_be_offline:
                        raise
                    self._unread.append(content)

        await for_each(sorted(contents), look)
        return sorted(having)
