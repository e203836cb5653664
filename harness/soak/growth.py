"""The first part of a soak: its small network grows, and `dds tier upgrade` moves what is being written to."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from dds.devnet.devnet import Devnet
from dds.devnet.ledger import register
from dds.devnet.shape import Member
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import UnavailableError
from dds.runtime.tasks import finished, within
from harness.soak import commands
from harness.soak.mutable import Mutable

FIRST_WRITES_S: Final = 180.0
UPGRADES_MAX: Final = 12  # runs: new nodes are selected only from a later epoch on, and writers learn of them late
UPGRADE_PAUSE_S: Final = 10.0


async def grow(
    devnet: Devnet, ledger: LedgerClient, joining: Sequence[Member], mutable: Mutable, tell: Callable[[str], None]
) -> None:
    """
    Raises:
        DDSError: nothing can be written, or a node does not join.
    """
    record = mutable.record
    tell("writing to a bucket, a site and the log of posts")
    try:
        await within(mutable.has_written.wait(), FIRST_WRITES_S)
    except TimeoutError:
        raise UnavailableError(f"the first writes fail: {'; '.join({*record.refused, *record.problems})}") from None
    tell(f"{len(joining)} nodes join")
    await finished(asyncio.to_thread(devnet.start, [member.name for member in joining]))
    for member in joining:
        await register(devnet.home, member, devnet.node_home(member.name), ledger)
        record.joined += 1
    left: list[str] = []
    for _ in range(UPGRADES_MAX):
        tell(f"upgrading: {record.upgraded} done, {len(left)} left")
        await asyncio.sleep(UPGRADE_PAUSE_S)
        if not (left := await _upgrade(mutable)) and record.upgraded:
            return
    record.problems += [f"not upgraded: {each}" for each in left or ["anything"]]


async def _upgrade(mutable: Mutable) -> list[str]:
    """Run the upgrade, and return why each remaining object was not upgraded."""
    process = await commands.start(mutable.home.root, mutable.console, "tier", "upgrade", "--yes")
    try:
        result = await commands.result_of(process)
    except UnavailableError as error:
        return [error.message]
    finally:
        await commands.kill(process)
    mutable.record.upgraded += len(result["upgraded"])
    return [*(each["error"]["message"] for each in result["failed"]), *(each["reason"] for each in result["waiting"])]
