"""The provider index: which nodes keep a bucket, which lists a holder must send them, and which a reader asks. No I/O.

NodeIDs and buckets lie on one ring. A bucket belongs to the REPLICAS index nodes at or before it, so each node keeps one arc
that begins at its own bucket (consistent hashing, as in Stoica et al., Chord, SIGCOMM 2001). A node that knows nearly all
peers sends its lists directly. Other nodes (landmarks.py), readers and publishers know a sample and follow referrals.
Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, zip_longest
from typing import Final, TypeVar

from dds.primitives.ids import ID_BYTES, NodeID
from dds.protocol.peers import Peer
from dds.wire.providers import BUCKET_BYTES, BUCKETS, NEAREST_PER_REPLY_MAX, bucket_of, is_index_node

T = TypeVar("T")

REPLICAS: Final = 5
PROMPT_REPLICAS: Final = 2  # of those get the hint of a single put; its holders soon list it at the others
PROMPT_HOLDERS_MIN: Final = 16  # that list a new manifest at once, and so share its first reads
ABSENT_AFTER_MS: Final = 10 * 60_000  # a restart moves no lists; a longer outage hands the node's arc to its neighbours
REFRESH_EVERY_MS: Final = 24 * 3_600_000  # a seventh of a list's life
RETRY_MS_MIN: Final = 10_000
RETRY_MS_MAX: Final = 30 * 60_000
ASKED_AT_ONCE: Final = 3
ASKED_MAX: Final = 32  # per lookup, besides the REPLICAS nearest nodes that the reader already knew


def is_member(peer: Peer, now_ms: int) -> bool:
    """Whether the peer has a place on this node's ring."""
    if peer.record is None or not is_index_node(peer.record):
        return False
    if not peer.proven:
        return not peer.failures and peer.record.expires_ms > now_ms
    return not peer.failures or now_ms - (peer.failing_since_ms or 0) < ABSENT_AFTER_MS


def lists_manifest_at_once(index: int, m: int) -> bool:
    """Whether the holder of this index lists a put's manifest and paid share at once, and not with its next daily refresh.

    All holders would dial the same REPLICAS nodes. One of m + 1 survives any loss that the content survives.
    """
    return index < max(m + 1, PROMPT_HOLDERS_MIN)


def prompt_lists(index: int, m: int, *, has_hints: bool) -> tuple[bool, bool]:
    """Whether a holder that a put's manifest names lists its share, and the manifest, before its next daily refresh.

    `has_hints`: the publisher's hints lead readers to the manifest, and the manifest to all holders.
    """
    if has_hints:
        return False, index <= m
    is_prompt = lists_manifest_at_once(index, m)
    return is_prompt, is_prompt


def by_turns(groups: Iterable[Iterable[T]]) -> list[T]:
    """Interleave the groups, without repetitions."""
    return [each for each in dict.fromkeys(chain.from_iterable(zip_longest(*groups))) if each is not None]


def _end_of(bucket: int) -> bytes:
    """The greatest NodeID in the bucket."""
    return bucket.to_bytes(BUCKET_BYTES, "big").ljust(ID_BYTES, b"\xff")


class Ring:
    """The index nodes that one node knows."""

    def __init__(self, members: Iterable[NodeID] = ()) -> None:
        self.members = sorted(members)

    def update(self, node: NodeID, *, is_member: bool) -> None:
        self.members[bisect_left(self.members, node) : bisect_right(self.members, node)] = [node] if is_member else []

    def nearest(self, bucket: int, count: int = REPLICAS) -> list[NodeID]:
        """The nodes nearest to a bucket. The first REPLICAS keep it; the next ones are their fallbacks."""
        after = bisect_right(self.members, _end_of(bucket))
        return [self.members[after - 1 - step] for step in range(min(count, len(self.members)))]

    def arcs(self) -> dict[NodeID, int]:
        """How many buckets each member keeps, counted from its own."""
        if len(self.members) <= REPLICAS:
            return dict.fromkeys(self.members, BUCKETS)
        starts = [bucket_of(node) for node in self.members]
        ends = starts[REPLICAS:] + [start + BUCKETS for start in starts[:REPLICAS]]
        return {node: end - start for node, start, end in zip(self.members, starts, ends, strict=True)}


