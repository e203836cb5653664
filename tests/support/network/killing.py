"""Kills a client inside the test's process, as `kill -9` would, just before one of its steps.

A step is whatever changes a disk: a request that writes to a node or to the ledger, or a commit to a database in the home.
A kill before any other request leaves the same state as one before the next step. From the kill on no request leaves, and
what counts as the home is a copy of its files at that instant, so no clean-up of the victim has any effect.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import sqlite3
import threading
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from dds.platforms.shielding import shielded
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.heads import HEADS_PATH, HeadRequest
from dds.wire.log import LOG_PATH, LogRequest

READING_POSTS = ("/v1/ledger/entries", "/v1/ledger/events", "/v1/segments", "/v1/read", "/v1/folds", "/v1/manifests/held")
_WRITE = re.compile(r"(?:INSERT|REPLACE|UPDATE|DELETE)\b.*?(?=\(| VALUES| SET| WHERE| SELECT|$)", re.DOTALL)


class Step(NamedTuple):
    what: str
    number: int  # among those of the same kind, from 1


class Victim:
    """Kills before the first step that `is_fatal` accepts. `remains` is the home afterwards."""

    def __init__(self, home: Path, remains: Path, is_fatal: Callable[[Step], bool]) -> None:
        self.killed_at = Step("", 0)
        self._home, self._remains, self._is_fatal = home, remains, is_fatal
        self._counts, self._lock = Counter[str](), threading.Lock()
        self._loop, self._ended = asyncio.get_running_loop(), asyncio.Event()
        self._sent: list[asyncio.Task[Any]] = []
        self._clients = set[PeerClient]()

    @property
    def is_dead(self) -> bool:
        return bool(self.killed_at.number)

    async def run(self, work: Coroutine[Any, Any, None]) -> None:
        """No other session may send requests meanwhile. Returns once those that were under way have arrived."""
        with pytest.MonkeyPatch.context() as patch:
            self._watch(patch)
            task = asyncio.create_task(work)
            task.add_done_callback(lambda _: self._ended.set())
            await self._ended.wait()
            await asyncio.gather(*self._sent, return_exceptions=True)
            task.cancel()
            await asyncio.wait([task])
            for client in self._clients:  # for what the victim has left running
                client._attempt = _no_request  # type: ignore[method-assign]  # this object is not used again
        if not self.is_dead:
            task.result()
            self._copy_home()
        elif not task.cancelled():
            task.exception()  # whatever it is, a killed process would not have come to it

    def _step(self, what: str) -> None:
        with self._lock:  # other threads wait here until the home is copied
            if what and not self.is_dead:
                self._counts[what] += 1
                if self._is_fatal(step := Step(what, self._counts[what])):
                    self.killed_at = step
                    self._copy_home()
                    self._loop.call_soon_threadsafe(self._ended.set)

    def _copy_home(self) -> None:
        def copy(source: str, target: str) -> None:
            with suppress(FileNotFoundError):  # a temporary file
                shutil.copy2(source, target)

        shutil.copytree(self._home, self._remains, ignore=shutil.ignore_patterns("*-shm"), copy_function=copy)

    def _watch(self, patch: pytest.MonkeyPatch) -> None:
        attempt, connect = PeerClient._attempt, sqlite3.connect

        async def request(client: PeerClient, peer: Any, method: str, path: str, headers: Any, body: Any, *rest: Any) -> Any:
            if client._key is None:  # the ledger client that the nodes of a paid network share
                return await attempt(client, peer, method, path, headers, body, *rest)
            self._clients.add(client)
            self._step(what := _written(method, path, body))
            if self.is_dead:
                raise asyncio.CancelledError
            sending = attempt(client, peer, method, path, headers, body, *rest)
            if not what:
                return await sending
            self._sent.append(task := asyncio.create_task(sending))
            return await shielded(task)

        def traced(path: Any, **options: Any) -> sqlite3.Connection:
            db: sqlite3.Connection = connect(path, **options)
            if Path(path).is_relative_to(self._home):
                db.set_trace_callback(self._tracer(db))
            return db

        patch.setattr(PeerClient, "_attempt", request)
        patch.setattr(sqlite3, "connect", traced)

    def _tracer(self, db: sqlite3.Connection) -> Callable[[str], None]:
        """SQLite calls it before each statement. A transaction is named by its first write."""
        first, changes = "", 0

        def trace(statement: str) -> None:
            nonlocal first, changes
            if statement.startswith("BEGIN"):
                first, changes = "", db.total_changes
            elif statement == "COMMIT":
                self._step(first if db.total_changes > changes else "")
            elif write := _WRITE.match(statement):
                first = first or write[0]
                self._step("" if db.in_transaction else write[0])

        return trace


async def _no_request(*_: Any, **__: Any) -> Any:
    raise asyncio.CancelledError


def _written(method: str, path: str, body: Any) -> str:
    """The kind of a request; empty if it only reads."""
    path = path.partition("?")[0]
    if path == LOG_PATH:
        asked = decode(body, LogRequest)
        return "log batch" if asked.batch else "log mark" if asked.marks else "log fence" if asked.fence else ""
    if path == HEADS_PATH:
        head = decode(body, HeadRequest)
        return "head record" if head.record else "head promise" if head.promise else ""
    if method == "GET" or path.startswith(READING_POSTS):
        return ""
    return f"{method} {re.sub('/[^/]{20,}', '', path)}"
