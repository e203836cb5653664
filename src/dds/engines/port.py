"""The engine interface: an engine orders transactions and makes them durable.

All engines share the rules (dds.ledger) and the replica that applies them (replica.py); they differ only in who orders
transactions and who must agree.
Source: docs/spec/ledger.md, "Blocks".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from dds.engines.outcome import Outcome
from dds.primitives.errors import CorruptError
from dds.wire.ledger_api import Head

if TYPE_CHECKING:
    from dds.engines.replica import Replica


class LeftBehind(CorruptError):
    """The next block that this member needs has been pruned."""


@dataclass(frozen=True, slots=True)
class Instance:
    """One run of an engine. A ledger starts a new one when it leaves a single host, or when operators appoint a host."""

    name: str = ""  # empty for the founders' run
    first_height: int = 1
    founders: tuple[bytes, ...] = ()  # the hosts that started it; empty if they do not manage the engine's members


FOUNDED: Final = Instance()


class Engine(Protocol):
    """One member of a ledger. All methods belong to one event loop."""

    @property
    def name(self) -> str:
        """ "embedded", "nats", "abci"."""
        ...

    @property
    def replica(self) -> Replica:
        """The replica, for reads. Only the engine applies blocks to it."""
        ...

    async def start(self) -> None:
        """Join the ledger.

        Raises:
            ConfigError, StorageError, UnavailableError
        """
        ...

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Order and apply transactions. Returns their outcomes in the given order, once all are final and durable.

        Raises:
            UnavailableError: the outcome is unknown. Submitting the same bytes again is safe, because a nonce is used only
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
        """Tell the engine that the host has pruned its blocks up to `height`, so that it may prune its own copy.

        Raises:
            UnavailableError: the engine cannot be reached now.
        """
        ...

    async def stop(self) -> None:
        """Finish pending work and refuse new work. The engine or its caller then closes the replica."""
        ...
