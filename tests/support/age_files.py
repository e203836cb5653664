"""Writes passphrase files as https://age-encryption.org/v1 defines them, with a work factor that costs a test nothing."""

import base64
import hashlib
import hmac
import os

from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

WORK_FACTOR = 4


def age_file(content: bytes, passphrase: str) -> bytes:
    assert len(content) < 65_536, "one chunk"
    key, salt, nonce = os.urandom(16), os.urandom(16), os.urandom(16)
    wrap = hashlib.scrypt(passphrase.encode(), salt=b"age-encryption.org/v1/scrypt" + salt, n=1 << WORK_FACTOR, r=8, p=1)[:32]
    wrapped = ChaCha20Poly1305(wrap).encrypt(bytes(12), key, None)
    header = b"age-encryption.org/v1\n-> scrypt %s %d\n%s\n---" % (_text(salt), WORK_FACTOR, _text(wrapped))
    mac = hmac.digest(HKDF(SHA256(), 32, b"", b"header").derive(key), header, "sha256")
    payload = ChaCha20Poly1305(HKDF(SHA256(), 32, nonce, b"payload").derive(key)).encrypt(bytes(11) + b"\1", content, None)
    return header + b" " + _text(mac) + b"\n" + nonce + payload


def _text(raw: bytes) -> bytes:
    return base64.b64encode(raw).rstrip(b"=")
