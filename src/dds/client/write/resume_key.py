"""Resume keys: the name under which the catalog records an unfinished put, so that the same put finds its uploads again.

Keys are stored in homes, so their encoding is a frozen format. It does not follow the definition of PutOptions: a new option
enters a key only if it is added here, and then only when it differs from its default.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.client.results import PutOptions
from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash

_OPTIONS: Final = (
    "PutOptions(class_name='{0.class_name}', k={0.k}, m={0.m}, chunker='{0.chunker}', hidden={hidden}, "
    "follow_symlinks={0.follow_symlinks}, ack='{0.ack}', dedup='{0.dedup}', term={0.term!r}, price_max={0.price_max}, "
    "archive_after_days=None)"
)


def _described(options: PutOptions) -> str:
    return _OPTIONS.format(options, hidden=bool(options.hidden))


def path_key(publisher: bytes, path: Path, options: PutOptions) -> bytes:
    """For a file or directory; `path` is absolute and has no symbolic links."""
    described = f"({str(path)!r}, {_described(options)})"
    if options.exclude:
        described += repr(tuple(options.exclude))
    return tagged_hash(b"dds/put-source/v1", publisher, described.encode())


def dag_key(publisher: bytes, root: CID, options: PutOptions) -> bytes:
    """For an imported DAG, whichever files it comes from."""
    return tagged_hash(b"dds/put-dag/v1", publisher, root, _described(options).encode())


def private_key(salt: bytes, fingerprint: bytes, options: PutOptions) -> bytes:
    """For private content; `fingerprint` identifies the plaintext without revealing it."""
    return tagged_hash(b"dds/put-private/v1", salt, fingerprint, _described(options).encode())
