"""What one operation may pay for its reads. read_quoter.py sets the amount, and channels.py pays within it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.wire.retrieval import ReadingTerms

AHEAD_PARTS: Final = 8  # a deposit runs ahead of the vouchers by at most this fraction of what they have paid


@dataclass(slots=True, eq=False)
class ReadBudget:
    """In base units."""

    approve: Callable[[NodeID], Awaitable[None]]  # called when a node demands payment; raises unless a quote is accepted
    amount: int = 0  # bounds both the vouchers and the deposits
    certain: int = 0  # the part that a complete read is sure to cost
    promised: int = 0
    deposited: int = 0
    quoted: dict[NodeID, ReadingTerms] = field(default_factory=dict)  # terms that the home's records may be behind of
    to_settle: dict[NodeID, int] = field(default_factory=dict)  # bytes read since the node was asked for its balance
    own_bytes: Counter[NodeID] = field(default_factory=Counter)  # read or quoted as debt, and not paid for
    waiting: dict[NodeID, int] = field(default_factory=dict)  # vouchers that the next deposit should cover
    unpaid: dict[NodeID, DDSError] = field(default_factory=dict)  # nodes that stopped serving, and why each was not paid

    @property
    def left(self) -> int:
        return self.amount - self.promised

    def next_deposit(self, cover: int) -> int:
        """A withdrawal takes a day and two transactions, so only money that the read will spend is deposited."""
        ahead = min(self.promised // AHEAD_PARTS, self.certain - self.promised)
        wanted = min(self.left, max(sum(self.waiting.values()), ahead))
        return min(wanted - cover, self.amount - self.deposited)


current_budget: Final[ContextVar[ReadBudget | None]] = ContextVar("read_budget", default=None)
