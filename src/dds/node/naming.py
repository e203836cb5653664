"""Publishes `public_name` of node.toml, once the node is registered and the ledger's rules have names.

node.toml is read at every check, so that a running node never undoes `dds node set --name`. Without a name there, the one on
the ledger stays: a node that is rebuilt from its key alone keeps it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.ledger_client.names import Naming, publish_name
from dds.ledger_client.watch import LedgerPort
from dds.node.part import Part
from dds.primitives.keys import SigningKey
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.homes.home import NodeHome, load_node_config

RETRY_S: Final = 60.0
WAITING_S: Final = 600.0  # for the registration, or for new rules
CHECK_EVERY_S: Final = 3600.0


class NamePublisher(Part):
    def __init__(self, key: SigningKey, files: NodeHome, ledger: LedgerPort) -> None:
        self._key = key
        self._files = files
        self._ledger = ledger

    def jobs(self) -> Mapping[str, Worker]:
        return {"name": Worker(self._check, Wait(CHECK_EVERY_S), first=NOW, tolerate=logging.DEBUG, retry=Wait(RETRY_S))}

    async def _check(self) -> Wait | None:
        if not self._files.config_file.exists():
            return None
        name = (await asyncio.to_thread(load_node_config, self._files.config_file)).public_name
        if name and await publish_name(self._ledger, self._key, name) != Naming.PUBLISHED:
            return Wait(WAITING_S)
        return None