@dataclass(frozen=True, slots=True)
class Delivery:
    """The buckets whose lists must be sent to one index node. Bit i of `owed` stands for the i-th bucket of its arc."""

    node: NodeID
    owed: int
    is_news: bool

    def runs(self) -> Iterator[range]:
        """The buckets, as ranges of consecutive ones, in the order of the arc."""
        left, start = self.owed, bucket_of(self.node)
        while left:
            skipped = (left & -left).bit_length() - 1
            left, start = left >> skipped, (start + skipped) % BUCKETS
            count = min((~left & (left + 1)).bit_length() - 1, BUCKETS - start)
            yield range(start, start + count)
            left, start = left >> count, start + count


class Outbox:
    """The lists that one holder still has to send to each index node. Its size does not depend on how much the holder stores.

    Changed buckets (news) alternate with all others, so neither starves. Each node has at most one delivery in flight, so an
    older list never overtakes a newer one.
    """

    def __init__(self) -> None:
        self._ring = Ring()
        self._arcs: dict[NodeID, int] = {}
        self._owed: dict[bool, dict[NodeID, int]] = {True: {}, False: {}}  # by `is_news`; the longest waiting node first
        self._in_flight: set[NodeID] = set()
        self._retries: dict[NodeID, tuple[int, int]] = {}  # the pause and its end, in ms
        self._news_first = True
        self._refreshed_ms: int | None = None

    def __bool__(self) -> bool:
        return any(self._owed.values()) or bool(self._in_flight)

    def follow(self, ring: Ring, now_ms: int) -> None:
        """Queue for each node the buckets that it has gained, and all of its buckets every REFRESH_EVERY_MS."""
        is_due = self._refreshed_ms is None or not 0 <= now_ms - self._refreshed_ms < REFRESH_EVERY_MS
        if is_due:
            self._refreshed_ms = now_ms
        elif ring is self._ring:
            return
        before, self._ring, self._arcs = self._arcs, ring, ring.arcs()
        for node in before.keys() - self._arcs.keys():
            self._retries.pop(node, None)
        for node in before | self._arcs:
            was, now = 0 if is_due else before.get(node, 0), self._arcs.get(node, 0)
            if is_due or was != now:
                self._owe(node, 0, True)
                self._owe(node, -1 << was, False)

    def changed(self, bucket: int, turn: int | None = None) -> None:
        """Queue the bucket for all its keepers, or only for the one at this `turn`. Turns begin with the farthest keeper,
        because the nearest have the publisher's hint.
        """
        keepers = self._ring.nearest(bucket)
        for node in keepers if turn is None or not keepers else [keepers[-1 - turn % len(keepers)]]:
            self._owe(node, 1 << (bucket - bucket_of(node)) % BUCKETS, True)

    def _owe(self, node: NodeID, more: int, is_news: bool) -> None:
        """Queue more buckets for the node, and drop those outside its arc."""
        lane = self._owed[is_news]
        if owed := (lane.get(node, 0) | more) & ((1 << self._arcs.get(node, 0)) - 1):
            lane[node] = owed
        else:
            lane.pop(node, None)

    def take(self, now_ms: int) -> Delivery | None:
        """The next delivery that is due, if any. The caller then reads the lists, and reports `sent` or `failed`."""
        for is_news in (self._news_first, not self._news_first):
            for node in self._owed[is_news]:
                pause_ms, until_ms = self._retries.get(node, (0, 0))
                if node not in self._in_flight and not 0 < until_ms - now_ms <= pause_ms:
                    self._in_flight.add(node)
                    self._news_first = not is_news
                    return Delivery(node, self._owed[is_news].pop(node), is_news)
        return None

    def sent(self, delivery: Delivery, last_bucket: int) -> None:
        """Record that the node has the lists up to this bucket; the rest stays queued."""
        done = (last_bucket - bucket_of(delivery.node)) % BUCKETS + 1
        self._in_flight.discard(delivery.node)
        self._retries.pop(delivery.node, None)
        self._owe(delivery.node, delivery.owed >> done << done, delivery.is_news)

    def failed(self, delivery: Delivery, now_ms: int) -> None:
        self._in_flight.discard(delivery.node)
        if delivery.node in self._arcs:
            pause_ms = min(max(2 * self._retries.get(delivery.node, (0, 0))[0], RETRY_MS_MIN), RETRY_MS_MAX)
            self._retries[delivery.node] = pause_ms, now_ms + pause_ms
            self._owe(delivery.node, delivery.owed, delivery.is_news)


