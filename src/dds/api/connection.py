"""The base of the asyncio client: it opens and closes the session, and has what all methods need to pay."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from dds.api.checking import checked
from dds.api.costs import accepting
from dds.api.shutdown import abandon
from dds.client import session as core
from dds.client.link_lookup import LinkLookup
from dds.client.overdue_work import do_overdue_work, has_overdue_work
from dds.client.read.paging import Pager
from dds.client.results import Progress
from dds.client.waiting import parse_wait_ms, when_online
from dds.ledger_client.spending import Priced
from dds.primitives.amounts import parse_rate
from dds.primitives.errors import TOLD, ConfigError, DDSError, InputError, InsufficientBalance
from dds.runtime.workers import Wait, Worker, in_background
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home, home_path, setup_hint

if TYPE_CHECKING:
    from dds.client.edits.editor import Editor

CONNECT_HINT: Final = "run 'dds network join INVITATION' or 'dds devnet up', or name another home: Client(home) or DDS_HOME"
OVERDUE_EVERY_S: Final = 600.0  # between an open client's looks whether the daily check is overdue


def silent(progress: Progress) -> None:
    """The default progress callback."""


async def _send_leftovers(client: core.ClientSession) -> None:
    """A program that was killed soon after a put has left its change unsent."""
    with suppress(DDSError):  # reads need no catalog
        if catalog_mode(client.home).is_on and not client.catalog.refusal and await client.catalog_sync.pending():
            client.batching.start()


async def _catch_up(client: core.ClientSession) -> None:
    home, catalog, clock_ms = client.home, client.catalog, client.network.now_ms
    try:
        if await asyncio.to_thread(has_overdue_work, home, catalog, clock_ms()):
            warn = partial(logging.getLogger(TOLD).warning, "%s")
            await do_overdue_work(home, catalog, lambda: nullcontext(client), clock_ms, warn)
    except Exception as error:  # it must not fail the program, and a later attempt repeats it
        logging.getLogger(__name__).info("the daily check failed: %r", error)


class Connection:
    """A home and its session with the network."""

    _links: LinkLookup  # of the open session
    _editor: Editor | None
    _pager: Pager

    @checked
    def __init__(
        self,
        home: str | Path | None = None,
        *,
        region: str | None = None,
        grant: bytes = b"",
        limit_rate: str | float = 0,
        wait: str = "0",
    ) -> None:
        """
        Args:
            home: the directory with keys and settings; defaults to $DDS_HOME, then ~/.dds.
            region: prefer nodes in this region for reads.
            grant: a signed grant whose sponsor pays for reads.
            limit_rate: bytes per second in each direction, or a string such as "2Mbit".
            wait: how long to wait for the network when connecting, such as "5min" for a script that runs on waking.
        """
        self._root = home_path(None if home is None else Path(home))
        self._region, self._grant, self._bytes_per_s_max = region, grant, parse_rate(limit_rate)
        self._wait_ms = parse_wait_ms(wait)
        self._stack, self._process = AsyncExitStack(), os.getpid()
        self._core: core.ClientSession | None = None
        self._home: Home | None = None

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            ConfigError: the home is not set up.
            UnavailableError: the network is unreachable.
        """
        self._leave_to_parent()
        if self._core is not None:
            raise InputError("this client is already open", hint="create another one: Client()")
        if not self._root.exists():
            raise ConfigError(
                f"{self._root} is not connected to a network: the directory does not exist",
                hint=setup_hint(self._root, CONNECT_HINT),
            )
        self._home = Home.open(self._root)
        connect = partial(core.open_client, self._home, region=self._region, grant=self._grant)
        self._core = await self._stack.enter_async_context(when_online(connect, self._wait_ms, logging.getLogger(TOLD).warning))
        self._links, self._pager = LinkLookup(self._core), Pager()
        self._editor = None
        self._core.use_leases()
        self._core.network.client.limit_rate(self._bytes_per_s_max)
        try:
            await self._core.network.connections.open()
            await _send_leftovers(self._core)
        except BaseException as error:
            await self.__aexit__(type(error))
            raise
        check = Worker(partial(_catch_up, self._core), Wait(OVERDUE_EVERY_S))
        await self._stack.enter_async_context(in_background({"home-check": check}))
        return self

    async def __aexit__(self, failure: object = None, *_: object) -> None:
        """Disconnect.

        Raises:
            UnavailableError: the catalog on the network still lacks a change of this client, or an outage has left it paid
                for less time than the objects. The change stands.
        """
        self._leave_to_parent()
        client, self._core = self._core, None
        try:
            if client is not None and failure is None:
                if self._editor is not None:
                    await self._editor.finish()
                await _catch_up(client)
                if unsent := await client.send_changes():
                    raise unsent
        finally:
            await self._stack.aclose()

    def _leave_to_parent(self) -> None:
        """In a forked child the client counts as not yet opened."""
        if self._process != os.getpid():
            abandon(self._stack, self._core)
            self._stack, self._core, self._process = AsyncExitStack(), None, os.getpid()

    def _opened(self) -> tuple[core.ClientSession, Home]:
        self._leave_to_parent()
        if self._core is None or self._home is None:
            raise InputError("this client is not open in this process", hint="async with Client() as client: ...")
        return self._core, self._home

    def _editing(self) -> Editor:
        from dds.client.edits.editor import Editor

        if self._editor is None:
            self._editor = Editor(self._opened()[0])
            self._stack.push_async_callback(self._editor.close)
        return self._editor

    @asynccontextmanager
    async def _paying(self, max_cost: str | int | None, what: str) -> AsyncIterator[Callable[[Priced], bool]]:
        """As `accepting`. The caller gets an error before the session ends, which would correct its hint."""
        client, home = self._opened()
        try:
            with accepting(home, max_cost, what) as confirm:
                yield confirm
        except InsufficientBalance as error:
            await client.explain_empty_account(error)
            raise
