"""Files encrypted with a passphrase, in the format of age (https://age-encryption.org/v1), by its Rust implementation.

`age --decrypt` also opens them. An attacker with the file can only guess passphrases, at the speed of scrypt.
"""

from __future__ import annotations

from types import ModuleType
from typing import Final

from dds.primitives.errors import ConfigError, FormatError, InputError

FILE_BYTES_MAX: Final = 1 << 20
_INTRO: Final = b"age-encryption.org/v1\n-> scrypt "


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
        raise InputError(
            f"cannot decrypt the file: {error}", hint="check the passphrase, and that the file is complete"
        ) from None
    return opened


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
