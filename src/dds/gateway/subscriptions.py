"""Keeps a gateway's shared denylists current. The home has a copy of each, so a restart does not need its publisher."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import cycle
from pathlib import Path
from typing import Final

import aiohttp

from dds.gateway.deny_rules import DenyRules
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.hashing import sha256
from dds.primitives.text import counted
from dds.primitives.units import MIB
from dds.runtime.logs import TOLD
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import private_directory

REFRESH_S: Final = 600.0
FILES_EVERY_S: Final = 2.0
DOWNLOAD_S_MAX: Final = 120.0
LIST_BYTES_MAX: Final = 128 * MIB
_FAILURES: Final = (OSError, TimeoutError, ValueError, aiohttp.ClientError, FormatError)

_log: Final = logging.getLogger(TOLD)


class Subscriptions:
    """`sources`: URLs and files; a later one overrides an earlier one. `directory` has the copies."""

    def __init__(self, sources: Sequence[str], directory: Path) -> None:
        self._sources, self._directory = sources, directory
        self._etags: dict[str, str] = {}
        self.rules, self.revision = DenyRules(), 0
        self.on_change: Callable[[], None] = lambda: None
        self._stamps: list[tuple[int, int]] = []

    async def refresh(self) -> None:
        """A list that cannot be fetched, or is invalid, keeps its last copy.

        Raises:
            ConfigError: it has none, or a copy cannot be written or read.
        """
        is_changed, self._stamps = not self.revision, self._file_stamps()
        for source in self._sources:
            try:
                text, etag = await self._fetch(source)
                is_changed |= text is not None and await asyncio.to_thread(self._keep, source, text)
                self._etags[source] = etag
            except _FAILURES as error:
                problem = f"cannot read the denylist {_shown(source)}: {_reason(error)}"
                if not self._copy(source).exists():
                    raise ConfigError(problem, hint="give a URL or a file in the IPFS compact denylist format") from None
                _log.warning("%s; its last copy stays in force", problem)
        if is_changed and self._sources:
            self.rules, self.revision = await asyncio.to_thread(self._load), self.revision + 1
            self.on_change()

    def _file_stamps(self) -> list[tuple[int, int]]:
        stamps = []
        for source in self._sources:
            with suppress(OSError):
                stamps += [] if _is_url(source) else [((about := Path(source).stat()).st_mtime_ns, about.st_size)]
        return stamps

    @cached_property
    def keep_current(self) -> Worker:
        looks = 1 if all(map(_is_url, self._sources)) else max(1, round(REFRESH_S / FILES_EVERY_S))
        turns = cycle(range(1, looks + 1))

        async def look() -> None:
            if next(turns) == looks or self._file_stamps() != self._stamps:
                try:
                    await self.refresh()
                except ConfigError as error:
                    _log.warning("the denylists are not updated: %s", error.message)

        return Worker(look, Wait(REFRESH_S / looks))

    async def _fetch(self, source: str) -> tuple[bytes | None, str]:
        """Return the list, or None if it is unchanged, and its ETag."""
        if not _is_url(source):
            return await asyncio.to_thread(_read, Path(source)), ""
        etag, text = self._etags.get(source, ""), bytearray()
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(DOWNLOAD_S_MAX), raise_for_status=True) as session,
            session.get(source, headers={"If-None-Match": etag} if etag else {}) as response,
        ):
            if response.status == 304:
                return None, etag
            async for piece in response.content.iter_chunked(MIB):
                text += piece
                _check_size(len(text))
            return bytes(text), response.headers.get("ETag", "")

    def _keep(self, source: str, text: bytes) -> bool:
        """Replace the copy, and return whether it differed."""
        if (copy := self._copy(source)).exists() and _read(copy) == text:
            return False
        if (ignored := (rules := DenyRules()).add_list(text)) and not rules.count:  # such as an error page
            raise FormatError("none of its lines is a rule, such as /ipfs/CONTENTID")
        if not rules.count and copy.exists():  # as a failed download leaves it, perhaps with its header
            rules.add_list(_read(copy))
            if rules.count:
                raise FormatError("it has lost all its rules (to lift them, start the gateway without this list)")
        if ignored:
            _log.warning("%s: ignoring %s, first line %d", _shown(source), counted(len(ignored), "invalid rule"), ignored[0])
        private_directory(self._directory)
        write_atomic(copy, text)
        return True

    def _load(self) -> DenyRules:
        rules = DenyRules()
        try:
            for source in self._sources:
                rules.add_list(_read(self._copy(source)))
        except (OSError, FormatError) as error:
            raise ConfigError(f"cannot load the denylists in {self._directory}: {_reason(error)}") from None
        return rules

    def _copy(self, source: str) -> Path:
        return self._directory / f"{sha256(source.encode(errors='replace')).hex()[:32]}.deny"


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        _check_size(len(text := file.read(LIST_BYTES_MAX + 1)))
    return text


def _check_size(size: int) -> None:
    if size > LIST_BYTES_MAX:
        raise FormatError(f"it is larger than {LIST_BYTES_MAX // MIB} MiB")


def _is_url(source: str) -> bool:
    return source.lower().startswith(("http://", "https://"))


def _shown(source: str) -> str:
    """A URL may have a password or a token."""
    return re.sub(r"(?<=//)[^/]*@|[?#].*", "", source) if _is_url(source) else source


def _reason(error: Exception) -> str:
    match error:
        case FormatError():
            return error.message
        case aiohttp.ClientResponseError():
            return f"status {error.status}"
        case OSError(strerror=str(text)):
            return text
        case _:
            return type(error).__name__
