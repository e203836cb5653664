"""Messages about a ledger's hosts, and about the copies of the ledger that nodes keep.

    GET  /v1/ledger/hosts          HostsOffer, from any host or paid node
    POST /v1/ledger/hosts          HostsOffer -> HostsOffer: tell a node of a change
    GET  /v1/ledger/host           HostInfo: what this host is doing
    GET  /v1/ledger/nomination     Nomination, from a host that waits to be appointed
    POST /v1/ledger/nomination     Endorsement -> Nomination
    GET  /v1/ledger/log/{after}    LogReply, from a host or a node with a copy
    GET  /v1/ledger/copy           CopyReply, from a node
    GET  /v1/ledger/roots/{height} RootReply, from a node
    POST /v1/ledger/objection      Objection -> ObjectionReply: a node tells a host that it refuses its blocks

Source: docs/spec/hosts.md.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message
from dds.wire.ledger import HOSTS_MAX, ID, HostChange, HostSet
from dds.wire.ledger_api import BLOCK_REPLY_BYTES_MAX, Number, Text

HOSTS_PATH: Final = "/v1/ledger/hosts"
HOST_PATH: Final = "/v1/ledger/host"
NOMINATION_PATH: Final = "/v1/ledger/nomination"
LOG_PATH: Final = "/v1/ledger/log"
COPY_PATH: Final = "/v1/ledger/copy"
ROOTS_PATH: Final = "/v1/ledger/roots"
OBJECTION_PATH: Final = "/v1/ledger/objection"

CHANGES_MAX: Final = 1024  # in a ledger's life: one a week for twenty years
OFFER_BYTES_MAX: Final = 4 * MIB
INFO_BYTES_MAX: Final = 16 * KIB
LOG_BLOCKS_MAX: Final = 2000  # in one reply
LOG_BYTES_AIM: Final = 2 * MIB  # a reply ends with the block that takes it past this size
LOG_BYTES_MAX: Final = BLOCK_REPLY_BYTES_MAX
HOSTS_CHANGED: Final = "hosts-changed"  # the code with which a machine that is no host refuses ledger requests

Changes = Annotated[tuple[HostChange, ...], Meta(max_length=CHANGES_MAX)]  # from generation 0; empty before the first change


class HostsOffer(Message, frozen=True):
    """What the sender knows. Nothing in it is taken on the sender's word."""

    changes: Changes = ()
    voters: bytes = b""  # an EntriesReply: the newest proof of the voters that it has


class HostInfo(Message, frozen=True):
    hosts: HostSet | None = None  # the present ones as it sees them; None if it cannot change them, or is no host
    problem: Text = ""  # why it cannot become a host, or agree to a change
    replicas: Annotated[tuple[ID, ...], Meta(max_length=HOSTS_MAX)] = ()  # NATS: the hosts that have the whole log
    may_fail: int | None = None  # NATS: how many more servers may
    validators: Annotated[tuple[ID, ...], Meta(max_length=HOSTS_MAX)] = ()  # CometBFT: the hosts that vote on the next block


class Nomination(Message, frozen=True):
    """An appointment, as the last of `changes`, with the signatures collected so far."""

    changes: Changes


class LoggedBlock(Message, frozen=True):
    time_ms: Number
    txs: tuple[bytes, ...]


class LogReply(Message, frozen=True):
    """The blocks that follow block `after`."""

    after: Number
    parent: bytes  # the root of that block; empty if it is not kept
    blocks: Annotated[tuple[LoggedBlock, ...], Meta(max_length=LOG_BLOCKS_MAX)]
    root: bytes  # after the last of them
    head: bytes  # signed; empty if more blocks follow


class CopyReply(Message, frozen=True):
    base: Number  # the height of its checkpoint; 0: the genesis
    head: bytes  # signed: where its blocks lead


class RootReply(Message, frozen=True):
    root: bytes  # that the node's replay gave; empty if it has not replayed that block lately
    is_refusing: bool  # the host's blocks do not continue its copy


class Objection(Message, frozen=True):
    record: bytes  # the node's signed record, so that the host can fetch its copy
    root: ID  # of that copy's head; the objection ends when the copy moves on


class ObjectionReply(Message, frozen=True):
    restored_ms: Number  # when the host's operator last ran `dds ledger restore`; 0: never
