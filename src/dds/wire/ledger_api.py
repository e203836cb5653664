"""Messages between a ledger host and its clients (docs/spec/ledger.md, "App hash and proofs" and "Blocks").

    POST /v1/ledger/txs               SubmitRequest -> SubmitReply, when every transaction in it is final and durable
    POST /v1/ledger/txs?prove=K,K     the same -> SubmitAnswer, with the entries of these keys (hex) as they are afterwards
    GET  /v1/ledger/head              a signed Head
    GET  /v1/ledger/heads/{height}    the same of a block that is kept
    POST /v1/ledger/entries           EntriesRequest -> EntriesReply: values, proofs, the signed head that they belong to
    POST /v1/ledger/events            EventsRequest -> EventsReply
    GET  /v1/ledger/blocks/{height}   BlockReply
    GET  /v1/ledger/genesis           the genesis' canonical bytes

A head is signed by its host's key under HEAD_TAG. A client that trusts that key can accept an entry with its proof from anyone.
Events travel as canonical bytes, which this package does not parse.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey, verify_tagged
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message, decode, encode
from dds.wire.ledger import HOSTS_MAX, ID, Endorsement, NodeNumber
from dds.wire.signed import Signed, open_signed, sign

HEAD_VERSION: Final = 1
HEAD_TAG: Final = b"dds/ledger-head/v1"
HEAD_BYTES_MAX: Final = 1 * KIB
SIGNED_HEAD_BYTES_MAX: Final = 4 * KIB  # with the signatures of all hosts

SUBMIT_TXS_MAX: Final = 512  # in one request
SUBMIT_BYTES_MAX: Final = 4 * MIB  # of one request
SUBMIT_REPLY_BYTES_MAX: Final = 8 * MIB
PROVE_QUERY: Final = "prove"
MESSAGE_CHARS_MAX: Final = 512  # of a refusal

OTHER_RULES: Final = "other-rules"  # the code of a transaction that is signed for the name of other rules (wire/seal.py)

BUCKET_COUNT: Final = 1 << 16
PROOF_DEPTH: Final = 16
DEEPER_MAX: Final = 8  # extra tree levels inside a large bucket
KEY_BYTES_MAX: Final = 128  # of an entry
BUCKET_ENTRIES_MAX: Final = 16_384  # in one proof
ENTRIES_PER_QUERY_MAX: Final = 64
ENTRIES_REQUEST_BYTES_MAX: Final = ENTRIES_PER_QUERY_MAX * (KEY_BYTES_MAX + 3) + KIB
ENTRIES_REPLY_BYTES_MAX: Final = 8 * MIB

EVENTS_PER_QUERY_MAX: Final = 1000
EVENTS_REQUEST_BYTES_MAX: Final = 1 * KIB
EVENTS_REPLY_BYTES_MAX: Final = 2 * MIB
BLOCK_TXS_MAX: Final = 500  # the most that our sequencer puts into one block
BLOCK_BYTES_MAX: Final = 4 * MIB  # their total size
BLOCK_REPLY_BYTES_MAX: Final = 16 * MIB

OUTCOME_PRUNED: Final = "outcome-pruned"  # the code of a transaction whose block may have been pruned

EntryKey = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
Number = Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
Text = Annotated[str, Meta(max_length=MESSAGE_CHARS_MAX)]
Name = Annotated[str, Meta(max_length=64)]

_COSIGNED: Final = b"\x94"  # msgpack: an array of four
IN_SYNC_QUERY: Final = "in_sync"  # ?in_sync: the client has other hosts, and prefers a refusal to stale state


class StaleHost(UnavailableError):
    """The host is not following the ledger at present; another one may be."""

    code = "stale-host"


class Head(Message, frozen=True):
    """The ledger at one height. `epoch` is the one that contains `time_ms`."""

    version: int
    network: Annotated[str, Meta(min_length=1, max_length=64)]
    genesis_hash: ID
    engine: Name
    height: Number
    time_ms: Number  # of the last block; never decreases
    epoch: Number
    epoch_ms: Number
    genesis_ms: Number  # epoch e begins at genesis_ms + e * epoch_ms
    root: ID


class Cosigned(Message, frozen=True):
    """A signed head, followed on CometBFT by other hosts' signatures over the same payload."""

    payload: bytes
    key: bytes
    signature: bytes
    others: Annotated[tuple[Endorsement, ...], Meta(max_length=HOSTS_MAX)] = ()


class Listed(Message, frozen=True):
    """One entry of a bucket, as it is hashed."""

    key: EntryKey
    value_hash: ID


class Proof(Message, frozen=True):
    """All entries of the key's bucket, ascending by key, and the siblings from the bucket's leaf up to the root.

    If the bucket has levels of its own: only the entries at the end of the key's path, then 15 siblings for each level.
    """

    entries: Annotated[tuple[Listed, ...], Meta(max_length=BUCKET_ENTRIES_MAX)]
    siblings: Annotated[tuple[ID, ...], Meta(min_length=PROOF_DEPTH, max_length=PROOF_DEPTH + 15 * DEEPER_MAX)]


