"""The engine interface: an engine orders transactions and makes them durable.

All engines share the rules (dds.ledger) and the replica that applies them (replica.py); they differ only in who orders
transactions and who must agree.
Source: docs/spec/ledger.md, "Blocks".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from dds.engines.outcome import Outcome
from dds.primitives.errors import CorruptError
from dds.wire.ledger_api import Head

if TYPE_CHECKING:
    from dds.engines.replica import Replica


class LeftBehind(CorruptError):
    """The next block that this member needs has been pruned."""


class Engine(Protocol):
    """One member of a ledger. All methods belong to one event loop."""

    @property
    def name(self) -> str:
        """ "embedded", "nats", "abci"."""
        ...

    @property
    def replica(self) -> Replica:
        """For reads; nobody but the engine applies to it."""
        ...

    async def start(self) -> None:
        """Take part.

        Raises:
            ConfigError, StorageError, UnavailableError: it cannot.
        """
        ...

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Have transactions ordered and applied; returns when each is final and durable, in the order given.

        Raises:
            UnavailableError: nobody can say what became of them; submitting the same bytes again is safe, for a nonce counts
                once.
            StorageError: the disk failed, and nothing was done.
        """
        ...

    def head(self) -> Head:
        """The last durable block."""
        ...

    def sync_problem(self) -> str:
        """Why this member may be missing blocks that others have; empty if it knows no reason."""
        ...

    async def let_go(self, height: int) -> None:
        """The host has pruned its blocks up to `height`: what keeps their order need not keep them for it either.

        Raises:
            UnavailableError: it cannot be told now.
        """
        ...

    async def stop(self) -> None:
        """Finish what is under way, refuse what comes. The replica is closed after this, if not by it."""
        ...
