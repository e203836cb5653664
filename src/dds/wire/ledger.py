"""Ledger transactions: their canonical bytes and their signature (docs/spec/ledger.md, "Transactions").

    transaction   Signed[payload, key, signature] under b"dds/tx/v1" and the network's name
    payload       [version, nonce, body] and optionally salt, then fee_rate_max    bodies: ledger_bodies.py
    id            SHA-256 of the signed bytes

The signer's key is the sender's account. The nonce is the number of the sender's earlier transactions, so each applies once and
in order. A transaction that does not re-encode to the same bytes is refused, so it has only one id.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from msgspec import Meta
from msgspec.structs import replace

from dds.primitives.errors import FormatError, UnsupportedVersion
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import KIB
from dds.wire.codec import Message, decode, encode
from dds.wire.ledger_bodies import *  # noqa: F403 - one import path for a transaction and its bodies
from dds.wire.ledger_bodies import AnyBody, EndowContent, Pay, Prepay, SponsorReads, WitnessReport
from dds.wire.signed import ENVELOPE_BYTES_MAX, Networks, open_signed, sign

TX_VERSION: Final = 1
TX_TAG: Final = b"dds/tx/v1"
TX_BYTES_MAX: Final = 256 * KIB
TX_SALT_BYTES_MAX: Final = 8


class TxPayload(Message, frozen=True):
    version: int
    nonce: Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
    body: AnyBody


class SaltedTxPayload(Message, frozen=True):
    """A payload whose `salt` distinguishes equal transactions from two programs that share a key.

    The rules ignore the salt. With an empty salt, the payload is encoded as a TxPayload.
    """

    version: int
    nonce: Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
    body: AnyBody
    salt: Annotated[bytes, Meta(max_length=TX_SALT_BYTES_MAX)] = b""


class LimitedTxPayload(SaltedTxPayload, frozen=True):
    """Also the highest congestion fee that the sender accepts, in base units per KiB. None is left out."""

    fee_rate_max: Annotated[int, Meta(ge=0, le=AMOUNT_MAX)] | None = None


class Tx(Message, frozen=True):
    """A parsed and verified transaction, as the rules see it."""

    tx_id: bytes  # SHA-256 of the signed bytes
    sender: bytes  # the account
    nonce: int
    body: AnyBody
    size: int = 0  # bytes, as signed
    fee_rate_max: int | None = None


def sign_tx(
    key: SigningKey, network: str, nonce: int, body: AnyBody, salt: bytes = b"", fee_rate_max: int | None = None
) -> bytes:
    """Sign a transaction. If other programs share the key, pass up to TX_SALT_BYTES_MAX random bytes as `salt`."""
    return sign(key, TX_TAG, network, _spelled(LimitedTxPayload(TX_VERSION, nonce, body, salt, fee_rate_max)))


def _spelled(payload: LimitedTxPayload) -> bytes:
    """The canonical encoding."""
    payload = replace(payload, body=_with_short_parts(payload.body))
    # A report is free, and may become evidence, which earlier rules must read alike: it never has a limit.
    if payload.fee_rate_max is not None and not isinstance(payload.body, WitnessReport):
        return encode(payload)
    common = payload.version, payload.nonce, payload.body
    return encode(SaltedTxPayload(*common, payload.salt) if payload.salt else TxPayload(*common))


def _with_short_parts(body: Any) -> Any:
    """Only for encoding: a part without a root ends before that field."""
    if isinstance(body, Pay):
        return replace(body, purchase=_with_short_parts(body.purchase))
    if isinstance(body, Prepay | SponsorReads | EndowContent):
        return replace(body, parts=[each if each.segment_root else (each.segment_id, each.stripes) for each in body.parts])
    return body


def open_tx(raw: bytes, network: Networks) -> Tx:
    """Parse a transaction, and check its canonical encoding and signature.

    The ledger records which error occurred, and a replay must reach the same one. So the order of these checks is a consensus
    rule, and the version is not checked first as it is elsewhere.

    Raises:
        FormatError: malformed, too large, not canonical.
        IntegrityError: the signature is not valid on this network.
        UnsupportedVersion
    """
    if len(raw) > TX_BYTES_MAX:
        raise FormatError(f"a transaction of {len(raw)} bytes exceeds {TX_BYTES_MAX}", actual=len(raw), expected=TX_BYTES_MAX)
    envelope = open_signed(raw, TX_TAG, network, max_bytes=TX_BYTES_MAX + ENVELOPE_BYTES_MAX)
    payload = decode(envelope.payload, LimitedTxPayload, max_bytes=TX_BYTES_MAX)
    if payload.version != TX_VERSION:
        raise UnsupportedVersion(f"transaction version {payload.version} is not known", hint="upgrade dds")
    if _spelled(payload) != envelope.payload or encode(envelope) != raw:
        raise FormatError("a transaction is not in canonical form")
    return Tx(sha256(raw), envelope.key, payload.nonce, payload.body, len(raw), payload.fee_rate_max)


def tx_name(body: AnyBody) -> str:
    """The name in messages and metrics: `RegisterNode` -> `register-node`."""
    name = type(body).__name__
    return "".join(("-" if at and char.isupper() else "") + char.lower() for at, char in enumerate(name))
