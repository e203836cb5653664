"""Files under a passphrase: what other programs of the format write is read, and nothing altered is.

test_key_backup.py reads what DDS itself writes.
"""

from __future__ import annotations

import pyrage
import pytest

from dds.primitives.errors import FormatError, InputError
from dds.storage.homes.age import decrypt, encrypt
from tests.support.age_files import age_file


def test_what_is_encrypted_opens_with_its_passphrase_only_and_whole() -> None:
    raw = age_file(b"keys of a home", "correct horse battery")
    assert decrypt(raw, "correct horse battery") == b"keys of a home"
    for damaged, passphrase in ((raw, "Correct horse battery"), (raw[:-1], "correct horse battery")):
        with pytest.raises(InputError, match="cannot decrypt"):
            decrypt(damaged, passphrase)
    with pytest.raises(FormatError):
        decrypt(b"not an age file", "pass")


def test_a_machine_that_pyrage_finds_too_slow_still_opens_a_file(monkeypatch: pytest.MonkeyPatch) -> None:
    long, raw = bytes(range(256)) * 600, age_file(b"keys", "horse")
    with pytest.raises(InputError, match="too much memory"):  # pyrage's own refusal leads there
        decrypt(raw.replace(b" 4\n", b" 40\n", 1), "horse")

    def refuse(raw: bytes, passphrase: str) -> bytes:
        raise pyrage.DecryptError("Excessive work parameter for passphrase.")

    monkeypatch.setattr(pyrage.passphrase, "decrypt", refuse)
    assert decrypt(encrypt(long, "zoë"), "zoë") == long
    assert decrypt(raw, "horse") == b"keys"
    altered = [raw[:at] + bytes([raw[at] ^ 4]) + raw[at + 1 :] for at in (35, 70, 110, len(raw) - 30, len(raw) - 1)]
    for damaged, passphrase in [(raw, "Horse"), *((each, "horse") for each in (raw[:-1], raw[:-20], raw + b"x", *altered))]:
        with pytest.raises(InputError, match="cannot decrypt"):
            decrypt(damaged, passphrase)
