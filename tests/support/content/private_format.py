"""Private content written from docs/spec/private.md alone, without the product's code."""

import hashlib
import hmac
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM


def derive(secret: bytes, purpose: bytes, data: bytes = b"") -> bytes:
    return hmac.digest(secret, b"dds/private/v1/" + purpose + b"\0" + data, "sha256")


def piece(key: bytes, plain: bytes) -> bytes:
    nonce = derive(key, b"nonce", hashlib.sha256(plain).digest())[:12]
    return nonce + AESGCM(derive(key, b"cipher")).encrypt(nonce, plain, None)


def write_format_1(directory: Path, salt: bytes, key: bytes, name: bytes, data: bytes) -> Path:
    """The directory that format 1 stores for a file of a few bytes."""
    root = b"\x01\x55\x12\x20" + hashlib.sha256(data).digest()
    table = root + (1).to_bytes(4) + len(name).to_bytes(2) + name + len(data).to_bytes(4)
    block = piece(key, data)
    end = piece(key, table.ljust(1024 - len(block) - 28 - 4, b"\0"))
    directory.mkdir()
    (directory / f"dds-private-1-{salt.hex()}").write_bytes(block + end + len(end).to_bytes(4))
    return directory
