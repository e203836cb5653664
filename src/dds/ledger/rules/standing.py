"""A node's standing, derived from its audits: its score, its paid epochs, and whether it is suspended or vetted.

Applies each verdict to the node; the witnesses' quorum (`witnesses.py`) reaches the verdicts. Epochs are recorded once each, in
ascending order.
Source: docs/spec/ledger.md, "Reputation, weights, the draw".
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from dds.ledger.params import Params
from dds.ledger.records import RUNS_MAX, STANDINGS, Node, NodeStatus, Run, Standing, number_key
from dds.ledger.rules.slashing import fault_node
from dds.ledger.state import State
from dds.primitives.money import MILLION

VERDICT: Final = 10**6  # added to a counter per verdict
UNREADABLE_EPOCHS_MIN: Final = 3  # in a row; a node that stops and starts again has signs of life in two

# -- reading ----------------------------------------------------------------------------------------------------------------


def standing_of(state: State, number: int) -> Standing:
    return state.find(STANDINGS, number_key(number)) or Standing()


def score_ppm(standing: Standing, params: Params) -> int:
    """The share of passed verdicts, weighted toward recent ones; 10^6 for a node that was never judged."""
    good, bad = _counters(standing, params)
    return good * MILLION // (good + bad) if good + bad else MILLION


def passes_in(standing: Standing, first: int, end: int) -> tuple[int, int]:
    """How many epochs of [first, end) were passed, and the sum of their subsidy scales in ppm."""
    passed = scaled = 0
    for run in reversed(standing.runs):
        if run.first + run.count <= first:
            break
        within = min(end, run.first + run.count) - max(first, run.first)
        if within > 0:
            passed += within
            scaled += within * run.scale_ppm
    return passed, scaled


def is_suspended(standing: Standing, params: Params, epoch: int) -> bool:
    """Whether too many of the recent windows had no pass, as of `epoch`.

    Only finished windows with a verdict count, so a node is not suspended for the time before it joined or while it had nothing
    to prove. Windows expire, so a suspended node that lost all its shares is eventually eligible again.
    """
    if standing.windows == standing.windows_judged:
        return False  # the common case: every window had a pass
    passed, judged = windows_seen(standing, params, epoch)
    return passed * MILLION < judged * params.downtime_suspend_ppm


def is_offline(standing: Standing, params: Params) -> bool:
    """Whether for too long it has given no sign of life (presence.py), or could not be read."""
    return standing.silent >= params.offline_epochs or standing.unreadable >= params.offline_epochs


def is_unreadable(standing: Standing) -> bool:
    """Whether the node runs, but readers cannot use it (serving.py)."""
    return standing.unreadable >= UNREADABLE_EPOCHS_MIN


def is_unavailable(standing: Standing, params: Params) -> bool:
    """Whether it is offline, or has said that it takes no new shares."""
    return is_offline(standing, params) or standing.is_paused or standing.absence is not None


def is_rebuilding(standing: Standing) -> bool:
    """Whether its absence is a declared rebuild."""
    return standing.absence is not None and standing.absence.rebuild_limit > 0


def is_gone(standing: Standing, params: Params) -> bool:
    """Whether it has been offline so long that its operator's bond no longer votes."""
    return standing.silent >= max(1, params.gone_epochs)


def windows_seen(standing: Standing, params: Params, epoch: int) -> tuple[int, int]:
    """How many of the remembered, finished windows had a pass, and how many a verdict, as of `epoch`."""
    _, passed, judged = _turned(standing, params, epoch)
    return (passed >> 1).bit_count(), (judged >> 1).bit_count()


def is_vetted(node: Node, standing: Standing, params: Params, epoch: int) -> bool:
    """Whether it has passed enough audits and is old enough to be selected at its full weight."""
    proven = standing.passed >= params.vetted_audits and epoch - node.registered_epoch >= params.vetted_epochs
    return node.genesis or proven


# -- verdicts ---------------------------------------------------------------------------------------------------------------


def record_pass(state: State, number: int, epoch: int, scale_ppm: int) -> None:
    """Record that a quorum saw every challenged leaf of `epoch`. The node is paid for it, with its subsidy scaled."""
    record_passes(state, (number,), epoch, scale_ppm)


