"""Waits for the network before connecting. A scheduler starts a missed backup on waking, before the Wi-Fi is back.

transport/presence.py handles later outages. Source: docs/manual/backups.md, "Schedules".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from dds.client.session import ClientSession
from dds.primitives.amounts import duration_text, parse_duration_ms
from dds.primitives.errors import DDSError, PeerTimeout, PeerUnreachable, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import KIB
from dds.wire.discovery import READY_PATH

FIRST_PAUSE_S: Final = 1.0
PAUSE_PART: Final = 2  # a pause lasts 1/N of the wait so far
PAUSE_S_MAX: Final = 300.0
ASKED_NODES_MAX: Final = 8
REPLY_BYTES_MAX: Final = 64 * KIB
TIMEOUT_S: Final = 10.0


def parse_wait_ms(text: str) -> int:
    """Raises InputError."""
    return 0 if text.strip() == "0" else parse_duration_ms(text)


@asynccontextmanager
async def when_online(
    connect: Callable[[], AbstractAsyncContextManager[ClientSession]], wait_ms: int, tell: Callable[[str], None]
) -> AsyncIterator[ClientSession]:
    """Connect again and again, until the ledger and another machine's node answer. After `wait_ms`, take what there is.

    Raises:
        As `connect`.
    """
    now = asyncio.get_running_loop().time
    began_s, told = now(), ""
    while True:
        left_s = began_s + wait_ms / 1000 - now()
        async with AsyncExitStack() as stack:
            try:
                client = await stack.enter_async_context(connect())
            except UnavailableError as error:
                if left_s <= 0:
                    error.message += f", after waiting for {duration_text(wait_ms)}" * bool(wait_ms)
                    raise
                why = error.message
            else:
                if left_s <= 0 or not (why := await _missing(client)):
                    yield client
                    return
        if why != told:
            tell(f"{why}; waiting for the network, up to {duration_text(wait_ms)}")
            told = why
        waited_s = now() - began_s
        await asyncio.sleep(min(max(FIRST_PAUSE_S, waited_s / PAUSE_PART), PAUSE_S_MAX, wait_ms / 1000 - waited_s))


async def _missing(client: ClientSession) -> str:
    """The home's own node and ledger host answer also while its machine is offline."""
    network = client.network
    if (ledger := network.configured_ledger()) is None:
        return ""
    try:
        await ledger.newest_head()
    except PeerTimeout, PeerUnreachable:
        return "the ledger does not answer"
    except DDSError:  # waiting does not help, and the backup reports it
        return ""
    own = client.home.node.read_state()
    others = [node for node in network.storing_nodes() if own is None or id_text(node) != own.id]
    if not others or network.answered.intersection(others):
        return ""

    async def answers(node: NodeID) -> bool:
        with suppress(DDSError):
            await network.client.get(node, READY_PATH, max_bytes=REPLY_BYTES_MAX, timeout_s=TIMEOUT_S)
            return True
        return False

    return "" if any(await asyncio.gather(*map(answers, others[:ASKED_NODES_MAX]))) else "no other machine's node answers"
