"""A witness's address database: a CSV file that gives the regions of address ranges.

    5.9.0.0,5.9.255.255,DE       first address, last address, region
    2a01:4f8::/32,DE             or a prefix and its region; further columns are ignored

It has hundreds of thousands of rows and is rarely needed, so it is scanned and not kept in memory.
Source: docs/spec/locations.md, "Regions".
"""

from __future__ import annotations

import csv
import hashlib
import io
import ipaddress
import re
import socket
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from dds.placement.subnet import IP
from dds.primitives.encoding import detect_encoding
from dds.primitives.errors import ConfigError
from dds.primitives.regions import standard_region
from dds.primitives.units import KIB, MIB
from dds.wire.ledger import LABEL_CHARS_MAX

FILE_NAME: Final = "address-database.csv"
FILE_BYTES_MAX: Final = 256 * MIB
LINE_CHARS_MAX: Final = KIB
CACHED_MAX: Final = 1 << 16  # addresses
UNLISTED: Final = "unlisted"
NO_COUNTRY: Final = "ZZ"  # in geofeeds and in DB-IP's file
_COMMENT: Final = re.compile(r"\s#.*")
_REGION: Final = re.compile(rf"[!-~]{{1,{LABEL_CHARS_MAX}}}")
_SEPARATOR: Final = re.compile(r"[,;\t|]")
_ADDRESS: Final = re.compile(r"[.:]")
_IGNORED: Final = re.compile(r'[\s"]*(#|sep=)|[\s",;|\x1a]*\Z')  # a comment, Excel's first line, or empty cells
_HEADER: Final = re.compile(r'[\s"]*[^\W\d][^.:,;\t|]*[,;\t|]')
_IPV6: Final = 1 << 128  # added to IPv6 addresses, so that the two families do not overlap
_HINT: Final = "each row must be FIRST,LAST,REGION or PREFIX,REGION; correct or remove the file"


class AddressDatabase:
    """Its methods block, and raise ConfigError if the file is unreadable or invalid."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / FILE_NAME
        self._stamp: tuple[int, int] | None = None
        self._digest = b""
        self._regions: dict[int, str] = {}

    def digest(self) -> bytes:
        """The file's SHA-256, or nothing if there is none. Notices a new file, and checks all its rows."""
        try:
            found = self.path.stat()
            if (stamp := (found.st_mtime_ns, found.st_size)) != self._stamp:
                if found.st_size > FILE_BYTES_MAX:
                    raise ConfigError(f"{self.path} is larger than {FILE_BYTES_MAX // MIB} MiB", hint="use one by country")
                if not sum(1 for _ in self._rows()):
                    raise ConfigError(f"{self.path} has no rows", hint=_HINT)
                with self.path.open("rb") as file:
                    self._stamp, self._digest, self._regions = stamp, hashlib.file_digest(file, "sha256").digest(), {}
        except FileNotFoundError:
            return b""
        except OSError as error:
            raise ConfigError(f"cannot read {self.path}: {error.strerror}") from None
        return self._digest

    def regions(self, addresses: Collection[IP]) -> dict[IP, str]:
        """The region of the narrowest range with each address; of the first, if several are as narrow."""
        if len(self._regions) > CACHED_MAX:
            self._regions = {}
        if wanted := sorted({_number(each) for each in addresses} - self._regions.keys()):
            best = dict.fromkeys(wanted, (_IPV6, UNLISTED))
            for first, last, region in self._rows():
                for number in wanted[bisect_left(wanted, first) : bisect_right(wanted, last)]:
                    if last - first < best[number][0]:
                        best[number] = last - first, region
            self._regions |= {number: region for number, (_, region) in best.items()}
        return {each: self._regions[_number(each)] for each in addresses}

    def _rows(self) -> Iterator[tuple[int, int, str]]:
        try:
            with self.path.open("rb") as raw, io.TextIOWrapper(raw, detect_encoding(raw.peek()), "replace") as file:
                is_first = True
                for number, marked in enumerate(iter(lambda: file.readline(LINE_CHARS_MAX), ""), start=1):
                    if not _IGNORED.match(line := marked.lstrip("\ufeff")):
                        if not (is_first and _HEADER.match(line)):
                            yield self._row(line, number)
                        is_first = False
        except OSError as error:
            raise ConfigError(f"cannot read {self.path}: {error.strerror}") from None

    def _row(self, line: str, number: int) -> tuple[int, int, str]:
        try:
            separator = _SEPARATOR.findall(line)[0]  # an address contains none
            bare = _COMMENT.sub("", line)
            cells = [each.strip() for each in next(csv.reader([bare], delimiter=separator, skipinitialspace=True))]
            if "/" in cells[0] or not _ADDRESS.search(cells[1]):  # a geofeed may name a single address, and no country
                prefix = ipaddress.ip_network(cells[0])
                first, last, region = _number(prefix[0]), _number(prefix[-1]), cells[1] or UNLISTED
            else:
                first, last, region = _parsed(cells[0]), _parsed(cells[1]), cells[2] or UNLISTED
            is_valid = first <= last and (first < _IPV6) == (last < _IPV6) and len(line) < LINE_CHARS_MAX
            if is_valid and _REGION.fullmatch(region):
                return first, last, UNLISTED if region.upper() == NO_COUNTRY else standard_region(region)
        except csv.Error, IndexError, OSError, ValueError:
            pass
        raise ConfigError(f"{self.path}, line {number}: invalid row {line.strip()[:80]!r}", hint=_HINT)


def _number(address: IP) -> int:
    return int(address) + _IPV6 * (address.version == 6)


def _parsed(text: str) -> int:
    """Ten times as fast as `ipaddress`."""
    is_ipv6 = ":" in text
    return int.from_bytes(socket.inet_pton(socket.AF_INET6 if is_ipv6 else socket.AF_INET, text), "big") + _IPV6 * is_ipv6
