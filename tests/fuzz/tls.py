"""_bulk_tls.c delivers exactly what was sent, in any order of reads, writes, key updates, damage and closing.

The ssl module decrypts what the extension writes. The peer's records are built here (RFC 8446, sections 5.2 and 7), because ssl
sends no padding, key updates or malformed messages.
"""

import hmac
import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from random import Random

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.transport.certificate import host_name
from dds.transport.tls import client_context, server_context
from dds.transport.tls_records import BLOCKED, MORE, YIELDED, OneByOne, compiled
from tests.fuzz.inputs import exact

EXTENSION = compiled()
assert EXTENSION, "the extension cannot use this Python's OpenSSL"
GUIDES = [__name__]
STEPS_MAX = 24
SEEDS = [Random(number).randbytes(STEPS_MAX) for number in range(8)]  # each byte chooses a step
RECORD_BYTES = 16 * KIB
SIZES_BYTES = (
    0,
    1,
    100,
    RECORD_BYTES - 1,
    RECORD_BYTES,
    RECORD_BYTES + 1,
    20 * RECORD_BYTES,
)  # the extension stages 16 records
ALERT, HANDSHAKE, APPLICATION = b"\x15", b"\x16", b"\x17"
DATA = Random(0).randbytes(MIB)
SCRATCH = bytearray(64 * KIB)
KEY = SigningKey(bytes(32))
ENDS = [(client_context(None), host_name(KEY.public)), (server_context(KEY), None)]
KEY_LOG = Path(f"/proc/self/fd/{os.memfd_create('keys')}")
ENDS[0][0].keylog_filename = KEY_LOG


class Session:
    def __init__(self, near, far, random):
        self.near, self.far, self.random = near, far, random
        for end in (near, far):
            end.setblocking(False)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, random.choice([16 * KIB, MIB]))
        self.ours, self.peer = (OneByOne(end, *role) for end, role in zip((near, far), random.sample(ENDS, 2), strict=True))
        KEY_LOG.write_text("")
        for end in (self.ours, self.peer) * 3:
            end.fill()
            with suppress(ssl.SSLWantReadError):
                end.ssl_object.do_handshake()
            end.flush()
        label = "SERVER_TRAFFIC_SECRET_0" if self.peer.ssl_object.server_side else "CLIENT_TRAFFIC_SECRET_0"
        self.suite = self.peer.ssl_object.cipher()[0]
        self.use_secret(bytes.fromhex(KEY_LOG.read_text().partition(label)[2].split()[1]))
        self.wire = bytearray()  # the peer's records that the socket has not taken
        self.to_us, self.to_peer = bytearray(), bytearray()  # plain text that has not arrived
        self.is_intact = True
        if random.getrandbits(1):  # data arrives with the end of the handshake
            self.send()
            self.ours.fill()
        self.records = self.ours.fastest()
        assert self.records.read_into.args == (EXTENSION.read_into,)

    def expand(self, label, size):
        info = size.to_bytes(2) + bytes([6 + len(label)]) + b"tls13 " + label + b"\x00\x01"
        return hmac.digest(self.secret, info, self.suite[-6:])[:size]

    def use_secret(self, secret):
        self.secret, self.sequence = secret, 0
        key, self.iv = self.expand(b"key", 16 if "128" in self.suite else 32), int.from_bytes(self.expand(b"iv", 12))
        self.cipher = (ChaCha20Poly1305 if "CHACHA" in self.suite else AESGCM)(key)

    def record(self, kind, content, padding_bytes=0):
        inner = content + kind + bytes(padding_bytes)
        head = b"\x17\x03\x03" + (len(inner) + 16).to_bytes(2)
        self.wire += head + self.cipher.encrypt((self.iv ^ self.sequence).to_bytes(12), inner, head)
        self.sequence += 1
        if kind == APPLICATION:
            self.to_us += content

    def some_bytes(self):
        size = self.random.choice(SIZES_BYTES)
        start = self.random.randrange(len(DATA) - size)
        return DATA[start : start + size]

    def deliver(self):
        with suppress(OSError):
            del self.wire[: self.far.send(memoryview(self.wire)[: self.random.choice([3, 1000, MIB, MIB])])]

    def send(self):
        data = self.some_bytes()
        step, padding_bytes = (1, self.random.randrange(9)) if len(data) < KIB else (RECORD_BYTES, 0)
        for at in range(0, len(data) + 1, step):
            self.record(APPLICATION, data[at : at + step], padding_bytes)
        self.deliver()

    def update_key(self):
        self.record(HANDSHAKE, b"\x18\x00\x00\x01" + bytes([self.random.getrandbits(1)]))
        self.use_secret(self.expand(b"traffic upd", len(self.secret)))

    def receive(self, read_into, buffer, expected):
        count, outcome = read_into(buffer)
        assert expected.startswith(buffer[:count]) and (outcome != MORE or count == len(buffer))
        assert outcome in (MORE, BLOCKED, YIELDED) or not self.is_intact
        del expected[:count]
        buffer.release()  # raises if the extension still holds it

    def read(self):
        self.deliver()
        self.receive(self.records.read_into, exact(self.some_bytes(), self.random), self.to_us)

    def read_at_peer(self):
        self.receive(self.peer._read_into, memoryview(SCRATCH), self.to_peer)

    def write(self):
        with exact(self.some_bytes(), self.random) as data:
            count, outcome = self.records.write(data)
            assert count == len(data) if outcome == MORE else outcome == BLOCKED or not self.is_intact
            self.to_peer += data[:count]

    def damage(self):
        self.is_intact, random = False, self.random
        match random.randrange(8):
            case 0 if self.wire:
                self.wire[random.randrange(len(self.wire))] ^= 1 << random.randrange(8)
            case 1:  # any message of TLS itself, complete or not
                self.record(HANDSHAKE, bytes([random.randrange(26), 0, 0, random.randrange(9)]) + random.randbytes(4))
            case 2:
                self.record(ALERT, random.choice([b"\x01\x00", random.randbytes(2)]))
            case 3:
                self.record(APPLICATION, DATA[: random.randint(RECORD_BYTES + 1, 3 * RECORD_BYTES)])
            case 4:
                random.choice([self.near, self.far]).close()
            case 5:
                with suppress(OSError):
                    self.ours.ssl_object.unwrap()
            case _:
                self.wire += random.randbytes(random.randrange(40))

    def finish(self):
        """Lost bytes end in libFuzzer's timeout."""
        while self.to_us:
            self.deliver()
            self.receive(self.records.read_into, memoryview(SCRATCH), self.to_us)
        while self.to_peer:
            self.records.write(memoryview(b""))
            self.read_at_peer()


STEPS = [
    *[Session.send, Session.read, Session.read, Session.write, Session.read_at_peer, Session.update_key] * 3,
    Session.damage,
]


def check(data):
    near, far = socket.socketpair()
    with near, far:
        session = Session(near, far, Random(data))
        for choice in data[:STEPS_MAX]:
            STEPS[choice % len(STEPS)](session)
        if session.is_intact:
            session.finish()
