"""The `gateway` role: the node serves its home's gateway, as `dds gateway run` would.

It is a background job, not a startup requirement: if the network is unreachable or the port is taken, the node runs on, logs
the reason and retries.
Source: docs/manual/node.md.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from dds.client.session import open_client
from dds.gateway.configured import limit_reads, settings_of
from dds.gateway.hosting import host_gateway
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.homes.server_config import gateway_config, gateway_of_node

_log: Final = logging.getLogger("dds.node")


class GatewayPart(Part):
    def __init__(self, config: NodeConfig, files: NodeHome, session: HomeSession | None = None) -> None:
        """`session` is None for a node outside a home, which cannot have a gateway."""
        self._config = config
        self._files, self._session, self._port = files, session, 0

    def jobs(self) -> Mapping[str, Worker]:
        return {"gateway": Worker(self._serve)}

    def health(self) -> Mapping[str, object]:
        return {"gateway": {"serving": bool(self._port), "port": self._port}}

    async def _serve(self) -> None:
        if self._session is None:
            event(_log, logging.WARNING, "no gateway: this is not the node of a home", node=self._files.root)
            return
        home = self._session.home
        saved = gateway_config(home)
        settings = settings_of(saved or gateway_of_node(self._config), home)
        # The file's read limit needs a client of its own: visitors must not use up what the daemon's repairs may pay.
        async with self._session.client() if saved is None else open_client(home) as client:
            if saved is not None:
                limit_reads(client, saved)
            async with host_gateway(client, home, settings) as hosted:
                event(_log, logging.INFO, "gateway serves", host=settings.host, port=hosted.port)
                self._port = hosted.port
                try:
                    await hosted.supervise_unattended()
                finally:
                    self._port = 0
