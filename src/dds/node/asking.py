"""Keeps a paid node's asking price in step with its free space; protocol/ask_price.py decides the price.

node.toml is read at every check, so that a running node never undoes `dds node set --price`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.ledger.records import NodeStatus
from dds.ledger_client.watch import LedgerPort
from dds.node.part import Part
from dds.node.repair.inventory import own_entry
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.protocol.ask_price import next_price
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.home import NodeHome, load_node_config
from dds.storage.node_state.exit_state import ExitFiles
from dds.wire.ledger import SetAsk

FIRST_CHECK_S: Final = 1.0
RETRY_S: Final = 60.0
CHECK_EVERY_S: Final = 3600.0

_log: Final = logging.getLogger("dds.node")


class AskFollower(Part):
    def __init__(self, key: SigningKey, files: NodeHome, ledger: LedgerPort) -> None:
        self._key, self._files, self._ledger = key, files, ledger

    def jobs(self) -> Mapping[str, Worker]:
        return {"asking-price": Worker(self._step, first=Wait(FIRST_CHECK_S))}

    async def _step(self) -> Wait:
        return Wait(CHECK_EVERY_S if await self.check() else RETRY_S)

    async def check(self) -> bool:
        """Send a new price if one is due; False if that could not be checked."""
        try:
            await self._follow()
        except DDSError as error:
            event(_log, logging.WARNING, "the asking price could not be checked", error=error)
            return False
        return True

    async def _follow(self) -> None:
        if not self._files.config_file.exists():
            return
        config = await asyncio.to_thread(load_node_config, self._files.config_file)
        if not config.ask_price_max or ExitFiles(self._files.root).is_wished():
            return
        node = await own_entry(self._ledger, self._key.public)
        if node.status != NodeStatus.ACTIVE:  # SetAsk would also reinstate a faulted node
            return
        price = next_price(node.ask_price, config.ask_price_min, config.ask_price_max, node.promised_bytes, node.capacity_bytes)
        if price != node.ask_price:
            await self._ledger.submit(self._key, SetAsk(node.number, price, node.capacity_bytes, node.term_epochs_max))
            event(_log, logging.INFO, "asking price changed", before=node.ask_price, price=price)
