"""Keeps a gateway the writer of its identity's uploads, and runs their background work. Source: docs/spec/uploads.md."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from dds.client.revoked import revocation_note
from dds.client.session import ClientSession
from dds.client.uploads.access import Decisions
from dds.client.uploads.store import RELEASED_MAX, Uploads, open_uploads
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, RemoteError, UnavailableError
from dds.protocol.buckets.errors import Damaged, Fenced, Outdated
from dds.protocol.buckets.frames import NotLoaded
from dds.protocol.uploads import SERVING_KEYS, Blob, Owners, Policy
from dds.runtime.logs import TOLD
from dds.runtime.workers import NOW, Wait, Worker, in_background
from dds.storage.homes.home import Home
from dds.storage.node_state.denylist import DenylistFile

T = TypeVar("T")
CHECK_EVERY_S: Final = 1.0  # for the operator's decisions and new warnings
OPEN_EVERY_S: Final = 5.0  # while the network does not answer
SWEEP_EVERY_S: Final = 600.0

_log: Final = logging.getLogger(TOLD)


class Keeper:
    """Keep `run` running."""

    def __init__(self, client: ClientSession, policy: Policy, *, reads_on_demand: bool = False) -> None:
        self._client, self._policy, self._decisions = client, policy, Decisions(client.home)
        self._preload = SERVING_KEYS if reads_on_demand else None
        self._uploads: Uploads | None = None
        self._obstacle, self._warnings = "it is starting", list[str]()
        self.tried = asyncio.Event()  # set after the first attempt to take over
        self.on_deletion: Callable[[CID], None] = lambda content: None  # see `Uploads`

    @property
    def current(self) -> Uploads | None:
        """None while this gateway is not the writer."""
        return self._uploads if self._uploads is not None and self._uploads.store.failure is None else None

    @property
    def lacks_rows(self) -> bool:
        return self.current is not None and self.current.store.loader.is_damaged

    def blob(self, digest: str) -> Blob | None:
        """For serving, inside `with_rows`. If the row is unreadable the nodes decide, as on any other gateway."""
        if (uploads := self.current) is None:
            return None
        try:
            return uploads.owners.blob(digest)
        except NotLoaded as miss:
            if uploads.store.loader.has_failed(miss.frames):
                return None
            raise

    async def writer(self) -> Uploads:
        """Return the uploads, with the operator's decisions so far.

        Raises:
            UnavailableError: this gateway is not the writer. As a change of the store.
        """
        await self.tried.wait()
        if (uploads := self.current) is None:
            raise UnavailableError(f"this gateway accepts no uploads now: {self._obstacle}", hint="try again later")
        await self._decisions.apply(uploads)
        return uploads

    async def run(self) -> None:
        """Ends only with an error.

        Raises:
            DDSError: another gateway has taken over, or uploads cannot work in this home.
        """
        await Worker(self._write, Wait(OPEN_EVERY_S), first=NOW)()

    async def _write(self) -> None:
        try:
            async with open_uploads(self._client, self._policy, self._preload) as self._uploads:
                await self._watch(self._uploads)
        except Fenced:
            if note := await revocation_note(self._client.home, self._client.network.configured_ledger(), has_failed=True):
                raise UnavailableError(note, taken_over=True) from None
            message = "another gateway with this identity has taken over the uploads"
            hint = "run only one with --uploads; any number can serve reads"
            raise UnavailableError(message, hint=hint, taken_over=True) from None
        except (Outdated, RemoteError, UnavailableError) as error:
            self._obstacle = "it cannot reach its records"
            self._warn([f"cannot accept uploads yet: {error.message}" + (f"; {error.hint}" if error.hint else "")])
        finally:
            self._uploads = None
            self.tried.set()

    async def _watch(self, uploads: Uploads) -> None:
        uploads.on_deletion = self.on_deletion
        with suppress(DDSError):  # first, or content that was allowed again would return to the denylist
            await self._decisions.apply(uploads)
        restore_takedowns(self._client.home, uploads.owners)
        sweeping = Worker(partial(_sweep, uploads), Wait(SWEEP_EVERY_S, self._decisions.has_deleted))
        async with in_background({"uploads-sweep": sweeping}):
            self.tried.set()
            await Worker(partial(self._check, uploads), Wait(CHECK_EVERY_S, uploads.store.stopped, clears=False), first=NOW)()

    async def _check(self, uploads: Uploads) -> None:
        warnings = uploads.store.status().warnings  # raises why the store has stopped
        if uploads.store.money_warning:
            warnings.append("new uploads are refused until their renewal is paid for")
        try:
            await self._decisions.apply(uploads)
        except DDSError as error:
            warnings.append(f"changes to keys are not yet saved on the network: {error.message}")
        self._warn(warnings)

    def _warn(self, warnings: list[str]) -> None:
        for warning in warnings:
            if warning not in self._warnings:
                _log.warning("%s", warning)
        self._warnings = warnings


async def with_rows(keeper: Keeper | None, look: Callable[[], T]) -> T:
    """Call `look`, loading the rows of the current uploads that it reads. Raises UnavailableError."""
    while True:
        try:
            return look()
        except NotLoaded as miss:
            if keeper is None or keeper.current is None or keeper.current.store.loader.has_failed(miss.frames):
                raise
            with suppress(Damaged):  # `look` may do without them
                await keeper.current.store.loader.load(miss.frames)


def restore_takedowns(home: Home, owners: Owners) -> None:
    """Add what was taken down in any home of this key to this home's denylist. Raises ConfigError if it cannot be written."""
    denylist = DenylistFile.of_home(home)
    denylist.add(map(cid_text, owners.refused()), "taken down; to undo: dds gateway refuse --remove")
    for hashed, content in owners.refused_large().items():
        if content not in denylist.look().contents:
            denylist.add([cid_text(content)], along_with=hashed)


async def _sweep(uploads: Uploads) -> None:
    try:
        is_behind = uploads.needs_sweep
        while is_behind:
            is_behind = await uploads.sweep() >= RELEASED_MAX // 2
        problems = uploads.problems
        await uploads.purge()
        for problem in dict.fromkeys([*problems, *uploads.problems]):
            _log.warning("deleted uploads are not erased yet: %s", problem)
    except DDSError as error:
        _log.warning("deleted uploads are still paid for: %s", error.message)
