"""Notices an outage of the ledger or its witnesses, and provides the ledger's last state meanwhile.

Without hosts, that state is replayed from the nodes' copies, up to a head that the hosts have signed. So entries can still be
proven. Source: docs/spec/repair.md, "Without the ledger".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dds.ledger.outages import OUTAGE_EPOCHS
from dds.ledger.records import EPOCHS, PARAMS, number_key
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.copies import find_copies
from dds.ledger_client.prefetch import Wanted
from dds.primitives.errors import DDSError
from dds.protocol.repair.outage import has_quorum
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.wire.codec import encode
from dds.wire.ledger_api import EntriesReply, Head, ProvenEntry, open_head

if TYPE_CHECKING:
    from dds.engines.replica import Replica

FILE_NAME: Final = "last-state.sqlite"  # in the node's directory, during an outage


class Replayed(NamedTuple):
    """Reads like a `LedgerClient`."""

    replica: Replica
    signed: bytes

    async def find_many(self, wanted: Sequence[Wanted]) -> list[Any]:
        return await asyncio.to_thread(lambda: [self.replica.find(*each) for each in wanted])

    async def proven(self, wanted: Sequence[Wanted]) -> tuple[list[Any], bytes]:
        proven = await asyncio.to_thread(self.replica.prove_many, [table.key(each) for table, each in wanted])
        return await self.find_many(wanted), encode(EntriesReply(self.signed, [ProvenEntry(*each) for each in proven.entries]))


class Outage(NamedTuple):
    state: LedgerClient | Replayed
    head: Head


class OutageWatcher:
    """`outage` is as of the last `check`."""

    def __init__(self, ledger: LedgerClient, root: Path) -> None:
        self._ledger, self._path = ledger, root / FILE_NAME
        self.outage: Outage | None = None
        self.epoch_ms = 0  # 0: unknown

    async def check(self) -> None:
        """
        Raises:
            DDSError: neither a host nor a copy can be used.
        """
        ledger, follower = self._ledger, self._ledger.follower
        with suppress(DDSError):
            if self._is_recent(head := await ledger.head()):
                epochs = range(head.epoch - OUTAGE_EPOCHS - 1, head.epoch)
                params, *records = await ledger.find_many(
                    [(PARAMS, b""), *((EPOCHS, number_key(max(0, each))) for each in epochs)]
                )
                await self.close()
                self.outage = None if epochs.start <= 0 or has_quorum(records, params) else Outage(ledger, head)
                return
        if follower is None or (follower.trust.voters is not None and self._is_recent(follower.trust.voters.head)):
            return
        async with PeerClient(None, network=ledger.network) as peers:
            newest = next((each.head for each in await find_copies(follower, peers)), None)
        if newest is not None and self._is_recent(newest):  # only this node is cut off
            await self.close()
        elif self.outage is None or self.outage.state is ledger or (newest and newest.time_ms > self.outage.head.time_ms):
            from dds.engines.replica import Replica
            from dds.ledger_client.rebuilding import rebuild

            await self.close()
            genesis, signed = await rebuild(follower, self._path, lambda height: None)
            replayed = Replayed(await asyncio.to_thread(Replica.open, self._path, genesis), signed)
            self.outage = Outage(replayed, open_head(signed, ledger.network)[0])

    def _is_recent(self, head: Head) -> bool:
        self.epoch_ms = head.epoch_ms
        return wall_clock_ms() - head.time_ms < OUTAGE_EPOCHS * head.epoch_ms

    async def close(self) -> None:
        before, self.outage = self.outage, None
        if before is not None and isinstance(before.state, Replayed):
            await asyncio.to_thread(before.state.replica.close)
        if self._path.exists():
            from dds.engines.checkpoints import remove_store

            await asyncio.to_thread(remove_store, self._path)
