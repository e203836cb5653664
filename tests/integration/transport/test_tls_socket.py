"""A TLS connection delivers every byte and ends cleanly. The peer is a blocking socket."""

import asyncio
import hmac
import os
import random
import select
import socket
import ssl
from contextlib import asynccontextmanager, suppress

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from dds import platforms
from dds.primitives.units import KIB, MIB
from dds.transport import tls_records, tls_socket
from dds.transport.certificate import host_name
from dds.transport.tcp_info import discard_unsent, tcp_info
from dds.transport.tls import client_context, server_context
from dds.transport.tls_socket import connect, start_tls
from tests.integration.transport.kit import CLIENT_KEY, SERVER, SERVER_KEY
from tests.support.patience import HANG_S

BOTH_LOOPS = True
DATA = random.Random(1).randbytes(3 * MIB + 7)
SOCKET_BUFFER_BYTES = 128 * KIB


class Collector:
    def __init__(self, sizes=(MIB,)):
        self.sizes, self.data, self.losses = sizes, bytearray(), 0
        self.on_data, self.news = lambda: None, asyncio.Event()

    def connection_made(self, connection):
        self.tls = connection

    def get_buffer(self):
        self.buffer = memoryview(bytearray(self.sizes[len(self.data) % len(self.sizes)]))
        return self.buffer

    def buffer_updated(self, count):
        self.data += self.buffer[:count]
        self.news.set()
        self.on_data()

    def writing_resumed(self):
        self.news.set()

    def connection_lost(self):
        self.losses += 1
        self.news.set()

    async def until(self, holds):
        async with asyncio.timeout(HANG_S):
            while not holds():
                self.news.clear()
                await self.news.wait()


