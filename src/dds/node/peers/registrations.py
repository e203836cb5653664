"""Tells a relay whether a node is registered. It remembers those that were, because reads must not depend on the ledger."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from dds.ledger.records import NODES, NUMBERS, NodeStatus, number_key
from dds.ledger_client.watch import EntriesPort
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID
from dds.storage.disk.fileops import write_atomic

FILE_NAME: Final = "relayed-nodes"  # in the node's directory: NodeIDs, end to end
KEPT_S: Final = 3600.0  # before the ledger is asked about a node again
LEDGER_TIMEOUT_S: Final = 3.0  # calls for the node wait meanwhile
REMEMBERED_MAX: Final = 1024


class Registrations:
    """`ledger` returns the live ledger, or its last state during a long outage."""

    def __init__(self, ledger: Callable[[], EntriesPort], directory: Path) -> None:
        self._ledger = ledger
        self._path = directory / FILE_NAME
        self._asked_s: dict[NodeID, float] = {}  # when the ledger was last asked, for the registered ones
        with suppress(OSError), self._path.open("rb") as file:
            raw = file.read(REMEMBERED_MAX * ID_BYTES)
            self._asked_s = {NodeID(raw[at : at + ID_BYTES]): -inf for at in range(0, len(raw), ID_BYTES)}

    async def includes(self, node: NodeID) -> bool:
        """
        Raises:
            UnavailableError: the ledger does not answer, and the node is new here.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s - self._asked_s.get(node, -inf) < KEPT_S:
            return True
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                is_registered = await self._ask(node)
        except DDSError, TimeoutError:
            if node not in self._asked_s:
                raise UnavailableError("this node cannot reach the ledger", hint="try again later") from None
            is_registered = True
        was_registered = self._asked_s.pop(node, None) is not None
        if is_registered:
            self._asked_s[node] = now_s
        if len(self._asked_s) > REMEMBERED_MAX:
            del self._asked_s[next(iter(self._asked_s))]
        if is_registered != was_registered:
            with suppress(DDSError):  # a full disk must not end the relaying
                await asyncio.to_thread(write_atomic, self._path, b"".join(self._asked_s))
        return is_registered

    async def _ask(self, node: NodeID) -> bool:
        """A node that is leaving counts while it still holds shares."""
        ledger = self._ledger()
        (own,) = await ledger.find_many([(NUMBERS, node)])
        if own is None:
            return False
        (entry,) = await ledger.find_many([(NODES, number_key(own.number))])
        return entry is not None and (entry.status == NodeStatus.ACTIVE or entry.assignments > 0)
