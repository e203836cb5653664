"""A home's cache of recently seen nodes, best first: `known-nodes`, a list of signed records.

Commands and the home's daemon start from it and update it; a node has its own. It is not trusted: every record is verified, and
without the file a home bootstraps from config.toml.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dds.primitives.errors import FormatError
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

FILE_NAME: Final = "known-nodes"
NODES_KEPT_MAX: Final = 64  # one live node is enough to find the others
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
    """Return no nodes if the file is missing or cannot be parsed."""
    try:
        found = decode(path.read_bytes(), _Known, max_bytes=FILE_BYTES_MAX)
    except OSError, FormatError:
        return []
    return found.records[:NODES_KEPT_MAX] if found.version == FILE_VERSION else []
