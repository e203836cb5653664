"""The operators' votes on the ledger's hosts and on its fund, and the records of changes of hosts.

Source: docs/spec/hosts.md.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta

from dds.wire.bodies.base import ID, Amount, Body, Signature
from dds.wire.codec import Message

HOSTS_MAX: Final = 16
ENDORSEMENTS_MAX: Final = 2048  # operators that sign one appointment; a transaction has room for no more
PURPOSE_CHARS_MAX: Final = 200

EngineName = Literal["embedded", "nats", "abci"]
Digest = Annotated[bytes, Meta(max_length=32)]  # 32 bytes, or empty for none
Ordinal = Annotated[int, Meta(ge=0, le=1 << 60)]


class HostEntry(Message, frozen=True):
    key: ID
    address: Annotated[str, Meta(max_length=300)]  # host:port
    replication_port: Annotated[int, Meta(ge=1, le=65_535)]  # of its NATS server or CometBFT node


class HostSet(Message, frozen=True):
    """The hosts of one generation, ascending by key. Generation 0 are the founders, whom only configuration files name."""

    genesis: ID
    generation: Ordinal
    appointed_ms: Ordinal  # when the last appointment was proposed; 0: there was none
    previous: Digest  # of the change before
    engine: EngineName
    hosts: Annotated[tuple[HostEntry, ...], Meta(min_length=1, max_length=HOSTS_MAX)]

    @property
    def keys(self) -> frozenset[bytes]:
        return frozenset(host.key for host in self.hosts)


class Endorsement(Message, frozen=True):
    key: ID
    signature: Signature  # over a change's digest


class HostChange(Message, frozen=True):
    """A generation of hosts, with the proof that it follows the one before.

    After a vote, a quorum of the outgoing hosts has signed it. In an appointment, operators have, and `base` proves their bond.
    """

    hosts: HostSet
    first_height: Ordinal = 0  # the first block of a newly started engine; 0: the running one continues
    endorsements: Annotated[tuple[Endorsement, ...], Meta(max_length=ENDORSEMENTS_MAX)] = ()
    base: bytes = b""  # an EntriesReply: the voters in the state that the appointed host continues from

    @property
    def is_appointment(self) -> bool:
        return bool(self.base)


class ProposeHosts(Body, frozen=True, tag=120):
    """An operator or its node proposes the next hosts, and votes for them. The first change names the `founders` too."""

    hosts: HostSet
    founders: HostSet | None = None


class VoteHosts(Body, frozen=True, tag=121):
    """Move the operator's one vote to this proposal, or withdraw it."""

    proposal: Digest


class HostReady(Body, frozen=True, tag=122):
    """A present host, or one of an approved proposal, is running and can take part in the change."""

    proposal: ID


class HandOverHosts(Body, frozen=True, tag=123):
    """A present host signs a decided change."""

    proposal: ID
    first_height: Ordinal
    signature: Signature


class AppointHost(Body, frozen=True, tag=124):
    """The first transaction of an appointed host. Only an engine adds it to a block."""

    change: HostChange
    founders: HostSet | None = None


class ExpelHost(Body, frozen=True, tag=125):
    """CometBFT has committed evidence against this validator. Only an engine adds it to a block."""

    key: ID


class OpposeHosts(Body, frozen=True, tag=126):
    """Vote against this proposal, so that it cannot pass by abstention."""

    proposal: ID


class ProposePayout(Body, frozen=True, tag=127):
    """An operator or its node proposes a payment from the network's fund, and votes for it."""

    to: ID
    amount: Amount
    purpose: Annotated[str, Meta(max_length=PURPOSE_CHARS_MAX)] = ""


class VotePayout(Body, frozen=True, tag=119):
    proposal: ID
    agrees: bool


ENGINE_BODIES: Final = (AppointHost, ExpelHost)
