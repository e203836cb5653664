"""TCP connections in memory, replacing transport/tls_socket.py. The product's HTTP client and server run on top.

Bytes arrive in order, after the delay between two machines. While one of them is disconnected they wait, as TCP would send them
again. Nothing is encrypted: a handshake takes a round trip, and fails unless the server has the key that was dialled.

A machine's line is described by `Machine.inbound` and `Machine.up_bytes_per_s`, which may be set at any time, and changed by
`Network.put_behind_nat` and `Network.change_address`.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
import struct
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from dds.primitives.hashing import Buffer
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import is_wildcard
from dds.transport.certificate import host_name
from dds.transport.tls_socket import Receiver
from harness.sim.virtual.process import Machine, Process, Scheduler, resolve

LOOPBACK: Final = "127.0.0.1"
PRIVATE_IP: Final = "192.168.1.2"  # of every machine behind NAT, each in a home of its own
SYN_TIMEOUT_S: Final = 127.0  # as on Linux
LOCAL_DELAY_S: Final = 0.000_05
REGION_DELAY_S: Final = 0.001  # one way, within a region
BYTES_PER_S: Final = 50e6
JITTER: Final = 0.3  # the largest fraction of the delay
GARBLED_BYTES_MIN: Final = 8192
PACKET_S: Final = 0.02  # how long one connection has a limited uplink to itself
FIRST_FREE_PORT: Final = 20_000
_TCP_INFO: Final = struct.Struct("=68xI48xQQ12xI")


class Network:
    """`kernel` is a process that never ends, and carries the packets. `distance_s`: one way, between two regions."""

    def __init__(self, scheduler: Scheduler, kernel: Process, distance_s: float) -> None:
        self.scheduler, self.kernel, self.distance_s = scheduler, kernel, distance_s
        self.reset_chance = 0.0  # per packet: it is lost, and its connection is reset
        self.machines: dict[str, Machine] = {}  # by every public address that they have or had
        self.listeners: dict[tuple[Machine, int], Listener] = {}  # whichever address was bound
        self._former_ips: set[str] = set()
        self._waiting: list[Callable[[], None]] = []
        self._far_side: set[Machine] = set()
        self._ports = FIRST_FREE_PORT

    def free_port(self) -> int:
        self._ports += 1
        return self._ports

    def free_ip(self) -> str:
        """Return a public address in a subnet of its own. The range is reserved for tests (RFC 2544)."""
        number = len(self.machines) + 1
        return f"198.{18 + number // 256}.{number % 256}.1"

    def put_behind_nat(self, machine: Machine, *, is_forwarded: bool, has_hairpin: bool = True) -> None:
        """A router takes over the machine's public address, and forwards all ports or none. Open connections are reset."""
        machine.router_ip = machine.public_ip
        machine.ip = PRIVATE_IP
        machine.inbound = "open" if is_forwarded else "dropped"
        machine.has_hairpin = has_hairpin
        self.break_connections(machine)

    def change_address(self, machine: Machine, *, is_silent: bool = True) -> str:
        """Give the line a new public address, and return it. The former ones lead nowhere, and open connections break.

        Behind NAT the interface keeps its address, so nothing on the machine shows the change.
        """
        self._former_ips.update(ip for ip, each in self.machines.items() if each is machine)
        ip = self.free_ip()
        self.machines[ip] = machine
        if machine.router_ip:
            machine.router_ip = ip
        else:
            machine.ip = ip
        self.break_connections(machine, is_silent=is_silent)
        return ip

    def break_connections(self, machine: Machine, *, is_silent: bool = False) -> None:
        """End its connections to other machines.

        `is_silent`: nobody is told. What others send is lost, and the machine gets a reset when it next sends.
        """
        for process in machine.processes:
            for each in list(process.ended):
                if isinstance(each, Connection) and each.peer._process.machine is not machine:
                    each.cut(is_silent=is_silent)

    def machine_at(self, ip: str, caller: Machine) -> Machine | None:
        """Return the machine that answers when `caller` dials `ip`, if only with a refusal."""
        if ip in (LOOPBACK, caller.ip):
            return caller
        there = None if ip in self._former_ips else self.machines.get(ip)
        if there is None or (there is caller and not there.router_ip):
            return there
        return None if there.inbound == "dropped" or (there is caller and not there.has_hairpin) else there

    def delay_s(self, one: Machine, other: Machine) -> float:
        if one is other:
            return LOCAL_DELAY_S
        return one.delay_s + other.delay_s + (REGION_DELAY_S if one.region == other.region else self.distance_s)

    def reconnect(self, machine: Machine) -> None:
        machine.is_connected = True
        self._retransmit()

    def split(self, machines: Iterable[Machine]) -> None:
        """From now on these machines connect only to each other; none ends the split. All still reach the DHT."""
        self._far_side = set(machines)
        self._retransmit()

    def _retransmit(self) -> None:
        waiting, self._waiting = self._waiting, []
        for deliver in waiting:
            deliver()

    def send(self, sender: Machine, receiver: Machine, at_s: float, deliver: Callable[[], None]) -> None:
        def arrive() -> None:
            is_same_side = (sender in self._far_side) == (receiver in self._far_side)
            if sender is receiver or (is_same_side and sender.is_connected and receiver.is_connected):
                deliver()
            else:
                self._waiting.append(arrive)

        def land() -> None:
            self.scheduler.in_flight -= 1
            arrive()

        self.scheduler.in_flight += 1
        self.kernel.call_at(at_s, land)

    # -- replacements for the product's functions -------------------------------------------------------------------------

    def listen(self, _family: int, _kind: int, _protocol: int, address: Any) -> Listener:
        process = self.scheduler.current
        place = process.machine, address[1] or self.free_port()
        if address[0] in self._former_ips or (address[0] and address[0] == process.machine.router_ip):
            raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
        if place in self.listeners:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        return Listener(self, process, place, is_local=address[0] == LOOPBACK)

    async def connect(self, _family: int, address: Any) -> Connection:
        address = (LOOPBACK, address[1]) if is_wildcard(address[0]) else address  # as on Linux
        process, is_local = self.scheduler.current, address[0] == LOOPBACK
        here = process.machine
        there = self.machine_at(address[0], here)
        if there is None:
            await asyncio.sleep(SYN_TIMEOUT_S)
            raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")
        arrived = process.create_future()
        at_s = self.scheduler.now_s + 2 * self.delay_s(here, there)
        self.send(here, there, at_s, lambda: resolve(arrived))
        await arrived
        listener = self.listeners.get((there, address[1]))
        is_inside = address[0] in (LOOPBACK, here.ip)
        if listener is None or (listener.is_local and not is_local) or not (is_inside or there.inbound == "open"):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near, far = Connection(self, process), Connection(self, listener.process)
        near.peer, far.peer, far.is_server = far, near, True
        listener.backlog.put_nowait((far, (address[0] if is_inside else here.public_ip, 0)))
        return near

    async def start_tls(
        self, plain: Connection, key: SigningKey | None, receiver: Receiver, *, server_name: str | None
    ) -> None:
        """The key stands for the TLS context."""
        plain.identity = None if key is None else NodeID(key.public)
        try:
            if server_name is not None:
                plain.opening = server_name
                plain.greet()
            await plain.greeted
            if server_name is None:
                plain.greet()
            if not plain.is_open:
                raise ConnectionResetError("closed during the handshake")
            if server_name is not None and (
                plain.peer.identity is None or host_name(plain.peer.identity) != server_name.lower()
            ):
                raise ssl.SSLCertVerificationError(1, "the server's certificate does not belong to the expected node")
        except BaseException:
            plain.abort()
            raise
        plain.attach(receiver)


