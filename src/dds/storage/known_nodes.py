"""Which nodes of its network a home knew lately, best first: `known-nodes` in the home, a list of their signed records.

Commands and the home's daemon write it and begin with it; a node has one of its own. A memory, never an authority: each
record is checked as if a stranger had sent it, and a home without the file finds its way by config.toml alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dds.primitives.errors import FormatError
from dds.storage.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

FILE_NAME: Final = "known-nodes"
NODES_KEPT_MAX: Final = 64  # one that answers tells of the others
FILE_BYTES_MAX: Final = 256 << 10
FILE_VERSION: Final = 1


class _Known(Message, frozen=True):
    version: int
    records: list[bytes]


def save_known_nodes(path: Path, records: Sequence[bytes]) -> None:
    """
    Raises:
        ConfigError: it cannot be written.
    """
    write_atomic(path, encode(_Known(FILE_VERSION, list(records[:NODES_KEPT_MAX]))))


def load_known_nodes(path: Path) -> list[bytes]:
    """Nothing where there is no such file, or none that this release understands."""
    try:
        found = decode(path.read_bytes(), _Known, max_bytes=FILE_BYTES_MAX)
    except (OSError, FormatError):
        return []
    return found.records[:NODES_KEPT_MAX] if found.version == FILE_VERSION else []
