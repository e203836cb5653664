"""How safe an object is: `assess` gives the verdict, the losses and the nines for every command and for the page. No I/O.

A fragment counts only if a reader can get it. nines.py has the probabilities.
Source: docs/manual/monitoring.md, "What safe means"; docs/manual/network.md, "Shared failures".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import lru_cache
from itertools import accumulate, combinations
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from dds.erasure.geometry import Geometry
from dds.placement.subnet import counted_subnets
from dds.primitives.ids import NodeID
from dds.primitives.text import counted

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.protocol.nines import SpareNodes

RISK_PART: Final = 3  # at risk when at most m // 3 more fragments may be lost
RELAYS_SEARCHED_MAX: Final = 8  # shared relays; with more, the losses are a lower bound
OPEN_A_PORT: Final = "open port 4001 for TCP and UDP on another member's machine"
REPAIR_LINKS: Final = "bring its holders back, or run: dds repair --all"

Verdict = Literal["unreadable", "at-risk", "safe"]
VERDICTS: Final[tuple[Verdict, ...]] = ("unreadable", "at-risk", "safe")  # the worst first


class Holder(NamedTuple):
    """A node that has just confirmed its fragment."""

    node: NodeID
    relays: frozenset[NodeID] = frozenset()  # readers need one of them; empty if it has an open port
    is_capped: bool = False  # its traffic cap makes it refuse this read


class Part(NamedTuple):
    """A segment. Any `k` of its `n` fragments rebuild it, and `live` of them are on `holders`."""

    k: int
    n: int
    live: int
    holders: tuple[Holder, ...] = ()
    quorum: int = 0  # of a head: with fewer holders, a reader cannot tell whether its record is the newest


class Limit(NamedTuple):
    """What makes an object less safe than its own fragments do."""

    kind: Literal["relays", "caps", "quorum", "link"]
    text: str
    todo: str


@dataclass(frozen=True, slots=True)
class Safety:
    verdict: Verdict
    losses_survived: int  # of any nodes; negative: so many must come back
    limit: Limit | None = None
    parts: tuple[Part, ...] = ()
    relay_losses: int | None = None  # the losses that its relays survive, if those are fewer than its fragments do

    def through(self, link: Safety, name: str) -> Safety:
        """With something that leads to the object. Whoever has its ContentID reads it without that, so it is only at risk."""
        verdict = "at-risk" if self.verdict == "safe" and link.verdict != "safe" else self.verdict
        if verdict == self.verdict and link.losses_survived >= self.losses_survived:
            return self
        state = (
            "is not readable now"
            if link.verdict == "unreadable"
            else "survives fewer losses"
            if link.verdict == "safe"
            else "is at risk"
        )
        limit: Limit | None = Limit("link", f"{name}, which leads to it, {state}", REPAIR_LINKS)
        limit = link.limit if link.limit and link.limit.kind == "relays" else limit
        limit = self.limit if self.verdict == "unreadable" else limit
        return replace(self, verdict=verdict, losses_survived=min(self.losses_survived, link.losses_survived), limit=limit)

    def nines(
        self,
        params: Params | None,
        network_nodes: int,
        subnets: Iterable[Mapping[str, int]] = (),
        held_bytes: int = 0,
        measured_bytes_per_s: int | None = None,
        spare_nodes: SpareNodes | None = None,
    ) -> float | None:
        """As `stated_nines`. A traffic cap ends with its month, so it does not count."""
        from dds.protocol.nines import stated_nines

        segments = [(Geometry(each.k, max(0, each.n - each.k)), each.live) for each in self.parts]
        return stated_nines(
            segments, params, network_nodes, subnets, held_bytes, measured_bytes_per_s, self.relay_losses, spare_nodes
        )


def assess(parts: Iterable[Part]) -> Safety:
    """The safety of an object that needs all of these."""
    return combined([_assess(each) for each in parts])


def combined(found: Sequence[Safety]) -> Safety:
    """As `assess`, from results for its parts."""
    if len(found) < 2:
        return found[0] if found else Safety("safe", 0)
    weakest = min(found, key=lambda each: (each.losses_survived, each.limit is not None))
    return Safety(
        min((each.verdict for each in found), key=VERDICTS.index),
        weakest.losses_survived,
        weakest.limit or next((each.limit for each in found if each.verdict != "safe"), None),
        tuple(part for each in found for part in each.parts),
        min((each.relay_losses for each in found if each.relay_losses is not None), default=None),
    )


def fragments_verdict(k: int, n: int, live: int) -> Verdict:
    if live < k:
        return "unreadable"
    return "at-risk" if live - k <= (n - k) // RISK_PART else "safe"


def _assess(part: Part) -> Safety:
    serving = tuple(each for each in part.holders if not each.is_capped)
    capped = len(part.holders) - len(serving)
    live = max(0, part.live - capped)
    spare, limit = live - part.k, None
    if capped and part.live >= part.k:
        text = f"{capped} of its holders {'has' if capped == 1 else 'have'} reached the monthly traffic cap"
        limit = Limit("caps", text, "ask the owners to raise it: dds node set --traffic SIZE")
    verdict = fragments_verdict(part.k, part.n, live)
    if spare > 0 and part.quorum > part.k:
        spare = max(0, live - part.quorum)
        limit = Limit("quorum", f"a reader needs {part.quorum} of its holders to agree", REPAIR_LINKS)
    losses = _losses_with_relays(serving, spare)
    if losses < spare:
        text = f"holders without an open port depend on relays, so the loss of {counted(losses + 1, 'node')} can cut it off"
        limit = Limit("relays", text, OPEN_A_PORT)
    relay_losses = _losses_with_relays(part.holders, part.live - part.k)
    verdict = "at-risk" if losses == 0 else verdict
    return Safety(verdict, losses, limit, (part,), relay_losses if relay_losses < part.live - part.k else None)


@lru_cache(256)  # the segments of a small network have the same holders
def _losses_with_relays(holders: tuple[Holder, ...], spare: int) -> int:
    """How many nodes of any kind may fail before more than `spare` of these holders are cut off."""
    uses = Counter(node for each in holders for node in {each.node, *each.relays})
    shared = sorted(node for node, count in uses.items() if count > 1)  # the loss of any other costs at most one holder
    if spare <= 0 or not shared:
        return spare
    if len(shared) > RELAYS_SEARCHED_MAX:  # charge each relay an equal part of every holder behind it
        weights = dict.fromkeys(uses, Fraction())
        for each in holders:
            weights[each.node] += 1
            for relay in each.relays:
                weights[relay] += Fraction(1, len(each.relays))
        costs = sorted((max(weights[node], Fraction(1)) if node in shared else Fraction(1) for node in uses), reverse=True)
        return min(spare, sum(cut_off < spare + 1 for cut_off in accumulate(costs)))
    losses = spare
    for count in range(1, min(spare, len(shared)) + 1):
        for lost in map(frozenset, combinations(shared, count)):
            cut_off = sum(each.node in lost or (bool(each.relays) and each.relays <= lost) for each in holders)
            losses = min(losses, count + max(-1, spare - cut_off))
    return losses


class Place(NamedTuple):
    """What a node may fail together with."""

    subnet: str
    operator: str
    region: str


def fatal_losses(segments: Iterable[tuple[int, Sequence[Place]]]) -> list[str]:
    """The fields of `Place` of which one loss leaves a segment too few fragments. Each segment is its k and live holders."""
    fatal = set[str]()
    for needed, holders in segments:
        for kind, labels in zip(Place._fields, zip(*holders, strict=True), strict=False):
            fullest = max(Counter(counted_subnets(labels) if kind == "subnet" else labels).values())
            if len(holders) - fullest < needed:
                fatal.add(kind)
    return [kind for kind in Place._fields if kind in fatal]


def exception_text(fatal: Collection[str]) -> str:
    """What must follow "any 2 nodes" for that to be the whole truth."""
    if not fatal:
        return ""
    *others, last = (kind for kind in Place._fields if kind in fatal)
    return f", but not a whole {', '.join(others)} or {last}" if others else f", but not a whole {last}"
