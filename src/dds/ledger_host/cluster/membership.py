"""The members of a replicated ledger, and the ticket that describes them to a new host. No I/O.

A ticket is public: the only secret in it is encrypted to each member's key. Members are never removed or reordered, because
old blocks are valid by their keys. Source: docs/manual/engines.md, "Replicated ledgers".
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from dds.primitives.errors import FormatError, InputError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, id_text
from dds.protocol.addresses import is_wildcard
from dds.storage.disk.config_file import checked
from dds.storage.homes.addresses import LEDGER_HOSTS_MAX, parse_node_address
from dds.storage.homes.home import Host, LedgerHosts
from dds.wire.codec import Message, decode_versioned, encode
from dds.wire.discovery import format_address

PREFIX: Final = "dds-ledger:"
VERSION: Final = 1
CHECKSUM_BYTES: Final = 8
MEMBERS_MIN: Final = {"nats": 3, "abci": 4}  # so that any one may fail
PORT_MAX: Final = 65_534  # replication uses the next one


@dataclass(frozen=True, slots=True)
class Member:
    node_id: NodeID
    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Member:
        node_id, host, port = parse_node_address(text)
        if is_wildcard(checked(host, Host)) or port > PORT_MAX:
            raise InputError(f"a ledger host cannot be reached at {host} on ports {port} and {port + 1}")
        return cls(node_id, host, port)

    def __str__(self) -> str:
        return f"{id_text(self.node_id)}@{format_address(self.host, self.port)}"

    @property
    def replication_address(self) -> str:
        return format_address(self.host, self.port + 1)

    @property
    def is_loopback(self) -> bool:
        return self.host.startswith("127.") or self.host in ("::1", "localhost")


class Ticket(Message, frozen=True):
    version: int
    engine: Literal["nats", "abci"]
    genesis: bytes
    members: LedgerHosts
    validators: int
    keep: str
    secrets: tuple[bytes, ...]  # on NATS: the cluster key, encrypted to each member


def checked_members(engine: str, addresses: Sequence[str]) -> tuple[Member, ...]:
    """A later address of the same NodeID replaces the earlier one.

    Raises:
        InputError: too few or too many, or they could not reach each other.
    """
    members = tuple({member.node_id: member for member in map(Member.parse, addresses)}.values())
    if engine not in MEMBERS_MIN:
        raise InputError(f"a ledger on engine {engine} has one host", hint="for several, choose --engine nats or --engine abci")
    if not MEMBERS_MIN[engine] <= len(members) <= LEDGER_HOSTS_MAX:
        raise InputError(
            f"a ledger on {engine} needs {MEMBERS_MIN[engine]} to {LEDGER_HOSTS_MAX} hosts, not {len(members)}",
            hint="run 'dds ledger prepare' on each other host, and pass what it prints with --peer",
        )
    if len({member.is_loopback for member in members}) > 1:
        raise InputError("other machines cannot reach a host on loopback", hint="give every host its address with --advertise")
    if len({(member.host, member.port + step) for member in members for step in (0, 1)}) < 2 * len(members):
        raise InputError("two hosts at one address share a port", hint="each host uses its port and the next one")
    return members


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
