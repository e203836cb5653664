"""Builds a node's optional parts from its configuration: origin, edge, prover, witness, repairer and paid server.

A part is imported only if the configuration enables it, so unused roles cost no memory. node.py starts and stops the parts.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from dds.node.context import NodeContext
from dds.node.part import Part
from dds.node.peers.address_lookup import AddressLookup
from dds.node.peers.cache import PeerCache
from dds.node.peers.dialback import DialbackHost, DialbackParts
from dds.node.peers.reach import local_host
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes import known_nodes
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, NodeHome
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.exit_state import ExitFiles

if TYPE_CHECKING:
    from dds.client.payment.channels import Purse
    from dds.node.anchored import AnchorKeeper
    from dds.node.audit.audits import NodeAudits
    from dds.node.edge.part import EdgePart
    from dds.node.heads import HeadKeeper
    from dds.node.home.session import HomeSession
    from dds.node.keep.garbage_collector import GarbageCollector
    from dds.node.keep.ledger_copy import LedgerKeeper
    from dds.node.keep.manifest_sync import ManifestSync
    from dds.node.keep.recovery import Recovery
    from dds.node.keep.service import NodeService
    from dds.node.origin.part import OriginPart
    from dds.node.reads.meter import PaidMeter
    from dds.node.reads.paying import ReadPayer
    from dds.node.repair.own_client import OwnClient, RepairContext
    from dds.node.repair.own_losses import OwnLosses
    from dds.node.repair.service import NodeRepair
    from dds.wire.manifest import Manifest

WITNESS_DIRECTORY: Final = "witness"


def make_purse(config: NodeConfig, files: NodeHome, key: SigningKey) -> Purse | None:
    """Only for a node that pays for its reads."""
    if not config.ledger or not config.reading_deposit:
        return None
    from dds.client.payment.channels import Purse, PurseTerms

    terms = PurseTerms(config.reading_deposit, config.reading_price_max)
    return Purse(key, config.network, files.purse_file, terms, config.ledger_access)


def make_paying(node: NodeContext, purse: Purse | None, audits: NodeAudits | None) -> ReadPayer | None:
    if purse is None:
        return None
    from dds.node.reads.paying import ReadPayer

    return ReadPayer(purse, node.client, None if audits is None else audits.ledger)


def make_dialback(node: NodeContext) -> DialbackHost:
    parts = DialbackParts(
        node.key,
        node.config.network,
        node.peers.table,
        node.client,
        node.questions.learn,
        node.peers.report,
        node.peers.own_record,
        node.bandwidth,
        node.distance,
    )
    return DialbackHost(parts)


def make_peer_cache(node: NodeContext) -> PeerCache:
    """A home's daemon shares the file with the home's commands."""
    directory = node.files.root.parent if "origin" in node.config.roles else node.files.root
    return PeerCache(node.peers, directory / known_nodes.FILE_NAME)


def make_rendezvous(node: NodeContext, audits: NodeAudits | None) -> Part | None:
    if audits is None:
        return None
    from dds.node.peers.rendezvous import Rendezvous

    if node.stores:  # it has posted collateral, and stays; a home's daemon comes and goes
        node.peers.may_live_long = True
    return Rendezvous(node.config, node.peers, node.client, audits.ledger)


def make_ledger_keeper(node: NodeContext, audits: NodeAudits | None) -> LedgerKeeper | None:
    if audits is None:
        return None
    from dds.ledger_client.roots import RootComparison
    from dds.node.keep.ledger_copy import LedgerKeeper

    own = NodeID(node.key.public)
    others = RootComparison(own, node.client, node.address_lookup().learn)

    def shares() -> int:
        return node.store.index.totals["hold_count"]

    return LedgerKeeper(own, node.files.root, audits.ledger, node.peers.shared, node.peers.own_record, others, shares)


def make_home(node: NodeContext) -> tuple[OriginPart | None, list[Part]]:
    """Build the origin and all parts that work for the home, including the origin."""
    session = _make_session(node)
    gateway = _make_gateway(node, session)
    if session is None or "origin" not in node.config.roles:
        return None, gateway if session is None else [session, *gateway]
    from dds.node.home.boosting import BoostJob
    from dds.node.home.checking import DailyCheckJob
    from dds.node.home.compacting import CompactionJob
    from dds.node.home.lending import ConnectionLender
    from dds.node.home.packing import PackingJob
    from dds.node.home.renewing import RenewalJob
    from dds.node.home.syncing import CatalogSyncJob
    from dds.node.home.upgrading import UpgradeJob
    from dds.node.home.watching import HealthCheckJob
    from dds.node.origin.part import OriginPart
    from dds.node.origin.puts import Origin, OriginParts
    from dds.node.repair.home import HomeRepair

    repair = HomeRepair(session)
    watching = HealthCheckJob(session, NodeID(node.key.public), repair)
    origin = OriginPart(Origin(session, node.config, OriginParts(node.key, node.dht, node.addresses)))
    return origin, [
        session,
        origin,
        repair,
        watching,
        RenewalJob(session, watching),
        UpgradeJob(session),
        BoostJob(session),
        CompactionJob(session),
        PackingJob(session),
        CatalogSyncJob(session),
        DailyCheckJob(session),
        ConnectionLender(session.home, node.peers.shared),
        *gateway,
    ]


def _make_session(node: NodeContext) -> HomeSession | None:
    home = Home(node.files.root.parent)
    if home.node != node.files or {"origin", "gateway"}.isdisjoint(node.config.roles):
        return None
    from dds.node.home.session import HomeSession

    return HomeSession(home, node.config, node.bandwidth, node.dht, node.peers.shared)


def _make_gateway(node: NodeContext, session: HomeSession | None) -> list[Part]:
    if "gateway" not in node.config.roles:
        return []
    from dds.node.home.gateway import GatewayPart

    return [GatewayPart(node.config, node.files, session)]


def make_edge(node: NodeContext, meter: PaidMeter | None) -> EdgePart | None:
    """`meter` keeps the readers' accounts."""
    if "ecn" not in node.config.roles:
        return None
    from dds.client.discovery.network import Network
    from dds.node.edge.cache import Edge, EdgeParts
    from dds.node.edge.part import EdgePart

    config = node.config
    known = ClientConfig(config.network, region=config.region, simulated_rtt_ms=config.simulated_rtt_ms)
    network = Network(node.key, known, node.client, node.dht, node.purse)

    def with_peers() -> Network:
        network.learn(node.peers.shared())
        return network

    parts = EdgeParts(node.pool, with_peers, node.seed, DenylistFile(node.files.root))
    edge = Edge(node.files.edge_dir, config, parts)
    edge.add_metrics(node.metrics)
    return EdgePart(edge, meter)


