"""On CometBFT a host serves heads that a quorum of the hosts has signed, so that no single host can mislead a client.

It fetches the others' signed heads of the same block. Source: docs/spec/hosts.md, "Heads on CometBFT".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from cachetools import FIFOCache

from dds.ledger.host_records import quorum_of
from dds.ledger_client.failover import HostLink
from dds.ledger_host.members import Member
from dds.platforms.shielding import shielded
from dds.primitives.errors import FormatError, RemoteError
from dds.runtime.tasks import cancel_all
from dds.transport.client import PeerClient
from dds.wire.ledger_api import cosign_head, open_head

GATHER_S: Final = 3.0  # then the head is served with the signatures that it has
FIRST_PAUSE_S: Final = 0.02  # before a host that lacks the block is asked again; doubled each time
HEADS_KEPT: Final = 8


class Cosigner:
    """`hosts` gives those whose signatures count."""

    def __init__(self, peers: PeerClient, network: str, hosts: Callable[[], Sequence[Member]]) -> None:
        self._peers, self._network, self._hosts = peers, network, hosts
        self._heads = FIFOCache[bytes, asyncio.Task[tuple[bytes, bool]]](HEADS_KEPT)

    async def __call__(self, own: bytes) -> bytes:
        """Return this host's signed head with the others' signatures."""
        task = self._heads.get(own)
        if task is None or (task.done() and not task.result()[1]):
            task = self._heads[own] = asyncio.create_task(self._gather(own))
        return (await shielded(task))[0]

    async def stop(self) -> None:
        await cancel_all(self._heads.values())

    async def _gather(self, own: bytes) -> tuple[bytes, bool]:
        """Also returns whether they are a quorum."""
        (head, signer), hosts = open_head(own, self._network), self._hosts()
        others = [member for member in hosts if member.node_id != signer]
        wanted = quorum_of("abci", len(hosts)) - (len(hosts) - len(others))

        async def ask(member: Member) -> bytes:
            pause_s = FIRST_PAUSE_S
            while True:
                self._peers.learn(member.node_id, [(member.host, member.port)])
                with suppress(RemoteError, FormatError):
                    raw = await HostLink(self._peers, member.node_id).signed_head(head.height)
                    if open_head(raw, self._network) == (head, member.node_id):
                        return raw
                await asyncio.sleep(pause_s)
                pause_s *= 2

        tasks, signed = [asyncio.create_task(ask(member)) for member in others], list[bytes]()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(GATHER_S):
                    running = set(tasks)
                    while len(signed) < wanted:
                        done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                        signed += [task.result() for task in done]
        finally:
            await cancel_all(tasks)
        return cosign_head(own, signed), len(signed) >= wanted
