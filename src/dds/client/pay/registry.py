"""How many storage nodes the ledger has registered. Offline nodes count, so an outage never makes a network look smaller."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dds.ledger.records import NODES, Node, NodeStatus, number_key
from dds.runtime.ledger_client import LedgerClient

PAGE_NODES: Final = 17  # one request settles the usual case, and its reply fits TCP's initial window
LARGE_VALID_MS: Final = 3_600_000  # how long a session relies on a count that was enough
SMALL_VALID_MS: Final = 60_000


async def count_nodes(ledger: LedgerClient, role: str, enough: int) -> int:
    """Nodes of a role that have neither left nor been expelled; counting may stop at `enough`."""
    count = first = 0
    while count < enough:
        numbers = range(first, max(first * 2, enough, PAGE_NODES))
        page: list[Node | None] = await ledger.find_many([(NODES, number_key(number)) for number in numbers])
        count += sum(
            node.status == NodeStatus.ACTIVE and role in node.roles and node.term_epochs_max > 0 for node in page if node
        )
        if page[-1] is None:
            break
        first = numbers.stop
    return count


class NodeCounts:
    """One session's cache of `count_nodes`, which saves each put a round trip."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self._counts: dict[tuple[str, int], tuple[int, int]] = {}

    async def count(self, ledger: LedgerClient, role: str, enough: int) -> int:
        if (cached := self._counts.get((role, enough))) is not None:
            count, at_ms = cached
            if 0 <= self._clock_ms() - at_ms < (LARGE_VALID_MS if count >= enough else SMALL_VALID_MS):
                return count
        count = await count_nodes(ledger, role, enough)
        self._counts[role, enough] = count, self._clock_ms()
        return count

    def forget(self) -> None:
        self._counts.clear()