def make_audits(node: NodeContext, lookup: AddressLookup | None = None) -> NodeAudits | None:
    """Only for a node with a ledger."""
    config = node.config
    if not config.ledger:
        return None
    from dds.ledger_client.client import ledger_at
    from dds.node.audit.audits import AuditParts, NodeAudits

    lookup = lookup or node.address_lookup()

    def learn(other: NodeID) -> Awaitable[None] | None:
        """A witness that stores data also audits itself."""
        if other != node.key.public:
            return lookup.learn(other)
        node.client.learn(other, [(local_host(config.host), node.port()), *map(parse_host_port, node.addresses())])
        return None

    ledger = ledger_at(config.ledger_access, node.client, config.network)
    parts = AuditParts(node.key, config.network, ledger, node.client, learn, node.pool, node.metrics, config.rules_max)
    witness_dir = node.files.root / WITNESS_DIRECTORY if "witness" in config.roles else None
    store = node.store if node.stores else None
    return NodeAudits(parts, store=store, witness_dir=witness_dir, settle_epochs=config.settle_epochs)


def make_asking(node: NodeContext, audits: NodeAudits | None) -> Part | None:
    """Only for a paid storage node."""
    if audits is None or not node.stores:
        return None
    from dds.node.asking import AskFollower

    return AskFollower(node.key, node.files, audits.ledger)


def make_naming(node: NodeContext, audits: NodeAudits | None) -> Part | None:
    """Only for a paid node."""
    if audits is None:
        return None
    from dds.node.naming import NamePublisher

    return NamePublisher(node.key, node.files, audits.ledger)


def make_provider_index(node: NodeContext, audits: NodeAudits | None, client: OwnClient | None = None) -> list[Part]:
    """A storage node keeps a part of the provider index, and lists its own holdings there."""
    if not node.stores:
        return []
    from dds.node.peers.index_node import IndexNode, index_bytes_max
    from dds.node.peers.provider_lists import ListSender
    from dds.node.peers.ring_walk import RingWalk

    co_holders = None
    if audits is not None:
        from dds.node.peers.co_holders import LedgerCoHolders

        co_holders = LedgerCoHolders(node.store, audits.ledger)
    index = IndexNode(node.files.root, index_bytes_max(node.config.capacity_bytes), node.peers, co_holders)
    sender = ListSender(node.store, index, node.peers, node.questions.send_lists)
    node.metrics.gauge("dds_provider_index_bytes", "Bytes of provider lists stored for other nodes.", lambda: index.size_bytes)
    if client is None:
        return [index, sender]
    sender.walk = RingWalk(node.peers, index, client.network)
    return [index, sender, sender.walk]


def make_garbage_collector(node: NodeContext, audits: NodeAudits | None) -> GarbageCollector | None:
    """Only for a paid storage node."""
    return None if audits is None else audits.letting_go(node.store, node.files.root)


def _repair_context(node: NodeContext) -> RepairContext:
    from dds.node.reads.repairs import BUSY_BYTES_PER_S
    from dds.node.repair.own_client import RepairContext

    return RepairContext(
        node.config,
        node.key,
        node.store,
        node.pool,
        node.metrics,
        node.bandwidth.behind(node.repairs.others_wait, BUSY_BYTES_PER_S),
        node.dht,
        node.distance,
        node.peers.shared,
        node.files.repairs_file,
    )


