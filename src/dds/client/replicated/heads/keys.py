"""The key of a head, derived from an identity and a label. Source: docs/spec/heads.md."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import InputError
from dds.primitives.hashing import sha256, tagged_hash
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.primitives.keys import SigningKey
from dds.wire.heads import Anchor, anchor_of

_LABEL: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,99}")


@dataclass(frozen=True, slots=True)
class PublicHead:
    """A head that this home can store and pay for, but not sign."""

    label: str
    public: bytes

    @property
    def name(self) -> str:
        return key_text(ed25519_key(self.public))

    @property
    def anchor(self) -> Anchor:
        return anchor_of(self.public)


@dataclass(frozen=True, slots=True)
class HeadKey:
    label: str
    signer: SigningKey

    @property
    def public(self) -> bytes:
        return self.signer.public

    @property
    def name(self) -> str:
        """The IPNS name, `k51…`."""
        return key_text(ed25519_key(self.signer.public))

    @property
    def anchor(self) -> Anchor:
        return anchor_of(self.signer.public)


def derive_key(identity: SigningKey, network: str, label: str) -> HeadKey:
    """Derive a head's key. Its name reveals neither identity nor label, and differs by network, since IPNS records name none.

    Raises:
        InputError: the label is invalid.
    """
    if not _LABEL.fullmatch(label):
        raise InputError(f"not a label for a head: {label[:100]!r}", hint="use a-z, 0-9, '.', '_' and '-', at most 100")
    return HeadKey(label, SigningKey(tagged_hash(b"dds/head-key/v1", identity.seed, sha256(network.encode()), label.encode())))
