"""Files under a passphrase: what other programs of the format write is read, and nothing altered is.

test_key_backup.py reads what DDS itself writes.
"""

from __future__ import annotations

import pytest

from dds.primitives.errors import FormatError, InputError
from dds.storage.homes.age import decrypt
from tests.support.age_files import age_file


def test_what_is_encrypted_opens_with_its_passphrase_only_and_whole() -> None:
    raw = age_file(b"keys of a home", "correct horse battery")
    assert decrypt(raw, "correct horse battery") == b"keys of a home"
    for damaged, passphrase in ((raw, "Correct horse battery"), (raw[:-1], "correct horse battery")):
        with pytest.raises(InputError, match="cannot decrypt"):
            decrypt(damaged, passphrase)
    with pytest.raises(FormatError):
        decrypt(b"not an age file", "pass")
