"""The peer table: which nodes are known, how reliable each has been, and which to probe next.

Decides which signed node records are kept (bounded against floods and Sybils), each peer's health, and when to probe.
node/peers/host.py does the dialling. Source: docs/spec/discovery.md, "The peer table"; sampling after Bortnikov et al., Brahms,
Computer Networks 53 (2009).

A peer is *proven* once a request to it has succeeded under its own key. Unproven peers never displace proven ones, and have a
quota per source (the DHT, or the peer that reported them). Over the quota, those with the smallest hash under a secret seed
stay, so arriving often or late does not help. A source that sends a thousand Sybils per honest node spoils only its own quota.
A full table still admits landmarks (landmarks.py), under a quota of their own; each displaces a peer only once it is proven.

Health changes only with this node's own requests and probes, never with reports from others:

    suspect --(HEALTHY_AFTER successes in a row; 1 if it never failed)--> healthy
    healthy --(SUSPECT_AFTER failures in a row)--> suspect --(failing for offline_after_ms)--> offline
    offline --(failing for lost_after_ms)--> lost;    offline, lost --(1 success)--> suspect
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from typing import Final

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID
from dds.protocol.landmarks import COMPLETE_BELOW_NODES, PARTIAL_ABOVE_NODES, estimated_nodes, is_landmark
from dds.wire.discovery import (
    NODE,
    NODE_LIFETIME_MS,
    NODE_LIFETIME_MS_MAX,
    Claim,
    NodeRecord,
    is_current,
    is_signed,
    parse_record,
)
from dds.wire.providers import is_index_node

PEERS_MAX: Final = 4096
UNPROVEN_PER_SOURCE_MAX: Final = 256
UNPROVEN_FROM_DHT_MAX: Final = 1024
REFRESH_MS_MIN: Final = 2_000  # a peer's record may change this often; faster changes are ignored
STALE_AFTER_MS: Final = 8 * 60_000  # a record of 15 minutes is renewed after 5; longer ones in proportion
LIFETIME_PER_PEER_MS: Final = 30_000  # then a node receives a renewal every 10 s
SLOW_ROUND_MS: Final = 3 * 3_600_000  # see `PeerTable._round_ms`
SUSPECT_AFTER: Final = 2
HEALTHY_AFTER: Final = 2
LATENCY_WEIGHT: Final = 0.25  # of the newest sample in the moving average
FROM_DHT: Final = b"dht"
FROM_RING: Final = b"ring"  # landmarks
FROM_CALLER: Final = b"caller"  # nodes that push their own records share one quota, since keys cost nothing


class Health(StrEnum):
    HEALTHY = "healthy"
    SUSPECT = "suspect"
    OFFLINE = "offline"
    LOST = "lost"


class Verdict(StrEnum):
    """The result of offering a record."""

    ADDED = "added"
    REFRESHED = "refreshed"
    STALE = "stale"  # the same or a newer one is known
    FLOODED = "flooded"  # changes too often
    FULL = "full"  # no room for an unproven peer from this source
    EXPIRED = "expired"
    FORGED = "forged"
    MALFORMED = "malformed"


@dataclass(frozen=True)
class PeerPolicy:
    """Timeouts for health and probing; the devnet preset shortens them."""

    offline_after_ms: int = 60_000
    lost_after_ms: int = 6 * 3_600_000
    forget_after_ms: int = 7 * 86_400_000  # a proven peer that fails for this long is dropped
    probe_every_ms: int = 5 * 60_000  # the minimum; see probe_spacing_ms
    probe_spacing_ms: int = 10_000  # the least average time between a node's probes, however many peers it has
    retry_ms_min: int = 2_000
    retry_ms_max: int = 10 * 60_000


@dataclass
class Peer:
    """One known node. `record` is None for a pinned node of which only the address was given."""

    node_id: NodeID
    addresses: tuple[str, ...]
    record: NodeRecord | None = None
    raw: bytes = b""
    health: Health = Health.SUSPECT
    source: bytes = FROM_DHT
    pinned: bool = False
    pinned_addresses: tuple[str, ...] = ()  # tried after those of its record: a DNS name outlives a record
    learned_ms: int = 0
    last_ok_ms: int | None = None
    failing_since_ms: int | None = None
    failures: int = 0  # in a row
    successes: int = 0  # in a row
    latency_s: float | None = None  # moving average
    next_probe_ms: int = 0
    priority: bytes = field(default=b"", repr=False)

    @property
    def proven(self) -> bool:
        return self.last_ok_ms is not None

    @property
    def answers(self) -> bool:
        return self.proven and not self.failures

    @property
    def seq(self) -> int:
        return -1 if self.record is None else self.record.seq

    @property
    def stale_ms(self) -> float:
        """When its record is overdue for renewal."""
        if (record := self.record) is None:
            return inf
        return record.seq + STALE_AFTER_MS * max(1.0, (record.expires_ms - record.seq) / NODE_LIFETIME_MS)


class PeerTable:
    """All known peers of one node. Time comes in as an argument.

    Args:
        network: records of other networks are refused.
        own_id: never kept as a peer.
        seed: 32 secret bytes of this node, for sampling and jitter.
    """

    def __init__(self, network: str, own_id: NodeID, seed: bytes, policy: PeerPolicy = PeerPolicy()) -> None:
        self.network = network
        self.own_id = own_id
        self.policy = policy
        self.address_changes = 0  # counts the records that announced a new node or address
        self._seed = seed
        self._peers: dict[NodeID, Peer] = {}
        self._unproven: dict[bytes, set[NodeID]] = {}
        self._worst: dict[bytes, NodeID] = {}  # per source, the next unproven peer to evict; absent: not computed
        self._probes: list[tuple[int, NodeID]] = []
        self._last_ok_ms = 0  # of any peer
        self._members: list[NodeID] | None = None  # the index nodes that answer, sorted; None: not computed
        self._is_partial = False

    def __len__(self) -> int:
        return len(self._peers)

    def __iter__(self) -> Iterator[Peer]:
        return iter(list(self._peers.values()))

    def get(self, node_id: NodeID) -> Peer | None:
        return self._peers.get(node_id)

    @property
    def is_partial(self) -> bool:
        """Whether the network is too large for every node to know all others. Only peers that answer count."""
        self._ring()
        return self._is_partial

    def _ring(self) -> list[NodeID]:
        if self._members is None:
            answering = [peer for peer in self._peers.values() if peer.answers]
            self._members = sorted(peer.node_id for peer in answering if peer.record and is_index_node(peer.record))
            nodes = max(len(answering), estimated_nodes(self.own_id, self._members))
            self._is_partial = nodes > (COMPLETE_BELOW_NODES if self._is_partial else PARTIAL_ABOVE_NODES)
        return self._members

    def _is_landmark(self, record: NodeRecord | None) -> bool:
        return record is not None and is_index_node(record) and is_landmark(self.own_id, NodeID(record.node_id), self._ring())

    def pin(self, node_id: NodeID, addresses: Iterable[str], now_ms: int) -> None:
        """Add a bootstrap or remembered node, which is never evicted or expired."""
        if node_id == self.own_id:
            return
        peer = self._peers.get(node_id)
        if peer is None:
            peer = self._peers[node_id] = Peer(node_id, (), learned_ms=now_ms)
            self._plan(peer, now_ms)
        self._count(peer, False)
        peer.pinned, peer.pinned_addresses = True, (*addresses, *peer.pinned_addresses)
        peer.addresses = _addresses(peer)

    def is_in_contact(self, node_id: NodeID) -> bool:
        """Whether the node's address is known and it is not failing."""
        peer = self._peers.get(node_id)
        return peer is not None and peer.failures < SUSPECT_AFTER

    def is_up_to_date(self, node_id: NodeID, now_ms: int) -> bool:
        """Whether the table can be trusted for the node's address. A partial one does not hear of most moves."""
        if (peer := self._peers.get(node_id)) is None:
            return False
        return not self.is_partial or (not peer.failures and now_ms - peer.seq < NODE_LIFETIME_MS)

    def offer(self, raw: bytes, source: bytes, now_ms: int) -> Verdict:
        """Consider a signed node record from `source`: FROM_DHT, or the NodeID of the peer that sent it.

        The signature is checked last, and only if the record would be kept, so a flood costs its sender more than this node.
        """
        try:
            claim = parse_record(raw, NODE, self.network)
        except FormatError:
            return Verdict.MALFORMED
        if not is_current(claim.record, NODE, now_ms):
            return Verdict.EXPIRED
        node_id = NodeID(claim.signer)
        known = self._peers.get(node_id)
        if node_id == self.own_id or (known is not None and claim.record.seq <= known.seq):
            return Verdict.STALE
        if known is not None and known.record is not None and claim.record.seq < known.seq + REFRESH_MS_MIN:
            return Verdict.FLOODED
        priority = tagged_hash(b"dds/peer-sample/v1", self._seed, node_id)
        if known is None and len(self._peers) >= PEERS_MAX and self._is_landmark(claim.record):
            source = FROM_RING
        if known is None and not self._has_room(source, priority):
            return Verdict.FULL
        if not is_signed(claim, NODE, self.network):
            return Verdict.FORGED
        if known is not None:
            self.address_changes += known.record is None or known.record.addresses != claim.record.addresses
            known.record, known.raw = claim.record, claim.raw
            known.addresses = _addresses(known)
            if known.failures:  # it has moved or is back
                self._set_probe(known, min(known.next_probe_ms, now_ms + self.policy.retry_ms_min))
            return Verdict.REFRESHED
        self._insert(claim, source, priority, now_ms)
        self.address_changes += 1
        return Verdict.ADDED

    def _insert(self, claim: Claim[NodeRecord], source: bytes, priority: bytes, now_ms: int) -> None:
        self._make_room(source)
        node_id = NodeID(claim.signer)
        addresses = tuple(claim.record.addresses)
        peer = Peer(node_id, addresses, claim.record, claim.raw, source=source, learned_ms=now_ms, priority=priority)
        self._peers[node_id] = peer
        self._count(peer, True)
        self._plan(peer, now_ms)

    def outcome(self, node_id: NodeID, ok: bool, now_ms: int, latency_s: float | None = None) -> Health | None:
        """Record the result of a request or probe. Returns the peer's new health; None for an unknown peer."""
        peer = self._peers.get(node_id)
        if peer is None:
            return None
        if ok != peer.answers:
            self._members = None
        if ok:
            self._after_own_outage(peer, now_ms)
            self._succeeded(peer, now_ms, latency_s)
        else:
            self._failed(peer, now_ms)
        self._plan(peer, now_ms)
        self._trim()
        return peer.health

    def _trim(self) -> None:
        """Make up for a landmark that was proven in a full table: drop the least useful peer that is not one."""
        if len(self._peers) - len(self._unproven.get(FROM_RING, ())) > PEERS_MAX:
            worst = sorted(self._peers.values(), key=lambda peer: (peer.failures, _preference(peer)), reverse=True)
            for peer in worst:
                if not peer.pinned and (peer.failures or not self._is_landmark(peer.record)):
                    self._remove(peer)
                    return

    def _after_own_outage(self, peer: Peer, now_ms: int) -> None:
        """If several peers failed and none answered meanwhile, this node's own link was down: forget those failures."""
        last_ok_ms, self._last_ok_ms = self._last_ok_ms, now_ms
        if now_ms - last_ok_ms < self.policy.offline_after_ms or not peer.failures:
            return
        failed = [each for each in self._peers.values() if each.failures and (each.failing_since_ms or 0) >= last_ok_ms]
        if len(failed) > 1:
            for each in failed:
                each.health, each.failures, each.failing_since_ms = Health.SUSPECT, 0, None
                self._plan(each, now_ms)

    def _succeeded(self, peer: Peer, now_ms: int, latency_s: float | None) -> None:
        never_failed = peer.failing_since_ms is None and peer.health is Health.SUSPECT
        if not peer.proven:
            self._count(peer, False)
        peer.successes += 1
        peer.failures = 0
        peer.last_ok_ms = now_ms
        if latency_s is not None:
            old = peer.latency_s
            peer.latency_s = latency_s if old is None else old + LATENCY_WEIGHT * (latency_s - old)
        match peer.health:
            case Health.OFFLINE | Health.LOST:
                peer.health, peer.successes = Health.SUSPECT, 1
            case Health.SUSPECT if never_failed or peer.successes >= HEALTHY_AFTER:
                peer.health, peer.failing_since_ms = Health.HEALTHY, None
            case _:
                pass

    def _failed(self, peer: Peer, now_ms: int) -> None:
        if peer.failures == 0:
            peer.failing_since_ms = now_ms
        peer.failures += 1
        peer.successes = 0
        failing_ms = now_ms - (now_ms if peer.failing_since_ms is None else peer.failing_since_ms)
        if peer.health is Health.HEALTHY and peer.failures >= SUSPECT_AFTER:
            peer.health = Health.SUSPECT
        if peer.health is Health.SUSPECT and peer.failures >= SUSPECT_AFTER and failing_ms >= self.policy.offline_after_ms:
            peer.health = Health.OFFLINE
        if peer.health is Health.OFFLINE and failing_ms >= self.policy.lost_after_ms:
            peer.health = Health.LOST

    def expire(self, now_ms: int) -> list[NodeID]:
        """Drop and return unproven peers whose record has expired, and proven ones that have failed for too long."""
        gone = [peer for peer in self._peers.values() if not peer.pinned and self._is_over(peer, now_ms)]
        for peer in gone:
            self._remove(peer)
        return [peer.node_id for peer in gone]

    def _is_over(self, peer: Peer, now_ms: int) -> bool:
        if peer.health is Health.LOST and len(self._peers) >= PEERS_MAX:
            return True
        if peer.proven:
            failing_since_ms = peer.failing_since_ms if peer.failures else None
            return failing_since_ms is not None and now_ms - failing_since_ms > self.policy.forget_after_ms
        return peer.record is None or peer.record.expires_ms <= now_ms

    def candidates(self, now_ms: int, *, role: str | None = None) -> list[Peer]:
        """Peers worth dialling: healthy before suspect, proven before unproven, faster before slower.

        Only a proven or pinned peer stays a candidate after its record expires, since the DHT may be at fault.
        """
        usable = [
            peer
            for peer in self._peers.values()
            if peer.health in (Health.HEALTHY, Health.SUSPECT)
            and (peer.proven or peer.pinned or (peer.record is not None and peer.record.expires_ms > now_ms))
            and (role is None or (peer.record is not None and role in peer.record.roles))
        ]
        usable.sort(key=_preference)
        return usable

    def to_share(self, now_ms: int, limit: int, *, draw: bytes = b"") -> list[bytes]:
        """Current signed records for another node: a random sample of proven peers, then unproven ones."""
        current = [peer for peer in self._peers.values() if peer.record is not None and peer.record.expires_ms > now_ms]
        current.sort(key=lambda peer: (not peer.proven, tagged_hash(b"dds/peer-share/v1", self._seed, draw, peer.node_id)))
        return [peer.raw for peer in current[:limit]]

    def due_probes(self, now_ms: int, limit: int) -> list[NodeID]:
        """The peers to probe now. Each is rescheduled when its outcome is reported, or after the longest backoff."""
        due: list[NodeID] = []
        while self._probes and len(due) < limit and self._probes[0][0] <= now_ms:
            at, node_id = heapq.heappop(self._probes)
            peer = self._peers.get(node_id)
            if peer is None or peer.next_probe_ms != at:
                continue
            due.append(node_id)
            self._set_probe(peer, now_ms + self.policy.retry_ms_max)
        return due

    def probe_now(self, now_ms: int, limit: int, only: Callable[[Peer], bool] = lambda peer: True) -> None:
        """Probe the best `limit` peers at once, including offline ones: this node has just joined or moved."""
        for peer in sorted(filter(only, self._peers.values()), key=_preference)[:limit]:
            self._set_probe(peer, now_ms)

    def probe_landmarks(self, now_ms: int) -> None:
        """After a move. On a large network, others learn this node's address only from them."""
        if self.is_partial:
            self.probe_now(now_ms, PEERS_MAX, lambda peer: self._is_landmark(peer.record))

    def stalest(self, now_ms: int) -> NodeID | None:
        """The peer whose record is most overdue for renewal, if any: the DHT is not delivering it."""
        if self.is_partial:  # then only probes and exchanges renew records
            return None
        stale = [peer for peer in self._peers.values() if peer.stale_ms < now_ms and not peer.failures]
        return min(stale, key=lambda peer: (not peer.proven, peer.stale_ms)).node_id if stale else None

    def next_probe_ms(self) -> int | None:
        while self._probes:
            at, node_id = self._probes[0]
            peer = self._peers.get(node_id)
            if peer is not None and peer.next_probe_ms == at:
                return at
            heapq.heappop(self._probes)
        return None

    def counts(self) -> dict[Health, int]:
        counts = dict.fromkeys(Health, 0)
        for peer in self._peers.values():
            counts[peer.health] += 1
        return counts

    def _plan(self, peer: Peer, now_ms: int) -> None:
        """Schedule the next probe: with exponential backoff while the peer fails, and rarely while it is healthy.

        Every real request postpones it, so a busy node sends no probes.
        """
        policy, relaxed = self.policy, self._round_ms()
        if peer.health is Health.LOST:
            pause = max(policy.retry_ms_max, relaxed)
        elif peer.failures:
            pause = min(policy.retry_ms_min << min(peer.failures - 1, 20), policy.retry_ms_max)
        elif peer.health is Health.HEALTHY:
            pause = relaxed
        elif peer.proven:
            pause = policy.retry_ms_min
        else:
            is_slow = relaxed > policy.probe_every_ms  # then the sources share the pace, in equal parts
            spacing_ms = relaxed * len(self._unproven) // len(self._peers) if is_slow else policy.probe_spacing_ms
            pause = spacing_ms * len(self._unproven.get(peer.source, ()))
        drawn = tagged_hash(b"dds/probe-jitter/v1", self._seed, now_ms.to_bytes(8, "big"), peer.node_id)
        self._set_probe(peer, now_ms + pause * 3 // 4 + int.from_bytes(drawn[:8], "big") % (pause // 2 + 1))

    def _round_ms(self) -> int:
        """The time in which every healthy peer is probed once.

        Where the spacing makes a round longer than `probe_every_ms`, a dead peer's record goes stale (`stalest`) before its
        turn. Probes then only confirm that peers are reachable, so the round grows quadratically, up to SLOW_ROUND_MS.
        """
        every_ms, spaced_ms = self.policy.probe_every_ms, self.policy.probe_spacing_ms * len(self._peers)
        return max(every_ms, spaced_ms, min(spaced_ms**2 // every_ms, SLOW_ROUND_MS))

    def _set_probe(self, peer: Peer, at_ms: int) -> None:
        peer.next_probe_ms = at_ms
        heapq.heappush(self._probes, (at_ms, peer.node_id))
        if len(self._probes) > 2 * len(self._peers) + 64:
            self._probes = [(each.next_probe_ms, each.node_id) for each in self._peers.values()]
            heapq.heapify(self._probes)

    def _has_room(self, source: bytes, priority: bytes) -> bool:
        if len(self._unproven.get(source, ())) >= _quota(source):
            return priority < self._first_to_go(source).priority
        return len(self._peers) < PEERS_MAX or source == FROM_RING or any(each != FROM_RING for each in self._unproven)

    def _make_room(self, source: bytes) -> None:
        if len(self._unproven.get(source, ())) >= _quota(source):
            self._remove(self._first_to_go(source))
        elif len(self._peers) >= PEERS_MAX and source != FROM_RING:
            largest = max(self._unproven.keys() - {FROM_RING}, key=lambda each: (len(self._unproven[each]), each))
            self._remove(self._first_to_go(largest))

    def _first_to_go(self, source: bytes) -> Peer:
        if source not in self._worst:
            self._worst[source] = max(self._unproven[source], key=lambda node_id: self._peers[node_id].priority)
        return self._peers[self._worst[source]]

    def _remove(self, peer: Peer) -> None:
        self._count(peer, False)
        del self._peers[peer.node_id]
        if peer.answers:
            self._members = None

    def _count(self, peer: Peer, unproven: bool) -> None:
        self._worst.pop(peer.source, None)
        members = self._unproven.setdefault(peer.source, set())
        if unproven:
            members.add(peer.node_id)
            return
        members.discard(peer.node_id)
        if not members:
            del self._unproven[peer.source]


def long_lifetime_ms(peers: int) -> int:
    """The lifetime of a record that every one of so many peers receives and verifies."""
    return min(max(NODE_LIFETIME_MS, peers * LIFETIME_PER_PEER_MS), NODE_LIFETIME_MS_MAX)


def _addresses(peer: Peer) -> tuple[str, ...]:
    return tuple(dict.fromkeys([*(peer.record.addresses if peer.record else ()), *peer.pinned_addresses]))


def _quota(source: bytes) -> int:
    return UNPROVEN_FROM_DHT_MAX if source == FROM_DHT else UNPROVEN_PER_SOURCE_MAX


def _preference(peer: Peer) -> tuple[bool, bool, float, bytes]:
    latency = float("inf") if peer.latency_s is None else peer.latency_s
    return peer.health is not Health.HEALTHY, not peer.proven, latency, peer.node_id
