"""The interface of a node's parts: everything that it runs besides serving fragments (node.py, roles.py).

A part overrides the members that it needs and inherits the rest.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import ClassVar

from dds.runtime.workers import Worker
from dds.storage.homes.home import NodeConfig
from dds.transport.routes import Route


async def always() -> bool:
    return True


class Part:
    """The node calls `routes` once before the server listens, then `start`, `jobs` and finally `stop`."""

    serves_requests: ClassVar[bool] = False  # running requests may need it, so it stops after the server
    # Ask this between reading the ledger and deleting on its word. A paid node sets it (keep/ledger_copy.py).
    is_ledger_verified: Callable[[], Awaitable[bool]] = staticmethod(always)

    def routes(self) -> Sequence[Route]:
        """The requests that it handles."""
        return ()

    async def start(self) -> None:
        """Called once the server listens."""

    async def stop(self) -> None:
        """Called after its workers have stopped, even if `start` failed or was never called."""

    def reload(self, config: NodeConfig) -> None:
        """Called after SIGHUP, with node.toml as it is now."""

    def jobs(self) -> Mapping[str, Worker]:
        """Its background workers, by name. Called once, after `start`."""
        return {}

    def health(self) -> Mapping[str, object]:
        """Its entries in the public /healthz: counts, sizes and dates only."""
        return {}
