"""The distributed hash table: OpenDHT 4.4 behind an asyncio interface.

Starts and stops OpenDHT without blocking the event loop, and limits keys, values, counts and time. Values are opaque, untrusted
bytes here: wire/discovery.py handles sealing, signatures and expiry, and protocol/discovery.py chooses among records.

Source: OpenDHT's own sources, release 4.4 (python/opendht.pyx, src/dhtrunner.cpp). What they do not document, and what this
module therefore guarantees:

- OpenDHT's thread holds a mutex while it waits for the GIL to run a callback, and the binding never releases the GIL. A
  call that needs this mutex while a callback is due would stop both threads for ever. So `registerType` and `getBound` are
  called before the first operation only, and `join`, which ends the threads, goes around the binding (`_join`).
- A port that cannot be bound ends the whole process (a C++ exception that nobody catches): the bind is tried here first.
- `InfoHash(raw)` silently gives the zero key for 20 raw bytes; only the hexadecimal form names a key.
- `cancelListen` frees the callback that was registered *last*, whichever is cancelled (a crash later on), and where only
  IPv4 is bound OpenDHT forgets its listeners' tokens, so that nothing can be cancelled: listeners are only ever muted.
- A node that has left stays in others' routing tables, and each lookup that meets it takes a second longer. `client_mode`
  keeps it out of them. Listeners are renewed every 20 s, for the sake of NAT mappings, unless `public_stable` is set. The
  binding can set neither: `_set_flag` goes around it.
- Values larger than 64 KiB never call back, and operations under way at the end may not: sizes are checked first, every
  wait has a timeout, and `stop` answers whoever still waits.
"""

from __future__ import annotations

import asyncio
import atexit
import ctypes
import ipaddress
import socket
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from enum import IntEnum
from functools import cache
from importlib.util import find_spec
from types import ModuleType
from typing import Any

from dds import platforms
from dds.primitives.errors import ConfigError, LimitError, UnavailableError
from dds.primitives.hashing import tagged_hash

KEY_BYTES = 20
VALUE_BYTES_MAX = 4096  # OpenDHT's own bound is 64 KiB; our records have 250 to 900
VALUES_SEEN_MAX = 8192  # values examined per get; an attacker can put thousands under a key
BYTES_SEEN_MAX = 16 << 20  # the same in bytes: an attacker's value may have 64 KiB
LISTEN_BACKLOG_MAX = 4096  # per listener: values waiting for the event loop
CONCURRENT_GETS_MAX = 32
CONCURRENT_PUTS_MAX = 32
LISTENERS_MAX = 64
GET_TIMEOUT_S = 10.0
QUIET_STEPS = 4  # the quiet period is split, so that a pause of our own process uses up only one step
PUT_TIMEOUT_S = 10.0
PING_TIMEOUT_S = 5.0
STOP_TIMEOUT_S = 5.0
EXIT_TIMEOUT_S = 1.0


class ValueType(IntEnum):
    """The kinds of value we store. The number is OpenDHT's type id; every node of a network must register the same."""

    PROVIDER = 0x0DD1
    NODE = 0x0DD2
    HOOK = 0x0DD3
    ORIGIN = 0x0DD2  # shares the short-lived type of node records: renewals must not pile up for a day


VALUE_LIFETIME = {
    ValueType.PROVIDER: timedelta(hours=24),
    ValueType.NODE: timedelta(minutes=15),
    ValueType.HOOK: timedelta(days=7),
}


def network_number(network: str) -> int:
    """OpenDHT's network id for a network's name: 32 bits, never 0 (which is the public network)."""
    return int.from_bytes(tagged_hash(b"dds/dht-network/v1", network.encode())[:4], "big") or 1


