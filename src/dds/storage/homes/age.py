"""Files encrypted with a passphrase, in the format of age (https://age-encryption.org/v1), by its Rust implementation.

`age --decrypt` also opens them. An attacker with the file can only guess passphrases, at the speed of scrypt.
"""

from __future__ import annotations

import base64
import hmac
import re
from types import ModuleType
from typing import Final

from dds.primitives.errors import ConfigError, FormatError, InputError

FILE_BYTES_MAX: Final = 1 << 20
_INTRO: Final = b"age-encryption.org/v1\n-> scrypt "
WORK_FACTOR_MAX: Final = 22  # scrypt then takes 2^22 KiB of memory
_TOO_SLOW: Final = "Excessive work parameter"  # in pyrage's error
_NONCE_BYTES: Final = 16
_CHUNK_BYTES: Final = 65_536 + 16  # with its tag
_HEADER: Final = re.compile(
    rb"(?P<signed>%s(?P<salt>[A-Za-z0-9+/]{22}) (?P<work>[1-9][0-9]?)\n(?P<wrapped>[A-Za-z0-9+/]{43})\n---)"
    rb" (?P<mac>[A-Za-z0-9+/]{43})\n" % re.escape(_INTRO)
)


def encrypt(content: bytes, passphrase: str) -> bytes:
    """Return the encrypted file. Takes about a second, to slow down guessing."""
    assert len(content) < FILE_BYTES_MAX, "for small secrets"
    sealed: bytes = _pyrage().passphrase.encrypt(content, passphrase)
    return sealed


def decrypt(raw: bytes, passphrase: str) -> bytes:
    """
    Raises:
        FormatError: not such a file.
        InputError: the passphrase is wrong or the file is damaged; the two cannot be told apart.
    """
    if not raw.startswith(_INTRO) or len(raw) > 2 * FILE_BYTES_MAX:
        raise FormatError("not a passphrase-encrypted age file")
    pyrage = _pyrage()
    try:
        opened: bytes = pyrage.passphrase.decrypt(raw, passphrase)
    except pyrage.DecryptError as error:
        if _TOO_SLOW in str(error):
            return _decrypt_patiently(raw, passphrase)
        raise _undecryptable(str(error)) from None
    return opened


def _decrypt_patiently(raw: bytes, passphrase: str) -> bytes:
    """pyrage refuses a file that it expects to take over 16 s, and has no setting for that. So a slow or busy machine could not
    open a backup from a fast one. This follows the format's specification, for a file with one passphrase.
    """
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF
    from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

    found = _HEADER.match(raw)
    if found is None or int(found["work"]) > WORK_FACTOR_MAX:
        raise _undecryptable("its header is damaged, or asks for too much memory")
    salt, wrapped, mac = (base64.b64decode(found[name] + b"==") for name in ("salt", "wrapped", "mac"))
    nonce = raw[found.end() :][:_NONCE_BYTES]
    body = raw[found.end() + _NONCE_BYTES :]
    chunks = [body[start : start + _CHUNK_BYTES] for start in range(0, len(body), _CHUNK_BYTES)] or [b""]
    try:
        stretching = Scrypt(b"age-encryption.org/v1/scrypt" + salt, 32, n=1 << int(found["work"]), r=8, p=1)
        key = ChaCha20Poly1305(stretching.derive(passphrase.encode())).decrypt(bytes(12), wrapped, None)
        header_key = HKDF(SHA256(), 32, b"", b"header").derive(key)
        if not hmac.compare_digest(hmac.digest(header_key, found["signed"], "sha256"), mac):
            raise InvalidTag
        cipher = ChaCha20Poly1305(HKDF(SHA256(), 32, nonce, b"payload").derive(key))
        nonces = (number.to_bytes(11, "big") + bytes([number == len(chunks) - 1]) for number in range(len(chunks)))
        return b"".join(cipher.decrypt(each, chunk, None) for each, chunk in zip(nonces, chunks, strict=True))
    except InvalidTag:
        raise _undecryptable("the passphrase is wrong, or the file is damaged") from None
    except MemoryError:
        raise InputError("this machine has too little memory to decrypt the file", hint="open it on a larger one") from None


def _undecryptable(why: str) -> InputError:
    return InputError(f"cannot decrypt the file: {why}", hint="check the passphrase, and that the file is complete")


def _pyrage() -> ModuleType:
    """Raises ConfigError where the installation left it out."""
    try:
        import pyrage
    except ImportError:
        raise ConfigError(
            "key backups need pyrage, which is not installed",
            hint="run: pip install pyrage. With musl, as on Alpine, that needs Rust and a C compiler",
        ) from None
    module: ModuleType = pyrage
    return module
