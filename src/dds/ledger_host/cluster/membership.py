"""The ticket that describes the founders of a replicated ledger to each of them. No I/O.

A ticket is public: the only secret in it is encrypted to each member's key. A ticket names founders, which it never removes
or reorders, because old blocks are valid by their keys; a vote changes them (ledger_host/succession). Source:
docs/manual/engines.md, "Replicated ledgers".
"""

from __future__ import annotations

import base64
from typing import Final, Literal

from dds.primitives.errors import FormatError, InputError
from dds.primitives.hashing import tagged_hash
from dds.storage.homes.home import LedgerHosts
from dds.wire.codec import Message, decode_versioned, encode

PREFIX: Final = "dds-ledger:"
VERSION: Final = 1
CHECKSUM_BYTES: Final = 8


class Ticket(Message, frozen=True):
    version: int
    engine: Literal["nats", "abci"]
    genesis: bytes
    members: LedgerHosts
    validators: int
    keep: str
    secrets: tuple[bytes, ...]  # on NATS: the cluster key, encrypted to each member


def ticket_text(ticket: Ticket) -> str:
    body = encode(ticket)
    return PREFIX + base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def parse_ticket(text: str) -> Ticket:
    """
    Raises:
        InputError: the ticket is malformed, damaged, or from a newer release.
    """
    word = "".join(text.split())
    if not word.startswith(PREFIX):
        raise InputError(f"not a ledger ticket: tickets begin with {PREFIX}", hint="get one on any host: dds ledger invite")
    try:
        raw = base64.urlsafe_b64decode(word.removeprefix(PREFIX) + "==")
    except ValueError:
        raw = b""
    body = raw[:-CHECKSUM_BYTES]
    if raw != body + _checksum(body):
        raise InputError("the ticket is damaged or incomplete", hint="copy the whole ticket again")
    try:
        return decode_versioned(body, Ticket, VERSION, "it")
    except FormatError as error:
        raise InputError(f"the ticket cannot be used: {error.message}", hint=error.hint) from None


def _checksum(body: bytes) -> bytes:
    return tagged_hash(b"dds/ledger-ticket/v1", body)[:CHECKSUM_BYTES]
