"""Decides the date of a post in the log, and the term that its pack is paid for. Source: docs/spec/log.md, "Terms"."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from dds.protocol.references import Reference, Role, reference_of, stated

if TYPE_CHECKING:
    from dds.wire.posts import Entry


def post_end_ms(put_ms: int, ends_ms: int, *, anchor_ms: int, now_ms: int, has_own_term: bool) -> int:
    """Return until when a post is kept. `ends_ms`: what its put promised. `anchor_ms`: the end of the log's anchor.

    A post that outlives its term in the log has not spent its quote, so it begins another term.
    """
    if not has_own_term:
        return anchor_ms
    term_ms = max(1, ends_ms - put_ms)
    return min(anchor_ms, ends_ms + max(0, (now_ms - ends_ms) // term_ms + 1) * term_ms)


def reference_in(entry: Entry) -> Reference:
    """Return the reference that one record of the log states."""
    found = reference_of(entry.name, 0) if entry.role is None else stated(Role(entry.role[0]), entry.name, entry.role[1])
    return found._replace(put_ms=entry.put_ms, until_ms=entry.ends_ms)


def put_again(earlier: Entry, later: Entry) -> Entry:
    """Return the later entry of a post, with the stronger of the two promises."""
    longer = max(later, earlier, key=lambda each: each.ends_ms)
    return replace(later, ends_ms=longer.ends_ms, term=longer.term if earlier.term and later.term else None)


def pack_epochs(needed: int, quoted: int, cost: Callable[[int], int], cost_max: int) -> int:
    """Return as many of the `quoted` epochs as `cost_max` pays for, but at least those `needed` to keep the posts' dates."""
    return max(1, needed, bisect_right(range(1, quoted + 1), cost_max, key=cost))
