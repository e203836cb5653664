"""The file from which a witness takes regions."""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

import pytest

from dds.primitives.errors import ConfigError
from dds.primitives.hashing import sha256
from dds.storage.node_state.address_database import UNLISTED, AddressDatabase

ROWS = b'\xef\xbb\xbf# ranges\r\n5.9.1.0/24,FI,FI-18,,\r\n"5.9.0.0","5.9.255.255","DE"\r\n\r\n2a01:4f8::/32, DE\n::/1,ZZ\n'


def test_the_narrowest_range_gives_the_region_and_a_new_file_is_noticed(tmp_path: Path) -> None:
    database = AddressDatabase(tmp_path)
    assert database.digest() == b""
    database.path.write_bytes(ROWS)
    expected = {"5.9.1.0": "FI", "5.9.0.0": "DE", "5.9.255.255": "DE", "5.10.0.0": UNLISTED, "2a01:4f8:1::": "DE"}
    assert database.digest() == sha256(ROWS)
    assert list(database.regions([ip_address(each) for each in expected]).values()) == list(expected.values())
    database.path.write_bytes(b"5.0.0.0/8,EU")
    assert database.digest() != sha256(ROWS) and list(database.regions([ip_address("5.9.1.0")]).values()) == ["EU"]


@pytest.mark.parametrize(
    "row",
    [b"", b"5.9,b,c", b"5.9.1.0/24", b"5.9.1.7/24,DE", b"5.9.2.0,5.9.1.0,DE", b"5.9.1.0,::1,DE", b"::/1,New York", b"\xff\x00",
     b"::/1,DE," + b"x" * 2000],
    ids=range(9),
)  # fmt: skip
def test_an_invalid_file_is_refused_with_its_line(tmp_path: Path, row: bytes) -> None:
    database = AddressDatabase(tmp_path)
    database.path.write_bytes(b"# header\n" + row)
    with pytest.raises(ConfigError, match="line 2" if row else "no rows"):
        database.digest()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("separator", ",;\t")
def test_a_file_that_a_spreadsheet_saved_is_read(tmp_path, encoding, separator):
    rows = 'sep=,\r\n"# a, b",,\r\nDébut,Fin,Pays\r\n5.9.0.0,5.9.255.255,DE\r\n5.9.1.0,FI,\r\n5.9.2.0/24,,\r\n,,\r\n'
    (database := AddressDatabase(tmp_path)).path.write_bytes(rows.replace(",", separator).encode(encoding))
    assert database.digest()
    assert [*database.regions([ip_address(f"5.9.{each}.0") for each in range(3)]).values()] == ["DE", "FI", UNLISTED]


def test_a_country_has_one_name_however_it_is_typed(tmp_path):
    typed = {"de": "DE", "De # Berlin": "DE", "uk": "GB", "zz": UNLISTED, "eu-west": "eu-west"}
    (database := AddressDatabase(tmp_path)).path.write_text("".join(f"5.9.{at}.0/24,{each}\n" for at, each in enumerate(typed)))
    assert [*database.regions([ip_address(f"5.9.{at}.0") for at in range(len(typed))]).values()] == [*typed.values()]
