"""Vouchers and grants: signed promises to pay for reads (docs/spec/ledger.md, "Retrieval").

    voucher   Signed[Voucher, key, signature] under b"dds/voucher/v1"; the key is the payer's, or a grantee's
    grant     Signed[Grant, sponsor, signature] under b"dds/grant/v1"

A voucher is cumulative: it states the payer's total debt to one node, so only the newest counts. A grant lets its grantee sign
vouchers against the sponsor's deposit, up to a cap over all nodes. This module checks formats and signers; the ledger checks
the funds.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import ID_BYTES, short_id
from dds.primitives.keys import SigningKey
from dds.wire.codec import Message, decode, encode
from dds.wire.ledger import ID, Amount, Epoch
from dds.wire.seal import SignedNetwork, plain_name
from dds.wire.signed import ENVELOPE_BYTES_MAX, Networks, Signed, names_of, open_signed, sign

VOUCHER_VERSION: Final = 1
GRANT_VERSION: Final = 1
VOUCHER_TAG: Final = b"dds/voucher/v1"
GRANT_TAG: Final = b"dds/grant/v1"
VOUCHER_BYTES_MAX: Final = 512  # of a voucher's or grant's payload, without the envelope
ANY_NODE: Final = bytes(ID_BYTES)


class Voucher(Message, frozen=True):
    version: int
    network: SignedNetwork
    payer: ID  # whose deposit pays: the signer, or the grant's sponsor
    node_id: ID
    cumulative: Amount  # base units, of all reads from this node so far (under this grant)
    epoch: Epoch  # when it was signed; it cannot be redeemed earlier
    grant: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # the grant's name; empty: the payer signs for itself


class Grant(Message, frozen=True):
    version: int
    network: SignedNetwork
    sponsor: ID
    grantee: ID  # the key that signs its vouchers
    amount: Amount  # base units: the cap, over all nodes
    node_id: ID  # the node for which it is valid, or ANY_NODE
    expires_epoch: Epoch  # the last epoch in which its vouchers can be redeemed
    grant_id: ID  # chosen by the sponsor, to distinguish otherwise equal grants


def grant_name(grant: Grant) -> bytes:
    """The name by which vouchers refer to a grant. It commits to every field, so no other grant can be substituted."""
    return tagged_hash(b"dds/grant-name/v1", encode(grant))


def sign_voucher(key: SigningKey, voucher: Voucher) -> bytes:
    assert voucher.grant or key.public == voucher.payer
    return sign(key, VOUCHER_TAG, voucher.network, encode(voucher))


def sign_grant(key: SigningKey, grant: Grant) -> bytes:
    assert key.public == grant.sponsor
    return sign(key, GRANT_TAG, grant.network, encode(grant))


class _Front(Message, frozen=True, forbid_unknown_fields=False):
    version: int
    network: SignedNetwork


def stated_networks(raw: bytes, network: str) -> tuple[str, ...]:
    """The names for which a voucher or grant may be signed when no ledger is available.

    These are the network's name, and the ledger of that name that the voucher or grant states itself.

    Raises:
        FormatError
    """
    payload = decode(raw, Signed, max_bytes=VOUCHER_BYTES_MAX + ENVELOPE_BYTES_MAX).payload
    stated = decode(payload, _Front, max_bytes=VOUCHER_BYTES_MAX).network
    return (network, stated) if plain_name(stated) == network else (network,)


def open_grant(raw: bytes, network: Networks) -> Grant:
    """Parse a grant and check that its sponsor is the signer.

    Raises:
        FormatError, IntegrityError, UnsupportedVersion.
    """
    envelope = open_signed(raw, GRANT_TAG, network, max_bytes=VOUCHER_BYTES_MAX, known=GRANT_VERSION)
    grant = decode(envelope.payload, Grant, max_bytes=VOUCHER_BYTES_MAX)
    if grant.network not in names_of(network) or grant.sponsor != envelope.key:
        raise IntegrityError("the grant is for another network or is not signed by its sponsor")
    return grant


def open_voucher(raw: bytes, network: Networks, grants: Mapping[bytes, Grant]) -> tuple[Voucher, Grant | None]:
    """Parse and verify a voucher, and look up its grant, if it has one, by name in `grants`.

    Raises:
        FormatError: malformed, or its grant is missing.
        IntegrityError: the signer is not authorized, or the grant does not cover the voucher.
        UnsupportedVersion
    """
    envelope = open_signed(raw, VOUCHER_TAG, network, max_bytes=VOUCHER_BYTES_MAX, known=VOUCHER_VERSION)
    voucher = decode(envelope.payload, Voucher, max_bytes=VOUCHER_BYTES_MAX)
    if voucher.network not in names_of(network):
        raise IntegrityError(f"the voucher is for network {voucher.network!r}")
    if not voucher.grant:
        if voucher.payer != envelope.key:
            raise IntegrityError("the voucher is not signed by its payer and has no grant")
        return voucher, None
    grant = grants.get(voucher.grant)
    if grant is None:
        raise FormatError(f"the voucher's grant {voucher.grant.hex()[:16]} is not attached")
    _check_grant(voucher, envelope.key, grant)
    return voucher, grant


def _check_grant(voucher: Voucher, signer: bytes, grant: Grant) -> None:
    if (voucher.payer, signer) != (grant.sponsor, grant.grantee):
        raise IntegrityError("the voucher is not signed by the grantee or does not use the sponsor's deposit")
    if grant.node_id not in (ANY_NODE, voucher.node_id):
        raise IntegrityError(f"the grant is valid only for node {short_id(grant.node_id)}")
    if voucher.epoch > grant.expires_epoch:
        raise IntegrityError(
            f"the voucher was signed in epoch {voucher.epoch}, but the grant ended with epoch {grant.expires_epoch}"
        )
