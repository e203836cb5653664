"""Storing nodes inside the test's own process: real servers, stores and certificates, but no DHT and no daemon around them.

    async with sites(tmp_path, 8) as nodes, reader(nodes) as network: ...

A site may be stopped like a killed node, and any of its routes may be replaced by a handler that lies.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.segment import repair_for_put
from dds.client.payment.put_payment import PutPayment
from dds.client.results import PutOptions, PutResult
from dds.client.write.anchor_source import RoomAnchor
from dds.client.write.put import KeptSource, Put
from dds.client.write.put_source import Source
from dds.client.write.storing import Storing
from dds.content.anchors import anchor_blocks
from dds.content.builder import Sink
from dds.ledger_client.client import LedgerClient
from dds.node.audit.committee import Committee
from dds.node.heads import HeadKeeper
from dds.node.keep.admission import Admission
from dds.node.keep.folds import Folds
from dds.node.keep.manifest_exchange import ManifestExchange
from dds.node.keep.routes import NodeRoutes, RouteHooks
from dds.node.keep.service import CommitResult, NodeService
from dds.node.keep.staging import StagingQuota
from dds.node.log import LogKeeper
from dds.node.reads.meter import PaidMeter
from dds.node.reads.popularity import PopularityCounter
from dds.node.reads.rates import with_read_rates
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.node.rooms import RoomHolder
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB
from dds.runtime.metrics import Registry
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.storage.trees.source_types import BuiltTree
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route
from dds.transport.server import PeerServer
from dds.wire.discovery import NODE, NODE_PATH, SIGNED_RECORD_BYTES_MAX, format_address, sign_record
from dds.wire.manifest import INLINE_BODY_BYTES_MAX
from dds.wire.segment import EncodingRecord
from tests.support.network.discovery_samples import NETWORK, node_record

PUBLISHER = SigningKey(b"\x01" * 32)
Handler = Callable[[Request], Awaitable[Response]]


def site_key(number: int) -> SigningKey:
    return SigningKey(bytes([50 + number if number != 14 else 49]) * 32)  # 64 is the seed of a paid network's witness


class Site:
    """One storing node."""

    staging_bytes_max = GIB

    def __init__(self, number: int, directory: Path) -> None:
        self.key = site_key(number)
        self.node_id = NodeID(self.key.public)
        self.number, self.address = number, ""
        self.host = "127.0.0.1"  # to be set before it starts
        self.roles = ["ssn"]
        self.software = "0.1.0"
        self.more_routes: Sequence[Route] = ()  # to be set before it starts
        self.admission: Admission | None = None  # of a paid node; to be set before it starts
        self.meter: PaidMeter | None = None  # of one that is paid for reads; likewise
        self.store = FragmentStore(directory, StoreConfig(GIB))
        self.service = NodeService(self.store, self.key, NETWORK)
        self.popularity = PopularityCounter(self.store, directory)
        self.lies: dict[tuple[str, str], Handler] = {}  # (method, path) -> what answers instead
        self.more_routes: Sequence[Route] = ()  # likewise
        self._pool = ThreadPoolExecutor(1)
        self.exchange = ManifestExchange(self.store, self.service, self._pool, is_paid=False)
        self.heads = HeadStore(directory)
        self.logs = LogStore(directory)
        self.ledger: LedgerClient | None = None  # of the keepers that answer; to be set before it starts
        self.keepers: tuple[HeadKeeper, LogKeeper] | tuple[()] = ()
        self.committee = Committee()
        self.emptied: list[EncodingRecord] = []  # the rooms that a witness has found empty
        self.rooms = RoomHolder(
            self.heads, self.logs, self.store, self.service, NETWORK, self.committee.includes, self.emptied.append
        )
        self._server: PeerServer | None = None

    def head_keeper(self, nodes: Sequence[Site], ledger: LedgerClient | None = None, ahead_ms: int = 0) -> HeadKeeper:
        """Its part that keeps heads, with a clock that is so far ahead."""
        client = self._own_client(nodes)
        return HeadKeeper(self.heads, self.store, self.service, NETWORK, client, ledger, lambda: wall_clock_ms() + ahead_ms)

    def log_keeper(self, nodes: Sequence[Site], ledger: LedgerClient | None = None, ahead_ms: int = 0) -> LogKeeper:
        """The same for append logs."""
        client, clock_ms = self._own_client(nodes), lambda: wall_clock_ms() + ahead_ms
        return LogKeeper(self.logs, self.store, self.service, NETWORK, client, ledger, clock_ms=clock_ms)

    def _own_client(self, nodes: Sequence[Site]) -> OwnClient:
        config, peers = NodeConfig(f"node-{self.number}", NETWORK), lambda: [node.record() for node in nodes]
        context = RepairContext(config, self.key, self.store, self._pool, Registry(), Bandwidth(), None, None, peers, Path())
        return OwnClient(context)

    def record(self) -> bytes:
        made = node_record(self.key, seq=time.time_ns() // 1_000_000)
        record = msgspec.structs.replace(
            made,
            addresses=[self.address],
            roles=self.roles,
            software=self.software,
            region=f"region-{self.number % 5}",
            operator=f"operator-{self.number}",
            subnet=f"net-{self.number}",
        )
        return sign_record(self.key, NODE, record)

    async def start(self, nodes: Sequence[Site]) -> None:
        async def no_metrics() -> str:
            return ""

        async def own_record(_: Request) -> Response:
            return Response(body=self.record())

        def committed(done: CommitResult) -> None:
            for keeper in self.keepers:
                keeper.committed(done)

        self.keepers = heads, logs = self.head_keeper(nodes, self.ledger), self.log_keeper(nodes, self.ledger)
        faces = RouteHooks(
            record=self.record,
            peers=lambda: [node.record() for node in nodes],
            health=lambda: {"ready": True},
            metrics=no_metrics,
            committed=committed,
            published=lambda manifest: None,
            popularity=self.popularity,
            admission=self.admission,
            meter=self.meter,
        )
        quota = StagingQuota(total_bytes_max=self.staging_bytes_max, ttl_s=3600)
        routes = [*NodeRoutes(self.service, self._pool, quota, faces).routes(), *Folds(self.store).routes(), *self.more_routes]
        routes += [*self.exchange.routes(), *heads.routes()]
        routes = [*logs.with_posts(routes), *logs.routes()]
        routes += [*self.rooms.routes(), *self.more_routes]
        if not any(route.path == NODE_PATH for route in self.more_routes):
            routes.append(Route("PUT", NODE_PATH, own_record, SIGNED_RECORD_BYTES_MAX))
        routes += [] if self.meter is None else self.meter.routes()
        self._server = PeerServer(self.key, network=NETWORK, routes=[self._route(route) for route in with_read_rates(routes)])
        self.address = format_address(self.host, await self._server.start(self.host))

    def _route(self, route: Route) -> Route:
        async def handle(request: Request) -> Response:
            return await self.lies.get((route.method, route.path), route.handler)(request)

        return replace(route, handler=handle)

    async def stop(self) -> None:
        """Like a killed node: its port is closed."""
        if self._server is not None:
            server, self._server = self._server, None
            await server.stop(0.0)
            for keeper in self.keepers:
                await keeper.stop()

    def close(self) -> None:
        self._pool.shutdown()
        self.heads.close()
        self.logs.close()
        self.store.close()


REQUIRE_LEDGER = Network.require_ledger
UNPAID_WRITES = "from dds.client.discovery.network import Network; Network.require_ledger = lambda self: None\n"  # in a child
UNPAID_DDS = (sys.executable, "-c", UNPAID_WRITES + "import runpy; runpy.run_module('dds.apps.cli.main', run_name='__main__')")
_STORE = Storing.store
_unpaid_networks: list[object] = []


@dataclass(frozen=True)
class _Filler(RoomAnchor):
    def replay(self, sink: Sink) -> BuiltTree:
        position = 0
        for block in anchor_blocks(self.room.key, self.room.log_bytes):
            sink(block, position)
            position += len(block.data)
        return super().replay(sink)


async def _store_with_filler(self: Storing, source: Source, *args: Any, **options: Any) -> PutResult:
    """Only a paid node keeps a room, so an unpaid anchor is an ordinary segment."""
    if isinstance(source, KeptSource) and source.room is not None and self.network.configured_ledger() is None:
        source = replace(source, blocks=_Filler(source.room), room=None)
    return await _STORE(self, source, *args, **options)


@contextmanager
def unpaid_writes() -> Iterator[None]:
    """Let clients in this process write without a ledger, which saves a test the cost of one. Blocks may overlap."""
    _unpaid_networks.append(None)
    Network.require_ledger, Storing.store = lambda self: None, _store_with_filler
    try:
        yield
    finally:
        _unpaid_networks.pop()
        if not _unpaid_networks:
            Network.require_ledger, Storing.store = REQUIRE_LEDGER, _STORE


@asynccontextmanager
async def sites(
    directory: Path, count: int, archive: int = 0, door: Callable[[Site], Admission] | None = None
) -> AsyncIterator[list[Site]]:
    """So many storage nodes, and behind them so many archive nodes. `door`: of nodes that are paid."""
    nodes = [Site(number, directory / f"node-{number}") for number in range(count + archive)]
    for node in nodes[count:]:
        node.roles = ["asn"]
    async with AsyncExitStack() as stack:
        if door is None:
            stack.enter_context(unpaid_writes())
        for node in nodes:
            stack.callback(node.close)
            node.admission = None if door is None else door(node)
            await node.start(nodes)
            stack.push_async_callback(node.stop)
        yield nodes


@asynccontextmanager
async def reader(nodes: Sequence[Site], key: SigningKey = PUBLISHER) -> AsyncIterator[Network]:
    """A client's view of them, which knows them all."""
    async with PeerClient(key, network=NETWORK) as client:
        network = Network(key, ClientConfig(NETWORK), client)
        for node in nodes:
            network._learn(node.record())
        try:
            yield network
        finally:
            await network.stop()


