"""Spells the paths in the records of a home, and decides which of several private objects of one name gives its key."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash

DIGEST_BYTES: Final = 16


def source_of(path: str | Path) -> str:
    """One spelling for all ways to name a path."""
    return os.path.realpath(path)


def path_digest(source: bytes) -> bytes:
    """For a row that outlives an erasure, and so must not hold the name."""
    return tagged_hash(b"dds/checked-source/v1", source)[:DIGEST_BYTES]


class Keyed(NamedTuple):
    """A private object."""

    cid: CID
    salt: bytes
    histories: set[bytes]


def newest_version(namesakes: Sequence[Keyed], updated: bytes = b"") -> Keyed | None:
    """Which of the private objects of one name, newest first, that name means; None if that would be a guess between keys.
    `updated`: the history that is being continued, whose own versions are preferred.
    """
    own = next((at for at, each in enumerate(namesakes) if updated in each.histories), None)
    if own is None:
        chosen, rivals = namesakes[0], [each for each in namesakes if not each.histories & namesakes[0].histories]
    else:  # a newer one of unknown source may have replaced its key
        chosen, rivals = namesakes[own], [each for each in namesakes[:own] if not each.histories]
    return chosen if all(each.salt == chosen.salt for each in rivals) else None
