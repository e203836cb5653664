"""Node selection ("a draw"): candidates + spread rules + seed -> an ordered list of nodes, and any rules that were relaxed.

The spread rules allow one fragment per node and per subnet, at most m-1 per region (so any region may fail), and at most max(1,
m//3) per operator. Below m-1, the selection also aims to spread a segment over regions as evenly as their nodes and weights
allow. If the network is too small, the softest rule is relaxed first (subnet, then operator, then region) and the result says
so; two fragments on one node are never allowed. The upload handles nodes that do not answer.

Anyone can repeat a selection from the same inputs. It is weighted sampling without replacement: candidates are sorted by
NodeID, and each random word, SHA-256(seed || counter) reduced without bias, picks one by weight. A candidate that is taken or
would break a rule is rejected. Picking one by one may reach a dead end although a solution exists (with three rules the problem
is NP-hard: 3-dimensional matching). So the selection first tries to exchange one pick, then restarts with the next words, and
only then relaxes a rule. Dead ends examine only a few candidates per label, so invented labels cannot slow it down.
Candidates that are marked `is_first` are sampled before the others.
Source: docs/spec/placement.md.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from itertools import accumulate, chain, combinations
from operator import attrgetter
from typing import Final, NamedTuple

from dds.primitives.errors import NotEnoughNodes
from dds.primitives.hashing import xof_integers
from dds.primitives.ids import NodeID

SPARES: Final = 8  # selected beyond n, to replace nodes that refuse or straggle
WEIGHT_MAX: Final = 1 << 40
RULES: Final = ("subnet", "operator", "region")  # softest first
ATTEMPTS_MAX: Final = 16
LOOKS_MAX: Final = 8_000  # bounds attempts x candidates, after the first attempt
CORE_MAX: Final = (24, 96, 96, 8)  # candidates that dead ends examine per subnet, operator, region, operator in a region
MISSES_MAX: Final = 16  # rejections before the list is filtered down to the allowed candidates
EVEN_ATTEMPTS_MAX: Final = 4  # per region limit below the rule's
EVEN_LOOKS_MAX: Final = 2_000  # as LOOKS_MAX, for each of those limits
EVEN_STEPS_MAX: Final = 2  # such limits to try, lowest first
EVEN_STRETCH: Final = 2  # an even spread may use a region with several operators at this multiple of its weight


@dataclass(frozen=True, slots=True)
class Candidate:
    node_id: NodeID
    region: str
    operator: str
    subnet: str
    weight: int  # clamped to 1..WEIGHT_MAX by the selection
    is_first: bool = False  # picked before the others, as far as the spread rules allow; see `with_heaviest_first`


@dataclass(frozen=True, slots=True)
class SpreadLimits:
    """The most fragments of one segment per label."""

    per_region: int
    per_operator: int
    per_subnet: int = 1

    @classmethod
    def for_loss_tolerance(cls, m: int) -> SpreadLimits:
        return cls(per_region=max(1, m - 1), per_operator=max(1, m // 3))

    def by_rule(self) -> dict[str, int]:
        return {"subnet": self.per_subnet, "operator": self.per_operator, "region": self.per_region}


FATAL_BEND: Final = "its loss alone loses data"  # ledgers record `Bend.describe`, so its words must never change


@dataclass(frozen=True, slots=True)
class Bend:
    """A rule that was relaxed because the network is too small."""

    rule: str  # "subnet", "operator", "region"
    limit: int
    worst: int  # fragments under the fullest label

    def describe(self, m: int) -> str:
        risk = FATAL_BEND if self.worst > m else f"its loss leaves {m - self.worst} more losses to survive"
        return f"too few {self.rule}s: {self.worst} fragments share one (rule: at most {self.limit}); {risk}"


def described_bends(texts: Iterable[str]) -> list[Bend]:
    """The inverse of `Bend.describe`, for old reservations, which record only that text."""
    matches = (re.match(r"too few (\w+)s: (\d+) fragments share one \(rule: at most (\d+)", text) for text in texts)
    return [Bend(each[1], int(each[3]), int(each[2])) for each in matches if each]


@dataclass(frozen=True, slots=True)
class Draw:
    chosen: tuple[NodeID, ...]  # by fragment index
    spares: tuple[NodeID, ...]  # in order of preference
    bends: tuple[Bend, ...]
    region_aim: int = 0  # the fullest region's load under an even spread
    region_limit: int = 0  # the region limit that was used; above the aim if that could not be met


class Regions(NamedTuple):
    """The inputs for an even spread over regions."""

    total: int  # the weight of all nodes
    weights: Mapping[str, int]  # by region
    shared: Set[str]  # regions with nodes of several operators


def draw(
    candidates: Sequence[Candidate],
    n: int,
    rules: SpreadLimits,
    seed: bytes,
    *,
    spares: int = SPARES,
    held: Sequence[Candidate] = (),
    regions: Regions | None = None,
) -> Draw:
    """Select `n` nodes and up to `spares` more. The candidates' order does not matter; a node counts once.

    `held` already have fragments of the segment: they are not selected, but count toward every limit. `regions` describes the
    whole network if the candidates are only a sample.

    Raises:
        NotEnoughNodes: fewer than `n` distinct candidates.
    """
    pool = _canonical(candidates, {c.node_id for c in held})
    if len(pool) < n:
        raise NotEnoughNodes(
            f"{n} nodes are needed but only {len(pool)} are known",
            hint="start more nodes, or use a narrower geometry: --class custom -k K -m M",
            needed=n,
            known=len(pool),
        )
    urn = _Urn(pool, _Words(seed))
    limits = {rule: least_limit(pool, held, rule, cap, n) for rule, cap in rules.by_rule().items()}
    regions = regions or regions_of((c.region, c.operator, weight) for c, weight in zip(pool, urn.weights, strict=True))
    aim = _even_aim(urn.everyone, regions, held, limits, n)
    if urn.first:
        aim = min(limits["region"], max(aim, *_label_counts([*held, *urn.first], "region").values()))
    hand = _evenly(n, limits, aim, held, urn) or _arrange(n, limits, held, urn)
    region_limit = hand.limits["region"]
    hand.limit("region", max(region_limit, limits["region"]))  # spares need not be even
    chosen = tuple(hand.picked)
    rest: list[NodeID] = []
    for fits, fitting in ((hand.allows, hand.allowed), (hand.is_free, hand.free)):
        # A spare may replace any index, so prefer those that break no rule together with all chosen nodes.
        urn.refill()
        while len(rest) < spares and (spare := urn.pick(fits, fitting)):
            hand.taken.add(spare.node_id)
            rest.append(spare.node_id)
    return Draw(tuple(c.node_id for c in chosen), tuple(rest), bends_of([*held, *chosen], rules), aim, region_limit)


def with_heaviest_first(pool: Sequence[Candidate], n: int) -> tuple[Candidate, ...]:
    """Mark the candidates whose part of the weight amounts to a whole one of the `n` fragments, or more.

    Sampling would sometimes omit them. Since a node takes one fragment of a segment at most, it could never catch up, and its
    space would be left over when the others are full.
    """
    weights = _weights(pool)
    left, level = sum(weights), WEIGHT_MAX + 1
    for seats, weight in zip(range(n, 0, -1), sorted(weights, reverse=True), strict=False):
        if weight * seats < left:
            break
        left, level = left - weight, weight
    return tuple(replace(c, is_first=True) if weight >= level else c for c, weight in zip(pool, weights, strict=True))


def spares_for(n: int) -> int:
    """Enough spares for a put to succeed just after one of five regions went down unnoticed."""
    return max(SPARES, n // 2)


def _canonical(candidates: Sequence[Candidate], held: Set[NodeID]) -> list[Candidate]:
    """One entry per node, in NodeID order; among duplicates, the least by region, operator, subnet and weight."""
    by_id = {c.node_id: c for c in candidates if c.node_id not in held}
    if len(by_id) < len(candidates):  # duplicates, or held nodes
        for c in candidates:
            if c.node_id in by_id and _details(c) < _details(by_id[c.node_id]):
                by_id[c.node_id] = c
    return sorted(by_id.values(), key=attrgetter("node_id"))


def _details(c: Candidate) -> tuple[str, str, str, int, bool]:
    return c.region, c.operator, c.subnet, c.weight, c.is_first


def least_limit(pool: Sequence[Candidate], held: Sequence[Candidate], rule: str, cap: int, n: int) -> int:
    """The least bound on this rule alone, `cap` or above, under which `n` of the pool can be chosen."""
    used = _label_counts(held, rule)
    if _holds(pool, rule, cap, used, n):
        return cap
    sizes, last = _label_counts(pool, rule), n + max(used.values(), default=0)
    limits = range(cap + 1, last)
    return next((at for at in limits if sum(_room(size, at, used[of]) for of, size in sizes.items()) >= n), max(cap, last))


def _holds(pool: Sequence[Candidate], rule: str, cap: int, used: Counter[str], n: int) -> bool:
    """Whether `n` of the pool can be chosen under this rule alone; in a large network the first few suffice."""
    label_of, counts, left = attrgetter(rule), dict(used), n
    for c in pool:
        if left <= 0:
            break
        label = label_of(c)
        if counts.get(label, 0) < cap:
            counts[label] = counts.get(label, 0) + 1
            left -= 1
    return left <= 0


def _room(size: int, limit: int, used: int) -> int:
    return max(0, min(size, limit - used))


def _label_counts(nodes: Sequence[Candidate], rule: str) -> Counter[str]:
    return Counter(map(attrgetter(rule), nodes))


def regions_of(nodes: Iterable[tuple[str, str | bytes, int]]) -> Regions:
    """Summarize nodes given as (region, operator, weight)."""
    weights: defaultdict[str, int] = defaultdict(int)
    operator_of: dict[str, str | bytes] = {}
    shared: set[str] = set()
    for region, operator, weight in nodes:
        weights[region] += weight
        if operator_of.setdefault(region, operator) != operator:
            shared.add(region)
    return Regions(sum(weights.values()), weights, shared)


def _even_aim(pool: Sequence[Candidate], regions: Regions, held: Sequence[Candidate], limits: dict[str, int], n: int) -> int:
    """The lowest region limit under which the regions can hold `n` more, with none used far beyond its weight.

    Without the weight bound, an operator that declared a new region would get a fragment of every segment.
    """
    total, weights, shared = regions
    rooms, used = _region_rooms(pool, limits), _label_counts(held, "region")
    bears = {region: n * weights.get(region, 0) * (EVEN_STRETCH if region in shared else 1) for region in rooms}
    reached, growing = 0, list(rooms)
    for limit in range(1, limits["region"]):
        counts = {region: min(_room(rooms[region], limit, used[region]) * total, bears[region]) for region in growing}
        # Few regions keep growing: once one has reached its share of the weight, a higher limit adds nothing.
        growing = [region for region in growing if limit < rooms[region] + used[region] and counts[region] < bears[region]]
        if reached + sum(counts.values()) >= n * total:
            return limit
        reached += sum(counts.values()) - sum(counts[region] for region in growing)
    return limits["region"]


def _region_rooms(pool: Sequence[Candidate], limits: dict[str, int]) -> dict[str, int]:
    """An upper bound on the fragments that each region can hold under the operator and subnet rules, taken separately.

    Counting stops at the region limit, which the first few candidates reach in a large network.
    """
    rooms: dict[str, int] = {}
    for rule in ("operator", "subnet"):
        label_of, limit, most = attrgetter(rule), limits[rule], limits["region"]
        inside: dict[str, int] = {}
        counts: dict[tuple[str, str], int] = {}
        for c in pool:
            if (room := inside.get(c.region, 0)) < most and (count := counts.get(kind := (c.region, label_of(c)), 0)) < limit:
                counts[kind] = count + 1
                inside[c.region] = room + 1
        rooms = {region: min(room, rooms.get(region, room)) for region, room in inside.items()}
    return rooms


class _Words:
    """Unbiased integers below changing bounds from one seed."""

    def __init__(self, seed: bytes) -> None:
        self._seed, self._count = seed, 0

    def below(self, bound: int) -> int:
        self._count += 1
        stream: Iterator[int] = xof_integers(self._seed + self._count.to_bytes(8, "big"), bound)
        return next(stream)


class _Urn:
    """Weighted rejection sampling. A rejected candidate must stay disallowed until the urn is refilled."""

    def __init__(self, everyone: Sequence[Candidate], words: _Words) -> None:
        self.everyone, self._words = everyone, words
        self.weights = _weights(everyone)
        self.first = [c for c in everyone if c.is_first]
        self._left, self._sums = self._all = everyone, list(accumulate(self.weights))
        self._core: list[Candidate] = []

    def refill(self) -> None:
        self._left, self._sums = self._all

    def hold(self, left: Sequence[Candidate]) -> None:
        """Sample only from these until the next refill."""
        self._left, self._sums = left, list(accumulate(_weights(left)))

    def pick(
        self, fits: Callable[[Candidate], bool], fitting: Callable[[Sequence[Candidate]], list[Candidate]]
    ) -> Candidate | None:
        for _ in range(MISSES_MAX if self._left else 0):
            candidate = self._point()
            if fits(candidate):
                return candidate
        if self._left:
            self.hold(fitting(self._left))
        return self._point() if self._left else None

    def core(self) -> list[Candidate]:
        """The subset of candidates that dead ends examine."""
        return self._core or self.renew_core(frozenset())

    def renew_core(self, taken: Set[NodeID]) -> list[Candidate]:
        """Start at a random candidate, so that a chosen NodeID cannot come first in every dead end."""
        self.refill()
        first = bisect_right(self._sums, self._words.below(self._sums[-1]))
        self._core = _few_of_each(c for c in (*self.everyone[first:], *self.everyone[:first]) if c.node_id not in taken)
        return self._core

    def _point(self) -> Candidate:
        return self._left[bisect_right(self._sums, self._words.below(self._sums[-1]))]


def _weights(pool: Sequence[Candidate]) -> list[int]:
    return [c.weight if 0 < c.weight <= WEIGHT_MAX else min(max(c.weight, 1), WEIGHT_MAX) for c in pool]


def _few_of_each(pool: Iterable[Candidate]) -> list[Candidate]:
    """The first few candidates of each label and of each operator's region, up to CORE_MAX.

    At a dead end every candidate has a full label, and n nodes fill few labels, so the core is then small.
    """
    kept: tuple[defaultdict[str, int], ...] = tuple(defaultdict(int) for _ in CORE_MAX)
    enough: tuple[set[str], ...] = tuple(set() for _ in CORE_MAX)
    subnets, operators, regions, kinds = enough
    core = []
    for c in pool:
        if c.region in regions or c.operator in operators or c.subnet in subnets:
            continue
        kind = f"{len(c.region)} {c.region}{c.operator}"
        if kind in kinds:
            continue
        core.append(c)
        for counts, label, most, done in zip(kept, (c.subnet, c.operator, c.region, kind), CORE_MAX, enough, strict=True):
            counts[label] += 1
            if counts[label] >= most:
                done.add(label)
    return core


class _Hand:
    """The picks so far, and what the limits still allow."""

    def __init__(self, limits: dict[str, int], held: Sequence[Candidate]) -> None:
        self.picked: list[Candidate] = []
        self.taken: set[NodeID] = set()
        self.limits = dict(limits)
        self._used: dict[str, Counter[str]] = {rule: _label_counts(held, rule) for rule in RULES}
        self._full: dict[str, set[str]] = {}
        for rule in RULES:
            self.limit(rule, limits[rule])

    def limit(self, rule: str, most: int) -> None:
        self.limits[rule] = most
        self._full[rule] = {label for label, used in self._used[rule].items() if used >= most}

    def take(self, candidate: Candidate) -> None:
        self.picked.append(candidate)
        self.put_in(candidate)

    def put_in(self, candidate: Candidate) -> None:
        self.taken.add(candidate.node_id)
        for rule in RULES:
            label = getattr(candidate, rule)
            self._used[rule][label] += 1
            if self._used[rule][label] >= self.limits[rule]:
                self._full[rule].add(label)

    def put_back(self, candidate: Candidate) -> None:
        self.taken.remove(candidate.node_id)
        for rule in RULES:
            label = getattr(candidate, rule)
            self._used[rule][label] -= 1
            if self._used[rule][label] < self.limits[rule]:
                self._full[rule].discard(label)

    def is_free(self, c: Candidate) -> bool:
        return c.node_id not in self.taken

    def free(self, pool: Sequence[Candidate]) -> list[Candidate]:
        return [c for c in pool if c.node_id not in self.taken]

    def full_labels(self, c: Candidate) -> tuple[tuple[str, str], ...]:
        """The candidate's (rule, label) pairs that are at their limit."""
        return tuple((rule, label) for rule in RULES if (label := getattr(c, rule)) in self._full[rule])

    def allows(self, c: Candidate) -> bool:
        return bool(self.allowed((c,)))

    def allowed(self, pool: Sequence[Candidate]) -> list[Candidate]:
        subnets, operators, regions, taken = *(self._full[rule] for rule in RULES), self.taken
        return [
            c
            for c in pool
            if c.region not in regions and c.operator not in operators and c.subnet not in subnets and c.node_id not in taken
        ]


