"""The ledger and CPU cost of small posts: each in its own segment, and through the log with its packing.

On a devnet of 20 nodes with production parameters. All transactions of this home count. One hour's posts are sent without
pauses, and the daemon's packing runs between them as often as it would in that hour. The catalog is kept on the network. The
log is created, renewed once (as it must be daily), and packed at the end.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Iterator
from typing import Final, NamedTuple

import uvloop

from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.ledger.records import ACCOUNTS, CONTRACTS, contract_id
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.node.home.packing import LOOK_EVERY_MS, PackingJob
from dds.node.home.session import HomeSession
from dds.primitives.units import KIB, MIB
from dds.runtime.tasks import gather_all
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.dht import DHTNode
from dds.wire.ledger import open_tx

POST_BYTES: Final = 4 * KIB
POSTS: Final = 1000
ALONE: Final = 5
RECORD_BYTES: Final = 10_000
APPENDS: Final = 96  # of each kind; they fit the log
AT_ONCE: Final = 8
LEDGER_BYTES_MAX: Final = 200  # per post
HOUR_MS: Final = 3_600_000


def run(posts: int = POSTS) -> Iterator[Row]:
    with running_devnet("embedded", epoch_ms=HOUR_MS, production=True) as bench:
        yield from uvloop.run(_all(bench, posts))


class Cost(NamedTuple):
    ledger_bytes: int
    transactions: int
    units: int  # of money: rent, fees and repair reserve
    cpu_ms: float


async def _all(bench: Bench, posts: int) -> list[Row]:
    async with open_client(bench.home) as client:
        await _post(bench, client, log=False)  # opens the contract
        rows = [await _appends(bench, client, at_once) for at_once in (1, AT_ONCE)]
        alone = await _cost(bench, client, *(_post(bench, client, log=False) for _ in range(ALONE)))
        first = await _cost(bench, client, _post(bench, client, log=True), client.pack())
        set_catalog_mode(bench.home, CatalogMode.ON)
        hour = await _cost(bench, client, _hour(bench, client, posts))
    kinds = ("ledger", "B"), ("transactions", ""), ("money", "units"), ("CPU of all processes", "ms")
    lone, many = [], []
    for (what, unit), of_all_alone, of_first, of_hour in zip(kinds, alone, first, hour, strict=True):
        before, after = of_all_alone / ALONE, (of_first + of_hour) / (1 + posts)
        target = LEDGER_BYTES_MAX / before if what == "ledger" else None
        lone.append(Row(f"a lone post in a new log: {what}", of_first, unit, before, of_first / before))
        many.append(Row(f"each of {posts} posts of 4 KiB an hour: {what}", after, unit, before, after / before, target))
    return [*rows, *lone, *reversed(many)]


async def _appends(bench: Bench, client: ClientSession, at_once: int) -> Row:
    key = client.logs.key("benchmark", MIB)
    await client.logs.keep(key)
    log = await client.logs.open(key)
    await log.truncate(log.end)

    async def append() -> None:
        for _ in range(APPENDS // at_once):
            await log.append(os.urandom(RECORD_BYTES))

    cpu_s = bench.cpu_s()
    await gather_all([append() for _ in range(at_once)])
    return Row(f"an append of 10 KB, {at_once} at a time: CPU of all processes", (bench.cpu_s() - cpu_s) * 1000 / APPENDS, "ms")


async def _post(bench: Bench, client: ClientSession, *, log: bool | None) -> None:
    (post := bench.scratch / f"post-{os.urandom(4).hex()}").write_bytes(os.urandom(POST_BYTES))
    await client.put(post, PutOptions(log=log))


async def _hour(bench: Bench, client: ClientSession, posts: int) -> None:
    daemon = HomeSession(bench.home, NodeConfig("home", client.network.name), Bandwidth(), DHTNode(client.network.name))
    for number in range(1, posts + 1):
        await _post(bench, client, log=None)
        if number * HOUR_MS // posts % LOOK_EVERY_MS < HOUR_MS // posts:
            await PackingJob(daemon).pack(client.network.now_ms())
    await daemon.stop()
    await client.renew([await client.posts.anchor()], "1d")
    await client.pack()


async def _cost(bench: Bench, client: ClientSession, *steps: Awaitable[None]) -> Cost:
    config, key = bench.home.client_config(), client.network.key.public
    async with open_ledger(config.ledger, network=config.network) as ledger:

        async def funds() -> int:
            account, contract = await ledger.find(ACCOUNTS, key), await ledger.find(CONTRACTS, contract_id(key, "standard"))
            assert account is not None and contract is not None
            return account.balance + contract.escrow

        height, before, cpu_s = (await ledger.head()).height, await funds(), bench.cpu_s()
        for step in steps:
            await step
        cpu_s, sizes = bench.cpu_s() - cpu_s, await _own_txs(ledger, height, key)
        return Cost(sum(sizes), len(sizes), before - await funds(), cpu_s * 1000)


async def _own_txs(ledger: LedgerClient, after: int, sender: bytes) -> list[int]:
    """The size of each transaction of `sender` in the blocks after height `after`."""
    sizes, networks = [], await ledger.signed_networks()
    for height in range(after + 1, (await ledger.head()).height + 1):
        for raw in (await ledger.block(height)).txs:
            if open_tx(raw, networks).sender == sender:
                sizes.append(len(raw))
    return sizes


if __name__ == "__main__":
    for row in run(*map(int, sys.argv[1:2])):
        alone = "" if row.baseline is None else f"alone: {row.baseline:10.2f}"
        print(f"{row.name:<60} {row.value:12.3f} {row.unit:<5} {alone}")