def record_passes(state: State, numbers: Sequence[int], epoch: int, scale_ppm: int) -> None:
    """`record_pass` for many nodes."""
    params, keys = state.params, [number_key(number) for number in numbers]
    for key, found in zip(keys, state.find_all(STANDINGS, keys), strict=True):
        before = found or Standing()
        runs = _with_pass(before.runs, epoch, scale_ppm)
        after = _judged(before, params, epoch, runs, missed_in_row=0)
        absence = before.absence
        if absence is not None and absence.rebuild_limit and absence.first_epoch < epoch < absence.end_epoch:
            after = replace(after, passed=before.passed, judged=before.judged)  # unpaid, or declaring would be free insurance
        state.put(STANDINGS, key, after)


def record_miss(state: State, number: int, epoch: int) -> None:
    """Record a missed epoch, which is not paid. Only a long run of misses faults the node."""
    params = state.params
    before = standing_of(state, number)
    missed = before.missed_in_row + 1
    after = _judged(before, params, epoch, before.runs, missed_in_row=missed)
    state.put(STANDINGS, number_key(number), after if before.absence is None else replace(before, missed_in_row=missed))
    reason = f"audit of epoch {epoch} missed, {missed} in a row"
    state.emit("withheld", node=number, detail=reason)
    if missed >= params.gone_epochs and not is_rebuilding(before) and state.node(number).status != NodeStatus.FAULTED:
        fault_node(state, number, params.loss_slash_ppm, f"gone for {missed} epochs", since=epoch + 1)


def is_away(state: State, number: int) -> bool:
    """Whether the node has missed enough audits to be replaced, though it may return."""
    return standing_of(state, number).missed_in_row >= state.params.down_epochs


def forgive_misses(state: State, number: int) -> None:
    """Reset the run of misses when a node returns after losing its assignments. Its score is unchanged."""
    standing = standing_of(state, number)
    state.put(STANDINGS, number_key(number), replace(standing, missed_in_row=0))


def _judged(standing: Standing, params: Params, epoch: int, runs: tuple[Run, ...], *, missed_in_row: int) -> Standing:
    """Add one verdict; it is a pass if `missed_in_row` is 0."""
    passed, keep_ppm = int(not missed_in_row), params.reputation_keep_ppm
    good, bad = _counters(standing, params)
    first_epoch, windows, windows_judged = _turned(standing, params, epoch)
    return Standing(  # positional: building this takes half of a verdict's time
        runs,
        standing.passed + passed,
        standing.judged + 1,
        missed_in_row,
        good * keep_ppm // MILLION + VERDICT * passed,
        bad * keep_ppm // MILLION + VERDICT * (1 - passed),
        windows | passed,
        first_epoch,
        windows_judged | 1,
        standing.silent,
        standing.refusing_ppm,
        standing.steady,
        standing.is_paused,
        standing.absence,
        standing.past_absences,
        standing.unreadable,
    )


def _counters(standing: Standing, params: Params) -> tuple[int, int]:
    return (standing.good, standing.bad) if standing.judged else (params.reputation_start, 0)


def _with_pass(runs: tuple[Run, ...], epoch: int, scale_ppm: int) -> tuple[Run, ...]:
    last = runs[-1] if runs else None
    if last is not None and last.first + last.count == epoch and last.scale_ppm == scale_ppm:
        return (*runs[:-1], Run(last.first, last.count + 1, scale_ppm))
    longer = (*runs, Run(epoch, 1, scale_ppm))
    return longer if len(longer) <= RUNS_MAX else _one_less(longer)


def _one_less(runs: tuple[Run, ...]) -> tuple[Run, ...]:
    """Merge the oldest two adjacent runs at the lower scale, so that no rent is lost; if none are adjacent, drop the oldest."""
    for at, (one, two) in enumerate(pairwise(runs)):
        if one.first + one.count == two.first:
            joined = Run(one.first, one.count + two.count, min(one.scale_ppm, two.scale_ppm))
            return (*runs[:at], joined, *runs[at + 2 :])
    return runs[1:]


def _turned(standing: Standing, params: Params, epoch: int) -> tuple[int, int, int]:
    """The downtime windows as of `epoch`: the latest's first epoch, and bitmaps of passes and verdicts (bit i: i-th last)."""
    length = params.downtime_window_epochs
    first = epoch // length * length
    steps = min((first - standing.window_epoch) // length, params.downtime_windows + 1)
    if steps <= 0:
        return (standing.window_epoch, standing.windows, standing.windows_judged)
    kept = (1 << (params.downtime_windows + 1)) - 1  # the present one and the finished ones
    return (first, standing.windows << steps & kept, standing.windows_judged << steps & kept)
