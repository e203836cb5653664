"""A home's payment channels: the amounts read from and promised to each node. Stored in the catalog; safe across processes.

    reading_tabs     per (network, payer, node): the cumulative promise, and the bytes read since
    reading_ahead    per (network, payer, node): bytes that running or killed sessions may have read without recording them
    reading_cover    per (network, payer): the uncommitted part of its deposit, and the ledger's last epoch
    reading_names    per network: the name that vouchers are signed for
    reading_spent    per (network, payer, hour): what was promised under a read limit

Each promise is made in one transaction that sees those of other processes, and is written before the voucher is signed, so
cumulative amounts never decrease. protocol/payment_channel.py computes the amounts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from dds.primitives.units import MIB
from dds.protocol.payment_channel import NodeBalance, Step
from dds.storage.client_state.schema import LAYOUT
from dds.storage.disk.database import Database
from dds.storage.disk.sqlite_file import Durability, connect_scratch

HOUR_MS: Final = 3_600_000
LIMIT_HOURS: Final = 30 * 24  # the window of a read limit
AHEAD_BYTES: Final = 16 * MIB  # of one session and node: reads since the last record, and replies in flight

_LAYOUT: Final = replace(
    LAYOUT,
    what="the record of read payments",
    loss="What was paid is read from the ledger again",
    durability=Durability.DURABLE,
)


@dataclass(frozen=True, slots=True)
class ReadLimit:
    """At most `amount` base units are promised in any LIMIT_HOURS."""

    amount: int
    now_ms: Callable[[], int]


class ChannelStore:
    """`payer` is an account, followed by a grant's name if a sponsor pays. Thread-safe."""

    def __init__(self, path: Path, network: str, payer: bytes) -> None:
        """If the file is read-only, `refusal` gives the reason. Reads are then counted for this session only, and promises are
        refused because they could not be recorded.

        Raises:
            StorageError
        """
        self._network, self._payer = network, payer
        self._db = Database(path, _LAYOUT, read_only=lambda _: connect_scratch(in_memory=True))
        self._ahead: set[bytes] = set()  # nodes for which this session has recorded AHEAD_BYTES

    @property
    def refusal(self) -> str:
        return self._db.refusal

    def close(self) -> None:
        self._db.close()

    def tab(self, node: bytes) -> NodeBalance:
        """Return this payer's balance with one node."""
        return self._db.run("reading the payment channels", lambda: self._tab(node))

    def tabs(self) -> dict[bytes, NodeBalance]:
        """Return this payer's balances by node."""
        query = "SELECT node, promised, bytes FROM reading_tabs WHERE network = ? AND payer = ? ORDER BY node"
        rows = self._db.run(
            "reading the payment channels", lambda: self._db.execute(query, (self._network, self._payer)).fetchall()
        )
        return {node: NodeBalance(promised, count) for node, promised, count in rows}

    def add_bytes(self, read: Mapping[bytes, int]) -> None:
        """Add to the bytes read from each of these nodes."""
        statement = "INSERT INTO reading_tabs VALUES (?, ?, ?, 0, ?) ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes"
        rows = [(self._network, self._payer, node, count) for node, count in sorted(read.items())]
        self._db.write("recording reads", lambda: self._db.executemany(statement, rows))

    def is_ahead(self, node: bytes) -> bool:
        return node in self._ahead

    def record_ahead(self, nodes: Iterable[bytes]) -> None:
        """Let other sessions pay these nodes for AHEAD_BYTES more, until `take_back_ahead`. A node stops serving a reader
        that does not pay its debt, so what a killed session has read must remain payable.
        """
        if new := set(nodes) - self._ahead:
            self._db.write("recording reads", lambda: self._add_ahead(new, AHEAD_BYTES))
            self._ahead |= new

    def take_back_ahead(self) -> None:
        """Call once all reads are recorded. What a node has drawn meanwhile is set off against later reads."""
        if self._ahead:
            self._db.write("recording reads", lambda: self._add_ahead(self._ahead, -AHEAD_BYTES))
            self._ahead = set()

    def _add_ahead(self, nodes: Iterable[bytes], count: int) -> None:
        statement = "INSERT INTO reading_ahead VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes"
        self._db.executemany(statement, [(self._network, self._payer, node, count) for node in sorted(nodes)])

    def _ahead_of_others(self, node: bytes) -> int:
        """Negative if the node was paid for more than those sessions have recorded in the end."""
        query = "SELECT coalesce(sum(bytes), 0) FROM reading_ahead WHERE network = ? AND payer = ? AND node = ?"
        count: int = self._db.execute(query, (self._network, self._payer, node)).fetchone()[0]
        return count - AHEAD_BYTES * (node in self._ahead)

    def promise(self, node: bytes, decide: Callable[[NodeBalance, int, int], Step], limit: ReadLimit | None = None) -> Step:
        """Record the promise that `decide(tab, available money, other payers' promises to this node)` returns. A `limit` caps
        the available money. If `decide` raises, nothing changes.
        """
        assert not self.refusal, "a promise is written down"

        def act() -> Step:
            self._db.check_intact()
            at_hand = self._cover()[0] if limit is None else min(self._cover()[0], self._left(limit))
            tab = self._tab(node)
            payable = max(0, tab.bytes + self._ahead_of_others(node))
            step = decide(NodeBalance(tab.promised, payable), at_hand, self._others(node))
            unpaid = tab.bytes - (payable - step.tab.bytes)
            if unpaid < 0:
                self._add_ahead([node], unpaid)
            if limit is not None and step.amount:
                hour = limit.now_ms() // HOUR_MS
                self._db.execute("DELETE FROM reading_spent WHERE hour < ?", (hour - 2 * LIMIT_HOURS,))
                self._db.execute(
                    "INSERT INTO reading_spent VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET amount = amount + excluded.amount",
                    (self._network, self._payer, hour, step.amount),
                )
            self._db.execute(
                "INSERT OR REPLACE INTO reading_tabs VALUES (?, ?, ?, ?, ?)",
                (self._network, self._payer, node, step.tab.promised, max(0, unpaid)),
            )
            self._db.execute(
                "UPDATE reading_cover SET cover = cover - ? WHERE network = ? AND payer = ?",
                (step.amount, self._network, self._payer),
            )
            return step

        return self._db.write("recording a voucher", act)

    def adopt(self, node: bytes, cumulative: int) -> None:
        """Record a voucher that another home has sent. The deposit must then be checked again."""

        def act() -> None:
            tab = self._tab(node)
            if cumulative > tab.promised:
                row = (self._network, self._payer, node, cumulative, tab.bytes)
                self._db.execute("INSERT OR REPLACE INTO reading_tabs VALUES (?, ?, ?, ?, ?)", row)
                self._db.execute("UPDATE reading_cover SET cover = 0 WHERE network = ? AND payer = ?", row[:2])

        self._db.write("recording a voucher", act)

    def left(self, limit: ReadLimit) -> int:
        """Return the amount that may still be promised."""
        return self._db.run("reading the payment channels", lambda: self._left(limit))

    def _left(self, limit: ReadLimit) -> int:
        """Later hours count too: setting the clock back frees nothing."""
        query = "SELECT coalesce(sum(amount), 0) FROM reading_spent WHERE network = ? AND payer = ? AND abs(hour - ?) <= ?"
        spent: int = self._db.execute(query, (self._network, self._payer, limit.now_ms() // HOUR_MS, LIMIT_HOURS)).fetchone()[0]
        return max(0, limit.amount - spent)

    def cover(self) -> tuple[int, int]:
        """Return the uncommitted deposit as known locally, and the ledger's epoch at the last query."""
        return self._db.run("reading the payment channels", self._cover)

    def signed_for(self) -> str:
        """Return the name that vouchers are signed for, as of the last `set_cover`; empty if it gave none."""
        query = "SELECT name FROM reading_names WHERE network = ?"
        row = self._db.run("reading the payment channels", lambda: self._db.execute(query, (self._network,)).fetchone())
        return row[0] if row else ""

    def set_cover(self, available: int, epoch: int, paid: Mapping[bytes, int], signed_for: str = "") -> int:
        """Update from the ledger's deposit (`available`) and cumulative payments by node (`paid`), and return the uncommitted
        deposit. A payment above the recorded promise means that an earlier file was lost, and raises the promise.
        """

        def act() -> int:
            if signed_for:
                self._db.execute("INSERT OR REPLACE INTO reading_names VALUES (?, ?)", (self._network, signed_for))
            for node, amount in sorted(paid.items()):
                self._db.execute(
                    "INSERT INTO reading_tabs VALUES (?, ?, ?, ?, 0) "
                    "ON CONFLICT DO UPDATE SET promised = max(promised, excluded.promised)",
                    (self._network, self._payer, node, amount),
                )
            query = "SELECT node, promised FROM reading_tabs WHERE network = ? AND payer = ?"
            rows = self._db.execute(query, (self._network, self._payer)).fetchall()
            open_promises: int = sum(promised - paid.get(node, 0) for node, promised in rows)
            cover = max(0, available - open_promises)
            row = (self._network, self._payer, cover, epoch)
            self._db.execute("INSERT OR REPLACE INTO reading_cover VALUES (?, ?, ?, ?)", row)
            return cover

        return self._db.write("counting the deposit", act)

    def _tab(self, node: bytes) -> NodeBalance:
        query = "SELECT promised, bytes FROM reading_tabs WHERE network = ? AND payer = ? AND node = ?"
        row = self._db.execute(query, (self._network, self._payer, node)).fetchone()
        return NodeBalance() if row is None else NodeBalance(*row)

    def _cover(self) -> tuple[int, int]:
        query = "SELECT cover, epoch FROM reading_cover WHERE network = ? AND payer = ?"
        row = self._db.execute(query, (self._network, self._payer)).fetchone()
        return (0, 0) if row is None else (row[0], row[1])

    def _others(self, node: bytes) -> int:
        query = "SELECT coalesce(sum(promised), 0) FROM reading_tabs WHERE network = ? AND payer != ? AND node = ?"
        total: int = self._db.execute(query, (self._network, self._payer, node)).fetchone()[0]
        return total