def _garbled(data: Buffer) -> bytes:
    altered = bytearray(data)
    altered[len(altered) // 2] ^= 1
    return bytes(altered)


class Listener:
    def __init__(self, network: Network, process: Process, place: tuple[Machine, int], *, is_local: bool) -> None:
        self.process, self.is_local = process, is_local
        self.backlog = asyncio.Queue[tuple[Connection, tuple[str, int]]]()
        self._network, self._place = network, place
        network.listeners[place] = self
        process.ended[self] = self.close

    async def accept(self) -> tuple[Connection, tuple[str, int]]:
        return await self.backlog.get()

    def getsockname(self) -> tuple[str, int]:
        return self._place[0].ip, self._place[1]

    def close(self) -> None:
        self.process.ended.pop(self, None)
        del self._network.listeners[self._place]
        while not self.backlog.empty():
            self.backlog.get_nowait()[0].abort()


class Connection:
    """One end of a connection. It acts as the product's TlsSocket, and as its socket and SSL object."""

    is_full = False

    def __init__(self, network: Network, process: Process) -> None:
        self.peer: Connection
        self.identity: NodeID | None = None
        self.opening: str | bytes = ""  # what its greeting says: the name of a server, or a relay's ticket
        self.socket = self.ssl_object = self
        self.is_open, self.is_server = True, False
        self.greeted: asyncio.Future[None] = process.create_future()
        self._network, self._process = network, process
        self._receiver: Receiver | None = None
        self._sent: deque[Callable[[], None]] = deque()
        self._queued: deque[memoryview] = deque()  # for a limited uplink
        self._unread: deque[memoryview] = deque()
        self._is_reading = self._has_ended = False
        self._is_cut = False  # its address is gone
        self._last_s = 0.0
        self._acked_bytes = self._received_bytes = 0
        process.ended[self] = self.abort

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self.resume_reading()
        receiver.connection_made(self)  # type: ignore[arg-type]  # it does all that a TlsSocket does

    def greet(self) -> None:
        self._send(0, lambda: resolve(self.peer.greeted))

    def write(self, data: Buffer) -> None:
        if self.is_open and len(data):
            machine = self._process.machine
            is_garbled = (machine.garbles if self.is_server else machine.garbles_requests) and len(data) >= GARBLED_BYTES_MIN
            copy = memoryview(_garbled(data) if is_garbled else bytes(data))
            if self._queued:
                self._queued.append(copy)
            elif machine.up_bytes_per_s and machine is not self.peer._process.machine:
                self._queued.append(copy)
                self._queue_packet()
            else:
                self._send(len(copy), lambda: self.peer._arrived(copy))

    def _queue_packet(self) -> None:
        """Each connection has one packet in its uplink's queue, so they share it equally. Closing drops the rest."""
        machine = self._process.machine
        rate = machine.up_bytes_per_s or BYTES_PER_S
        packet = self._queued[0][: max(1, int(rate * PACKET_S))]
        machine.up_busy_until_s = max(machine.up_busy_until_s, self._network.scheduler.now_s) + len(packet) / rate
        machine.sent_bytes += len(packet)

        def leave() -> None:
            if rest := self._queued.popleft()[len(packet) :]:
                self._queued.appendleft(rest)
            self._send(len(packet), lambda: self.peer._arrived(packet))
            if self._queued and self.is_open:
                self._queue_packet()

        self._network.send(machine, machine, machine.up_busy_until_s, leave)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._process.call_soon(self._read)

    def abort(self) -> None:
        if self.is_open:
            self.is_open = False
            self._process.ended.pop(self, None)
            self._send(0, self.peer._ended)
            resolve(self.greeted)
            if self._receiver is not None:
                self._process.call_soon(self._receiver.connection_lost)
            self._receiver = None

    close = abort

    def cut(self, *, is_silent: bool) -> None:
        self._is_cut = True
        if not is_silent:
            self._ended()
            self.peer._ended()

    def getsockopt(self, level: int, option: int, _size: int) -> bytes:
        assert (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
        round_trip_us = int(2e6 * self._network.delay_s(self._process.machine, self.peer._process.machine))
        return _TCP_INFO.pack(round_trip_us, self._acked_bytes, self._received_bytes, round_trip_us)

    def setsockopt(self, *_: object) -> None:
        """Buffers and lingering are not simulated."""

    def _send(self, size_bytes: int, deliver: Callable[[], None]) -> None:
        network, here, there = self._network, self._process.machine, self.peer._process.machine
        scheduler = network.scheduler
        delay_s = network.delay_s(here, there) * (1 + JITTER * scheduler.random.random())
        self._last_s = max(self._last_s, scheduler.now_s + delay_s) + size_bytes / BYTES_PER_S
        self._sent.append(deliver)
        network.send(here, there, self._last_s, self._deliver)

    def _deliver(self) -> None:
        deliver = self._sent.popleft()
        if self._is_cut:
            self._ended()
        elif not self.peer._is_cut:
            deliver()

    def _arrived(self, data: memoryview) -> None:
        network = self._network
        if self._has_ended:
            return
        if network.reset_chance and network.scheduler.random.random() < network.reset_chance:
            self._ended()
            return
        self._received_bytes += len(data)
        self.peer._acked_bytes += len(data)
        self._unread.append(data)
        self._process.call_soon(self._read)

    def _ended(self) -> None:
        self._has_ended = True
        self._process.call_soon(self.abort if self._receiver is None and not self.greeted.done() else self._read)

    def _read(self) -> None:
        while self._unread and self._is_reading and (receiver := self._receiver) is not None:
            data, room = self._unread.popleft(), receiver.get_buffer()
            count = min(len(data), len(room))
            room[:count] = data[:count]
            del room
            if count < len(data):
                self._unread.appendleft(data[count:])
            receiver.buffer_updated(count)
        if self._has_ended and self._is_reading and not self._unread:
            self.abort()
