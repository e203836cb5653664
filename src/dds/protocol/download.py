"""Reads part of one stripe, sans I/O: which holders to ask, when to hedge, and when k fragments are enough to decode.

A read wants column ranges of data slots. Each slot is first requested from its systematic holder, so a healthy network needs
one request per slot and no decoding. A slot becomes *missing* if its holder fails, is known to be bad, or is slower than its
peers. Other fragments are then fetched over the hull of the missing slots' columns until k cover it (the code works column by
column, so any range decodes alone). Slow requests are not cancelled: the first k to arrive win. Each slow request adds one
extra fragment, since its replacement may be slow too. When a slow request recovers, its hedges are cancelled, but only once, so
that a node cannot stall a read by flapping.

Requests are bounded without a counter: a holder is asked for an index once directly, once over the first hull and once over the
hull of everything wanted. Requests that failed without hanging are retried once before the read fails. The host ends every
request that makes no progress, so a read always ends.

With k = 1 every fragment is a verbatim copy and the same rules hold.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from dds.primitives.ids import NodeID

SPLIT_BYTES_MIN: Final = 64 << 10  # known bytes inside a range that are worth a second request


@dataclass(frozen=True, slots=True)
class Wanted:
    """Columns [lo, hi) of a data slot, in bytes."""

    slot: int
    lo: int
    hi: int


@dataclass(frozen=True, slots=True)
class Fetch:
    """Ask `node` for bytes [lo, hi) of fragment `index`."""

    ticket: int
    index: int
    node: NodeID
    lo: int
    hi: int


@dataclass(frozen=True, slots=True)
class Cancel:
    ticket: int


@dataclass(frozen=True, slots=True)
class Ready:
    """The read is complete: `direct` slots arrived as they are, and the rest decode from columns [lo, hi) of `sources`."""

    direct: dict[int, int]  # slot -> ticket
    missing: tuple[int, ...]
    lo: int
    hi: int
    sources: dict[int, int]  # fragment index -> ticket, k of them, each covering [lo, hi); empty when nothing is missing


@dataclass(frozen=True, slots=True)
class Stuck:
    """Fewer than k fragments are available; `tried` lists the holders of the others and why each failed."""

    have: int
    need: int
    tried: dict[int, list[tuple[NodeID, str]]]


Effect = Fetch | Cancel | Ready | Stuck


@dataclass(slots=True)
class _Try:
    fetch: Fetch
    started: float
    state: Literal["flying", "slow", "done", "failed", "excused"] = "flying"
    late: bool = False  # it took longer than the hedge delay
    recovered: bool = False

    def covers(self, lo: int, hi: int) -> bool:
        return self.fetch.lo <= lo and self.fetch.hi >= hi


@dataclass(slots=True)
class StripeRead:
    """The read of one stripe.

    Args:
        k, m: the stripe's geometry.
        wanted: at most one range per slot.
        holders: for each fragment index, the nodes that may have it, best first; avoided nodes are omitted or last.
        doubtful: indices whose first holder is known to be bad or slow; they are decoded from others if possible.
        preference: the order in which fragments are requested for decoding; the rest follow, parity first.
    """

    k: int
    m: int
    wanted: Sequence[Wanted]
    holders: Mapping[int, Sequence[NodeID]]
    doubtful: frozenset[int] = frozenset()
    preference: Sequence[int] = ()
    _tries: list[_Try] = field(default_factory=list)
    _by_index: dict[int, list[_Try]] = field(default_factory=dict)
    _log: dict[int, list[tuple[NodeID, str]]] = field(default_factory=dict)
    _hull: tuple[int, int] | None = None  # the columns requested for decoding
    _excused: bool = False
    over: bool = False

    def offer(self, index: int, node: NodeID, lo: int, hi: int) -> int:
        """Before `start`, declare that bytes [lo, hi) of a fragment are already available. Returns their ticket."""
        attempt = _Try(Fetch(len(self._tries), index, node, lo, hi), started=0.0, state="done")
        self._tries.append(attempt)
        self._by_index.setdefault(index, []).append(attempt)
        return attempt.fetch.ticket

    def start(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if self.k > 1:
            _, _, missing = self._sort_wanted()
            for want in missing:
                if want.slot not in self.doubtful:
                    effects += self._ask(want.slot, want.lo, want.hi, now)
        return [*effects, *self._decide(now)]

    def arrived(self, ticket: int, now: float) -> list[Effect]:
        """The requested bytes arrived."""
        attempt = self._tries[ticket]
        if self.over or attempt.state not in ("flying", "slow"):
            return []
        attempt.state = "done"
        return self._decide(now)

    def failed(self, ticket: int, why: str, now: float) -> list[Effect]:
        """The request failed, or its bytes turned out to be wrong."""
        attempt = self._tries[ticket]
        if self.over or attempt.state in ("failed", "excused"):
            return []
        attempt.state = "failed"
        self._log.setdefault(attempt.fetch.index, []).append((attempt.fetch.node, why))
        return self._decide(now)

    def tick(self, now: float, hedge_s: float, on_time: Collection[int] = (), queued: Collection[int] = ()) -> list[Effect]:
        """Hedge requests that have been lagging for `hedge_s`. `on_time`: tickets that are not lagging (scheduling.py).

        A `queued` request lags only with its node's running ones, and keeps its one recovery. Otherwise two short stalls would
        have a whole read window fetched from every holder.
        """
        if self.over:
            return []
        for ticket in on_time:
            self._tries[ticket].started = now
        recovered = [t for t in self._tries if t.state == "slow" and t.fetch.ticket in on_time and not t.recovered]
        for attempt in recovered:
            attempt.state = "flying"
            attempt.recovered = attempt.fetch.ticket not in queued
        slow = [t for t in self._tries if t.state == "flying" and now - t.started > hedge_s]
        for attempt in slow:
            attempt.state, attempt.late = "slow", True
        if recovered:
            return [*self._cancel_surplus(), *self._decide(now)]
        return self._decide(now) if slow else []

    def slow_nodes(self) -> set[NodeID]:
        return {attempt.fetch.node for attempt in self._tries if attempt.state == "slow"}

    # -- decisions ------------------------------------------------------------------------------------------------------

    def _decide(self, now: float) -> list[Effect]:
        direct, pending, missing = self._sort_wanted()
        if not missing:
            return [] if pending else self._finish(Ready(direct, (), 0, 0, {}))
        undecided = [*missing, *pending]
        if len(self._arrived_over(*_hull_of(undecided))) < self.k:
            undecided = missing  # what is pending still has to come itself
        lo, hi = _hull_of(undecided)
        arrived = self._arrived_over(lo, hi)
        if len(arrived) < self.k:
            return self._gather(lo, hi, arrived, now)
        if undecided is missing and pending:
            return []
        slots = tuple(sorted(want.slot for want in undecided))
        return self._finish(Ready(direct, slots, lo, hi, dict(list(arrived.items())[: self.k])))

    def _cancel_surplus(self) -> list[Effect]:
        """Cancel the latest hedges that `_gather` would no longer request."""
        slots = {want.slot for want in self.wanted} if self.k > 1 else set()
        hedges = [t for t in reversed(self._tries) if t.state == "flying" and not t.late and t.fetch.index not in slots]
        if missing := self._sort_wanted()[2]:
            useful = {t.fetch.index for t in self._tries if t.state in ("flying", "done") and t.covers(*_hull_of(missing))}
            hedges = hedges[: max(0, len(useful) - self.k - sum(t.state == "slow" for t in self._tries))]
        for attempt in hedges:
            attempt.state = "excused"
        return [Cancel(attempt.fetch.ticket) for attempt in hedges]

    def _sort_wanted(self) -> tuple[dict[int, int], list[Wanted], list[Wanted]]:
        """Split the wanted slots into arrived, in flight and missing."""
        direct: dict[int, int] = {}
        pending: list[Wanted] = []
        missing: list[Wanted] = []
        for want in self.wanted:
            tries = self._tries if self.k == 1 else self._by_index.get(want.slot, ())
            fit = [attempt for attempt in tries if attempt.covers(want.lo, want.hi)]
            done = next((attempt.fetch.ticket for attempt in fit if attempt.state == "done"), None)
            if done is not None:
                direct[want.slot] = done
            elif any(attempt.state == "flying" for attempt in fit):
                pending.append(want)
            else:
                missing.append(want)
        return direct, pending, missing

    def _arrived_over(self, lo: int, hi: int) -> dict[int, int]:
        return {t.fetch.index: t.fetch.ticket for t in self._tries if t.state == "done" and t.covers(lo, hi)}

    def _gather(self, lo: int, hi: int, arrived: Mapping[int, int], now: float) -> list[Effect]:
        """Ask for as many more fragments as are needed to reach k over [lo, hi), and one for each slow request."""
        effects: list[Effect] = []
        useful = {t.fetch.index for t in self._tries if t.state == "flying" and t.covers(lo, hi)} | arrived.keys()
        enough = self.k + sum(t.state == "slow" for t in self._tries)
        for index in self._order():
            if len(useful) >= enough:
                break
            if index not in useful and (asked := self._ask(index, *self._columns(lo, hi), now)):
                effects += asked
                useful.add(index)
        if len(useful) >= self.k or any(t.state in ("slow", "flying") for t in self._tries):
            return effects
        if self._excuse():
            return [*effects, *self._decide(now)]
        tried = {index: list(self._log.get(index, ())) for index in range(self.k + self.m) if index not in arrived}
        return [*effects, *self._finish(Stuck(len(arrived), self.k, tried))]

    def _columns(self, lo: int, hi: int) -> tuple[int, int]:
        """The columns to request. The range grows at most once, so that holders are not asked again each time it widens."""
        if self._hull is None:
            self._hull = lo, hi
        elif not (self._hull[0] <= lo and hi <= self._hull[1]):
            self._hull = _hull_of(self.wanted)
        return self._hull

    def _excuse(self) -> bool:
        """Allow one retry of the requests that failed without hanging: a connection may break for a transient reason."""
        excusable = [t for t in self._tries if t.state == "failed" and not t.late]
        if self._excused or not excusable:
            return False
        self._excused = True
        for attempt in excusable:
            attempt.state = "excused"
        return True

    def _order(self) -> list[int]:
        preferred = [index for index in self.preference if index < self.k + self.m]
        rest = [*range(self.k, self.k + self.m), *range(self.k)]
        order = list(dict.fromkeys([*preferred, *rest]))
        # Doubtful ones are the last resort.
        return [i for i in order if i not in self.doubtful] + [i for i in order if i in self.doubtful]

    def _ask(self, index: int, lo: int, hi: int, now: float) -> list[Effect]:
        """Ask the first holder that neither failed nor is slow."""
        tries = self._by_index.setdefault(index, [])
        bad = {attempt.fetch.node for attempt in tries if attempt.state in ("failed", "slow")}
        node = next((node for node in self.holders.get(index, ()) if node not in bad), None)
        if node is None:
            return []
        fetch = Fetch(len(self._tries), index, node, lo, hi)
        attempt = _Try(fetch, now)
        self._tries.append(attempt)
        tries.append(attempt)
        return [fetch]

    def _finish(self, outcome: Ready | Stuck) -> list[Effect]:
        self.over = True
        open_tickets = [t.fetch.ticket for t in self._tries if t.state in ("flying", "slow")]
        return [*(Cancel(ticket) for ticket in open_tickets), outcome]


def widen_for_decoding(wanted: Sequence[Wanted], doubtful: Collection[int]) -> list[Wanted]:
    """Extend the other slots over the columns of the doubtful ones, so that one request serves both purposes."""
    missing = [want for want in wanted if want.slot in doubtful]
    return [want if want in missing else Wanted(want.slot, *_hull_of([want, *missing])) for want in wanted]


def unknown_ranges(lo: int, hi: int, known: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """The ranges to request for [lo, hi) if the `known` ranges are available, in order."""
    ranges: list[tuple[int, int]] = []
    for start, stop in [*sorted(each for each in known if each[0] < hi), (hi, hi)]:
        if start > lo:
            if ranges and lo - ranges[-1][1] < SPLIT_BYTES_MIN:
                lo = ranges.pop()[0]
            ranges.append((lo, start))
        lo = max(lo, stop)
    return ranges


def _hull_of(wanted: Sequence[Wanted]) -> tuple[int, int]:
    return min(want.lo for want in wanted), max(want.hi for want in wanted)
