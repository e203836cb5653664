"""A node's measurements of other nodes' speeds. One small file, replaced atomically; without it the node measures again."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.speeds import Sample
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode
from dds.wire.speeds import NodeSpeed

FILE_NAME: Final = "speeds"
FILE_BYTES_MAX: Final = 64 * KIB


class _Saved(Message, frozen=True):
    samples: tuple[tuple[int, NodeSpeed], ...]  # each with its time


def load_samples(path: Path) -> dict[NodeID, list[Sample]]:
    found: dict[NodeID, list[Sample]] = {}
    with suppress(OSError, FormatError):
        for at_ms, each in decode(path.read_bytes(), _Saved, max_bytes=FILE_BYTES_MAX).samples:
            found.setdefault(NodeID(each.node_id), []).append(Sample(at_ms, each.bytes_per_s))
    return found


def save_samples(path: Path, samples: dict[NodeID, list[Sample]]) -> None:
    rows = tuple((each.at_ms, NodeSpeed(node, each.bytes_per_s)) for node, found in samples.items() for each in found)
    with suppress(ConfigError):
        write_atomic(path, encode(_Saved(rows)))
