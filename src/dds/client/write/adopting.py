"""Adds to a history the earlier versions that have no sample, because an older release put them, perhaps from another home.

They are recognized by reading the sampled files from the network. Source: docs/spec/histories.md, "Adoption".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.client.write.continuing import Continuing, is_still_there, without_history
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.text import counted, printable
from dds.protocol.histories import History
from dds.protocol.samples import HEAD_BYTES, head_digest, is_match
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote

COMPARED_MAX: Final = 1_000  # objects; years of nightly puts
UNREADABLE_MAX: Final = 3  # objects in a row; then the network is taken to be down
Open = Callable[[CID, str], Awaitable[OpenedContent]]


class _Comparison:
    """Compares stored folders with the source, from the newest back."""

    def __init__(self, heads: dict[bytes, bytes], open_entry: Open) -> None:
        self._heads = heads
        self._open = open_entry
        self._stored: dict[CID, bytes] = {}  # the head digests of the files that were read

    async def is_same(self, content: CID) -> bool:
        """Raises DDSError if it cannot be read."""
        paths = list(self._heads)
        heads = await gather_all([self._head(content, path) for path in paths])
        found = [(self._heads[path], head) for path, head in zip(paths, heads, strict=True)]
        if not is_match(found):
            return False
        # Older versions resemble this one more than they resemble the source.
        self._heads = {path: head for path, head in zip(paths, heads, strict=True) if head is not None}
        return True

    async def _head(self, content: CID, path: bytes) -> bytes | None:
        try:
            entry = await self._open(content, os.fsdecode(path))
        except InputError:
            return None
        if entry.kind != "file":
            return None
        if entry.cid not in self._stored:
            self._stored[entry.cid] = head_digest(entry.size, await entry.read(0, HEAD_BYTES))
        return self._stored[entry.cid]


def _unsampled(catalog: Catalog, found: Continuing) -> list[History | ContentNote]:
    """The namesakes that may be earlier versions of this folder, but have no sample to say so; the newest first.

    After a history's first put, only those count that have its key or are new, so that unrelated ones are not read every night.
    """
    if not os.path.isdir(found.path):
        return []
    if found.history is not None and (last := found.history.newest.note).sample:
        return [
            each
            for each in without_history(catalog, found.name)
            if each.put_ms > last.last_run_ms or ((key := catalog.private_of(each.cid)) and key.salt == last.kept_salt)
        ]
    histories = [
        each
        for each in found.namesakes
        if each.newest.note.is_folder and not each.newest.note.sample and not is_still_there(found, each)
        if found.history is None or each.id != found.history.id
    ]
    return sorted(
        [*histories, *without_history(catalog, found.name)],
        key=lambda each: -(each.newest.note if isinstance(each, History) else each).put_ms,
    )


async def adopt_versions(catalog: Catalog, found: Continuing, open_entry: Open, *, is_backup: bool) -> None:
    """Set `found.adopted`, and `found.history` if it is one without samples. It records nothing.

    Raises:
        UnavailableError: for a backup that would start a new history, the newest candidate cannot be read.
    """
    candidates = await asyncio.to_thread(_unsampled, catalog, found)
    if not candidates or not (heads := await asyncio.to_thread(lambda: found.files.heads)):
        return
    comparison = _Comparison(heads, open_entry)
    failures = 0
    for each in candidates[:COMPARED_MAX]:
        try:
            is_same = await comparison.is_same(each.newest.content if isinstance(each, History) else each.cid)
        except UnavailableError as error:
            if is_backup and found.history is None and each is candidates[0]:
                raise UnavailableError(
                    f"{printable(found.name)} is stored already, but cannot be compared with this folder: {error.message}",
                    hint="try again later, or start another history: pass --name with a new name",
                ) from None
            if (failures := failures + 1) == UNREADABLE_MAX:
                break
            continue
        except DDSError:  # damaged or malformed, which no retry changes
            continue
        failures = 0
        if not is_same:
            continue
        if not isinstance(each, History):
            found.adopted.append(each)
        elif found.history is None:
            found.history = each
        else:
            found.joined.append(each)
    if count := len(found.adopted) + sum(len(each.versions) for each in found.joined):
        found.notes.append(f"added {counted(count, 'earlier version')} to the history of {printable(found.name)}")
