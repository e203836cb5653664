"""Which names `get` writes on Windows. tests/windows tries some of them there."""

import pytest

from dds.content.names import check_windows_name
from dds.primitives.errors import InputError

REFUSED = {
    "one of": [b"..\\up", b"C:", b"C:name", b"file:stream", b"a*", b"a?", b'"', b"<", b">", b"|", b"line\n"],
    "ends with": [b"name.", b"name ", b".. ", b"..."],
    "device": [b"NUL", b"nul.txt", b"Con", b"aux .tar.gz", b"COM1", b"lpt9.x", "com¹".encode(), b"CONOUT$", b"prn"],
    "UTF-8": [b"\xff", b"\xed\xa0\x80"],
}


@pytest.mark.parametrize(("why", "name"), [(why, name) for why, names in REFUSED.items() for name in names])
def test_a_name_that_windows_would_misread_is_refused(why: str, name: bytes) -> None:
    with pytest.raises(InputError, match=why):
        check_windows_name(name)


@pytest.mark.parametrize("name", ["console", "com10", "null.txt", "a.nul", ".hidden", " a b", "日本語 🎞.txt", "100% $&'"])
def test_similar_names_are_allowed(name: str) -> None:
    check_windows_name(name.encode())
