"""The versions of a published site. They are stored in its head's note, so every home of the publisher has them.
The note is encrypted but for the live version, unless the owner has made it public.

Source: docs/spec/heads.md, "Sites".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import PUBLIC_KEY_BYTES, SEED_BYTES, SigningKey
from dds.primitives.units import CID_BYTES
from dds.wire.codec import Message, decode, decode_versioned, encode, version_of

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

HISTORY_VERSION: Final = 1  # a private history; release 0.4 wrote it unencrypted
PUBLIC_VERSION: Final = 2  # the same fields, public by the owner's choice
SEALED_VERSION: Final = 3
KEEP: Final = 10  # versions, unless the history says otherwise
KEEP_MAX: Final = 100  # versions: 7 KiB
POINT_VERSIONS_MAX: Final = 16  # that fit in a restore point
SALT_BYTES: Final = 16
TIME_MS_MAX: Final = 1 << 47  # the year 6429
_NONCE: Final = bytes(12)  # every history has its own key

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
    def is_public(self) -> bool:
        return self.version == PUBLIC_VERSION

    @property
    def abridged(self) -> History:
        """A copy to go back to after a theft. It is private, because the owner may have chosen that since."""
        return replace(self.with_access(is_public=False), versions=self.versions[:POINT_VERSIONS_MAX])

    def with_access(self, *, is_public: bool) -> History:
        return replace(self, version=PUBLIC_VERSION if is_public else HISTORY_VERSION)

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


class Claim(Message, frozen=True):
    """The address that a working key wants for a new site."""

    name: str
    delegation: Delegation


class SitePoint(Message, frozen=True):
    """A restore point of a head that an address points at."""

    sequence: int
    ttl_s: int
    history: History


class SealedNote(Message, frozen=True):
    """A history that only the signer of its head can read."""

    version: int
    shown: History  # with the live version at most
    sealed: bytes  # a salt, and the whole history under a key that follows from it


def encode_history(history: History, signer: SigningKey, *, shows_live: bool) -> bytes:
    """Return the note for a record of `signer`. `shows_live`: the record points at the newest version. If it points at
    another head instead, its history goes out of date, so nothing of it is shown, whatever the owner has chosen.
    """
    if not history.versions or (history.is_public and shows_live):
        return encode(history)
    history = history.with_access(is_public=False)
    plain = encode(history)
    salt = tagged_hash(b"dds/site-salt/v1", signer.seed, plain)[:SALT_BYTES]
    shown = replace(history, versions=history.versions[: 1 if shows_live else 0])
    return encode(SealedNote(SEALED_VERSION, shown, salt + _cipher(signer, salt).encrypt(_NONCE, plain, None)))


def is_sealed(note: bytes) -> bool:
    return version_of(note) == SEALED_VERSION


def decode_history(note: bytes, signer: SigningKey | None = None) -> History:
    """Without the `signer` of its record, return only what anybody may see.

    Raises:
        FormatError, UnsupportedVersion
    """
    if version_of(note) in (HISTORY_VERSION, PUBLIC_VERSION):
        return decode(note, History)
    found = decode_versioned(note, SealedNote, SEALED_VERSION, "the history of this site")
    if signer is None:
        return found.shown
    from cryptography.exceptions import InvalidTag

    try:
        plain = _cipher(signer, found.sealed[:SALT_BYTES]).decrypt(_NONCE, found.sealed[SALT_BYTES:], None)
    except InvalidTag:
        raise FormatError("the history of this site is damaged, or was encrypted with another key") from None
    return decode(plain, History)


def _cipher(signer: SigningKey, salt: bytes) -> ChaCha20Poly1305:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305  # slow to load, and readers do not need it

    return ChaCha20Poly1305(tagged_hash(b"dds/site-history/v1", signer.seed, salt))
