"""One host's connection to a NATS cluster: server selection and failover.

The stream is handled by nats_log.py. The client library's own reconnection is off: it takes six minutes to notice a hung
server, waits forever to flush to it, retries a refused login hundreds of times a second, and never retries once a server has
disconnected a logged-in client.

Source: NATS client protocol (docs.nats.io/reference/reference-protocols/nats-protocol); docs/manual/engines.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import random
from collections.abc import Sequence
from typing import Any, Final

from nats.aio.client import Client
from nats.errors import Error as NatsError
from nats.js import JetStreamContext

from dds.primitives.errors import ConfigError, UnavailableError

CONNECT_S: Final = 2  # for one server to accept the connection, and again for its greeting
PING_S: Final = 1.0  # between pings
SILENCE_S: Final = 2.0  # with nothing received for this long, the server counts as hung or unreachable
UNANSWERED_S: Final = 3600  # a reply after the library's own timeout breaks it for good, so ours must expire first
CLOSE_S: Final = 1.0
LOGIN_HINT: Final = (
    "set nats_servers in ledger.toml to nats://user:password@host:port, matching the servers' authorization settings"
)
FAILURES: Final = (NatsError, OSError, TimeoutError, json.JSONDecodeError)
_REFUSALS: Final = ("authorization violation", "authentication expired", "authentication revoked", "authorization failed")
_DENIAL: Final = "permissions violation"

logger = logging.getLogger(__name__)


class NatsLink:
    """`open` is idempotent: it connects only if no server is connected."""

    def __init__(self, servers: Sequence[str], name: str, message_bytes: int, request_s: float) -> None:
        """`servers` has one address per server. `message_bytes` is the message size that they must allow."""
        self._servers, self._name = tuple(servers), name
        self._message_bytes, self._request_s = message_bytes, request_s
        self._told: tuple[str, ...] = ()  # other servers of the cluster, as the last one listed them
        self._left = ""  # the server that was connected last: it is dialled after the others
        self._client: Client | None = None
        self._watch: asyncio.Task[None] | None = None
        self._context: JetStreamContext | None = None
        self._problem = "it is closed"
        self.denied = ""  # the servers' message about a permission that this login lacks

    @property
    def jetstream(self) -> JetStreamContext:
        """
        Raises:
            UnavailableError: no server is connected now.
        """
        if self._context is None or self._client is None or not self._client.is_connected:
            raise UnavailableError(f"not connected to any NATS server: {self._problem}")
        return self._context

    async def open(self) -> None:
        """Ensure a connection, dialling each server once until one accepts.

        Raises:
            ConfigError: a server refuses the login, and no other accepts it; or their message size limit is too low.
            UnavailableError: none can be reached.
        """
        if self._client is not None and self._client.is_connected:
            return
        await self.close()
        servers = list(dict.fromkeys((*self._servers, *self._told)))
        random.SystemRandom().shuffle(servers)
        servers.sort(key=lambda server: server == self._left)
        refused: list[str] = []
        for server in servers:
            try:
                client = await self._dial(server)
            except FAILURES as error:
                self._problem = f"{_place(server)}: {error or 'no answer'}"
                if any(words in str(error).lower() for words in _REFUSALS):
                    refused.append(_place(server))
                continue
            self._take(client, server)
            return
        if refused:
            self._problem = f"{', '.join(refused)} refused this host's login"
            raise ConfigError(f"the NATS servers refuse this host's login: {', '.join(refused)}", hint=LOGIN_HINT)
        raise UnavailableError(f"no NATS server can be reached; last error: {self._problem}")

    async def request(self, subject: str, payload: bytes) -> bytes:
        """Send one request, connecting first if needed. Raises as `open`, or one of FAILURES."""
        await self.open()
        assert self._client is not None
        return (await self._client.request(subject, payload, timeout=self._request_s)).data

    async def close(self) -> None:
        watch, self._watch = self._watch, None
        client, self._client, self._context = self._client, None, None
        if watch is not None:
            watch.cancel()
            await asyncio.gather(watch, return_exceptions=True)
        if client is not None:
            await _leave(client)

    async def _dial(self, server: str) -> Client:
        """
        Raises:
            ConfigError: the server's message size limit is too low.
        """
        client = Client()
        try:
            await client.connect(
                [server],
                name=self._name,
                error_cb=self._on_error,
                connect_timeout=CONNECT_S,
                allow_reconnect=False,
                reconnect_time_wait=0,
                max_reconnect_attempts=1,  # 0 would mean forever
            )
        except BaseException:
            _drop(client)
            raise
        if client.max_payload < self._message_bytes:
            taken = client.max_payload
            await _leave(client)
            raise ConfigError(
                f"the NATS servers accept messages of up to {taken} bytes, but the ledger needs {self._message_bytes}",
                hint="set max_payload: 1MB in the servers' configuration",
            )
        return client

    def _take(self, client: Client, server: str) -> None:
        login, at, _ = server.removeprefix("nats://").rpartition("@")
        self._told = tuple(f"nats://{login}{at}{found.netloc}" for found in client.discovered_servers)
        self._client, self._left, self.denied = client, server, ""
        self._context = client.jetstream(timeout=self._request_s)
        self._watch = asyncio.create_task(self._keep_alive(client, server))

    async def _keep_alive(self, client: Client, server: str) -> None:
        """Disconnect from a server that sends nothing, even after a ping. Any data counts, since the pong may be queued behind
        many blocks.
        """
        while client.is_connected:
            answer = asyncio.create_task(client.rtt(UNANSWERED_S))
            try:
                while client.is_connected and not answer.done():
                    heard = client.stats["in_bytes"]
                    await asyncio.wait((answer,), timeout=SILENCE_S)
                    if client.is_connected and not answer.done() and client.stats["in_bytes"] == heard:
                        self._problem = f"{_place(server)} is unreachable"
                        logger.warning("the NATS server %s stopped responding; trying another", _place(server))
                        await _leave(client)
                        return
            finally:
                answer.cancel()
                await asyncio.gather(answer, return_exceptions=True)
            await asyncio.sleep(PING_S)

    async def _on_error(self, error: Exception) -> None:
        """The library's callback for errors that no call of ours receives."""
        logger.debug("nats: %s", error)
        if _DENIAL in str(error).lower():
            self.denied = str(error)


def raise_if_cancelled() -> None:
    """Call it after the library, which swallows a cancellation that coincides with an answer or a closed connection."""
    if (task := asyncio.current_task()) is not None and task.cancelling():
        raise asyncio.CancelledError


def _place(server: str) -> str:
    """Return the address without its password."""
    return server.removeprefix("nats://").rpartition("@")[2]


async def _leave(client: Client) -> None:
    """Close without waiting to flush to a hung server."""
    with contextlib.suppress(*FAILURES):
        async with asyncio.timeout(CLOSE_S):
            await client.close()
    _drop(client)


def _drop(client: Client) -> None:
    """Close the socket directly: the library would keep it open for an unresponsive server."""
    transport: Any = client._transport
    if transport is not None:
        transport.close()
