"""The metering interface used by the routes that serve data.

It separates serving (keep/routes.py, the edge cache's routes) from accounting (meter.py, repairs.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol, Self

from dds.primitives.ids import FragmentRoot
from dds.transport.routes import Request


@dataclass(frozen=True, slots=True)
class OwedRead(Request):
    """A read that the node owes who repairs, so that it is on nobody's account."""

    @classmethod
    def of(cls, request: Request) -> Self:
        return cls(request.params, request.query_string, request.headers, request.peer, request.address, request.body)


@dataclass(frozen=True, slots=True)
class Fragments:
    """What a request reads: fragments, each with its weight in the answer."""

    sizes: Sequence[tuple[FragmentRoot, int]]


@dataclass(frozen=True, slots=True)
class Blocks:
    """What a request reads: blocks of which the reader says that they are of `content`. `belong` checks that."""

    content: bytes
    belong: Callable[[], Awaitable[bool]]


Wanted = Callable[[], Fragments | Blocks]  # called only for a reader beyond its free allowance
Charge = Callable[[int], None]  # takes the bytes of content that went out


class ReadingMeter(Protocol):
    """Called in the event loop, for each request that reads stored bytes."""

    async def payer_of(self, request: Request, wanted: Wanted | None) -> Charge:
        """Who is charged for the answer: a sponsor of what is wanted, or the reader.

        Raises:
            PaymentRequired: as `admit`.
        """
        ...

    def admit(self, request: Request) -> None:
        """
        Raises:
            PaymentRequired: the reader owes too much; the message says what, and how it goes on.
        """
        ...

    def served(self, request: Request, byte_count: int) -> None:
        """So many bytes of content went out to it."""
        ...
