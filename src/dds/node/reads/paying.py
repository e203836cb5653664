"""A node pays other nodes for what it reads from them, as any reader does (client/payment/channels.py)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.client.payment.channels import Purse
from dds.ledger_client.watch import LedgerPort
from dds.node.part import Part
from dds.runtime.workers import Wait, Worker
from dds.transport.client import PeerClient

SETTLE_S: Final = 60.0  # between payments of outstanding debts


class ReadPayer(Part):
    """`ledger` must be the node's one signing client, since a key has one nonce counter."""

    serves_requests = True

    def __init__(self, purse: Purse, client: PeerClient, ledger: LedgerPort | None) -> None:
        self._purse = purse
        purse.start(client, ledger)

    def jobs(self) -> Mapping[str, Worker]:
        return {"purse": Worker(self._purse.settle, Wait(SETTLE_S))}

    async def stop(self) -> None:
        await self._purse.close()
