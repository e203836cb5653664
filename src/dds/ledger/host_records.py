"""The ledger's entries about its own hosts and its operators' votes, and the arithmetic that rules, hosts and clients share.

Source: docs/spec/hosts.md.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey, verify_tagged
from dds.wire.codec import Message, encode
from dds.wire.discovery import parse_address
from dds.wire.ledger import Endorsement, HostChange, HostSet

CHANGE_TAG: Final = b"dds/host-change/v1"
HOSTS_MIN: Final = {"embedded": 1, "nats": 3, "abci": 4}  # on a replicated ledger, so that any one may fail
PROPOSAL_EPOCHS: Final = 24 * 30  # until a proposal expires
OBJECTION_EPOCHS: Final = 24 * 7  # until one that is not opposed needs only more than half of the votes
OBJECTING_PART: Final = 10  # a tenth of the votes oppose a proposal
FUND: Final = tagged_hash(b"dds/fund/v1")  # an account without a key, which only a vote can spend


class Voters(Message, frozen=True):
    """Each operator's voting weight, ascending by account: the part of its bond that it has earned."""

    bonds: tuple[tuple[bytes, int], ...] = ()
    signers: tuple[tuple[bytes, bytes], ...] = ()  # for each operator that has an heir, (operator, a key that counts)

    def signed_by(self, keys: Collection[bytes]) -> set[bytes]:
        """The accounts for which these keys sign outside the ledger."""
        replaced = {operator for operator, _ in self.signers}
        return set(keys) - replaced | {operator for operator, key in self.signers if key in keys}

    @property
    def total(self) -> int:
        return sum(bond for _, bond in self.bonds)

    def bond_of(self, accounts: Collection[bytes]) -> int:
        voting = set(accounts)
        return sum(bond for account, bond in self.bonds if account in voting)

    def are_majority(self, accounts: Collection[bytes]) -> bool:
        """Whether they hold two thirds of the votes."""
        return 3 * self.bond_of(accounts) >= 2 * self.total > 0

    def have_appointed(self, change: HostChange, network: str) -> bool:
        return self.are_majority(self.signed_by(endorsers(change, network)))

    def approve(self, proposal: Proposal | Payout, epoch: int) -> bool:
        return self.are_majority(proposal.votes) or (self.is_unopposed(proposal) and epoch >= proposal.objections_end)

    def is_unopposed(self, proposal: Proposal | Payout) -> bool:
        """Whether it passes at `objections_end` if no vote changes."""
        has_most = 2 * self.bond_of(proposal.votes) > self.total
        return bool(proposal.objections_end) and has_most and OBJECTING_PART * self.bond_of(proposal.against) < self.total


class Hosting(Message, frozen=True):
    """Small, so that every node can poll it."""

    revision: int = 0  # counts the changes of `Voters`
    nodes: int = 0  # that are not gone
    present: HostSet | None = None  # None: still the founders
    digest: bytes = b""  # of the last change
    expelled: tuple[bytes, ...] = ()  # validators that have signed twice


class Proposal(Message, frozen=True):
    hosts: HostSet
    before: HostSet
    expires_epoch: int
    votes: tuple[bytes, ...] = ()  # operators
    ready: tuple[bytes, ...] = ()  # hosts of either generation
    is_decided: bool = False  # final: only the outgoing hosts' signatures are missing
    endorsements: tuple[Endorsement, ...] = ()
    against: tuple[bytes, ...] = ()  # operators
    objections_end: int = 0  # an epoch; 0: it always needs two thirds

    @property
    def identifier(self) -> bytes:
        return digest_of(HostChange(self.hosts))

    @property
    def newcomers(self) -> frozenset[bytes]:
        """The hosts that do not run the proposed engine yet."""
        return self.hosts.keys if starts_engine(self.before, self.hosts) else self.hosts.keys - self.before.keys


class Ballot(Message, frozen=True):
    proposals: tuple[Proposal, ...] = ()

    def open_in(self, epoch: int) -> list[Proposal]:
        return [each for each in self.proposals if each.is_decided or epoch < each.expires_epoch]


