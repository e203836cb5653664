"""Receipts: a node's signed statement that it has durably stored its share of a segment (docs/spec/wire.md)."""

from __future__ import annotations

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.ids import ID_BYTES
from dds.primitives.keys import SigningKey
from dds.wire.codec import Message, decode, encode
from dds.wire.signed import Networks, names_of, open_signed, sign

RECEIPT_VERSION = 1
RECEIPT_TAG = b"dds/receipt/v1"
RECEIPT_BYTES_MAX = 512
CONTRACT_BYTES_MAX = 64  # without the terms of a room (rooms.py)
ROOM_CONTRACT_BYTES = 100  # with them


class Receipt(Message, frozen=True):
    """Signed only after every byte named here is durable (fsync of data and directory)."""

    version: int
    network: str
    contract: bytes  # empty on a network without payment
    segment_id: bytes
    segment_root: bytes
    index: int  # fragment index held in every stripe that has it
    node_id: bytes
    fragment_bytes: int  # sum over stripes
    leaf_count: int  # sum over stripes
    expires_ms: int  # 0: kept until released


def is_contract(contract: bytes) -> bool:
    return len(contract) <= CONTRACT_BYTES_MAX or len(contract) == ROOM_CONTRACT_BYTES


def sign_receipt(key: SigningKey, receipt: Receipt) -> bytes:
    assert key.public == receipt.node_id
    return sign(key, RECEIPT_TAG, receipt.network, encode(receipt))


def open_receipt(raw: bytes, network: Networks) -> Receipt:
    """Parse a receipt and check that its NodeID is the signer.

    Raises:
        FormatError, IntegrityError, UnsupportedVersion.
    """
    envelope = open_signed(raw, RECEIPT_TAG, network, max_bytes=RECEIPT_BYTES_MAX, known=RECEIPT_VERSION)
    receipt = decode(envelope.payload, Receipt, max_bytes=RECEIPT_BYTES_MAX)
    if receipt.network not in names_of(network) or receipt.node_id != envelope.key:
        raise IntegrityError("a receipt does not match its signer or network")
    lengths = (len(receipt.segment_id), len(receipt.segment_root))
    if lengths != (ID_BYTES, ID_BYTES) or not is_contract(receipt.contract):
        raise FormatError("a receipt has malformed fields")
    if min(receipt.index, receipt.fragment_bytes, receipt.leaf_count, receipt.expires_ms) < 0:
        raise FormatError("a receipt has a negative number")
    return receipt
