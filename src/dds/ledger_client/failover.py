"""Sends a request to one host of a ledger, and to the next when that one fails, lags or is slow.

Every ledger request may be repeated, so a slow host is not timed out first: the next one is asked as well, and the first valid
answer wins. Its host is asked first from then on. Does not decide what is valid (heads.py).

Source: docs/spec/ledger.md, "Several hosts".
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

from dds.ledger_client.outage import is_silence, waited_for_link
from dds.primitives.errors import PeerRefused, PeerTimeout, PeerUnreachable, RemoteError
from dds.primitives.ids import NodeID, id_text
from dds.runtime.logs import TOLD
from dds.runtime.silence import Silence
from dds.runtime.tasks import cancel_all
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.wire.codec import Message
from dds.wire.ledger_api import IN_SYNC_QUERY, SIGNED_HEAD_BYTES_MAX, StaleHost
from dds.wire.ledger_hosts import HOSTS_CHANGED

READ_TIMEOUT_S: Final = 15.0
SEND_ATTEMPTS_MAX: Final = 4  # rounds over all hosts
MOVE_ATTEMPTS_MAX: Final = 6  # while the former hosts have stopped and the new ones have not begun
SEND_PAUSE_S: Final = 0.25  # before the second round; doubled each time
HEDGE_FACTOR: Final = 3  # times the duration of recent requests: on a slow link every host is slow
RECENT_REQUESTS: Final = 3
SILENT_READ_S: Final = 3.0  # the timeout of a small read while the ledger is known to be silent
STILL_TRYING: Final = "the ledger does not answer; trying again"
AWAY_HINT: Final = (
    "check that the ledger host is running ('dds service start' on its machine) and that its port is open. On its LAN, "
    "a router without hairpin NAT needs a local DNS entry for it. If it is gone for good, the nodes' operators "
    "can replace it: see 'dds ledger appoint --help', and 'dds ledger hosts' for whether they have. "
    "Reading content needs no ledger"
)
MOVED_HINT: Final = "the ledger is moving to other hosts: try again in a minute, or see 'dds ledger hosts'"
NOT_FOUND: Final = 404
BUSY_STATUSES: Final = (429, 503, 504)

Reply = TypeVar("Reply", bound=Message)
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class HostLink:
    """Requests to one host. With `in_sync`, a host that knows it is cut off from the others refuses them."""

    peers: PeerClient
    host: NodeID
    in_sync: bool = False

    async def call(self, path: str, message: Message, kind: type[Reply], max_bytes: int, timeout_s: float) -> Reply:
        return await self.peers.call(self.host, self._path(path), message, kind, max_bytes=max_bytes, timeout_s=timeout_s)

    async def get(self, path: str, max_bytes: int, timeout_s: float) -> bytes:
        return await self.peers.get(self.host, self._path(path), max_bytes=max_bytes, timeout_s=timeout_s)

    async def signed_head(self, height: int | None = None) -> bytes:
        path = "/v1/ledger/head" if height is None else f"/v1/ledger/heads/{height}"
        return await self.get(path, SIGNED_HEAD_BYTES_MAX, READ_TIMEOUT_S)

    def _path(self, path: str) -> str:
        return f"{path}{'&' if '?' in path else '?'}{IN_SYNC_QUERY}" if self.in_sync else path


class HostsChanged(Exception):
    """The request failed, and there are other hosts to ask now."""


class _AllFailed(Exception):
    def __init__(self, errors: Collection[RemoteError]) -> None:
        self.errors = errors  # one for each host


class Failover:
    def __init__(self, peers: PeerClient, hosts: Sequence[NodeID]) -> None:
        self._peers, self.order = peers, list(hosts)
        self._took_s: deque[float] = deque(maxlen=RECENT_REQUESTS)
        self.look_for_hosts: Callable[[bool], Awaitable[object]] | None = None  # see HostFollower.look_if_due
        self.silence: Silence | None = None  # None except in a home's clients

    def prefer(self, host: NodeID) -> None:
        self.order.sort(key=lambda each: each != host)

    async def ask(
        self, request: Callable[[HostLink], Awaitable[T]], usable: Collection[NodeID], hedge_s: float, *, is_small_read: bool
    ) -> T:
        """Return the first result of `request` from a `usable` host. Another host is asked after each `hedge_s` without one.

        Raises:
            RemoteError: every host has failed.
            HostsChanged: `order` has other hosts now.
        """
        failures, outages, hosts = 0, 0, set(self.order)
        was_silent = is_small_read and self.silence is not None and self.silence.is_recent(wall_clock_ms())
        while True:
            is_brief = was_silent and not failures and not outages
            try:
                asking = partial(self._briefly, request) if is_brief else request
                return await self._round(asking, [host for host in self.order if host in usable], hedge_s)
            except _AllFailed as failed:
                errors = failed.errors
            self._note_silence(errors)
            if self.look_for_hosts is not None and not all(map(is_missing, errors)):
                await self.look_for_hosts(any(map(is_moved, errors)))
            if hosts != set(self.order):
                raise HostsChanged
            if await waited_for_link(self._peers.link, errors, outages):
                outages += 1
                continue
            error = _best_error(errors)
            if is_brief and is_silence(errors):
                raise _explained(error, len(usable))
            if failures + 1 >= (MOVE_ATTEMPTS_MAX if is_moved(error) else SEND_ATTEMPTS_MAX if _is_transient(error) else 1):
                if self.silence is not None and is_silence(errors):
                    self.silence.failed_ms = wall_clock_ms()
                raise _explained(error, len(usable))
            await asyncio.sleep(SEND_PAUSE_S * 2**failures)
            failures += 1

    async def _briefly(self, request: Callable[[HostLink], Awaitable[T]], link: HostLink) -> T:
        timeout_s = max(SILENT_READ_S, HEDGE_FACTOR * max(self._took_s, default=0.0))
        try:
            async with asyncio.timeout(timeout_s):
                return await request(link)
        except TimeoutError:
            raise PeerTimeout(f"no reply within {timeout_s:.0f} s", peer=id_text(link.host)) from None

    def _note_silence(self, errors: Collection[RemoteError]) -> None:
        if self.silence is not None and is_silence(errors) and not self.silence.is_reported:
            self.silence.is_reported = True
            logging.getLogger(TOLD).warning(STILL_TRYING)

    async def _round(self, request: Callable[[HostLink], Awaitable[T]], hosts: Sequence[NodeID], hedge_s: float) -> T:
        """Ask each host once. A host that is out of sync is asked again last, since without a quorum only old state exists."""
        loop = asyncio.get_running_loop()
        waiting = deque(HostLink(self._peers, host, in_sync=len(hosts) > 1) for host in hosts)
        running: dict[asyncio.Task[T], tuple[HostLink, float]] = {}
        errors: dict[NodeID, RemoteError] = {}
        hedge_s = max(hedge_s, HEDGE_FACTOR * min(self._took_s, default=0.0))
        try:
            while waiting or running:
                if waiting:
                    link = waiting.popleft()
                    running[asyncio.ensure_future(request(link))] = link, loop.time()
                done, _ = await asyncio.wait(running, timeout=hedge_s if waiting else None, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    link, began_s = running.pop(task)
                    try:
                        result = task.result()
                    except RemoteError as error:
                        errors[link.host] = error
                        if link.in_sync and is_stale(error):
                            waiting.append(replace(link, in_sync=False))
                    else:
                        self._took_s.append(loop.time() - began_s)
                        if self.silence is not None:
                            self.silence.end()
                        self.prefer(link.host)
                        return result
        finally:
            await cancel_all(running)
        raise _AllFailed([errors[host] for host in hosts])


def is_stale(error: RemoteError) -> bool:
    return isinstance(error, PeerRefused) and error.remote_code == StaleHost.code


def is_moved(error: RemoteError) -> bool:
    return isinstance(error, PeerRefused) and error.remote_code == HOSTS_CHANGED


def is_missing(error: RemoteError) -> bool:
    return isinstance(error, PeerRefused) and error.status == NOT_FOUND


def _is_transient(error: RemoteError) -> bool:
    return error.status in BUSY_STATUSES if isinstance(error, PeerRefused) else isinstance(error, PeerUnreachable | PeerTimeout)


def _best_error(errors: Collection[RemoteError]) -> RemoteError:
    """Choose the error to raise: a 404 is an answer; otherwise prefer one that is worth a retry."""
    return max(errors, key=lambda error: (is_missing(error), _is_transient(error), isinstance(error, PeerRefused)))


def _explained(error: RemoteError, hosts: int) -> RemoteError:
    if is_moved(error):
        error.hint = MOVED_HINT
    if not isinstance(error, PeerUnreachable | PeerTimeout):
        return error
    tried = f" (all {hosts} hosts were tried)" if hosts > 1 else ""
    problem = f"does not answer: {error.message}" if error.message.startswith("no ") else error.message
    return type(error)(f"the ledger {problem}{tried}", peer=error.peer, hint=AWAY_HINT)
