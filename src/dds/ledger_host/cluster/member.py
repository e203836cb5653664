"""A member's main loop: wait for a quorum, serve, and resynchronize from the others if its next block has been pruned."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final

from dds.engines.port import Engine, LeftBehind
from dds.ledger_host.cluster.sidecar import CHECK_EVERY_S, Sidecar
from dds.primitives.errors import RemoteError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.runtime.logs import event
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome
from dds.storage.ledger_state.ledger_store import lock_file
from dds.transport.client import PeerClient
from dds.transport.routes import Route

Serving = Callable[[LedgerConfig, Sequence[Route]], AbstractAsyncContextManager[Engine]]

_log: Final = logging.getLogger("dds.ledger.cluster")


async def run_member(files: LedgerHome, serving: Serving) -> None:
    """Run until cancelled. `serving` runs the host itself.

    Raises:
        LocalError: its configuration, disk or state cannot be used.
    """
    key = load_key(files.key_file)
    with lock_file(files.root / "member.lock"):
        async with PeerClient(key, network=files.genesis().network) as peers:
            sidecar = _sidecar(files, key, peers)
            while True:
                with suppress(LeftBehind):
                    async with sidecar.running() as config:
                        await _serve(sidecar, config, serving)
                event(_log, logging.WARNING, "the next block has been pruned; fetching the state from other hosts")
                await _resynchronize(sidecar)


def _sidecar(files: LedgerHome, key: SigningKey, peers: PeerClient) -> Sidecar:
    if files.config().engine == "nats":
        from dds.ledger_host.cluster.nats_sidecar import NatsSidecar

        return NatsSidecar(files, key, peers)
    from dds.ledger_host.cluster.comet_sidecar import CometSidecar

    return CometSidecar(files, key, peers)


async def _serve(sidecar: Sidecar, config: LedgerConfig, serving: Serving) -> None:
    while True:
        try:
            async with serving(config, sidecar.routes()) as engine:
                return await sidecar.until_left_behind(engine)
        except UnavailableError as error:
            event(_log, logging.WARNING, "waiting for the other hosts", error=error)
            await asyncio.sleep(CHECK_EVERY_S)


async def _resynchronize(sidecar: Sidecar) -> None:
    while True:
        try:
            return await sidecar.resynchronize()
        except (UnavailableError, RemoteError) as error:
            event(_log, logging.WARNING, "the state cannot be fetched yet", error=error)
            await asyncio.sleep(CHECK_EVERY_S)
