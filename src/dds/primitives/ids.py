"""Typed identifiers and their text forms.

All are 32-byte values unless noted: a NodeID is an Ed25519 public key, the others are SHA-256 digests. Text form: lower-case
RFC 4648 base32 without padding (52 characters), which also fits a DNS label.
"""

from __future__ import annotations

import base64
import binascii
from contextlib import suppress
from typing import NewType

from dds.primitives.errors import InputError

NodeID = NewType("NodeID", bytes)  # Ed25519 public key of a node
PublisherID = NewType("PublisherID", bytes)  # Ed25519 public key of a creator
SegmentID = NewType("SegmentID", bytes)  # SHA-256 of the canonical segment index
SegmentRoot = NewType("SegmentRoot", bytes)  # Merkle root over a segment's fragment records
FragmentRoot = NewType("FragmentRoot", bytes)  # Merkle root over a fragment's leaves
UploadID = NewType("UploadID", bytes)  # 16 random bytes, chosen by the uploader

ID_BYTES = 32
SHORT_ID_CHARS = 12
UPLOAD_ID_BYTES = 16
ID_TEXT_CHARS = 52


def id_text(value: bytes) -> str:
    """Text form of a 32-byte identifier."""
    return base64.b32encode(value).decode().rstrip("=").lower()


def parse_id(text: str, what: str = "identifier") -> bytes:
    """Parse the text form of a 32-byte identifier; only the one canonical spelling is accepted.

    Raises:
        InputError: wrong length, alphabet or non-zero trailing bits.
    """
    bad = InputError(f"not a valid {what}: {text[:64]!r}", hint=f"a {what} has {ID_TEXT_CHARS} characters a-z2-7")
    if len(text) != ID_TEXT_CHARS:
        raise bad
    try:
        value = base64.b32decode(text.upper() + "====")
    except ValueError:
        raise bad from None
    if id_text(value) != text:
        raise bad
    return value


def account_text(account: bytes) -> str:
    """An account for people: its identifier, a dash, and its CRC-32 as seven check digits."""
    return f"{id_text(account)}-{id_text(binascii.crc32(account).to_bytes(4, 'big'))}"


def parse_account(text: str) -> bytes:
    """Parse an account with check digits, in either case, or its bare identifier.

    Raises:
        InputError: it is neither, or the check digits do not match.
    """
    if len(text) == ID_TEXT_CHARS:
        return parse_id(text, "account")
    with suppress(InputError):
        account = parse_id(text[:ID_TEXT_CHARS].lower())
        if account_text(account) == text.lower():
            return account
    raise InputError(
        f"the account {text[:64]!r} is mistyped: its check digits do not match",
        hint="copy it again; its owner sees it with: dds wallet show",
    )


def short_id(raw: bytes) -> str:
    """How a node or an operator is named for people: the start of its identifier."""
    return id_text(raw)[:SHORT_ID_CHARS]
