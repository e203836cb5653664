"""`Client.edit`, with its sources and its result."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import datetime
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from dds.api.arguments import checked_term, content_id
from dds.api.checking import RULES, ArgumentError, argument, checking, wrong_type
from dds.api.connection import silent
from dds.api.costs import read_consent
from dds.api.incoming import Files, Stream, as_path, local_path
from dds.api.results import Erased, Published, Stored, _OfOneObject, moment
from dds.api.storing import Storing
from dds.client.links import Link
from dds.client.results import Progress, PutOptions
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.time_span import When

if TYPE_CHECKING:
    from dds.client.edits import targets


@dataclass(frozen=True, slots=True)
class Linked:
    """Stored content as a source of `edit`. It takes what `read` takes. With a key, or a name and `at`, it is the plaintext."""

    content: str = field(repr=False)
    at: When | None = None


@dataclass(frozen=True, slots=True)
class Edited(_OfOneObject):
    """The result of an edit. Concurrent edits that share a version have the same one."""

    content: str  # the ContentID of the version
    address: str | None  # of a site
    version: int | None  # of a site
    size: int  # of all its files
    sent_bytes: int
    cost: int
    paid_until: datetime | None  # None also if the edit changed nothing
    notes: list[str]
    link: str = field(repr=False)  # with the key, if it is private
    erased: Erased | None = None


EditSource = bytes | bytearray | memoryview | str | PathLike[str] | Files | Stream | Linked | Stored | Published | Edited


@checking
class Editing(Storing):
    async def edit(
        self,
        name: str,
        *,
        put: Mapping[str, EditSource] | None = None,
        remove: Iterable[str] = (),
        erase: bool = False,
        expected: str | None = None,
        private: bool | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = silent,
    ) -> Edited:
        """Make the next version of a site or history from its changes, all or none. Concurrent edits keep each other's.

        Args:
            put: by path: bytes, text, a `Path` of a file or folder, a stream, or stored content (`Linked`, or a result).
            remove: paths of files or folders. With `erase`, they also leave the earlier versions, for good.
            expected: the ContentID that the newest version must have, or "" for none.
            private: needed to start something: True for a private history, False for a site.

        Raises:
            ConflictError: `expected` is not the newest. NotFoundError: nothing has the name.
            NoEntryError: a path to remove is not there. UnavailableError: it may still take effect; repeat it. As `put`.
        """
        from dds.client.edits.changes import Edit

        client, _ = self._opened()
        if isinstance(remove, str):
            raise ArgumentError("remove must be a list of paths, not one string", hint="write remove=[path]")
        options = PutOptions(term=checked_term(term), private=private, allow_degraded=allow_degraded)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(client.read_quoter([], read_consent(max_cost, is_open_ended=True)).paying())
            sources = {
                argument("each key of put", path, RULES["path"]): await self._source(source, private, stack)
                for path, source in (put or {}).items()
            }
            paths = [argument("each of remove", each, RULES["path"]) for each in remove]
            newest = None if expected is None else content_id(expected) if expected else CID(b"")
            keyed = [
                path
                for (path, source), given in zip(sources.items(), (put or {}).values(), strict=True)
                if isinstance(source, Link) and source.key and not isinstance(given, Linked)
            ]
            edit = Edit(sources, paths, erase, newest, keyed)
            async with self._paying(max_cost, "storing") as confirm:
                return _edited_of(await self._editing().edit(name, edit, options, confirm, progress, limit=max_cost))

    async def _source(self, source: EditSource, private: bool | None, stack: AsyncExitStack) -> bytes | Path | Link:
        if isinstance(source, str):
            try:
                return source.encode()
            except UnicodeError:
                raise InputError("a text of this edit is not valid Unicode") from None
        if isinstance(source, bytes | bytearray | memoryview):
            return bytes(source)
        if isinstance(source, PathLike):
            return local_path(source)
        if isinstance(source, Linked):
            return await self._find(argument("content", source.content), source.at)
        if isinstance(source, Stored | Published | _OfOneObject):
            return await self._find(source.content if isinstance(source, Published) else argument("content", source))
        if not (isinstance(source, Mapping | Iterator | AsyncIterable) or hasattr(source, "read")):
            raise wrong_type("a source", "bytes, text, a Path, a dict, a stream or a Linked", source)
        await self._check_opened(source, {} if private is None else {"private": private})
        return await stack.enter_async_context(as_path(source, self._opened()[1].spool_dir, ""))


def _edited_of(done: targets.Edited) -> Edited:
    stored, erasure = done.stored, done.erasure
    payment = None if stored is None else stored.payment
    return Edited(
        content=cid_text(done.content),
        address=done.address or None,
        version=done.version,
        size=done.size_bytes,
        sent_bytes=0 if stored is None else stored.sent_bytes,
        cost=done.cost,
        paid_until=None if payment is None else moment(payment.until_ms),
        notes=done.all_notes,
        link=done.link,
        erased=None if erasure is None else Erased(moment(erasure.gone_by_ms), erasure.staying, 0, moment(erasure.purge_by_ms)),
    )
