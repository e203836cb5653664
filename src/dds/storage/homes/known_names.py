"""A home's cache of the names of nodes: `node-names`.

The ledger often runs on a member's machine, so it may be down together with the node that people ask about. The cache is only
for showing names: a name that a command is given is always looked up on the ledger.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import DDSError, FormatError
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

FILE_NAME: Final = "node-names"
NAMES_KEPT_MAX: Final = 1024
FILE_BYTES_MAX: Final = 256 << 10
FILE_VERSION: Final = 1


class _Names(Message, frozen=True):
    version: int
    names: dict[bytes, str]  # by NodeID, the latest additions last


def load_names(directory: Path | None) -> dict[bytes, str]:
    """Return no names if the file is missing or cannot be parsed."""
    if directory is None:
        return {}
    try:
        found = decode((directory / FILE_NAME).read_bytes(), _Names, max_bytes=FILE_BYTES_MAX)
    except OSError, FormatError:
        return {}
    return found.names if found.version == FILE_VERSION else {}


def save_names(directory: Path, read: Mapping[bytes, str]) -> None:
    """Note what the ledger has said; an empty name is none. A failure is ignored, since the home may be read-only."""
    before = load_names(directory)
    names = [(node, name) for node, name in {**before, **read}.items() if name]
    if (kept := dict(names[-NAMES_KEPT_MAX:])) != before:
        with suppress(DDSError):
            write_atomic(directory / FILE_NAME, encode(_Names(FILE_VERSION, kept)))
