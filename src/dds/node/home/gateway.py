"""The `gateway` role: the node serves its home's gateway, as `dds gateway run` would.

It is a background job, not a startup requirement: if the network is unreachable or the port is taken, the node runs on, logs
the reason and retries.
Source: docs/manual/node.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from dds.client.session import open_client
from dds.gateway.configured import limit_reads, settings_of
from dds.gateway.hosting import host_gateway
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.primitives.errors import DDSError, UnavailableError
from dds.runtime.handover import Gate
from dds.runtime.http_server import SharedPort
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Worker
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.homes.server_config import gateway_config, gateway_of_node

_log: Final = logging.getLogger("dds.node")


class GatewayPart(Part):
    def __init__(self, config: NodeConfig, files: NodeHome, session: HomeSession | None = None) -> None:
        """`session` is None for a node outside a home, which cannot have a gateway."""
        self._config = config
        self._files, self._session, self._port = files, session, 0
        self._asked = asyncio.Event()  # to reload
        self._gateways: list[asyncio.Task[None]] = []  # the last one serves, and the others drain

    def reload(self, config: NodeConfig) -> None:
        self._config = config
        self._asked.set()

    def jobs(self) -> Mapping[str, Worker]:
        return {"gateway": Worker(self._serve)}

    def health(self) -> Mapping[str, object]:
        return {"gateway": {"serving": bool(self._port), "port": self._port}}

    async def _serve(self) -> None:
        if self._session is None:
            event(_log, logging.WARNING, "no gateway: this is not the node of a home", node=self._files.root)
            return
        self._asked.clear()
        self._gateways = [asyncio.create_task(self._run(self._session, None, SharedPort()))]
        try:
            while self._gateways:
                await asyncio.wait(self._gateways[:1])
                ended = self._gateways.pop(0)
                if not self._gateways:
                    ended.result()
        finally:
            self._port = 0
            await cancel_all(self._gateways)

    async def _run(self, session: HomeSession, predecessor: Gate | None, inherited: SharedPort) -> None:
        """Serve until a successor does."""
        home = session.home
        saved = gateway_config(home)
        settings = settings_of(saved or gateway_of_node(self._config), home)
        # The file's read limit needs a client of its own: visitors must not use up what the daemon's repairs may pay.
        async with session.client() if saved is None else open_client(home) as client:
            if saved is not None:
                limit_reads(client, saved)
            with closing(inherited.copy_for(settings.host, settings.ports)) as port:
                async with host_gateway(client, home, replace(settings, port=port, predecessor=predecessor)) as hosted:
                    event(_log, logging.INFO, "gateway serves", host=settings.host, port=hosted.port)
                    self._port = hosted.port
                    start = partial(self._start_successor, session, hosted.gate, port)
                    try:
                        await hosted.gate.serve(hosted.supervise_unattended, port, self._asked, start)
                    finally:
                        inherited.successor_left.set()

    async def _start_successor(self, session: HomeSession, gate: Gate, port: SharedPort) -> None:
        successor = asyncio.create_task(self._run(session, gate, port))
        waits = [successor, asyncio.create_task(gate.relieved.wait())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            if not gate.relieved.is_set():
                error = successor.exception()
                raise error if isinstance(error, DDSError) else UnavailableError(f"the new gateway failed: {error!r}")
            waits.remove(successor)
            self._gateways.append(successor)
        finally:
            await cancel_all(waits)
