"""Samples: a few files that identify a folder on another path or machine. No I/O.

A sample has, for each file, a digest of its path in the folder and one of its size and first bytes. It reveals neither.
Source: docs/spec/histories.md, "Finding the history".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import Final

from dds.primitives.hashing import tagged_hash

SAMPLE_FILES: Final = 16
HEAD_BYTES: Final = 4096  # of each file
DIGEST_BYTES: Final = 4


class Likeness(IntEnum):
    NONE = 0
    NAMES = 1  # half of the sampled files are there, but most have other bytes
    SAME = 2  # half of them are there, unchanged


def path_digest(path: bytes) -> bytes:
    return tagged_hash(b"dds/sample-path/v1", path)[:DIGEST_BYTES]


def head_digest(size_bytes: int, head: bytes) -> bytes:
    return tagged_hash(b"dds/sample-head/v1", size_bytes.to_bytes(8), head)[:DIGEST_BYTES]


def chosen_paths(paths: Iterable[bytes]) -> list[bytes]:
    """By digest, so that they are spread over the folder."""
    return sorted(paths, key=path_digest)[:SAMPLE_FILES]


def split_digests(raw: bytes) -> list[bytes]:
    return [raw[at : at + DIGEST_BYTES] for at in range(0, min(len(raw), 2 * DIGEST_BYTES * SAMPLE_FILES), DIGEST_BYTES)]


def likeness(sample: bytes, head_of: Callable[[bytes], bytes | None]) -> Likeness:
    """`head_of` gives the head digest of the file with a path digest, or None if the source has no such file."""
    digests = split_digests(sample)
    return likeness_of([(head, head_of(path)) for path, head in zip(digests[::2], digests[1::2], strict=False)])


def likeness_of(heads: list[tuple[bytes, bytes | None]]) -> Likeness:
    """From each sampled file's head digest, and that of its counterpart."""
    if heads and 2 * sum(own == other for own, other in heads) >= len(heads):
        return Likeness.SAME
    if heads and 2 * sum(other is not None for _, other in heads) >= len(heads):
        return Likeness.NAMES
    return Likeness.NONE