def make_repair(
    node: NodeContext, audits: NodeAudits | None, let_go: GarbageCollector | None, client: OwnClient | None = None
) -> NodeRepair | None:
    """Only for a paid storage node. It subscribes to the garbage collector's ledger entries."""
    if audits is None or let_go is None:
        return None
    from dds.node.reads.repairs import LedgerHolders
    from dds.node.repair.service import NodeRepair

    repair = NodeRepair(_repair_context(node), audits.ledger, client)
    let_go.subscribe(lambda page: repair.on_entries(page.after, page.last, page.entries))
    node.repairs.holders = LedgerHolders(repair.neighbours, audits.ledger)
    return repair


def make_spreading(repair: NodeRepair | None) -> Part | None:
    if repair is None:
        return None
    from dds.node.repair.spreading import Spreader

    return Spreader(repair)


def make_own_losses(
    node: NodeContext,
    audits: NodeAudits | None,
    repair: NodeRepair | None,
    let_go: GarbageCollector | None,
    refused: DenylistFile,
    list_share: Callable[[SegmentID], None],
) -> OwnLosses | None:
    """Only for a paid storage node. It subscribes to the garbage collector's ledger entries."""
    if audits is None or repair is None or let_go is None:
        return None
    from dds.node.repair.own_losses import OwnLosses

    leaving = ExitFiles(node.files.root)

    def is_unwanted(segment: SegmentID) -> bool:
        return leaving.is_wished() or segment in refused.segments()

    losses = OwnLosses(repair.node, repair.client, repair.ledger, node.files.root, is_unwanted)
    losses.taking_back.announce = list_share
    losses.taking_back.is_rolled_back = let_go.fates.history.file.is_alarmed
    let_go.subscribe(lambda page: losses.on_entries(page.entries))
    if audits.auditor is not None:
        audits.auditor.left_out = losses.damaged
    return losses


def make_exit(
    node: NodeContext,
    repair: NodeRepair | None,
    refused: DenylistFile,
    keepers: Sequence[AnchorKeeper] = (),
    recovery: Recovery | None = None,
) -> list[Part]:
    """Build a storage node's graceful exit and denylist."""
    if repair is None:
        return []
    from dds.node.denylist import Denylist
    from dds.node.exit.paid import NOT_COPIED, NOT_RECOVERED, PRE_LEDGER, PaidExit

    awaited = [(NOT_COPIED, each.count_awaited) for each in keepers]
    if recovery is not None:
        awaited += [(NOT_RECOVERED, recovery.count_unrecovered), (PRE_LEDGER, recovery.count_pre_ledger)]
    leaving = PaidExit(ExitFiles(node.files.root), repair.node, repair.client, repair.ledger, awaited)
    return [leaving, Denylist(refused, repair.node, repair.client, repair.ledger)]


def make_manifest_sync(
    node: NodeContext, audits: NodeAudits | None, service: NodeService, published: Callable[[Manifest], None]
) -> ManifestSync | None:
    """Only for a storage node."""
    if audits is None or not node.stores:
        return None
    from dds.node.keep.manifest_exchange import ManifestExchange
    from dds.node.keep.manifest_sync import ManifestSync, SyncParts, ledger_holders

    holders = partial(ledger_holders, audits.ledger)
    exchange = ManifestExchange(node.store, service, node.pool, is_paid=True)
    return ManifestSync(SyncParts(node.store, service, exchange, node.client, node.address_lookup().learn, holders, published))


def make_heads(node: NodeContext, audits: NodeAudits | None, service: NodeService) -> HeadKeeper | None:
    """Only for a storage node."""
    if not node.stores:
        return None
    from dds.node.heads import HeadKeeper
    from dds.node.repair.own_client import OwnClient

    client, ledger = OwnClient(_repair_context(node)), None if audits is None else audits.ledger
    return HeadKeeper(node.heads, node.store, service, node.config.network, client, ledger)


def make_recovery(
    node: NodeContext, audits: NodeAudits | None, let_go: GarbageCollector | None, refused: DenylistFile
) -> Recovery | None:
    """Only for a paid storage node."""
    if audits is None or let_go is None:
        return None
    from dds.node.keep.recovery import Recovery

    return Recovery(node.key, node.store, audits.ledger, let_go, node.metrics, refused.segments)


def make_meter(node: NodeContext, audits: NodeAudits | None) -> PaidMeter | None:
    """Only for a node that is paid for reads. Without a ledger, or at a price of 0, reads are free."""
    config = node.config
    if audits is None or not config.read_price:
        return None
    from dds.node.reads.meter import PaidMeter
    from dds.node.reads.sponsored import SponsoredReads
    from dds.protocol.reading_account import ReadingPolicy

    return PaidMeter(
        node.key,
        config.network,
        ReadingPolicy(config.read_price, config.free_read_bytes_per_day, config.read_debt_bytes_max),
        node.files.root,
        audits.ledger,
        node.pool,
        wall_clock_ms,
        redeem_epochs=config.settle_epochs,
        sponsored=SponsoredReads(node.key, config.read_price, audits.ledger, node.store, node.pool, wall_clock_ms),
    )
