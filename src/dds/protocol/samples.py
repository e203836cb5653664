"""Samples: a few files that tell whether two folders have much in common. They decide what is reused, never what is removed.

A sample has, for each file, a digest of its path in the folder and one of its size and first bytes. It reveals neither. No I/O.
Source: docs/spec/histories.md, "Finding the history".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from dds.primitives.hashing import tagged_hash

SAMPLE_FILES: Final = 16
HEAD_BYTES: Final = 4096  # of each file
DIGEST_BYTES: Final = 4


def path_digest(path: bytes) -> bytes:
    return tagged_hash(b"dds/sample-path/v1", path)[:DIGEST_BYTES]


def head_digest(size_bytes: int, head: bytes) -> bytes:
    return tagged_hash(b"dds/sample-head/v1", size_bytes.to_bytes(8), head)[:DIGEST_BYTES]


def chosen_paths(paths: Iterable[bytes]) -> list[bytes]:
    """By digest, so that they are spread over the folder."""
    return sorted(paths, key=path_digest)[:SAMPLE_FILES]


def sampled_heads(sample: bytes) -> dict[bytes, bytes]:
    """The head digests, by path digest."""
    rows = [sample[at : at + 2 * DIGEST_BYTES] for at in range(0, len(sample), 2 * DIGEST_BYTES)[:SAMPLE_FILES]]
    return {row[:DIGEST_BYTES]: row[DIGEST_BYTES:] for row in rows}


def is_match(heads: Sequence[tuple[bytes, bytes | None]]) -> bool:
    """Whether half of the sampled files are unchanged. `heads`: each one's head digest, and that of its counterpart."""
    return bool(heads) and 2 * sum(own == other for own, other in heads) >= len(heads)
