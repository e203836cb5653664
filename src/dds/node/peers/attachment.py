"""A node's connection to one relay: it waits there for calls, and takes each on a new connection.

node/pathfinder.py chooses the relays, and relay.py is the other side. Source: docs/spec/nat.md, "Relays".
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from dds.primitives.errors import PeerProtocolError, PeerUnreachable, RemoteError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.addresses import Address, parse_ip
from dds.runtime.tasks import cancel_all
from dds.transport.client import PeerClient
from dds.transport.splicing import present_ticket
from dds.transport.tls_socket import connect
from dds.wire.relay import CALLS_MAX, RELAY_PATH, REPLY_BYTES_MAX, WAIT_S_MAX, Call, RelayReply, RelayRequest

REPLY_S: Final = 8.0  # beyond the wait for a call
CONNECT_S: Final = 5.0
MISSED_CALLS_MAX: Final = 3  # in a row
EMPTY_GAP_S: Final = 1.0  # between requests that bring no call, in case a relay does not let them wait

Adopt = Callable[[socket.socket, str, NodeID], None]  # as `PeerServer.adopt`

_log: Final = logging.getLogger("dds.relay")


class Attachment:
    """`client` dials without relays, and `address` is an IP address of the relay. Call `open`, then `run`."""

    def __init__(self, client: PeerClient, relay: NodeID, address: Address, adopt: Adopt) -> None:
        self._client = client
        self._relay = relay
        self._address = address
        self._adopt = adopt
        self._missed = 0
        self._taking: set[asyncio.Task[None]] = set()

    async def open(self) -> None:
        """
        Raises:
            RemoteError: the member cannot be dialled at this address, or does not relay for this node.
        """
        self._client.learn(self._relay, [self._address])
        await self._poll(0)

    async def run(self) -> None:
        """Take calls until the relay fails or refuses."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                if self._missed >= MISSED_CALLS_MAX:  # the relay has moved, and only the old connection still leads there
                    raise PeerUnreachable("new connections to it fail", peer=id_text(self._relay))
                next_s = loop.time() + EMPTY_GAP_S
                try:
                    if not await self._poll(WAIT_S_MAX):
                        await asyncio.sleep(next_s - loop.time())
                except RemoteError:
                    await self._poll(0)  # a router may only have dropped the connection
        except RemoteError as error:
            _log.info("%s no longer relays for this node: %s", id_text(self._relay), error.message)
        finally:
            await cancel_all(list(self._taking))

    async def _poll(self, wait_s: int) -> bool:
        """Return whether there were calls."""
        request, timeout_s = RelayRequest(wait_s), wait_s + REPLY_S
        try:
            async with asyncio.timeout(timeout_s):
                reply = await self._client.call(
                    self._relay, RELAY_PATH, request, RelayReply, max_bytes=REPLY_BYTES_MAX, timeout_s=timeout_s
                )
        except TimeoutError:
            raise PeerUnreachable("no reply in time", peer=id_text(self._relay)) from None
        for call in reply.calls[: CALLS_MAX - len(self._taking)]:
            if parse_ip(call.caller) is None:
                raise PeerProtocolError("a call lacks its caller's address", peer=id_text(self._relay))
            task = asyncio.create_task(self._take(call))
            self._taking.add(task)
            task.add_done_callback(self._taking.discard)
        return bool(reply.calls)

    async def _take(self, call: Call) -> None:
        """The node dials nothing but the relay, whatever a call says."""
        try:
            async with asyncio.timeout(CONNECT_S):
                connected = await connect(socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET, self._address)
        except OSError as error:
            _log.debug("cannot take a call at %s: %s", id_text(self._relay), error)
            self._missed += 1
            return
        self._missed = 0
        try:
            await present_ticket(connected, call.ticket)
        except BaseException as error:
            connected.close()
            if not isinstance(error, OSError):
                raise
            return
        self._adopt(connected, call.caller, self._relay)
