"""Evidence on the wire: statements signed by one key that cannot all be honest (docs/spec/proofs.md, "Evidence").

    Evidence    [version, proof]      proof = [tag, fields...]

This module defines only the format, which fits into one transaction; proofs/evidence.py verifies it.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.audit import SIGNED_ANSWER_BYTES_MAX, STATEMENT_BYTES_MAX
from dds.wire.codec import Message, decode_versioned, encode

EVIDENCE_VERSION: Final = 1
EVIDENCE_BYTES_MAX: Final = 64 * KIB  # the bound of `SubmitEvidence`

RawAnswer = Annotated[bytes, Meta(max_length=SIGNED_ANSWER_BYTES_MAX)]
RawStatement = Annotated[bytes, Meta(max_length=STATEMENT_BYTES_MAX)]
RawTx = Annotated[bytes, Meta(max_length=EVIDENCE_BYTES_MAX)]


class Proof(Message, frozen=True):
    """Base of all kinds of evidence, which `tag` distinguishes."""


class InvalidAnswer(Proof, frozen=True, tag=1):
    """A signed answer, and one statement in it that is false."""

    answer: RawAnswer
    statement: RawStatement


class ConflictingStatements(Proof, frozen=True, tag=2):
    """Two different statements about the same leaf, from one node in one epoch."""

    first_answer: RawAnswer
    first: RawStatement
    second_answer: RawAnswer
    second: RawStatement


class WitnessEquivocation(Proof, frozen=True, tag=3):
    """Two signed transactions of one witness that report differently on the same epoch."""

    first: RawTx
    second: RawTx


AnyProof = InvalidAnswer | ConflictingStatements | WitnessEquivocation


class Evidence(Message, frozen=True):
    version: int
    proof: AnyProof


def encode_evidence(proof: AnyProof) -> bytes:
    return encode(Evidence(EVIDENCE_VERSION, proof))


def decode_evidence(raw: bytes) -> AnyProof:
    """
    Raises:
        FormatError, UnsupportedVersion
    """
    evidence = decode_versioned(raw, Evidence, EVIDENCE_VERSION, "this evidence", max_bytes=EVIDENCE_BYTES_MAX)
    return evidence.proof