class Payout(Message, frozen=True):
    """A proposed payment from the fund."""

    to: bytes
    amount: int
    purpose: str
    expires_epoch: int
    objections_end: int
    votes: tuple[bytes, ...] = ()  # operators
    against: tuple[bytes, ...] = ()

    @property
    def identifier(self) -> bytes:
        return tagged_hash(b"dds/payout/v1", self.to, self.amount.to_bytes(16, "big"), self.purpose.encode())


class Payouts(Message, frozen=True):
    proposals: tuple[Payout, ...] = ()


def is_by_survivors(change: HostChange, network: str) -> bool:
    """Whether the appointed host has signed too, to start without two thirds. Nobody follows that unasked."""
    return change.is_appointment and change.hosts.keys <= endorsers(change, network)


def digest_of(change: HostChange) -> bytes:
    """Identifies a change, whoever has signed it."""
    return tagged_hash(CHANGE_TAG, change.first_height.to_bytes(8, "big"), encode(change.hosts))


def endorse(key: SigningKey, network: str, change: HostChange) -> Endorsement:
    return Endorsement(key.public, key.sign_tagged(CHANGE_TAG, network, digest_of(change)))


def endorsers(change: HostChange, network: str) -> frozenset[bytes]:
    """The keys whose signatures are valid."""
    digest = digest_of(change)
    return frozenset(
        each.key for each in change.endorsements if verify_tagged(each.key, each.signature, CHANGE_TAG, network, digest)
    )


def quorum_of(engine: str, hosts: int) -> int:
    """How many of its hosts an engine needs to make a block."""
    return 2 * hosts // 3 + 1 if engine == "abci" else hosts // 2 + 1


def founders_quorum(configured: int) -> int:
    """How many of the hosts in a configuration must sign a head on CometBFT: enough to include an honest one.

    A configuration does not say which of its hosts are validators, nor whether it lists all, so two thirds could be too many.
    """
    return 1 if configured < HOSTS_MIN["abci"] else max(quorum_of("abci", HOSTS_MIN["abci"]), configured // 3 + 1)


def is_quorum(hosts: HostSet, keys: Collection[bytes]) -> bool:
    return len(hosts.keys.intersection(keys)) >= quorum_of(hosts.engine, len(hosts.hosts))


def starts_engine(before: HostSet, after: HostSet) -> bool:
    """Whether `after` start an engine of their own from the state that `before` leave."""
    is_moved = before.engine == "embedded" and before.keys != after.keys
    return is_moved or (before.engine, before.appointed_ms) != (after.engine, after.appointed_ms)


def problem_of(hosts: HostSet) -> str:
    """Why these cannot host a ledger together; empty if they can."""
    keys, least = [host.key for host in hosts.hosts], HOSTS_MIN[hosts.engine]
    if keys != sorted(set(keys)):
        return "hosts must be strictly ascending by key"
    try:
        places = [(*parse_address(host.address), host.replication_port) for host in hosts.hosts]
    except FormatError as error:
        return error.message
    if not hosts.generation:  # the founders are as they are
        return ""
    if hosts.engine == "embedded":
        return "" if len(keys) == 1 else f"a ledger on the embedded engine has one host, not {len(keys)}"
    if len(keys) < least:
        return f"a ledger on {hosts.engine} needs at least {least} hosts, not {len(keys)}"
    is_shared = len({(name, port) for name, *ports in places for port in ports}) < 2 * len(keys)
    return "two hosts at one address share a port" if is_shared else ""


def problem_after(before: HostChange, hosts: HostSet, *, is_appointment: bool) -> str:
    """Why `hosts` cannot be the next generation; empty if they can."""
    old = before.hosts
    if (hosts.genesis, hosts.generation, hosts.previous) != (old.genesis, old.generation + 1, digest_of(before)):
        return f"it does not follow generation {old.generation} of this ledger's hosts"
    if is_appointment:
        if hosts.engine != "embedded" or hosts.appointed_ms <= old.appointed_ms:
            return "an appointment names one host, and is later than the last one"
    elif hosts.appointed_ms != old.appointed_ms:
        return "only an appointment has a new time"
    elif old.engine not in ("embedded", hosts.engine):
        return f"a ledger on {old.engine} cannot change its engine by a vote"
    return problem_of(hosts)