@asynccontextmanager
async def connected(ours, keys=None):
    """Yields the peer: a blocking socket that takes a missing closure alert for an error."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
        plain = await connect(socket.AF_INET, listening.getsockname())
        accepted, _ = listening.accept()
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
    accepted.settimeout(HANG_S)
    context = server_context(SERVER_KEY)
    context.keylog_filename = keys
    context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
    peer, _ = await asyncio.gather(
        asyncio.to_thread(context.wrap_socket, accepted, server_side=True, suppress_ragged_eofs=False),
        start_tls(plain, client_context(CLIENT_KEY), ours, server_name=host_name(SERVER)),
    )
    try:
        yield peer
    finally:
        ours.tls.abort()
        peer.close()


def read_all(peer):
    return b"".join(iter(lambda: peer.recv(MIB), b""))


def wait_for_reset(connection):
    poll = select.poll()
    poll.register(connection, select.POLLERR)
    assert poll.poll(HANG_S * 1000)


@pytest.mark.parametrize("sizes", [(4 * MIB,), (1, 5000, 16 * KIB, 300_001, 77)])
async def test_everything_before_the_closure_alert_arrives_in_buffers_of_any_size(sizes):
    async with connected(ours := Collector(sizes)) as peer:
        await asyncio.to_thread(lambda: (peer.sendall(DATA), peer.unwrap()))  # which waits for our alert
        await ours.until(lambda: ours.losses)
    assert (ours.data == DATA, ours.losses) == (True, 1)


async def test_without_the_kernels_counters_an_upload_shows_progress_before_it_ends(monkeypatch):
    monkeypatch.setattr(platforms, "IS_LINUX", False)
    async with connected(ours := Collector()) as peer:
        ours.tls.write(DATA)
        blocked = tcp_info(ours.tls)
        assert 0 < blocked.acked_bytes < len(DATA) and blocked.round_trip_us > 0
        await asyncio.to_thread(lambda: (peer.makefile("rb").read(len(DATA)), peer.sendall(b"done")))
        await ours.until(lambda: ours.data == b"done")
        assert tcp_info(ours.tls)[1:3] == (len(DATA), 4)


async def test_bytes_that_tls_holds_during_a_pause_arrive_without_more_traffic():
    async with connected(ours := Collector((1000,))) as peer:
        ours.on_data = ours.tls.pause_reading
        peer.sendall(DATA[:20_000])
        while (before := len(ours.data)) < 20_000:
            await ours.until(lambda: len(ours.data) > before)
            assert len(ours.data) <= before + 1000
            ours.tls.resume_reading()
    assert ours.data == DATA[:20_000]


async def test_writes_to_a_slow_reader_keep_their_order_and_are_all_sent_before_closing(monkeypatch):
    monkeypatch.setattr(tls_socket, "TLS_CLOSE_TIMEOUT_S", 2 * HANG_S)
    async with connected(ours := Collector()) as peer:
        for part in (b"", DATA[:9], memoryview(DATA)[9 : 2 * MIB], b"", bytearray(DATA[2 * MIB :])):
            ours.tls.write(part)
        assert ours.tls.is_full
        ours.tls.close()
        ours.tls.write(b"too late")
        assert await asyncio.to_thread(read_all, peer) == DATA
        peer.close()
        await ours.until(lambda: ours.losses)


async def test_the_writer_hears_when_the_kernel_has_taken_all():
    async with connected(ours := Collector()) as peer:
        ours.tls.write(DATA)
        with peer.makefile("rb") as stream:
            reading = asyncio.create_task(asyncio.to_thread(stream.read, len(DATA)))
            await ours.until(lambda: not ours.tls.is_full)
            ours.tls.abort()
            assert await reading == DATA


async def test_a_reply_reaches_a_peer_that_is_still_sending_when_we_close(monkeypatch):
    monkeypatch.setattr(tls_socket, "TLS_CLOSE_TIMEOUT_S", 2 * HANG_S)
    async with connected(ours := Collector()) as peer:
        peer.sendall(b"unread")
        ours.tls.write(b"refused")
        ours.tls.close()
        assert await asyncio.to_thread(lambda: (peer.sendall(5 * DATA), read_all(peer))[1]) == b"refused"
    assert not ours.data


@pytest.mark.parametrize("written", [b"", DATA], ids=["nothing", "unread"])
async def test_a_peer_that_never_closes_is_given_up(monkeypatch, written):
    monkeypatch.setattr(tls_socket, "TLS_CLOSE_TIMEOUT_S", 0.01)
    async with connected(ours := Collector()):
        ours.tls.write(written)
        ours.tls.close()
        await ours.until(lambda: ours.losses)
        assert ours.tls.socket.fileno() == -1


@pytest.mark.parametrize("is_paused", [False, True])
async def test_a_reset_behind_data_delivers_the_data_and_ends_the_connection(is_paused):
    async with connected(ours := Collector((100,) if is_paused else (MIB,))) as peer:
        ours.tls.write(b"hello")
        assert await asyncio.to_thread(peer.recv) == b"hello"
        if is_paused:
            ours.on_data = lambda: (ours.tls.pause_reading(), asyncio.get_running_loop().call_soon(ours.tls.resume_reading))
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        peer.sendall(DATA[:1000])
        discard_unsent(peer)
        peer.close()
        wait_for_reset(ours.tls.socket)
        await ours.until(lambda: ours.losses)
    assert ours.data == DATA[:1000]


async def test_a_reset_ends_a_blocked_write_even_while_reading_is_paused():
    async with connected(ours := Collector()) as peer:
        ours.tls.pause_reading()
        ours.tls.write(DATA)
        peer.close()
        await ours.until(lambda: ours.losses)
        assert not (ours.tls.is_full or ours.tls.is_open)


async def test_a_forged_record_delivers_nothing_and_ends_the_connection():
    async with connected(ours := Collector()) as peer:
        peer.sendall(b"genuine")
        os.write(peer.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
        with suppress(OSError):
            peer.sendall(b"behind it")
        await ours.until(lambda: ours.losses)
    assert ours.data == b"genuine"


async def test_a_flood_of_tiny_records_is_read_in_several_turns(monkeypatch):
    monkeypatch.setattr(tls_records, "PIECE_BYTES", KIB)
    async with connected(ours := Collector()) as peer:
        loop, seen = asyncio.get_running_loop(), []
        ours.on_data = lambda: loop.call_soon(lambda: seen.append(len(ours.data)))
        for _ in range(1000):
            peer.sendall(b"x")
        await ours.until(lambda: len(ours.data) == 1000)
    assert 0 < seen[0] < 500


async def test_a_flood_in_the_handshake_does_not_hold_the_loop():
    hello_requests = b"\x16\x03\x03\x40\x00" + bytes(16 * KIB)  # which OpenSSL skips without limit

    def flood(accepted):
        with accepted, suppress(ConnectionError):
            accepted.recv(1)
            while not is_over:
                accepted.sendall(16 * hello_requests)

    is_over = False
    with socket.create_server(("127.0.0.1", 0)) as listening:
        plain = await connect(socket.AF_INET, listening.getsockname())
        flooding = asyncio.create_task(asyncio.to_thread(flood, listening.accept()[0]))
        with pytest.raises((TimeoutError, ssl.SSLError)):
            await asyncio.wait_for(start_tls(plain, client_context(None), Collector(), server_name=host_name(SERVER)), 0.1)
        is_over = True
        await flooding


async def test_a_closure_alert_in_the_handshake_is_a_reset_and_no_wrong_key():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        plain = await connect(socket.AF_INET, listening.getsockname())
        with listening.accept()[0] as accepted:
            accepted.sendall(b"\x15\x03\x03\x00\x02\x01\x00")
            with pytest.raises(ConnectionResetError):
                await start_tls(plain, client_context(None), Collector(), server_name=host_name(SERVER))


@asynccontextmanager
async def forging(ours, tmp_path):
    """Yields the peer, and a function that sends one message of TLS itself as its first record."""
    async with connected(ours, tmp_path / "keys") as peer:
        lines = (tmp_path / "keys").read_text().splitlines()
        secret = bytes.fromhex(next(line for line in lines if line.startswith("SERVER_TRAFFIC_SECRET_0")).split()[2])
        name = peer.cipher()[0]

        def expand(label, size):
            info = size.to_bytes(2) + bytes([6 + len(label)]) + b"tls13 " + label + b"\x00"
            return hmac.digest(secret, info + b"\x01", name[-6:])[:size]

        def send(message):
            cipher = (ChaCha20Poly1305 if "CHACHA" in name else AESGCM)(expand(b"key", 16 if "128" in name else 32))
            head = b"\x17\x03\x03" + (len(message) + 17).to_bytes(2)
            os.write(peer.fileno(), head + cipher.encrypt(expand(b"iv", 12), message + b"\x16", head))
            assert select.select([ours.tls.socket], [], [], HANG_S)[0]
            ours.tls._receive()

        yield peer, send


async def test_a_key_update_during_a_blocked_write_loses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_socket, "TLS_CLOSE_TIMEOUT_S", 2 * HANG_S)
    async with forging(ours := Collector(), tmp_path) as (peer, send):
        ours.tls.write(DATA)
        send(b"\x18\x00\x00\x01\x01")  # it asks for ours too
        assert ours.tls.is_full
        ours.tls.close()
        assert await asyncio.to_thread(read_all, peer) == DATA


async def test_a_write_behind_half_a_key_update_ends_the_connection_instead_of_spinning(tmp_path):
    async with forging(ours := Collector(), tmp_path) as (_, send):
        send(b"\x18\x00\x00\x01")
        assert ours.tls.is_open
        ours.tls.write(b"reply")
        assert not ours.tls.is_full


async def test_a_bug_in_the_receiver_is_reported_once_and_ends_the_connection():
    reports = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reports.append(type(context["exception"])))
    async with connected(ours := Collector((1,))) as peer:
        ours.on_data = lambda: 1 / 0
        peer.sendall(b"abc")
        await ours.until(lambda: ours.losses)
    assert reports == [ZeroDivisionError]


async def test_failed_and_cancelled_attempts_leave_no_socket_open():
    def attempt(plain):
        return start_tls(plain, client_context(None), Collector(), server_name=host_name(SERVER))

    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = listening.getsockname()
        plain = await connect(socket.AF_INET, address)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(attempt(plain), 0.01)
        with listening.accept()[0] as accepted:
            accepted.settimeout(HANG_S)
            assert read_all(accepted).startswith(b"\x16")  # a ClientHello, and the end
        for is_reset in (False, True):
            plain = await connect(socket.AF_INET, address)
            with listening.accept()[0] as accepted:
                discard_unsent(accepted if is_reset else None)
            with pytest.raises(ConnectionError):
                await attempt(plain)
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionRefusedError):
            await connect(socket.AF_INET, not_listening.getsockname())


async def test_a_closed_connection_leaves_the_next_owner_of_its_descriptor_alone():
    near, far = socket.socketpair()
    async with connected(ours := Collector()):
        moves, ssl_object, descriptor = ours.tls._records, ours.tls.ssl_object, ours.tls.socket.fileno()
        ours.tls.abort()
        with near, far, socket.socket(fileno=os.dup2(near.fileno(), descriptor)):
            assert moves.write(memoryview(b"late"))[1] == tls_records.FAILED
            with suppress(OSError):
                ssl_object.unwrap()
            assert not select.select([far], [], [], 0)[0]
