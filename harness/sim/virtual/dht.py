"""A stand-in for OpenDHT: one table for all machines, which loses a value only when it expires."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from dds.primitives.errors import UnavailableError
from dds.transport.dht import GET_TIMEOUT_S, PING_TIMEOUT_S, PUT_TIMEOUT_S, VALUE_LIFETIME, Listener, ValueType
from harness.sim.virtual.network import Network

ROUND_TRIPS: Final = 3  # per lookup


class Table:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.values: dict[bytes, dict[bytes, float]] = defaultdict(dict)  # when each expires
        self.listeners: dict[bytes, list[tuple[Node, Listener, Callable[[bytes], None]]]] = defaultdict(list)

    def live(self, key: bytes) -> list[bytes]:
        now_s = self.network.scheduler.now_s
        self.values[key] = {value: until_s for value, until_s in self.values[key].items() if until_s > now_s}
        return list(self.values[key])


class Node:
    """Mirrors DHTNode in transport/dht.py."""

    def __init__(self, table: Table, network: str, *, is_guest: bool = False, is_reachable: bool = False) -> None:
        self.network, self.host, self.port = network, "", 0
        self.running = self.is_isolated = False
        self._table, self._process = table, table.network.scheduler.current

    async def start(self, host: str, port: int = 0, bootstrap: Sequence[tuple[str, int]] = ()) -> None:
        self.running, self.host, self.port = True, host, port or self._table.network.free_port()

    async def stop(self, timeout_s: float = 0) -> bool:
        self.running = False
        return True

    def bootstrap(self, host: str, port: int) -> None:
        """Nothing to do: every node has joined."""

    async def ping(self, ip: str, port: int) -> None:
        if not await self._reaches_others(PING_TIMEOUT_S):
            raise UnavailableError(f"no DHT node answers at {ip} port {port}")

    async def put(self, key: bytes, value: bytes, value_type: ValueType, *, timeout_s: float = PUT_TIMEOUT_S) -> bool:
        if not await self._reaches_others(timeout_s):
            return False
        self._table.values[key][value] = self._process.time() + VALUE_LIFETIME[value_type].total_seconds()
        self._table.listeners[key] = [each for each in self._table.listeners[key] if not each[0]._process.is_dead]
        for node, listener, callback in self._table.listeners[key]:
            node._tell(listener, callback, value)
        return True

    async def get(
        self,
        key: bytes,
        *,
        limit: int,
        timeout_s: float = GET_TIMEOUT_S,
        accept: Callable[[bytes], bool] | None = None,
        **_: object,
    ) -> list[bytes]:
        values = self._table.live(key) if await self._reaches_others(timeout_s) else []
        return list(filter(accept, values))[:limit]

    def listen(self, key: bytes, callback: Callable[[bytes], None]) -> Listener:
        listener = Listener(self._process, callback)
        self._table.listeners[key].append((self, listener, callback))
        for value in self._table.live(key):
            self._tell(listener, callback, value)
        return listener

    def _tell(self, listener: Listener, callback: Callable[[bytes], None], value: bytes) -> None:
        if self.running and self._process.machine.is_connected and not listener.closed:
            self._process.call_soon(callback, value)

    async def _reaches_others(self, timeout_s: float) -> bool:
        if not self.running:
            raise UnavailableError("the DHT node is not running")
        machine = self._process.machine
        lookup_s = 2 * ROUND_TRIPS * (machine.delay_s + self._table.network.distance_s)
        await asyncio.sleep(min(lookup_s, timeout_s) if machine.is_connected else timeout_s)
        return machine.is_connected and lookup_s <= timeout_s