class Lookup:
    """One search for the index nodes of a bucket, by a reader or a publisher.

    A narrow one ends when the `width` nearest nodes have answered; among the bucket's keepers it takes `avoided` ones last.
    A wide one asks the REPLICAS nearest nodes that answer, or twice as many while none has a holder's list, since the nearest
    may have just joined. It asks the nearest nodes that were known at first whatever the referrals say.
    """

    def __init__(self, bucket: int, known: Iterable[NodeID], width: int | None = None, avoided: Container[NodeID] = ()) -> None:
        self.asked: set[NodeID] = set()
        self._bucket, self._width, self._avoided = bucket, width, avoided
        self._candidates = Ring(known).nearest(bucket, ASKED_MAX)
        self._own = self._candidates[:REPLICAS]
        self._waiting: set[NodeID] = set()
        self._answered: set[NodeID] = set()
        self._passed_over: set[NodeID] = set()  # failed or slow
        self._has_found = False

    def widen(self, width: int | None = None) -> None:
        self._width = width

    def _wanted(self) -> list[NodeID]:
        usable = [node for node in self._candidates if node not in self._passed_over] if len(self.asked) < ASKED_MAX else []
        if self._width is None:
            nodes = usable[: REPLICAS if self._has_found else NEAREST_PER_REPLY_MAX] + self._own
        else:
            nodes = sorted(usable[:REPLICAS], key=self._avoided.__contains__)[: self._width]
        return [node for node in dict.fromkeys(nodes) if node not in self.asked]

    def next_requests(self) -> list[NodeID]:
        """The nodes to ask now."""
        nodes = self._wanted()[: max(0, (self._width or ASKED_AT_ONCE) - len(self._waiting - self._passed_over))]
        self.asked.update(nodes)
        self._waiting.update(nodes)
        return nodes

    def answered(self, node: NodeID, nearest: Iterable[NodeID], *, has_providers: bool) -> None:
        self._waiting.discard(node)
        self._passed_over.discard(node)
        self._answered.add(node)
        self._has_found |= has_providers
        if new := set(nearest).difference(self._candidates):
            known = self._candidates + Ring(new).nearest(self._bucket, NEAREST_PER_REPLY_MAX)
            self._candidates = Ring(known).nearest(self._bucket, len(known))

    def failed(self, node: NodeID) -> None:
        self._waiting.discard(node)
        self._passed_over.add(node)

    def stalled(self) -> None:
        """No reply has come for a while: other nodes are asked instead, but a late reply still counts."""
        self._passed_over |= self._waiting

    @property
    def nearest(self) -> list[NodeID]:
        """The nearest nodes so far, without failed and slow ones."""
        return [node for node in self._candidates if node not in self._passed_over][:NEAREST_PER_REPLY_MAX]

    @property
    def has_arrived(self) -> bool:
        """Whether a node has answered that a wide lookup asks too."""
        return not self._answered.isdisjoint(self._candidates[:NEAREST_PER_REPLY_MAX])

    @property
    def is_over(self) -> bool:
        """Slow nodes are waited for only while nothing has been found, or a narrow lookup has not arrived."""
        is_patient = not (self._has_found if self._width is None else self.has_arrived)
        return not (self._waiting if is_patient else self._waiting - self._passed_over) and not self._wanted()