async def all_arrived(network: Network) -> None:
    """A write returns with a quorum, and reaches the other holders later. Wait for that before a test changes their disks."""
    while pending := network.connections._detached:
        await asyncio.wait(pending)


async def put(
    network: Network,
    directory: Path,
    source: Source,
    options: PutOptions,
    *,
    inline_bytes: int = 0,
    desk: PutPayment | None = None,
) -> PutResult:
    """Put `source` from a home in `directory`. `desk`: where it is paid for."""
    with Catalog(directory / "catalog.sqlite") as catalog:
        room = inline_bytes or INLINE_BODY_BYTES_MAX
        spool = directory / "spool"
        one = Put(network, catalog, spool, options, lambda progress: None, desk=desk, inline_body_bytes_max=room, serve=False)
        one.mend = repair_for_put
        return await one.run(source)


def home_of(directory: Path, nodes: Sequence[Site], key: SigningKey | None = PUBLISHER, ledger: str = "") -> Home:
    """A new home on their network, for `open_client` and commands. Without `key` a stranger's."""
    home, bootstrap = Home.open(directory), tuple(f"{id_text(node.node_id)}@{node.address}" for node in nodes)
    write_client_config(home.config_file, ClientConfig(NETWORK, bootstrap, ledger=ledger))
    create_key(home.identity_file, None if key is None else key.seed)
    return home


def holders_of(nodes: Sequence[Site], content: CID) -> list[Site]:
    """Who keeps a manifest of the content."""
    return [node for node in nodes if node.store.manifests(content)]
