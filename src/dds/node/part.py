"""The interface of a node's parts: everything that it runs besides serving fragments (node.py, roles.py).

A part overrides the members that it needs and inherits the rest.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import ClassVar

from dds.runtime.workers import Worker
from dds.transport.routes import Route

Job = Callable[[], Awaitable[None]]  # released name


class Part:
    """`routes` is asked for once, before the server listens; then come `start`, `jobs` and, at the end, `stop`."""

    serves_requests: ClassVar[bool] = False  # requests under way may need it: it stops after the server

    def routes(self) -> Sequence[Route]:
        """What it answers."""
        return ()

    async def start(self) -> None:
        """The server listens now."""

    async def stop(self) -> None:
        """Its jobs have ended. Also called where `start` failed or never came."""

    def jobs(self) -> Mapping[str, Worker]:
        """Its background workers, by name. Called once, after `start`."""
        return {}

    def health(self) -> Mapping[str, object]:
        """For /healthz, which anybody may read: counts, sizes and days only."""
        return {}
