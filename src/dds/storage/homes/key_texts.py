"""Recognizes our own keys in a file that is about to be stored. Source: docs/manual/storing.md, "What `dds put` stores"."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import DDSError
from dds.primitives.units import KIB
from dds.storage.homes.build_home import PREFIX, parse_secret
from dds.storage.homes.keyfile import KEY_SUFFIX, parse_seed

SEARCHED_BYTES_MAX: Final = 32 * KIB  # keys are kept by themselves, or in settings and scripts
_PREFIX: Final = PREFIX.encode()
_KEY_LINE: Final = re.compile(re.escape(_PREFIX) + rb"[\w-]+")


def has_key(name: str, data: bytes) -> bool:
    """Whether a file holds a working or build key, or is a key file. The latter looks like a hash, so its name counts too."""
    if len(data) > SEARCHED_BYTES_MAX:
        return False
    if KEY_SUFFIX in name.lower():
        with suppress(DDSError):
            return bool(parse_seed(Path(name), data))
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):  # PowerShell redirects into UTF-16
        data = data.replace(b"\0", b"")
    for line in _KEY_LINE.findall(data):
        with suppress(DDSError):
            return bool(parse_secret(line.decode()).seed)
    return False
