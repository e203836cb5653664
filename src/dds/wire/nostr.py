"""Blossom's authorization tokens, which are signed Nostr events, and the spellings of a Nostr key.

The only module that uses libsecp256k1. Source: Blossom's BUD-11; Nostr's NIP-01 and NIP-19; BIP-173 and BIP-340.
"""

from __future__ import annotations

import base64
import json
import re
from dataclasses import dataclass
from typing import Annotated, Final

import msgspec

from dds.primitives.errors import FormatError
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import ed25519_key, ed25519_public, key_text
from dds.primitives.keys import verify

AUTHORIZATION_KIND: Final = 24242
CLOCK_AHEAD_S_MAX: Final = 300  # of the signer
HEX_32: Final = re.compile(r"[0-9a-f]{64}")
NAME_CONSENT: Final = b"dds/uploads-for-name/v1:"  # an IPNS name signs this, followed by a Nostr key in hexadecimal
_SERVER: Final = re.compile(r"(?:https?://)?(\[[^]]*]|[^:/]*)")  # some clients send a URL
_SECONDS: Final = re.compile(r"[0-9]{1,15}")
_BECH32: Final = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_NPUB: Final = re.compile(f"npub1([{_BECH32}]{{58}})")
_GENERATORS: Final = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)


class _Event(msgspec.Struct, frozen=True):
    pubkey: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
    created_at: int
    kind: int
    tags: list[list[str]]
    content: str
    sig: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{128}\Z")]

    def values(self, name: str) -> list[str]:
        return [tag[1] for tag in self.tags if len(tag) > 1 and tag[0] == name]


@dataclass(frozen=True, slots=True)
class Token:
    """A verified token. `key` and `blobs` are in hexadecimal."""

    key: str
    blobs: frozenset[str]
    name: str = ""  # an IPNS name for which the key may act


def open_token(header: str, verb: str, server: str, now_ms: int) -> Token:
    """Verify the value of an Authorization header for an action on the host `server`.

    Raises:
        FormatError: it is missing, forged, expired, or for something else.
    """
    event, now_s = _event_of(header), now_ms // 1000
    ends = [int(each) for each in event.values("expiration") if _SECONDS.fullmatch(each)]
    servers = [found[1] for each in event.values("server") if (found := _SERVER.match(each.lower()))]
    if event.kind != AUTHORIZATION_KIND:
        raise FormatError(f"the token must be an event of kind {AUTHORIZATION_KIND}")
    if event.created_at > now_s + CLOCK_AHEAD_S_MAX:
        raise FormatError("the token is dated in the future", hint="check the clock of your device")
    if not ends or min(ends) <= now_s:
        raise FormatError("the token has expired, or has no expiration tag", hint="sign a new one")
    if verb not in event.values("t"):
        raise FormatError(f"the token does not have the tag t={verb}")
    if servers and server not in servers:
        raise FormatError("the token is for another server")
    if not _is_signed(event):
        raise FormatError("the token's signature is invalid")
    return Token(event.pubkey, frozenset(event.values("x")), _name_of(event))


def _name_of(event: _Event) -> str:
    match next((tag[1:] for tag in event.tags if tag[:1] == ["ipns"]), None):
        case [name, signature] if (public := ed25519_public(name)) and re.fullmatch("[0-9a-f]{128}", signature):
            if verify(public, bytes.fromhex(signature), NAME_CONSENT + event.pubkey.encode()):
                return key_text(ed25519_key(public))
        case None:
            return ""
    raise FormatError("the tag ipns must hold a name, and that name's signature of the token's key")


def read_public_key(text: str) -> str | None:
    """Parse a key in hexadecimal or as `npub1…` into hexadecimal; None if it is neither."""
    if HEX_32.fullmatch(text := text.lower()):
        return text
    if (found := _NPUB.fullmatch(text)) is None:
        return None
    digits, check = [_BECH32.index(char) for char in found[1]], 1
    for digit in [*(char >> 5 for char in b"npub"), 0, *(char & 31 for char in b"npub"), *digits]:
        top, check = check >> 25, (check & 0x1FFFFFF) << 5 ^ digit
        for bit, generator in enumerate(_GENERATORS):
            check ^= generator * (top >> bit & 1)
    number = sum(digit << 5 * at for at, digit in enumerate(reversed(digits[:-6])))
    return f"{number >> 4:064x}" if check == 1 else None


def can_sign(key: str) -> bool:
    """Whether it is a point of the curve, which half of all hashes are not."""
    from btclib_secp256k1 import xonly

    return xonly.pubkey_verify(bytes.fromhex(key))


def _event_of(header: str) -> _Event:
    scheme, _, text = header.strip().partition(" ")
    if scheme.lower() != "nostr":
        raise FormatError("this request needs a signed token", hint="send Authorization: Nostr TOKEN (Blossom BUD-11)")
    try:
        text = text.strip().rstrip("=")  # either alphabet, with or without padding
        return msgspec.json.decode(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)), type=_Event)
    except ValueError, msgspec.MsgspecError, RecursionError:
        raise FormatError("the token is not a Nostr event in base64") from None


def _is_signed(event: _Event) -> bool:
    from btclib_secp256k1 import ssa  # loaded only where users upload

    signed = [0, event.pubkey, event.created_at, event.kind, event.tags, event.content]
    try:
        digest = sha256(json.dumps(signed, separators=(",", ":"), ensure_ascii=False).encode())
        return ssa.verify(digest, bytes.fromhex(event.pubkey), bytes.fromhex(event.sig))
    except ValueError:  # not a point of the curve
        return False
