"""The `gateway` role: the node serves its home's gateway, as `dds gateway run` would.

It is a background job, not a startup requirement: if the network is unreachable or the port is taken, the node runs on, logs
the reason and retries.
Source: docs/manual/node.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.gateway.hosting import Settings, hosting
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.homes.home import NodeConfig, NodeHome

_log: Final = logging.getLogger("dds.node")


class GatewayPart(Part):
    def __init__(self, config: NodeConfig, files: NodeHome, session: HomeSession | None = None) -> None:
        """`session` is None for a node outside a home, which cannot have a gateway."""
        self._settings = Settings(
            config.gateway_host,
            (config.gateway_port,),
            config.gateway_domains,
            config.gateway_dns,
            config.gateway_trusted_proxies,
        )
        self._files, self._session, self._port = files, session, 0

    def jobs(self) -> Mapping[str, Worker]:
        return {"gateway": Worker(self._serve)}

    def health(self) -> Mapping[str, object]:
        return {"gateway": {"serving": bool(self._port), "port": self._port}}

    async def _serve(self) -> None:
        if self._session is None:
            event(_log, logging.WARNING, "no gateway: this is not the node of a home", node=self._files.root)
            return
        async with self._session.client() as client, hosting(client, self._session.home, self._settings) as port:
            event(_log, logging.INFO, "gateway serves", host=self._settings.host, port=port)
            self._port = port
            try:
                await asyncio.Event().wait()
            finally:
                self._port = 0
