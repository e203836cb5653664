"""Assembles a node: which parts it has, their start order, and how they connect to each other and to the routes.

roles.py makes each part; node.py starts and stops them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from dds.node.audit.committee import Committee
from dds.node.context import NodeContext
from dds.node.keep.erased_pointers import ErasedPointers
from dds.node.keep.folds import Folds
from dds.node.keep.labels import is_record_id
from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.node.keep.offline_segments import OfflineSegments
from dds.node.keep.routes import NodeRoutes, RouteHooks
from dds.node.keep.service import CommitResult, NodeService
from dds.node.keep.staging import StagingQuota
from dds.node.keep.upkeep import StoreKeeper, pace_for
from dds.node.monitor.capping import Capping
from dds.node.monitor.monitor import Monitor
from dds.node.part import Part
from dds.node.pathfinder import Pathfinder
from dds.node.peers.callers import Callers
from dds.node.peers.dialback import DialbackHost
from dds.node.peers.lan_peers import LanDiscovery
from dds.node.peers.provider_lists import ListSender
from dds.node.peers.punching import PunchHost
from dds.node.peers.reach import NodeReach
from dds.node.reads.interests import Interests
from dds.node.reads.popularity import PopularityCounter
from dds.node.reads.rates import with_read_rates
from dds.node.roles import (
    make_asking,
    make_audits,
    make_dialback,
    make_edge,
    make_exit,
    make_garbage_collector,
    make_heads,
    make_home,
    make_ledger_keeper,
    make_manifest_sync,
    make_meter,
    make_naming,
    make_own_losses,
    make_paying,
    make_peer_cache,
    make_provider_index,
    make_recovery,
    make_rendezvous,
    make_repair,
    make_spreading,
)
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.node_history import Cap
from dds.protocol.providers import prompt_lists
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.reader import HoldKey
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.head_file import HeadFile
from dds.transport.routes import Route
from dds.transport.server import PeerServer
from dds.wire import withdrawals
from dds.wire.annotations import annotation_of
from dds.wire.manifest import Manifest
from dds.wire.pack_manifest import member_contents
from dds.wire.providers import content_key, segment_key

if TYPE_CHECKING:
    from dds.client.payment.channels import Purse
    from dds.ledger_client.watch import EntriesPort
    from dds.node.audit.audits import NodeAudits
    from dds.node.keep.garbage_collector import GarbageCollector
    from dds.node.log import LogKeeper
    from dds.node.peers.address_lookup import Learn
    from dds.node.reads.meter import PaidMeter
    from dds.node.repair.service import NodeRepair
    from dds.wire.segment import EncodingRecord


class Assembly:
    """`health` and `metrics_page` answer the routes of those names; `on_sweep` runs after the store was swept."""

    def __init__(
        self,
        context: NodeContext,
        purse: Purse | None,
        reach: NodeReach,
        quota: StagingQuota,
        refused: DenylistFile,
        *,
        health: Callable[[], dict[str, object]],
        metrics_page: Callable[[], Awaitable[str]],
        on_sweep: Callable[[], Awaitable[None]],
    ) -> None:
        self.server: PeerServer  # set before the parts start; it needs their routes
        self.callers = Callers(context.peers.table)
        self.pathfinder: Pathfinder | None = None
        self._context, self._node_id = context, NodeID(context.key.public)
        self._quota, self._refused = quota, refused
        self._health, self._metrics_page, self._on_sweep = health, metrics_page, on_sweep
        self._service = NodeService(context.store, context.key, context.config.network, refused)
        self.parts = self._make_parts(context, purse, reach)

    def all_routes(self) -> list[Route]:
        capped = self._capping.routes
        own = self._context.repairs.routes(capped(self.routes.routes(stores=self._context.stores)))
        own = own if self._logs is None else self._logs.with_posts(own)
        return with_read_rates([*self._committee.routes(own), *capped([each for part in self.parts for each in part.routes()])])

    def _make_parts(self, context: NodeContext, purse: Purse | None, reach: NodeReach) -> list[Part]:
        """Build all parts, in start order."""
        config, store = context.config, context.store
        lookup = context.address_lookup()
        audits, reach.looked_up = make_audits(context, lookup), lookup.found
        self._committee = Committee() if audits is None or audits.auditor is None else audits.auditor.committee
        self._manifests = make_manifest_sync(context, audits, self._service, self._published)
        self._heads = make_heads(context, audits, self._service)
        own_client = None if self._heads is None else self._heads.client  # the head keeper stops last, and closes it
        self._logs = self._make_logs(audits)
        meter, collector = make_meter(context, audits), make_garbage_collector(context, audits)
        if self._manifests is not None and collector is not None and audits is not None:
            self._manifests.exchange.erased = ErasedPointers(context.store, audits.ledger, collector.notes.has_ended)
        keepers = [each for each in (self._heads, self._logs) if each is not None]
        for keeper in keepers if collector is not None else ():
            keeper.is_rolled_back = HeadFile(context.files.root).is_alarmed
        popularity = context.repairs.popularity = PopularityCounter(store, context.files.root) if context.stores else None
        (origin, home), edge = make_home(context), make_edge(context, meter)
        self.edge = None if edge is None else edge.edge
        self._keeper = ManifestKeeper(store, None if audits is None else audits.ledger, HeadFile(context.files.root).is_alarmed)
        if collector is not None:
            self._keeper.pre_ledger = collector.fates.pre_ledger.among
            for keeper in keepers:
                keeper.pre_ledger = collector.fates.pre_ledger.among
        if self._manifests is not None:
            self._manifests.meet = self._keeper.meet
        self._admission = None if audits is None else audits.admission()
        offline = None if audits is None else OfflineSegments(store, audits.ledger)
        self.routes = self._routes(meter, popularity, collector, offline)
        self.routes.serve_blocks(*(source.block for source in (None if origin is None else origin.origin, self.edge) if source))
        if self.edge is not None:
            self.routes.count_contents(self.edge.popularity.served_bytes)
        repair = make_repair(context, audits, collector, own_client)
        losses = make_own_losses(context, audits, repair, collector, self._refused, self._list_share)
        recheck = _keep_trash if collector is None else collector.recheck
        pace = replace(
            pace_for(config.trash_window_s), scrub_period_s=config.scrub_period_s, scrub_round_s=config.scrub_round_s
        )
        providers = make_provider_index(context, audits, own_client)
        self._lists = next((each for each in providers if isinstance(each, ListSender)), None)
        if self._lists is not None:
            self._lists.logs = context.logs
        recovery = make_recovery(context, audits, collector, self._refused)
        dialback = make_dialback(context)
        self.monitor = Monitor(context, None if audits is None else audits.ledger, dialback, self._health)
        ledger_keeper = make_ledger_keeper(context, audits)
        interests = Interests(store, None if audits is None else audits.ledger)
        is_paying = (lambda request: False) if meter is None else meter.is_paying
        self._capping = Capping(context, self.monitor.traffic, interests, is_paying, wall_clock_ms)
        parts = [
            self.monitor,
            make_paying(context, purse, audits),
            reach,
            *self._ways_in(reach, dialback, audits),
            make_peer_cache(context),
            context.peers,
            make_rendezvous(context, audits),
            ledger_keeper,
            *providers,
            LanDiscovery(self._node_id, config, context.client, context.peers, context.port) if config.lan else None,
            *home,
            edge,
            dialback,
            audits,
            None if audits is None else audits.probing(reach, config.probe_period_s, self._is_relay_lacking),
            None if audits is None else audits.locating(context.files.root, partial(self._called_from, reach)),
            make_asking(context, audits),
            make_naming(context, audits),
            meter,
            popularity,
            collector,
            recovery,
            repair,
            make_spreading(repair),
            self._speed_prober(repair),
            self._outage_repair(repair, collector),
            *make_exit(context, repair, self._refused, keepers, recovery),
            self._shedding(repair),
            losses,
            self._tiering(repair, collector, popularity),
            None if audits is None or collector is None else audits.sealing(store, collector, context.repairs.others_wait),
            Folds(store, None if losses is None else losses.damaged, self._committee.includes, offline)
            if context.stores
            else None,
            StoreKeeper(
                store,
                pace,
                context.metrics,
                on_sweep=self._on_sweep,
                recheck=recheck,
                databases=[context.files.root / name for name in ("heads.sqlite", "logs.sqlite")],
                returned=self._list_share,
                damaged=None if losses is None else losses.damaged,
            ),
            self._forwarder(lookup.learn),
            self._manifests,
            self._heads,
            self._logs,
            *self._rooms(audits, collector),
            self._keeper,
        ]
        if ledger_keeper is not None:
            for part in filter(None, parts):
                part.is_ledger_verified = ledger_keeper.is_verified
            if collector is not None:
                collector.fates.is_ledger_verified = ledger_keeper.is_verified
        return [part for part in parts if part is not None]

    def _ways_in(self, reach: NodeReach, dialback: DialbackHost, audits: NodeAudits | None) -> list[Part]:
        """Only for a node that others must reach. Only one with a ledger relays, since it asks who is registered."""
        context = self._context
        if not context.stores and {"witness", "ecn"}.isdisjoint(context.config.roles):
            return []
        self.pathfinder = Pathfinder(context, reach, lambda: self.server)
        dialback.before_self_test = self.pathfinder.settle
        self.monitor.watch_reach(self.pathfinder)
        ways: list[Part] = [self.pathfinder]
        if context.config.nat != "off":  # iroh asks the router for a port
            ways.append(PunchHost(lambda: reach.line, lambda *caller: self.server.adopt(*caller)))
        if audits is None or not context.config.offer_relay:
            return ways
        from dds.node.peers.registrations import Registrations
        from dds.node.peers.relay import Relay, RelayParts
        from dds.node.reads.repairs import LedgerHolders

        def ledger() -> EntriesPort:
            holders = context.repairs.holders
            return (holders.last_state() if isinstance(holders, LedgerHolders) else None) or audits.ledger

        registered, can_spare = Registrations(ledger, context.files.root), self.monitor.traffic.can_spare
        parts = RelayParts(lambda: self.server, context.bandwidth, registered.includes, can_spare, reach.as_others_see)
        self.pathfinder.own_relay = relay = Relay(parts)
        return [*ways, relay]

    async def _is_relay_lacking(self, node: NodeID) -> bool:
        return self.pathfinder is not None and await self.pathfinder.is_relay_lacking(node)

    def _called_from(self, reach: NodeReach, node: NodeID) -> list[str] | None:
        """A witness may be unable to dial its own line, so it takes the members' word for where that is."""
        return (reach.line or None) if node == self._node_id else self.callers.of_relayed(node)

    def _forwarder(self, learn: Learn) -> Part | None:
        """Only for a paid storage node: without a reservation, nothing would say where it may send."""
        if self._admission is None or not self._context.stores:
            return None
        from dds.node.keep.forwarder import Forwarder

        node = self._context
        return Forwarder(
            self._node_id,
            node.store,
            node.pool,
            node.client,
            admission=self._admission,
            staging=self.routes,
            quota=self._quota,
            learn=learn,
            can_spare=self.monitor.traffic.can_spare,
        )

    def _make_logs(self, audits: NodeAudits | None) -> LogKeeper | None:
        """The log keeper shares the head keeper's connections."""
        if self._heads is None:
            return None
        from dds.node.log import LogKeeper

        context, ledger = self._context, None if audits is None else audits.ledger

        def posted(content: CID) -> None:
            if self._lists is not None:
                self._lists.logged(content)
            self._list_records([content])

        return LogKeeper(context.logs, context.store, self._service, context.config.network, self._heads.client, ledger, posted)

    def _rooms(self, audits: NodeAudits | None, collector: GarbageCollector | None) -> list[Part]:
        """Only for a node that is paid to keep heads and logs."""
        context, heads, logs = self._context, self._heads, self._logs
        if audits is None or collector is None or heads is None or logs is None:
            return []
        from dds.node.keep.conversion import Conversion
        from dds.node.rooms import RoomHolder

        name, is_witness = context.config.network, self._committee.includes
        holder = RoomHolder(context.heads, context.logs, context.store, self._service, name, is_witness, self._compare_room)
        conversion = Conversion(context.key, context.store, audits.ledger, holder.room_known)
        collector.subscribe(lambda page: conversion.on_entries(page.entries))
        return [holder, conversion]

    def _compare_room(self, encoding: EncodingRecord) -> None:
        for keeper in filter(None, (self._heads, self._logs)):
            keeper.arrived(encoding)

    def _speed_prober(self, repair: NodeRepair | None) -> Part | None:
        if repair is None:
            return None
        from dds.node.repair.speeds import SpeedProber

        return SpeedProber(repair, lambda: self.monitor.stats.used_bytes)

    def _shedding(self, repair: NodeRepair | None) -> Part | None:
        if repair is None:
            return None
        from dds.node.exit.shedding import Shedding

        monitor = self.monitor
        repair.may_work = lambda: monitor.traffic.reached() < Cap.REPAIRS
        return Shedding(self._context.files, repair, lambda: monitor.config.rebalance and not monitor.traffic.reached())

    def _outage_repair(self, repair: NodeRepair | None, collector: GarbageCollector | None) -> Part | None:
        """Only for a paid storage node."""
        if repair is None or collector is None or self._admission is None:
            return None
        from dds.node.reads.repairs import LedgerHolders
        from dds.node.repair.outage import OutageRepair

        part = OutageRepair(repair, collector.notes, self._compare_room)
        self._admission.provisional = part.shares
        for keeper in filter(None, (self._heads, self._logs)):
            keeper.is_provisional = collector.notes.is_provisional
        if isinstance(holders := self._context.repairs.holders, LedgerHolders):
            holders.last_state = lambda: None if (outage := part.watcher.outage) is None else outage.state
        return part

    def _tiering(
        self, repair: NodeRepair | None, collector: GarbageCollector | None, popularity: PopularityCounter | None
    ) -> Part | None:
        """Only for a paid storage node. Tiering uses the repair client."""
        if repair is None or collector is None or popularity is None:
            return None
        from dds.node.tiering import SPOOL_DIRECTORY, NodeTiering

        tiering = NodeTiering(repair.node, repair.client, repair.ledger, popularity, self._context.files.root / SPOOL_DIRECTORY)
        tiering.follow(collector)
        return tiering

    def _routes(
        self,
        meter: PaidMeter | None,
        popularity: PopularityCounter | None,
        collector: GarbageCollector | None,
        offline: OfflineSegments | None,
    ) -> NodeRoutes:
        context, service = self._context, self._service
        faces = RouteHooks(
            context.peers.own_record,
            context.peers.shared,
            self._health,
            self._metrics_page,
            self._committed,
            self._published,
            self._admission,
            meter,
            popularity,
            None if collector is None else collector.committed,
            self._keeper.make_room,
            None if self._manifests is None else self._packed,
            None if collector is None else collector.room_maker,
            self._keeper.meet,
            offline,
        )
        return NodeRoutes(service, context.pool, self._quota, faces)

    # ---- events from requests

    def _committed(self, done: CommitResult) -> None:
        segment_id, manifest = done.encoding.segment_id, done.manifest
        rows = () if manifest is None else manifest.body.segments + manifest.meta.segments
        hinted = any(row.segment_id == segment_id and self._node_id in row.holders for row in rows)
        is_unnamed = done.is_repair or (manifest is not None and not hinted)
        has_hints = not done.is_room  # heads and logs are found by their segment
        share_now, manifest_now = prompt_lists(done.index, done.encoding.stripes[0].m, has_hints=has_hints)
        if share_now or is_unnamed:
            self._list_share(segment_id)
        for keeper in (self._heads, self._logs):
            if keeper is not None:
                keeper.committed(done)
        if done.manifest is not None:
            self._published(done.manifest, manifest_now or is_unnamed, done.index if has_hints and not is_unnamed else None)
        elif self._manifests is not None:
            self._manifests.arrived(done.encoding.segment_id, is_repair=done.is_repair)

    def _published(self, manifest: Manifest, list_now: bool = True, turn: int | None = None) -> None:
        """`turn`: the holders of a hinted put divide the index nodes among them, instead of each dialling all."""
        if manifest.kind == withdrawals.KIND or self._lists is None:
            return
        if manifest.members:  # after a repair or a move, which no publisher announces
            with suppress(FormatError):
                for content in member_contents(manifest):
                    self._lists.changed(content_key(content))
        elif (annotation := annotation_of(manifest)) is not None:
            self._lists.annotated(annotation)
        elif list_now:
            self._lists.changed(content_key(manifest.content), turn)

    def _packed(self, pack: Manifest) -> None:
        if self._manifests is not None:
            self._manifests.packed(pack.body.segments[0].segment_id)
        self._list_records(member_contents(pack))

    def _list_records(self, contents: Sequence[CID]) -> None:
        """All records of a name have one hint, which an older record's may replace. So theirs must not be the only way."""
        if self._lists is not None:
            for content in filter(is_record_id, contents):
                self._lists.changed(content_key(content))

    def _list_share(self, segment_id: SegmentID) -> None:
        if self._lists is not None:
            self._lists.changed(segment_key(segment_id))


async def _keep_trash(_due: Sequence[HoldKey]) -> Collection[HoldKey]:
    """A node that has given up its storage role asks no ledger, so nothing can authorize a deletion."""
    return ()
