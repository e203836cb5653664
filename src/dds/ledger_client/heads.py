"""Which signed heads a ledger client accepts. No I/O.

A head is accepted if a present host signed it, or on CometBFT a quorum of them, it has the pinned genesis, and it is no older
than what the client has used. Two hosts that sign different roots for one height have forked: a majority of the configured
hosts outvotes the others, and without a majority nothing is accepted. After a rollback, which survey.py confirms, the client
starts over.

Source: docs/spec/ledger.md, "Several hosts".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.ledger.host_records import founders_quorum
from dds.primitives.errors import FormatError, IntegrityError, PeerProtocolError, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.wire.ledger_api import Head, StaleHost, cosigners, open_head

FORK_HINT: Final = "a ledger host is damaged or dishonest: see 'dds ledger status', and tell the hosts' operators"
STALLED_HINT: Final = "see which hosts are missing: dds ledger hosts"
OTHER_HINT: Final = "if the ledger was replaced on purpose, set ledger_genesis in the configuration and start again"


class LedgerFork(IntegrityError):
    code = "ledger-fork"


class OtherLedger(PeerProtocolError):
    """A host has signed a head with another genesis."""


@dataclass(frozen=True, slots=True)
class Dispute:
    """The roots that hosts have signed for one height."""

    height: int
    roots: dict[NodeID, bytes]

    def error(self) -> LedgerFork:
        signed = ", ".join(f"host {id_text(host)[:8]} signed root {root.hex()[:16]}" for host, root in self.roots.items())
        roots = {id_text(host): root for host, root in self.roots.items()}
        message = f"the ledger has FORKED: at block {self.height:,}, {signed}"
        return LedgerFork(message, hint=FORK_HINT, height=self.height, roots=roots)


def broken(host: NodeID, problem: str) -> PeerProtocolError:
    return PeerProtocolError(f"the ledger host sent {problem}", peer=id_text(host))


class TrustedHeads:
    def __init__(self, hosts: Sequence[NodeID], network: str, genesis: bytes | None) -> None:
        """`genesis` is the required hash; None pins that of the first accepted head."""
        self.hosts, self.genesis, self._network = tuple(hosts), genesis, network
        self.latest: dict[NodeID, Head] = {}  # the newest accepted head of each host
        self.dispute: Dispute | None = None  # not settled yet
        self.outvoted: dict[NodeID, Dispute] = {}
        self._reached = dict.fromkeys(hosts, 0)  # each host's height, from heads and transaction outcomes
        self.went_back = False  # a head was refused as too old: its host lags, or was restored
        self._verified: tuple[bytes, Head, bytes] | None = None  # most answers repeat the last head
        self._signers: set[bytes] = set()  # all of that head's
        self.quorum = 1  # of the hosts must sign a current head
        self.former: frozenset[bytes] = frozenset()  # hosts whose past heads still count
        self.on_quorum: Callable[[], None] = lambda: None  # called when the hosts are first seen to sign together

    def change_hosts(self, hosts: Sequence[NodeID], quorum: int) -> None:
        """What the remaining hosts have shown stays, and so does the floor."""
        self.hosts, self.quorum = tuple(hosts), quorum
        self._reached = dict.fromkeys(hosts, 0) | self._reached
        self.outvoted = {host: dispute for host, dispute in self.outvoted.items() if host in hosts}

    def start_over(self) -> None:
        """Forget all heads: the ledger has lost some of them."""
        self.latest, self.dispute, self.outvoted, self.went_back = {}, None, {}, False
        self._reached = dict.fromkeys(self.hosts, 0)

    @property
    def trusted(self) -> list[NodeID]:
        return [host for host in self.hosts if host not in self.outvoted]

    @property
    def floor(self) -> int:
        """The minimum height of any answer requested from now on."""
        return max(self._reached.values())

    @property
    def newest(self) -> Head | None:
        return max(self.latest.values(), key=lambda head: head.height, default=None)

    def may_lag(self, host: NodeID) -> bool:
        return self._reached[host] < self.floor

    def note_height(self, host: NodeID, height: int) -> None:
        if host not in self.outvoted:
            self._reached[host] = max(self._reached[host], height)

    def open(self, host: NodeID, raw: bytes, *, any_signer: bool = False) -> Head:
        """Verify a head of any height from `host`, signed by it or, with `any_signer`, by any trusted host.

        Raises:
            PeerProtocolError: it is malformed, signed by another key, or of another ledger.
        """
        if self._verified is None or self._verified[0] != raw:
            try:
                self._verified = raw, *open_head(raw, self._network)
            except FormatError as error:
                raise broken(host, f"an invalid head: {error.message}") from None
            self._signers = {self._verified[2], *cosigners(raw, self._network)}
        _, head, signer = self._verified
        if signer not in ((*self.trusted, *self.former) if any_signer else (host,)):
            raise broken(host, "a head signed by a different key")
        if self.genesis not in (None, head.genesis_hash):
            message = "the ledger host sent another ledger's head: its genesis differs"
            raise OtherLedger(message, peer=id_text(host), hint=OTHER_HINT)
        if self.quorum < founders_quorum(len(self.hosts)) <= len(self._signers.intersection(self.hosts)):
            self.quorum = founders_quorum(len(self.hosts))
            self.on_quorum()
        return head

    def accept(self, host: NodeID, raw: bytes, floor: int) -> Head:
        """Accept the current head of `host`. `floor` is the value from when it was requested.

        Raises:
            PeerProtocolError: as `open`, or the host contradicts itself.
            PeerRefused: it lags behind another host. LedgerFork: it contradicts another host.
        """
        head, own = self.open(host, raw), self.latest.get(host)
        if (signed := len(self._signers.intersection(self.hosts))) < self.quorum:
            message = f"only {signed} of the ledger's {len(self.hosts)} hosts signed block {head.height:,}; {self.quorum} must"
            raise PeerRefused(message, peer=id_text(host), status=503, remote_code=StaleHost.code, hint=STALLED_HINT)
        self.genesis = head.genesis_hash
        if host in self.outvoted:  # since the request was sent
            raise self.outvoted[host].error()
        floor = min(floor, self.floor)  # lower if the client has started over since
        is_other = own is not None and own.height == head.height and own.root != head.root
        self.went_back |= head.height < floor or is_other
        if head.height < floor and len(self.hosts) > 1:
            message = f"the ledger host lags: it is at block {head.height:,}, but block {floor:,} was seen earlier"
            raise PeerRefused(message, peer=id_text(host), status=503, remote_code=StaleHost.code)
        if head.height < floor or is_other:
            raise broken(host, f"a head that went backwards: height {head.height} after {floor}")
        for other, theirs in self.latest.items():
            if theirs.height == head.height and theirs.root != head.root:
                self.dispute = Dispute(head.height, {other: theirs.root, host: head.root})
                raise self.dispute.error()
        if own is None or head.height > own.height:
            self.latest[host] = head
        self.note_height(host, head.height)
        self.went_back = False
        return head

    def settle(self, dispute: Dispute) -> None:
        """End a dispute, and forget what outvoted hosts have said.

        Raises:
            LedgerFork: the roots differ, and none has a majority of the configured hosts.
        """
        votes = Counter(dispute.roots.values())
        majority = next((root for root, count in votes.items() if 2 * count > len(self.hosts)), None)
        if len(votes) > 1 and majority is None:
            raise dispute.error()
        self.dispute = None
        for host, root in dispute.roots.items():
            if majority is not None and root != majority:
                self.outvoted[host], self._reached[host] = dispute, 0
                self.latest.pop(host, None)
            else:
                self.outvoted.pop(host, None)
