"""Storing nodes in the test's own process that are paid by a real ledger, whose time stands still until the test moves it.

    async with paid_network(tmp_path, 8) as paid:
        content = await paid.put(path, PutOptions(class_name="custom", k=2, m=2))
        await paid.pass_epochs(3, without=[paid.nodes[0]])

The ledger's first nodes are the sites, in their order; behind them stands a witness that stores nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from dds.client.discovery.network import Network
from dds.client.objects.removal import sponsorships
from dds.client.payment.books import read_books
from dds.client.payment.offers import accept
from dds.client.payment.put_payment import open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.results import PutOptions, PutResult
from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, new_genesis
from dds.ledger.params import Params
from dds.ledger.records import SEGMENTS, STANDINGS, Segment, number_key
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.node.audit.heartbeat import HeartbeatSender
from dds.node.keep.admission import Admission
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import Unsponsor
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR, EPOCH_MS, NETWORK, NODES, LedgerDesk, ledger_desk
from tests.support.network.node_sites import Site, put, reader, site_key, sites

WITNESS = NODES[0]


def genesis(count: int, archive: int = 0, **changes: Any) -> Genesis:
    """The last `archive` of the `count` storing nodes are archive nodes."""
    operators = [SigningKey(bytes([150 + number]) * 32).public for number in range(count + 1)]
    keys = [*(site_key(number) for number in range(count)), WITNESS]
    params = replace(Params(genesis_ms=BEGAN_MS, epoch_ms=EPOCH_MS), **changes)
    nodes = tuple(
        GenesisNode(
            node_id=key.public,
            operator=operator,
            payout=key.public,
            roles=("witness",) if key is WITNESS else ("ssn",) if number < count - archive else ("asn",),
            region=f"region-{number % 5}",
            subnet=f"net-{number}",
            capacity_bytes=1 << 40,
            ask_price=params.price_start,
            term_epochs_max=8766,
            pool=50 * TOKEN,
        )
        for number, (key, operator) in enumerate(zip(keys, operators, strict=True))
    )
    return new_genesis(
        NETWORK,
        params,
        (GenesisAccount(CREATOR.public, 10_000 * TOKEN),),
        tuple(GenesisOperator(account, 10_000 * TOKEN, ()) for account in operators),
        nodes,
    )


@dataclass
class PaidNetwork:
    desk: LedgerDesk
    nodes: list[Site]
    ledger: LedgerClient
    network: Network  # the creator's view
    directory: Path

    async def put(self, source: Path, options: PutOptions) -> PutResult:
        desk = open_payment(self.ledger, CREATOR, options, accept, SharedByPuts())
        return await put(self.network, self.directory / "creator", source, options, desk=desk)

    async def stop_rent(self, catalog: Catalog, contents: Collection[CID]) -> None:
        """As another home of the creator might, without telling the one that has this catalog."""
        segments = {segment for needs in catalog.terms.needs(contents).values() for segment in needs}
        books = await read_books(self.ledger, CREATOR.public, segments)
        for segment, sponsor in sponsorships(books, segments):
            await self.ledger.submit(CREATOR, Unsponsor(sponsor.contract, [segment]))

    async def pass_epochs(self, count: int, *, without: Collection[Site] = ()) -> None:
        """So many, in each of which the witness says that all the others have proven what they hold, or send heartbeats."""
        if not self.desk.replica.params.epoch_of(self.desk.now_ms[0]):
            self.desk.pass_epochs(1)  # the first has no committee
        passed = [node.number for node in self.nodes if node not in without]
        for _ in range(count):
            await asyncio.to_thread(self.desk.report, *passed)
            await self._heartbeats([node for node in self.nodes if node not in without])

    async def _heartbeats(self, nodes: Collection[Site]) -> None:
        replica = self.desk.replica
        for node in nodes:
            standing = replica.find(STANDINGS, number_key(node.number))
            if standing is not None and 2 * standing.silent >= replica.params.offline_epochs:
                await HeartbeatSender(node.key, self.ledger).check(replica.epoch)

    def segment(self, segment_id: SegmentID) -> Segment:
        found = self.desk.replica.find(SEGMENTS, segment_id)
        assert found is not None
        return found


@asynccontextmanager
async def paid_network(directory: Path, count: int, archive: int = 0, **params: Any) -> AsyncIterator[PaidNetwork]:
    """`archive`: nodes of that role, behind the others. `params`: of the ledger, other than usual."""
    with ledger_desk(directory, began=genesis(count + archive, archive=archive, **params)) as desk:
        address = desk.home.client_config().ledger

        def door(node: Site) -> Admission:
            node.ledger = ledger
            return Admission(ledger, node.node_id, lambda: desk.now_ms[0])

        async with (
            open_ledger(address, network=NETWORK) as ledger,
            sites(directory, count, archive, door=door) as nodes,
            reader(nodes, CREATOR) as network,
        ):
            yield PaidNetwork(desk, nodes, ledger, network, directory)
