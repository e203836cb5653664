"""Gives the publisher's consent for holders to widen a segment when the network has grown.

The consent fixes each wider encoding by its hashes, so the segment is encoded once more for each, without storing it.
The holders do the rest as in automatic tiering (node/tiering.py). Source: docs/spec/tiering.md, "Widening".
"""

from __future__ import annotations

from dds.client.discovery.network import Network
from dds.client.transfer.restripe import StoredSegment, restripe
from dds.ledger_client.client import LedgerClient
from dds.placement.sizing import widening_steps
from dds.primitives.hashing import sha256
from dds.wire.ledger import AllowWidening, Encoding, stripe_runs
from dds.wire.segment import ENCODING_TAG, EncodingRecord


def named_encoding(network: Network, record: EncodingRecord) -> Encoding:
    """Describe an encoding for a consent, signed by this home."""
    payload = record.encode()
    signature = network.key.sign_tagged(ENCODING_TAG, network.name, payload)
    return Encoding(record.class_name, record.root(), sha256(payload), stripe_runs(record.stripes), signature)


async def widening_consent(
    network: Network, ledger: LedgerClient, contract: bytes, stored: StoredSegment
) -> AllowWidening | None:
    """None if the segment already has the widest default geometry. Raises DDSError if it cannot be read."""
    record = stored.record
    if not (steps := widening_steps(record.loss_tolerance, record.data_bytes, held_bytes=ledger.numbers.load_bytes)):
        return None
    wider = [named_encoding(network, await restripe(stored, *step)) for step in steps]
    return AllowWidening(contract, record.segment_id, named_encoding(network, record), wider)


async def allow_widening(network: Network, ledger: LedgerClient, contract: bytes, stored: StoredSegment) -> None:
    """Give the consent for a registered segment. Raises DDSError."""
    if consent := await widening_consent(network, ledger, contract, stored):
        await ledger.submit(network.key, consent)