class Listener:
    """A running `listen`. No callback runs after `cancel`; OpenDHT itself goes on listening until the node stops."""

    def __init__(self, loop: asyncio.AbstractEventLoop, callback: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._waiting: deque[bytes] = deque()
        self._scheduled = False
        self.dropped = 0  # values lost because the event loop did not keep up
        self.closed = False

    def cancel(self) -> None:
        self.closed = True
        self._waiting.clear()

    def on_value(self, value: Any, expired: bool) -> bool:
        """Runs on OpenDHT's thread."""
        if self.closed or expired:
            return not self.closed
        data: bytes = value.data
        if len(data) > VALUE_BYTES_MAX or len(self._waiting) >= LISTEN_BACKLOG_MAX:
            self.dropped += 1
            return True
        self._waiting.append(data)
        if not self._scheduled:
            self._scheduled = True
            _call_soon(self._loop, self._drain)
        return True

    def _drain(self) -> None:
        self._scheduled = False
        for _ in range(len(self._waiting)):
            if self.closed:
                return
            self._callback(self._waiting.popleft())


class _Pending:
    """An operation that OpenDHT's thread completes at most once, and perhaps never."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._done: asyncio.Future[bool] = self._loop.create_future()
        self.closed = False

    def on_done(self, ok: bool, _nodes: object = None) -> None:
        """Runs on OpenDHT's thread."""
        if not self.closed:
            _call_soon(self._loop, self.resolve, bool(ok))

    def resolve(self, ok: bool) -> None:
        if not self._done.done():
            self._done.set_result(ok)

    async def wait(self, timeout_s: float) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                return await self._done
        except TimeoutError:
            return False
        finally:
            self.closed = True


class _Get(_Pending):
    """One get: values are gathered on OpenDHT's thread and handed to the event loop once."""

    def __init__(self, limit: int, seen_max: int, accept: Callable[[bytes], bool] | None) -> None:
        super().__init__()
        self._limit = limit
        self._seen_left, self._bytes_left = seen_max, BYTES_SEEN_MAX
        self._accept = accept
        self._values: dict[bytes, None] = {}

    def on_value(self, value: Any) -> bool:
        """Runs on OpenDHT's thread. Returns True to continue."""
        if self.closed:
            return False
        data: bytes = value.data
        self._seen_left -= 1
        self._bytes_left -= len(data)
        if len(data) <= VALUE_BYTES_MAX and data not in self._values and (self._accept is None or self._accept(data)):
            self._values[data] = None
        return len(self._values) < self._limit and self._seen_left > 0 and self._bytes_left > 0

    async def wait_while_coming(self, timeout_s: float, quiet_s: float) -> None:
        """Wait until the get is done, times out, or receives no value for `quiet_s`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                seen = -1
                while not self._done.done() and seen != self._seen_left:
                    seen = self._seen_left
                    for _ in range(QUIET_STEPS):
                        await asyncio.wait((self._done,), timeout=quiet_s / QUIET_STEPS)
        self.closed = True

    def values(self) -> list[bytes]:
        return list(self._values)[: self._limit]


class DHTNode:
    """One OpenDHT node. All methods belong to the event loop that called `start`; a stopped node stays stopped.

    Args:
        network: the network's name; nodes of different names never talk to each other.
        is_guest: the node is short-lived, so others should keep it out of their routing tables.
        is_reachable: others can send to its port at any time, so it renews its listeners only every five minutes.
    """

    def __init__(self, network: str, *, is_guest: bool = False, is_reachable: bool = False) -> None:
        self.network, self._is_guest, self._is_reachable = network, is_guest, is_reachable
        self._runner: Any = None
        self._listeners: list[Listener] = []
        self._pending: set[_Pending] = set()
        self._gets = asyncio.Semaphore(CONCURRENT_GETS_MAX)
        self._puts = asyncio.Semaphore(CONCURRENT_PUTS_MAX)
        self._host, self._port = "", 0
        self.is_isolated = False  # other nodes are known, and none answers: set by dht_contact.py

    @property
    def running(self) -> bool:
        return self._runner is not None

    @property
    def host(self) -> str:
        return self._host

    @property
    def port(self) -> int:
        """The UDP port that was bound; 0 before `start`."""
        return self._port

    async def start(self, host: str, port: int = 0, bootstrap: Sequence[tuple[str, int]] = ()) -> None:
        """Bind `host` (an IP address, "::" for dual stack; port 0: any free one) and join through the bootstrap nodes.

        Joining goes on in the background: a get or put waits for it, within its own timeout.

        Raises:
            ConfigError: the address cannot be bound, or OpenDHT is not installed.
        """
        assert not self.running
        require_opendht()
        is_v6 = _try_bind(host, port)
        dht = _opendht()
        config = dht.DhtConfig()
        config.setNetwork(network_number(self.network))
        config.setPeerDiscovery(False, False)  # it would multicast
        if self._is_guest:
            _set_flag(dht, config, _CLIENT_MODE_AT)
        if self._is_reachable:
            _set_flag(dht, config, _PUBLIC_STABLE_AT)
        runner = dht.DhtRunner()
        ipv4 = "0.0.0.0" if host == "::" else "" if is_v6 else host  # noqa: S104 - all interfaces were asked for
        runner.run(port=port, ipv4=ipv4, ipv6=host if is_v6 else "", config=config)
        for kind, lifetime in VALUE_LIFETIME.items():
            runner.registerType(dht.ValueType(int(kind), kind.name.lower(), lifetime))
        self._host, self._port = host, runner.getBound(socket.AF_INET6 if is_v6 else socket.AF_INET).getPort()
        self._runner = runner
        _live.add(self)
        for peer_host, peer_port in bootstrap:
            self.bootstrap(peer_host, peer_port)

    def bootstrap(self, host: str, port: int) -> None:
        """Add a bootstrap node. OpenDHT keeps retrying it."""
        self._require().bootstrap(host, str(port))

    async def ping(self, ip: str, port: int) -> None:
        """Contact a node, which joins us to its DHT. `ip` must not be a host name, since resolving one would block the event
        loop.

        Raises:
            UnavailableError: no answer, or this node is not running.
        """
        runner, operation = self._require(), _Pending()
        if "%" not in ip and (self._host == "::" or (":" in ip) == (":" in self._host)):
            with self._waiting(operation):
                runner.ping(_opendht().SockAddr.resolve(ip, str(port))[0], operation.on_done)
                if await operation.wait(PING_TIMEOUT_S):
                    return
        raise UnavailableError(f"no DHT node answers at {ip} port {port}")

    async def put(self, key: bytes, value: bytes, value_type: ValueType, *, timeout_s: float = PUT_TIMEOUT_S) -> bool:
        """Store `value` on the nodes closest to `key`, for the type's lifetime.

        A second put adds a value and never replaces one: records carry a sequence number and the newest wins.

        Returns:
            Whether another node took it in time. False does not prove that none did.

        Raises:
            LimitError: the value is larger than VALUE_BYTES_MAX.
            UnavailableError: not started, or stopped.
        """
        if len(value) > VALUE_BYTES_MAX:
            raise LimitError(f"a DHT value of {len(value)} bytes exceeds {VALUE_BYTES_MAX}", actual=len(value))
        dht = _opendht()
        async with self._puts:
            runner, operation = self._require(), _Pending()
            with self._waiting(operation):
                runner.put(_info_hash(dht, key), dht.Value(value, int(value_type)), operation.on_done)
                return await operation.wait(timeout_s)

    async def get(
        self,
        key: bytes,
        *,
        limit: int,
        timeout_s: float = GET_TIMEOUT_S,
        accept: Callable[[bytes], bool] | None = None,
        seen_max: int = VALUES_SEEN_MAX,
        quiet_s: float | None = None,
    ) -> list[bytes]:
        """Return up to `limit` distinct values under `key`, in order of arrival.

        The get returns what it has on a timeout, after `quiet_s` without a value, or when the node stops. `accept` sees each
        value first; those it refuses count towards `seen_max` but not `limit`. It runs on OpenDHT's thread, so it must be
        quick, touch no state that another thread changes, and not raise.

        Raises:
            UnavailableError: not started, or stopped.
        """
        dht = _opendht()
        async with self._gets:
            runner, operation = self._require(), _Get(limit, seen_max, accept)
            with self._waiting(operation):
                runner.get(_info_hash(dht, key), operation.on_value, operation.on_done)
                await operation.wait_while_coming(timeout_s, timeout_s if quiet_s is None else quiet_s)
            return operation.values()

    def listen(self, key: bytes, callback: Callable[[bytes], None]) -> Listener:
        """Call `callback` in the event loop with each value put under `key`, those already there first.

        A node listens to a fixed set of keys for its whole life (see Listener): LISTENERS_MAX counts cancelled ones too.
        On a node bound to a single IPv6 address OpenDHT 4.4 listens to nobody (it gives up where the IPv4 search is missing).

        Raises:
            LimitError: more than LISTENERS_MAX.
            UnavailableError: not started, or stopped.
        """
        runner = self._require()
        if len(self._listeners) >= LISTENERS_MAX:
            raise LimitError(f"more than {LISTENERS_MAX} DHT listeners")
        listener = Listener(asyncio.get_running_loop(), callback)
        self._listeners.append(listener)
        runner.listen(_info_hash(_opendht(), key), listener.on_value)
        return listener

    async def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Leave the network. Running gets return what they have, and running puts return False.

        Returns:
            Whether OpenDHT's threads ended in time.
        """
        if not self.running:
            return True
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        for operation in list(self._pending):
            operation.resolve(False)
        self._close(lambda: _call_soon(loop, ended.set))
        try:
            async with asyncio.timeout(timeout_s):
                await ended.wait()
        except TimeoutError:
            return False
        return True

    def _close(self, on_end: Callable[[], None]) -> None:
        runner, self._runner = self._runner, None
        _live.discard(self)
        for listener in self._listeners:
            listener.cancel()
        for operation in self._pending:
            operation.closed = True
        threading.Thread(target=_join, args=(runner, on_end), name="dht-stop", daemon=True).start()

    @contextmanager
    def _waiting(self, operation: _Pending) -> Iterator[None]:
        self._pending.add(operation)
        try:
            yield
        finally:
            self._pending.discard(operation)

    def _require(self) -> Any:
        if self._runner is None:
            raise UnavailableError("the DHT node is not running")
        return self._runner


@cache
def is_installed() -> bool:
    """OpenDHT is installed only on Linux with a recent glibc. A client works without it, as it does without UDP."""
    return find_spec("opendht") is not None


def require_opendht() -> None:
    """Raises ConfigError where the installation left it out."""
    if not is_installed():
        raise ConfigError(
            "OpenDHT is not installed; nodes and the daemon need it, while storing and reading do not",
            hint="run: pip install 'opendht>=4.4,<4.5'. With musl or a glibc before 2.34, that builds it from source",
        )


def _opendht() -> ModuleType:
    """Import OpenDHT on first use, so that a process without a DHT node does not pay for it."""
    import opendht

    module: ModuleType = opendht
    return module


def _info_hash(dht: ModuleType, key: bytes) -> Any:
    assert len(key) == KEY_BYTES
    return dht.InfoHash(key.hex().encode())


def _try_bind(host: str, port: int) -> bool:
    """Test the bind, and return whether `host` is IPv6. Raises ConfigError if it cannot be bound."""
    try:
        is_v6 = ipaddress.ip_address(host).version == 6
        with socket.socket(socket.AF_INET6 if is_v6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((host, port))
    except (OSError, OverflowError, ValueError) as error:
        raise ConfigError(
            f"the DHT cannot bind UDP {host} port {port}: {error}", hint="choose a free port, or 0 for any"
        ) from None
    return is_v6


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object) -> None:
    """Schedule a call from another thread. Does nothing if the loop has closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *args)


_KNOWN_RELEASE, _CONFIG_BYTES = "4.4.", 464  # the build whose DhtConfig is laid out as below
_RATE_LIMITS_AT, _PUBLIC_STABLE_AT, _CLIENT_MODE_AT = 80, 128, 129  # bytes from the object's start (dht::Config, callbacks.h)


def _set_flag(dht: ModuleType, config: Any, offset: int) -> None:
    """In a build with a different layout the flag stays unset, which only costs time or traffic."""
    if not dht.version().startswith(_KNOWN_RELEASE) or type(config).__basicsize__ != _CONFIG_BYTES:
        return
    config.setRateLimit(1, 2)
    is_known = list((ctypes.c_int64 * 7).from_address(id(config) + _RATE_LIMITS_AT)) == [1, 2, 0, 0, 0, 0, 0]
    config.setRateLimit(0, 0)  # the defaults
    if is_known:
        ctypes.c_bool.from_address(id(config) + offset).value = True


_CPP_JOIN = "_ZN3dht9DhtRunner4joinEv"  # dht::DhtRunner::join(), Itanium C++ ABI
_SHARED_POINTER_BYTES = 2 * ctypes.sizeof(ctypes.c_void_p)
_unjoined: list[object] = []


def _join(runner: Any, on_end: Callable[[], None]) -> None:
    """End OpenDHT's threads: the C++ `join`, with the GIL released, so that a callback under way can finish.

    A runner object is the binding's base object followed by one shared pointer. In a build with a different layout, the runner
    is kept alive and unjoined until the process ends: its destructor would hang just like the binding's `join`.
    """
    kind = type(runner)
    offset = kind.__mro__[1].__basicsize__
    library = ctypes.CDLL(sys.modules[kind.__module__].__file__)
    if kind.__basicsize__ != offset + _SHARED_POINTER_BYTES or not hasattr(library, _CPP_JOIN):
        _unjoined.append(runner)
        on_end()
        return
    join = getattr(library, _CPP_JOIN)
    join.argtypes, join.restype = [ctypes.c_void_p], None
    join(ctypes.c_void_p.from_address(id(runner) + offset))
    on_end()


_live: weakref.WeakSet[DHTNode] = weakref.WeakSet()


@atexit.register
def _stop_all() -> None:
    """A process that ends without `stop` must not hang in OpenDHT's destructor."""
    for node in list(_live):
        ended = threading.Event()
        node._close(ended.set)
        ended.wait(EXIT_TIMEOUT_S)


def _leave_to_parent() -> None:
    """A forked child has none of OpenDHT's threads, and would wait for them in `join` or in a runner's destructor."""
    for node in _live:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(node._runner))
    _live.clear()


platforms.at_fork(after_in_child=_leave_to_parent)
