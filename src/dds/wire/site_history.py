"""The versions of a published site. They are stored in its head's note, so every home of the publisher has them.

Source: docs/spec/heads.md, "Sites".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from dds.primitives.keys import PUBLIC_KEY_BYTES, SEED_BYTES
from dds.primitives.units import CID_BYTES
from dds.wire.codec import Message, decode_versioned

HISTORY_VERSION: Final = 1
KEEP: Final = 10  # versions, unless the history says otherwise
KEEP_MAX: Final = 100  # versions: 7 KiB
POINT_VERSIONS_MAX: Final = 16  # that fit in a restore point
SALT_BYTES: Final = 16
TIME_MS_MAX: Final = 1 << 47  # the year 6429

Count = Annotated[int, Meta(ge=0, le=1 << 53)]


class Version(Message, frozen=True):
    number: Count
    content: Annotated[bytes, Meta(min_length=CID_BYTES, max_length=CID_BYTES)]
    size_bytes: Count
    published_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
    restores: Count = 0  # for a rollback: the version that it restored


class History(Message, frozen=True):
    version: int = HISTORY_VERSION
    keep: Annotated[int, Meta(ge=1, le=KEEP_MAX)] = KEEP
    versions: Annotated[tuple[Version, ...], Meta(max_length=KEEP_MAX)] = ()  # the newest first
    build_salt: Annotated[bytes, Meta(max_length=SALT_BYTES)] = b""  # of the build key whose head this one points at
    parent: Annotated[str, Meta(pattern=r"^(k51[a-z0-9]{59})?\Z")] = ""  # in a build key's head: the name that points at it

    @property
    def is_revoked(self) -> bool:
        """In a build key's own head, `build_salt` is reused as this flag."""
        return bool(self.parent and self.build_salt)

    @property
    def abridged(self) -> History:
        return replace(self, versions=self.versions[:POINT_VERSIONS_MAX])

    def with_version(self, content: bytes, size_bytes: int, now_ms: int, restores: int = 0) -> History:
        """Add a version and drop those beyond `keep`. Repeating the newest one changes nothing, so publishing is idempotent."""
        versions = self.versions
        if not versions or versions[0].content != content:
            versions = (Version(versions[0].number + 1 if versions else 1, content, size_bytes, now_ms, restores), *versions)
        return replace(self, versions=versions[: self.keep])


class Delegation(Message, frozen=True):
    """What a working key knows of a site's address."""

    label: str  # from which the root derives the address, and the working key its own head
    address: Annotated[bytes, Meta(min_length=PUBLIC_KEY_BYTES, max_length=PUBLIC_KEY_BYTES)]
    record: bytes
    build_head: Annotated[bytes, Meta(min_length=SEED_BYTES, max_length=SEED_BYTES)] | None = None  # its signer's seed


class SitePoint(Message, frozen=True):
    """A restore point of a head that an address points at."""

    sequence: int
    ttl_s: int
    history: History


def decode_history(note: bytes) -> History:
    """
    Raises:
        FormatError, UnsupportedVersion
    """
    return decode_versioned(note, History, HISTORY_VERSION, "the history of this site")
