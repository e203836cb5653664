"""The storage node daemon: starts a node's components in order and stops them in reverse.

Decides that order, when the node is ready, and what it reports. keep/routes.py and keep/service.py handle requests, assembly.py
chooses the parts, and part.py is their interface.

Start: log, key, store (with recovery), DHT, port, parts, workers; then state.json is written and the parent is notified. Stop:
state.json is removed, workers and most parts stop, running requests get a grace period, the remaining parts stop, and the DHT
and the store are closed.

Source: docs/manual/node.md.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import os
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import Final

import msgspec

from dds import __version__
from dds.client.alerts.delivery import tell_failure
from dds.node.assembly import Assembly
from dds.node.context import NodeContext
from dds.node.keep.own_store import open_own_store, serve_until
from dds.node.keep.staging import STAGED_SHARE_OF_CAPACITY, StagingQuota
from dds.node.metrics_page import TimedFileOps, add_node_metrics
from dds.node.peers.host import PeerHost, parse_bootstrap
from dds.node.peers.questions import PeerRequests
from dds.node.peers.reach import NodeReach
from dds.node.reads.repairs import Repairs
from dds.node.roles import (
    make_purse,
)
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.protocol.peers import PeerTable
from dds.protocol.reach import IPV6_ONLY_FEATURE
from dds.runtime.logs import DaemonLog, event
from dds.runtime.metrics import Registry
from dds.runtime.reloading import NOT_RELOADED, changed_keys, reloading
from dds.runtime.signals import stop_requests
from dds.runtime.tasks import cancel_all
from dds.runtime.threads import LoopThreads
from dds.runtime.workers import Worker, start_workers
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.disks import DiskMissingError
from dds.storage.fragments.fragment_store import FragmentStore, Stats
from dds.storage.fragments.store_identity import journal_copies
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home, NodeConfig, NodeHome, NodeState, Ports, keep_ports, load_node_config, private_directory
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from dds.transport.limits import ClientLimits, ServerLimits
from dds.transport.routes import Request, Response, Route, refusal
from dds.transport.server import PeerServer
from dds.wire.discovery import RECORD_VERSION, NodeRecord, format_address
from dds.wire.providers import INDEX_FEATURE
from dds.wire.workers import WORKERS_PATH

STOP_GRACE_S: Final = 8.0  # for running requests; a devnet kills a node after 10 s
STORE_THREADS: Final = 4
MEMORY_BYTES_MIN: Final = 16 * MIB  # room for two of the largest requests
FREE_STEP_BYTES: Final = 64 * MIB  # the published free space is rounded down to this, so that records change seldom
# Keys of node.toml that start so apply while the node runs.
LIVE_KEYS: Final = (
    "advertised", "alert_", "capacity_bytes", "gateway_", "heartbeat_url", "log_level", "monthly_traffic_bytes", "rebalance",
    "public_name", "traffic_reset_day",
)  # fmt: skip

_log: Final = logging.getLogger("dds.node")


async def run_node(config: NodeConfig, home: Path, *, ready: Callable[[], None], reloads: asyncio.Event | None = None) -> None:
    """Run the node in `home` until SIGTERM or SIGINT; a second signal ends the process at once.

    `ready` is called once everything is up. `reloads` is set on SIGHUP. Returns after a clean stop.

    Raises:
        ConfigError: a configuration, key, port or store that cannot be used.
        StorageError: the disk failed while the store was opened, or went away.
    """
    files = NodeHome(private_directory(home))
    log = DaemonLog(files.log_file, config.log_level)
    try:
        with stop_requests() as asked:
            await _Runs(files, log, asked, reloads, cache(ready)).serve(config)
        event(_log, logging.INFO, "stopped")
    except BaseException as error:
        event(_log, logging.ERROR, "node failed", error=error)
        raise
    finally:
        log.close()


@dataclass(slots=True)
class _Runs:
    """Runs a node, and starts it again in this process when it loses a disk or a reload needs that."""

    files: NodeHome
    log: DaemonLog
    stop: asyncio.Event
    reloads: asyncio.Event | None
    ready: Callable[[], None]
    restart: asyncio.Event = field(default_factory=asyncio.Event)
    wanted: NodeConfig | None = None  # after the restart
    proven: NodeConfig | None = None  # what ran before it, until the node has started with `wanted`
    served: Node | None = None  # the last one that became ready

    async def serve(self, config: NodeConfig) -> None:
        try:
            await self._repeat(config)
        except Exception as error:
            if self.served is None:
                await tell_failure(config, self.files, error)
            else:
                await tell_failure(self.served.live_config, self.files, error, self.served.node_id)
            raise

    async def _repeat(self, config: NodeConfig) -> None:
        while True:
            try:
                await self._run(config)
                if self.stop.is_set() or self.wanted is None:
                    return
                config = self.wanted
            except DDSError as error:
                config = await self._after(error)

    async def _after(self, error: DDSError) -> NodeConfig:
        """Return the configuration to go on with, or raise the error."""
        if (proven := self.proven) is not None:
            event(_log, logging.ERROR, NOT_RELOADED, error=error)
            self.proven = None
            return proven
        if not isinstance(error, DiskMissingError) or not await asyncio.to_thread(journal_copies, self.files):
            raise error
        event(_log, logging.ERROR, "restarting on the other disks", error=error)
        return load_node_config(self.files.config_file)

    async def _run(self, config: NodeConfig) -> None:
        self.restart.clear()
        async with open_node(config, self.files) as node, reloading(self.reloads, partial(self._reload, node), _log):
            self.proven = None
            node.say_ready()
            self.served = node
            self.ready()
            await serve_until(self.stop, node.store, self.restart)
            event(_log, logging.INFO, "stopping", node=id_text(node.node_id))

    def _reload(self, node: Node) -> None:
        config = load_node_config(self.files.config_file)
        _check_config(config, self.files)
        self.log.reopen(config.log_level)
        if keys := [each for each in changed_keys(node.config, config) if not each.startswith(LIVE_KEYS)]:
            event(_log, logging.WARNING, "restarting for changed settings", keys=keys)
            self.wanted = config
            self.proven = replace(config, **{each: getattr(node.config, each) for each in keys})
            self.restart.set()
        else:
            node.reload(config)
            event(_log, logging.INFO, "reloaded")


@asynccontextmanager
async def open_node(config: NodeConfig, files: NodeHome) -> AsyncIterator[Node]:
    """Start a node, and stop it cleanly on exit.

    Raises:
        ConfigError, StorageError
    """
    _check_config(config, files)
    async with AsyncExitStack() as stack:
        pool = stack.enter_context(LoopThreads("store", STORE_THREADS))
        key = load_or_create_key(files.key_file, files.store_dir)
        metrics = Registry()
        store = await _open_store(config, files, pool, metrics, stack)
        node = Node(config, files, key, store, pool, metrics)
        await node.start(stack)
        yield node


def _check_config(config: NodeConfig, files: NodeHome) -> None:
    if "origin" in config.roles and files.root != Home(files.root.parent).node.root:
        raise ConfigError(
            f"the origin role needs a home's own node, and {files.root} is not one", hint="dds node init --role origin"
        )
    if config.memory_bytes_max < MEMORY_BYTES_MIN:
        raise ConfigError(f"memory_bytes_max is {config.memory_bytes_max}", hint=f"at least {MEMORY_BYTES_MIN}")
    try:
        ipaddress.ip_address(config.host)
    except ValueError:
        raise ConfigError(f"host must be an IP address of this machine, not {config.host!r}") from None


async def _open_store(
    config: NodeConfig, files: NodeHome, pool: Executor, metrics: Registry, stack: AsyncExitStack
) -> FragmentStore:
    loop = asyncio.get_running_loop()
    ops = TimedFileOps(metrics.histogram("dds_fsync_seconds", "Duration of one file or directory sync."))
    store = await loop.run_in_executor(pool, open_own_store, config, files, ops)
    stack.push_async_callback(loop.run_in_executor, pool, store.close)
    return store


class Node:
    """Create it with `open_node`."""

    def __init__(
        self,
        config: NodeConfig,
        files: NodeHome,
        key: SigningKey,
        store: FragmentStore,
        pool: Executor,
        metrics: Registry,
    ) -> None:
        self.config, self.files, self.store, self.metrics = config, files, store, metrics
        self.node_id = NodeID(key.public)
        self.refused = DenylistFile(files.root)
        self.addresses: list[str] = []
        self._key, self._pool = key, pool
        self._started_s, self._started_ms = time.monotonic(), wall_clock_ms()
        self._ready = False
        seed = tagged_hash(b"dds/node-seed/v1", key.seed)
        bandwidth = Bandwidth.capped(up_bytes_per_s=config.upload_bytes_per_s, down_bytes_per_s=config.download_bytes_per_s)
        self.quota = StagingQuota(
            total_bytes_max=config.capacity_bytes // STAGED_SHARE_OF_CAPACITY, ttl_s=store.config.staged_ttl_ms / 1000
        )
        self.dht = DHTNode(config.network, is_reachable=not STORAGE_ROLES.isdisjoint(config.roles))
        distance = self._distance_s if config.simulated_rtt_ms else None
        purse = make_purse(config, files, key)
        dialling = ClientLimits(punches=config.nat != "off")
        self._client = PeerClient(
            key, network=config.network, limits=dialling, bandwidth=bandwidth, distance=distance, payer=purse
        )
        self.peers = self._peer_host(seed)
        self._reach = NodeReach(config, files.config_file, self.peers.table, self._ports, self._addresses_changed)
        repairs = Repairs(store, pool, self._requests_now, wall_clock_ms)
        context = NodeContext(
            config=config,
            files=files,
            key=key,
            seed=seed,
            store=store,
            heads=HeadStore(files.root),
            logs=LogStore(files.root),
            pool=pool,
            metrics=metrics,
            bandwidth=bandwidth,
            dht=self.dht,
            client=self._client,
            peers=self.peers,
            questions=self._questions,
            purse=purse,
            port=lambda: self.config.port,
            addresses=lambda: self.addresses,
            distance=distance,
            repairs=repairs,
        )
        self._stores = context.stores
        made = Assembly(
            context,
            purse,
            self._reach,
            self.quota,
            self.refused,
            health=self.health,
            metrics_page=self.metrics_page,
            on_sweep=self._after_sweep,
        )
        self._parts, self.routes, self.edge, self._monitor = made.parts, made.routes, made.edge, made.monitor
        limits = ServerLimits(bodies_bytes_max=config.memory_bytes_max)
        self.workers: dict[str, Worker] = {}
        routes = [*made.all_routes(), Route("GET", WORKERS_PATH, self._get_workers, peer_required=True)]
        self.server = PeerServer(key, network=config.network, routes=routes, limits=limits, bandwidth=bandwidth)
        self.server.on_caller = made.callers.note
        self._pathfinder = made.pathfinder
        made.server = self.server

    def _peer_host(self, seed: bytes) -> PeerHost:
        table = PeerTable(self.config.network, self.node_id, seed)
        questions = self._questions = PeerRequests(self._client, table, lambda: self.peers)
        return PeerHost(
            self._key,
            table,
            probe=questions.probe,
            fetch_peers=questions.fetch_peers,
            describe=self._describe,
            dht=self.dht,
            bootstrap=[parse_bootstrap(text) for text in self.config.bootstrap],
        )

    def _requests_now(self) -> int:
        """Count the urgent requests in flight. A repair read counts until its reply starts."""
        return self.server.counters.requests_now - self.server.counters.can_wait_now

    def _distance_s(self, node: NodeID) -> float:
        """Return the seconds that a simulated network adds to a round trip to this node."""
        peer = self.peers.table.get(node)
        region = peer.record.region if peer is not None and peer.record is not None else self.config.region
        return self.config.simulated_rtt_ms / 1000 if region != self.config.region else 0.0

    # ---- starting

    async def start(self, stack: AsyncExitStack) -> None:
        """Start all parts. `stack` stops them, those that serve requests last."""
        await self.dht.start(
            self.config.host, self.config.dht_port, [parse_host_port(text) for text in self.config.dht_bootstrap]
        )
        stack.push_async_callback(self.dht.stop)
        await stack.enter_async_context(self._client)
        for part in self._parts:
            if part.serves_requests:
                stack.push_async_callback(part.stop)
        port = await self.server.start(self.config.host, self.config.port)
        stack.push_async_callback(self.server.stop, STOP_GRACE_S)
        self._keep_ports(port)
        for part in self._parts:
            if not part.serves_requests:
                stack.push_async_callback(part.stop)
            await part.start()
        add_node_metrics(self.metrics, self.server.counters, lambda: self.stats, self.peers.table)
        self.metrics.gauge("dds_dht_running", "1 while the DHT node runs.", lambda: float(self.dht.running))
        stack.push_async_callback(cancel_all, self._start_workers())
        stack.callback(self.files.state_file.unlink, missing_ok=True)

    def _start_workers(self) -> list[asyncio.Task[None]]:
        failures = self.metrics.counter(
            "dds_background_failures_total", "Background tasks that failed and were restarted.", "task"
        )
        self.workers = {name: worker for part in self._parts for name, worker in part.jobs().items()}
        for worker in self.workers.values():
            worker.on_failure = lambda name: failures.add(1, name)
        return start_workers(self.workers)

    async def _get_workers(self, request: Request) -> Response:
        """Unlike /healthz this is private, because errors may name files and content."""
        if request.peer != self.node_id:
            return refusal(403, "not-owner", "only the holder of this node's key may list its workers")
        return Response(
            body=msgspec.json.encode([each.status for each in self.workers.values()]), content_type="application/json"
        )

    def reload(self, config: NodeConfig) -> None:
        for part in self._parts:
            part.reload(config)

    def say_ready(self) -> None:
        """Write state.json and report readiness in /healthz."""
        self._ready = True
        own, dht = format_address(self.config.host, self.config.port), format_address(self.dht.host, self.dht.port)
        state = NodeState(os.getpid(), id_text(self.node_id), own, dht, self._started_ms, self.config.roles)
        self.files.write_state(state)
        event(_log, logging.INFO, "ready", node=state.id, address=own, dht=dht, version=__version__, pid=state.pid)

    def _ports(self) -> tuple[int, int]:
        """The server's and the DHT's ports, once they listen."""
        return self.config.port, self.config.dht_port

    def _keep_ports(self, port: int) -> None:
        """Save the ports chosen at the first start, because other nodes remember them."""
        chosen = replace(self.config, port=port, dht_port=self.dht.port)
        if chosen != self.config:
            keep_ports(self.files.config_file, Ports(port, self.dht.port))
            self.config = chosen
        self.addresses = self._reach.addresses()

    def _addresses_changed(self) -> None:
        self.addresses = self._reach.addresses()
        self.peers.moved()

    # ---- reporting

    @property
    def stats(self) -> Stats:
        """As of the last sweep, scrape or check."""
        return self._monitor.stats

    @property
    def live_config(self) -> NodeConfig:
        """With the changes of node.toml since the start."""
        return self._monitor.config

    def health(self) -> dict[str, object]:
        parts = {name: said for part in self._parts for name, said in part.health().items()}
        parts |= self._monitor.verdict(parts).to_dict()
        is_ready = self._ready and self.dht.running
        return {
            "ok": is_ready and not parts["problems"],
            "ready": is_ready,
            "addresses": self.addresses,
            "node": id_text(self.node_id),
            "network": self.config.network,
            "version": __version__,
            "dht": self.dht.running,
            "peers": len(self.peers.table),
            "uptime_s": round(time.monotonic() - self._started_s, 1),
            "time_ms": wall_clock_ms(),
            "free_bytes": self._monitor.free_bytes,
            "used_bytes": self.stats.used_bytes,
            "trash_bytes": self.stats.trash_bytes,
            "capacity_bytes": self._monitor.config.capacity_bytes,
            **parts,
        }

    async def metrics_page(self) -> str:
        await self._refresh_stats()
        return self.metrics.render()

    def _describe(self) -> NodeRecord:
        config = self.config
        return NodeRecord(
            version=RECORD_VERSION,
            network=config.network,
            node_id=self.node_id,
            addresses=self.addresses,
            roles=list(config.roles),
            region=config.region,
            operator=config.operator,
            subnet=self._reach.subnet(),
            free_bytes=self._free_bytes(),
            capacity_bytes=self._monitor.config.capacity_bytes,
            price=0,
            software=f"dds/{__version__}{self._features()}",
            dht=self._reach.dht_address(),
            iroh=self._reach.relay_routes,
            seq=0,  # seq and expires_ms are filled in when it is signed
            expires_ms=0,
        )

    def _features(self) -> str:
        has_only_ipv6 = self._pathfinder is not None and self._pathfinder.families == {6}
        return (IPV6_ONLY_FEATURE if has_only_ipv6 else "") + (INDEX_FEATURE if self._stores else "")

    def _free_bytes(self) -> int:
        free = self._monitor.offered_bytes if self._stores and not self._monitor.is_paused else 0
        return free // FREE_STEP_BYTES * FREE_STEP_BYTES

    async def _refresh_stats(self) -> None:
        """Refresh the store's statistics, in a thread because that waits for the write lock."""
        self._monitor.stats = await asyncio.get_running_loop().run_in_executor(self._pool, self.store.stats)

    async def _after_sweep(self) -> None:
        await self._refresh_stats()
        self.quota.expire(asyncio.get_running_loop().time())
        self.peers.free_space_is(self._free_bytes())
