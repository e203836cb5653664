"""Reads the ledger entries that protocol/repair/absence.py needs to identify absent nodes."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from dds.ledger.records import CHAIN, EPOCHS, PARAMS, number_key
from dds.ledger_client.node_entries import node_entries
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import UnavailableError
from dds.protocol.repair.absence import Absences


@dataclass(slots=True)
class AbsenceWatcher:
    """Call `hear` and `look` in turn, epoch by epoch. Both raise DDSError if the ledger is unreachable."""

    ledger: LedgerPort
    absences: Absences
    heard_epoch: int = -1  # the last one in which it asked for votes

    async def hear(self, epoch: int) -> None:
        """Read the witnesses' votes on the previous epoch. Call it once they have reported."""
        if epoch < 1:
            return
        chain, params, record = await self.ledger.find_many([(CHAIN, b""), (PARAMS, b""), (EPOCHS, number_key(epoch - 1))])
        if chain is None or params is None:
            raise UnavailableError("the ledger has no genesis state")
        self.heard_epoch = epoch
        self.absences.hear(None if chain.epoch > epoch else record, params)

    async def look(self, holders: AbstractSet[int]) -> None:
        """Learn which of these nodes are gone now."""
        (params,) = await self.ledger.find_many([(PARAMS, b"")])
        if params is None:
            raise UnavailableError("the ledger has no genesis state")
        self.absences.learn(await node_entries(self.ledger, self.absences.wanted(holders)), params)
