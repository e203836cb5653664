"""An evidence file: one ledger block, with enough of the state to replay it anywhere.

This module defines only the format; ledger/case.py verifies it. Source: docs/spec/proofs.md, "Evidence files".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.errors import FormatError
from dds.primitives.units import MIB
from dds.wire.codec import Message, decode_versioned, encode
from dds.wire.ledger import ID
from dds.wire.ledger_api import BUCKET_COUNT, Listed

CASE_MAGIC: Final = b"dds evidence\n"
CASE_VERSION: Final = 1
CASE_BYTES_MAX: Final = 256 * MIB  # an epoch's end reads every node's entries
EPOCHS_MAX: Final = 2  # the reports in one block can cover this many
VOTES_MAX: Final = EPOCHS_MAX * 64  # one committee per epoch


class Bucket(Message, frozen=True):
    number: Annotated[int, Meta(ge=0, lt=BUCKET_COUNT)]
    entries: tuple[Listed, ...]  # all, ascending by key


class Excerpt(Message, frozen=True):
    """Some entries of the state at one head, with their proof."""

    head: bytes  # signed
    buckets: Annotated[tuple[Bucket, ...], Meta(min_length=1, max_length=BUCKET_COUNT)]  # ascending
    siblings: Annotated[tuple[ID, ...], Meta(max_length=BUCKET_COUNT)]  # level by level from the leaves up, left to right
    values: tuple[bytes, ...]  # found by their hashes


class Case(Message, frozen=True):
    version: int
    network: Annotated[str, Meta(min_length=1, max_length=64)]
    before: Excerpt  # all entries that the block reads or writes
    txs: tuple[bytes, ...]
    after: bytes  # the block's own head, signed
    votes: Annotated[tuple[bytes, ...], Meta(max_length=VOTES_MAX)]  # earlier reports on the losses that it decides
    challenges: Annotated[tuple[Excerpt, ...], Meta(max_length=EPOCHS_MAX)]  # of the epochs in which those losses were found


def encode_case(case: Case) -> bytes:
    return CASE_MAGIC + encode(case)


def decode_case(raw: bytes) -> Case:
    """
    Raises:
        FormatError, UnsupportedVersion
    """
    if not raw.startswith(CASE_MAGIC):
        raise FormatError("this is not an evidence file", hint="create one with: dds explain NODE --evidence FILE")
    body = memoryview(raw)[len(CASE_MAGIC) :]
    try:
        return decode_versioned(body, Case, CASE_VERSION, "this evidence file", max_bytes=CASE_BYTES_MAX)
    except FormatError as error:
        error.message = error.message.replace("not a Case", "the file is damaged")
        raise
