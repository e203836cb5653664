"""The metering interface used by the routes that serve data.

It separates serving (keep/routes.py, the edge cache's routes) from accounting (meter.py, repairs.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, fields
from typing import Protocol, Self

from dds.primitives.ids import FragmentRoot
from dds.protocol.resumed_reads import Sent
from dds.transport.routes import Request


@dataclass(frozen=True, slots=True)
class OwedRead(Request):
    """A repair read that the node must serve for free."""

    @classmethod
    def of(cls, request: Request) -> Self:
        return cls(*(getattr(request, each.name) for each in fields(Request)))


@dataclass(frozen=True, slots=True)
class Fragments:
    """The fragments that a request reads, each with its weight in the reply."""

    sizes: Sequence[tuple[FragmentRoot, int]]


@dataclass(frozen=True, slots=True)
class Blocks:
    """The blocks that a request reads. An edge serves only those that are part of `content`."""

    content: bytes


Wanted = Callable[[], Fragments | Blocks]  # called only for a reader beyond its free allowance
Charge = Callable[[int], None]  # receives the content bytes sent


class ReadingMeter(Protocol):
    """Called in the event loop, for each request that reads stored bytes."""

    async def payer_of(self, request: Request, wanted: Wanted | None) -> Charge:
        """Choose who pays for the reply: a sponsor of the data, or the reader.

        Raises:
            PaymentRequired: as `admit`.
        """
        ...

    def record_reply(self, request: Request, reply: Iterable[Sent]) -> int:
        """Remember what is sent to a reader. Returns how many of these bytes an interrupted download has paid for."""
        ...

    def admit(self, request: Request) -> None:
        """
        Raises:
            PaymentRequired: the reader owes too much; the message says how much, and what to do.
        """
        ...

    def served(self, request: Request, byte_count: int) -> None:
        """Charge the reader for these content bytes."""
        ...