class SubmitRequest(Message, frozen=True):
    """`again` marks a retry after a lost reply: transactions that were already applied return their original outcome."""

    txs: Annotated[list[bytes], Meta(min_length=1, max_length=SUBMIT_TXS_MAX)]
    again: bool = False


class TxOutcome(Message, frozen=True):
    """A transaction's result. `code` is empty on success, and `height` is 0 if it is in no block.

    `whole` is False if events were omitted to save space; they can all be queried by the transaction's id.
    """

    height: Number
    code: Name
    message: Text
    events: tuple[bytes, ...]
    whole: bool = True


class SubmitReply(Message, frozen=True):
    outcomes: list[TxOutcome]  # in the order asked


class EntriesRequest(Message, frozen=True):
    keys: Annotated[list[EntryKey], Meta(min_length=1, max_length=ENTRIES_PER_QUERY_MAX)]


class ProvenEntry(Message, frozen=True):
    value: bytes | None
    proof: Proof


class EntriesReply(Message, frozen=True):
    """Covers only the first keys, at least one, if all entries together would be too large."""

    head: bytes  # signed
    entries: list[ProvenEntry]


class SubmitAnswer(Message, frozen=True):
    """Sent only for PROVE_QUERY. A SubmitReply decodes as this type."""

    outcomes: list[TxOutcome]
    proven: EntriesReply | None = None


def keys_to_prove(text: str) -> list[bytes]:
    """Parse the value of PROVE_QUERY; raises InputError if it is malformed."""
    keys = text.split(",") if text else []
    if len(keys) > ENTRIES_PER_QUERY_MAX or not all(re.fullmatch(f"([0-9a-f]{{2}}){{1,{KEY_BYTES_MAX}}}", key) for key in keys):
        raise InputError(f"{PROVE_QUERY} takes up to {ENTRIES_PER_QUERY_MAX} hexadecimal keys, separated by commas")
    return [bytes.fromhex(key) for key in keys]


class EventsRequest(Message, frozen=True):
    """Requests the events after the cursor `after`, oldest first, that match every filter that is not None."""

    account: ID | None = None
    node: NodeNumber | None = None
    contract: ID | None = None
    segment: ID | None = None
    tx_id: ID | None = None
    after: Number = 0
    limit: Annotated[int, Meta(ge=1, le=EVENTS_PER_QUERY_MAX)] = EVENTS_PER_QUERY_MAX


class EventRow(Message, frozen=True):
    seq: Number  # the cursor: numbers all events of this ledger from 1
    height: Number
    tx_id: Annotated[bytes, Meta(max_length=32)]  # empty for an event of an epoch change
    tx_name: Name
    event: bytes


class EventsReply(Message, frozen=True):
    """`more`: further events may follow these."""

    events: list[EventRow]
    more: bool


class BlockReply(Message, frozen=True):
    height: Number
    time_ms: Number
    root: ID  # after the block
    txs: tuple[bytes, ...]
    codes: tuple[str, ...]  # per transaction; empty on success


def genesis_hash(raw: bytes) -> bytes:
    """The identifier of a chain; `raw` is the canonical bytes of its genesis."""
    return tagged_hash(b"dds/genesis/v1", raw)


def sign_head(key: SigningKey, head: Head) -> bytes:
    return sign(key, HEAD_TAG, head.network, encode(head))


def open_head(raw: bytes, network: str) -> tuple[Head, bytes]:
    """Verify a signed head; return it with its signer's key.

    Raises:
        FormatError, IntegrityError, UnsupportedVersion
    """
    if raw[:1] == _COSIGNED:
        found = decode(raw, Cosigned, max_bytes=SIGNED_HEAD_BYTES_MAX)
        raw = encode(Signed(found.payload, found.key, found.signature))
    envelope = open_signed(raw, HEAD_TAG, network, max_bytes=HEAD_BYTES_MAX, known=HEAD_VERSION)
    head = decode(envelope.payload, Head, max_bytes=HEAD_BYTES_MAX)
    return head, envelope.key


def cosign_head(own: bytes, others: Iterable[bytes]) -> bytes:
    """Add to a signed head the signatures of other hosts' verified copies of it."""
    first, *rest = (decode(raw, Cosigned, max_bytes=SIGNED_HEAD_BYTES_MAX) for raw in (own, *others))
    endorsements = tuple(Endorsement(each.key, each.signature) for each in rest)
    return encode(Cosigned(first.payload, first.key, first.signature, endorsements))


def head_signers(raw: bytes, network: str) -> tuple[Head, frozenset[bytes]]:
    """Like `open_head`, with every key whose signature is valid."""
    head, signer = open_head(raw, network)
    return head, frozenset({signer, *cosigners(raw, network)})


def cosigners(raw: bytes, network: str) -> list[bytes]:
    """The further valid signers of a head that `open_head` has accepted."""
    if raw[:1] != _COSIGNED:
        return []
    found = decode(raw, Cosigned, max_bytes=SIGNED_HEAD_BYTES_MAX)
    return [each.key for each in found.others if verify_tagged(each.key, each.signature, HEAD_TAG, network, found.payload)]
