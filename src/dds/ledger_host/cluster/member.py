"""A member's main loop: wait for a quorum, serve, and resynchronize from the others if its next block has been pruned."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, cast

from dds.engines.port import LeftBehind
from dds.ledger.rules.upgrade import Unconverted
from dds.ledger_host.cluster.sidecar import CHECK_EVERY_S, Sidecar
from dds.ledger_host.roster import Roster
from dds.ledger_host.succession.state import fetch_first_state
from dds.primitives.errors import RemoteError, UnavailableError
from dds.runtime.logs import event
from dds.storage.ledger_state.ledger_home import LedgerConfig
from dds.transport.client import PeerClient

Serving = Callable[[LedgerConfig, Sidecar], Awaitable[None]]

_log: Final = logging.getLogger("dds.ledger.cluster")


async def run_member(roster: Roster, serving: Serving) -> None:
    """Run until this machine is no longer part of the engine's run. `serving` runs the host itself until then, or until it
    raises LeftBehind.

    Raises:
        LocalError: its configuration, disk or state cannot be used.
    """
    async with PeerClient(roster.key, network=roster.network) as peers:
        sidecar = _sidecar(roster, peers)

        def is_member() -> bool:
            return roster.instance.name == sidecar.instance.name and (roster.is_host or roster.is_joining)

        async def retried(attempt: Callable[[], Awaitable[None]], waiting: str) -> None:
            while is_member():
                try:
                    await attempt()
                    return
                except (UnavailableError, RemoteError) as error:
                    event(_log, logging.WARNING, waiting, error=error)
                    await asyncio.sleep(CHECK_EVERY_S)
                    await roster.follower.look_if_due()

        async def first_state() -> None:
            try:
                await fetch_first_state(roster)
            except UnavailableError:
                await sidecar.resynchronize()

        async def serve(config: LedgerConfig) -> None:
            try:
                await serving(config, sidecar)
            except Unconverted as error:  # the program keeps running meanwhile: the others may need it for their majority
                if await sidecar.converted_after(cast(int, error.fields["height"])):
                    raise LeftBehind(error.message) from None
                raise UnavailableError(f"{error.message}: {error.hint}") from None

        async def run() -> None:
            async with sidecar.running() as config:
                await retried(lambda: serve(config), "waiting for the other hosts")

        if not await asyncio.to_thread(roster.has_state):
            await retried(first_state, "the state cannot be fetched yet")
        while is_member():
            with suppress(LeftBehind):
                await retried(run, "waiting for the other hosts")
                break
            event(
                _log,
                logging.WARNING,
                "the next block is pruned or outdated; fetching the state from other hosts",
            )
            await retried(sidecar.resynchronize, "the state cannot be fetched yet")
        sidecar.forget()


def _sidecar(roster: Roster, peers: PeerClient) -> Sidecar:
    if roster.engine == "nats":
        from dds.ledger_host.cluster.nats_sidecar import NatsSidecar

        return NatsSidecar(roster, peers)
    from dds.ledger_host.cluster.comet_sidecar import CometSidecar

    return CometSidecar(roster, peers)