def _evenly(n: int, limits: dict[str, int], aim: int, held: Sequence[Candidate], urn: _Urn) -> _Hand | None:
    """Try a few times to pick `n` under tighter region limits, lowest first."""
    for region in range(aim, min(aim + EVEN_STEPS_MAX, limits["region"])):
        for _ in range(_attempts(EVEN_ATTEMPTS_MAX, EVEN_LOOKS_MAX, urn)):
            hand = _Hand({**limits, "region": region}, held)
            if _fill(hand, n, urn):
                return hand
    return None


def _arrange(n: int, limits: dict[str, int], held: Sequence[Candidate], urn: _Urn) -> _Hand:
    """Try a few times to pick `n` within the limits; failing that, complete the best attempt by relaxing rules."""
    best = _Hand(limits, held)
    for _ in range(_attempts(ATTEMPTS_MAX, LOOKS_MAX, urn)):
        hand = _Hand(limits, held)
        if _fill(hand, n, urn):
            return hand
        best = max(best, hand, key=lambda each: len(each.picked))
    while len(best.picked) < n:
        _relax(best, urn)
        _go_on(best, n, urn)
    return best


def _attempts(most: int, looks: int, urn: _Urn) -> int:
    """Fewer attempts in a large network, where each may scan all candidates but is likelier to succeed."""
    return max(1, min(most, looks // max(1, len(urn.everyone))))


def _fill(hand: _Hand, n: int, urn: _Urn) -> bool:
    """Pick until there are `n`; False at a dead end that no exchange resolves."""
    urn.hold(urn.first)
    while len(hand.picked) < n and (candidate := urn.pick(hand.allows, hand.allowed)):
        hand.take(candidate)
    urn.refill()
    return _go_on(hand, n, urn)


def _go_on(hand: _Hand, n: int, urn: _Urn) -> bool:
    while len(hand.picked) < n:
        candidate = urn.pick(hand.allows, hand.allowed)
        if candidate is not None:
            hand.take(candidate)
        elif not _exchange(hand, urn.core()):
            return False
        else:
            urn.hold(hand.allowed(urn.core()))  # the exchange may have unblocked candidates
    return True


def _exchange(hand: _Hand, core: Sequence[Candidate]) -> bool:
    """Escape a dead end by exchanging one pick for the first two of the core that then fit together."""
    held_off = _HeldOff(hand, core)
    for at, old in enumerate(hand.picked):
        full = hand.full_labels(old)
        hand.put_back(old)
        pair = _pair(hand, held_off.by(set(full) - set(hand.full_labels(old))))
        if pair:
            hand.picked[at] = pair[0]
            hand.picked.append(pair[1])
            return True
        hand.put_in(old)
    return False


class _HeldOff:
    """The core, grouped by the full labels that block each candidate, with just enough of each group to find a pair.

    Two candidates blocked by different labels can only conflict through a label that blocks neither. So a group needs only its
    first member, and for each rule the first that has a different label.
    """

    def __init__(self, hand: _Hand, core: Sequence[Candidate]) -> None:
        self._by_labels: defaultdict[tuple[tuple[str, str], ...], dict[str, tuple[int, Candidate]]] = defaultdict(dict)
        for place, c in enumerate(core):
            if hand.is_free(c):
                same = self._by_labels[hand.full_labels(c)]
                first = same.setdefault("", (place, c))[1]
                for rule in RULES:
                    if rule not in same and getattr(c, rule) != getattr(first, rule):
                        same[rule] = place, c

    def by(self, labels: Set[tuple[str, str]]) -> list[Candidate]:
        """The candidates blocked only by labels among these, in the core's order."""
        if len(labels) < 2:
            return []  # two candidates cannot share the one freed label
        ordered = sorted(labels, key=lambda each: RULES.index(each[0]))
        subsets = chain.from_iterable(combinations(ordered, size) for size in range(1, len(ordered) + 1))
        found = {place: c for each in subsets if each in self._by_labels for place, c in self._by_labels[each].values()}
        return [found[place] for place in sorted(found)]


def _pair(hand: _Hand, near: Sequence[Candidate]) -> tuple[Candidate, Candidate] | None:
    """The first two that fit together; both are counted as used when found."""
    for first in near:
        hand.put_in(first)
        second = next(iter(hand.allowed(near)), None)
        if second:
            hand.put_in(second)
            return first, second
        hand.put_back(first)
    return None


def _relax(hand: _Hand, urn: _Urn) -> None:
    """Raise by one the softest limit that then admits a candidate; all limits if none does alone."""
    core = urn.core()
    if not hand.free(core):
        core = urn.renew_core(hand.taken)
    for rule in RULES:
        hand.limit(rule, hand.limits[rule] + 1)
        if let_in := hand.allowed(core):
            urn.hold(let_in)
            return
        hand.limit(rule, hand.limits[rule] - 1)
    for rule in RULES:
        hand.limit(rule, hand.limits[rule] + 1)
    urn.hold(hand.allowed(core))


def bends_of(chosen: Sequence[Candidate], rules: SpreadLimits) -> tuple[Bend, ...]:
    caps = rules.by_rule()
    worst = {rule: max(Counter(getattr(c, rule) for c in chosen).values(), default=0) for rule in caps}
    return tuple(Bend(rule, cap, worst[rule]) for rule, cap in caps.items() if worst[rule] > cap)
