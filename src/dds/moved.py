"""Modules that have moved since a release, so that programs can still import and run them by their old names.

`dds/__init__.py` asks here only for a module that does not exist. DDS itself never uses the old names.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Final

SPLIT: Final[dict[str, tuple[str, ...]]] = {  # packages whose modules kept their names in one of these subpackages
    "dds.apps.cli": ("admin", "common", "content", "ledgers", "money", "nodes"),
    "dds.storage": ("client_state", "disk", "fragments", "homes", "ledger_state", "node_state", "trees"),
}
PACKAGES: Final[dict[str, str]] = {  # their modules kept their names, unless MODULES lists them
    "dds.apps.soak": "dds.harness.soak",
    "dds.client.catalog": "dds.client.stores.catalog",
    "dds.client.check": "dds.client.maintenance.audit",
    "dds.client.find": "dds.client.discovery",
    "dds.client.heads": "dds.client.replicated.heads",
    "dds.client.log": "dds.client.replicated.log",
    "dds.client.move": "dds.client.maintenance.tiering",
    "dds.client.pay": "dds.client.objects",
    "dds.client.repair": "dds.client.maintenance.repair",
    "dds.sim": "dds.harness.sim",
}
MODULES: Final[dict[str, str]] = {  # old name: new name
    "dds.api.ending": "dds.api.shutdown",
    "dds.apps.cli.common.generated_code": "dds.runtime.generated_code",
    "dds.apps.cli.common.standing_text": "dds.ledger_client._standing_text",
    "dds.apps.cli.common.witness_health": "dds.ledger_client._witness_health",
    "dds.apps.decade": "dds.harness.decade",
    "dds.apps.demo": "dds.harness.demo.__main__",
    "dds.apps.demo_files": "dds.harness.demo.files",
    "dds.apps.demo_heal": "dds.harness.demo.repair",
    "dds.apps.demo_ledger": "dds.harness.demo.ledger",
    "dds.apps.demo_stage": "dds.harness.demo.stage",
    "dds.apps.outages": "dds.harness.outages",
    "dds.apps.simulate": "dds.harness.simulate",
    "dds.client.class_choice": "dds.client.write.class_choice",
    "dds.client.client": "dds.client.session",
    "dds.client.find.hooks": "dds.client.discovery.fingerprints",
    "dds.client.find.patience": "dds.client.discovery.retry",
    "dds.client.find.questions": "dds.client.discovery.queries",
    "dds.client.find.saying": "dds.client.discovery.dht_publish",
    "dds.client.log.choice": "dds.client.stores.posts.choice",
    "dds.client.log.listing": "dds.client.stores.posts.listing",
    "dds.client.log.post_format": "dds.client.stores.posts.post_format",
    "dds.client.log.post_log": "dds.client.stores.posts.post_log",
    "dds.client.log.posting": "dds.client.stores.posts.posting",
    "dds.client.log.posts": "dds.client.stores.posts.posts",
    "dds.client.log.routing": "dds.client.stores.posts.routing",
    "dds.client.mend": "dds.client.maintenance.repair",
    "dds.client.mend.contents": "dds.client.maintenance.repair.contents",
    "dds.client.mend.explaining": "dds.client.maintenance.repair.explain",
    "dds.client.mend.holdings": "dds.client.maintenance.repair.holdings",
    "dds.client.mend.new_share": "dds.client.maintenance.repair.new_share",
    "dds.client.mend.places": "dds.client.maintenance.repair.places",
    "dds.client.mend.results": "dds.client.maintenance.repair.results",
    "dds.client.mend.segment_mend": "dds.client.maintenance.repair.segment",
    "dds.client.move.compaction": "dds.client.maintenance.compaction.compaction",
    "dds.client.move.repack": "dds.client.maintenance.compaction.repack",
    "dds.client.move.restripe": "dds.client.transfer.restripe",
    "dds.client.move.tier_status": "dds.client.maintenance.tiering.status",
    "dds.client.move.tiering": "dds.client.maintenance.tiering.move",
    "dds.client.move.usage": "dds.client.maintenance.compaction.usage",
    "dds.client.own_terms": "dds.client.lifecycle",
    "dds.client.pay.adopting": "dds.client.objects.adoption",
    "dds.client.pay.after_end": "dds.client.objects.expiry",
    "dds.client.pay.auto_renewal": "dds.client.payment.auto_renewal",
    "dds.client.pay.care": "dds.client.objects.health",
    "dds.client.pay.content_removal": "dds.client.objects.removal",
    "dds.client.pay.content_term": "dds.client.objects.term",
    "dds.client.pay.contract_desk": "dds.client.payment.put_payment",
    "dds.client.pay.escrow_claims": "dds.client.payment.escrow_claims",
    "dds.client.pay.following": "dds.client.objects.moved_segments",
    "dds.client.pay.held_receipts": "dds.client.objects.receipts",
    "dds.client.pay.home_list": "dds.client.objects.listing",
    "dds.client.pay.keeping": "dds.client.objects.renewal_loop",
    "dds.client.pay.left_reservations": "dds.client.payment.unused_reservations",
    "dds.client.pay.offers": "dds.client.payment.offers",
    "dds.client.pay.patronage": "dds.client.objects.sponsoring",
    "dds.client.pay.purse": "dds.client.payment.channels",
    "dds.client.pay.put_escrow": "dds.client.payment.put_escrow",
    "dds.client.pay.put_terms": "dds.client.payment.put_terms",
    "dds.client.pay.recovering": "dds.client.objects.recovery",
    "dds.client.pay.registry": "dds.client.payment.registry",
    "dds.client.pay.sealed_share": "dds.client.payment.sealed_share",
    "dds.client.pay.stored_share": "dds.client.payment.stored_share",
    "dds.client.read.beside": "dds.client.read.hedged",
    "dds.client.read.held": "dds.client.read.handles",
    "dds.client.read.home_stat": "dds.client.objects.home_stat",
    "dds.client.read.shelf": "dds.client.read.memory_cache",
    "dds.client.storing": "dds.client.write.storing",
    "dds.client.write.committing": "dds.client.transfer.manifest",
    "dds.client.write.held": "dds.client.write.local_puts",
    "dds.devnet.doomed": "dds.devnet.crash_points",
    "dds.devnet.nursery": "dds.devnet.fork_server",
    "dds.gateway.file_streams": "dds.runtime.file_streams",
    "dds.gateway.ipns_record": "dds.wire.ipns",
    "dds.gateway.kept": "dds.gateway.response_cache",
    "dds.gateway.look": "dds.gateway.style",
    "dds.gateway.name_text": "dds.primitives.ipns_names",
    "dds.gateway.page.doors": "dds.gateway.page.routes",
    "dds.gateway.port": "dds.gateway.interfaces",
    "dds.gateway.proxies": "dds.runtime.proxies",
    "dds.gateway.refusal": "dds.gateway.errors",
    "dds.ledger.rules.draws": "dds.ledger.rules.node_selection",
    "dds.ledger.rules.inventory": "dds.ledger.inventory",
    "dds.ledger.rules.passing_over": "dds.ledger.rules.skipped_nodes",
    "dds.ledger_host.succession.rebuilding": "dds.ledger_client._rebuilding",
    "dds.node.heal": "dds.node.repair",
    "dds.node.heal.absence": "dds.node.repair.absence",
    "dds.node.heal.assigned_here": "dds.node.repair.inventory",
    "dds.node.heal.handing_over": "dds.node.exit.handover",
    "dds.node.heal.leaving": "dds.node.exit.graceful",
    "dds.node.heal.leaving_free": "dds.node.exit.unpaid",
    "dds.node.heal.leaving_ledger": "dds.node.exit.paid",
    "dds.node.heal.manifests": "dds.node.repair.manifests",
    "dds.node.heal.own_client": "dds.node.repair.own_client",
    "dds.node.heal.own_losses": "dds.node.repair.own_losses",
    "dds.node.heal.part": "dds.node.repair.service",
    "dds.node.heal.refusing": "dds.node.denylist",
    "dds.node.home.mending": "dds.node.repair.home",
    "dds.node.keep.let_go": "dds.node.keep.garbage_collector",
    "dds.node.keep.share_fates": "dds.node.keep.assignment_tracker",
    "dds.placement.draw": "dds.placement.selection",
    "dds.protocol.asking": "dds.protocol.ask_price",
    "dds.protocol.fold_round": "dds.protocol.possession_round",
    "dds.protocol.healing": "dds.protocol.repair.policy",
    "dds.protocol.hooks": "dds.protocol.fingerprints",
    "dds.protocol.lacking": "dds.protocol.repair.health",
    "dds.protocol.letting_go": "dds.protocol.garbage_collection",
    "dds.protocol.outlook": "dds.protocol.renewal_forecast",
    "dds.protocol.reading_purse": "dds.protocol.payment_channel",
    "dds.protocol.repair_queue": "dds.protocol.repair.queue",
    "dds.runtime.admission": "dds.node.keep.admission",
    "dds.runtime.announce": "dds.node.peers.announce",
    "dds.runtime.audit_ledger": "dds.ledger_client.watch",
    "dds.runtime.auditor": "dds.node.audit.auditor",
    "dds.runtime.class_choice": "dds.client.write.class_choice",
    "dds.runtime.client": "dds.client.session",
    "dds.runtime.content_blocks": "dds.client.read.content_blocks",
    "dds.runtime.content_stat": "dds.client.read.content_stat",
    "dds.runtime.contract_desk": "dds.client.payment.put_payment",
    "dds.runtime.dag_host": "dds.client.read.dag_host",
    "dds.runtime.dedup": "dds.client.write.dedup",
    "dds.runtime.devnet": "dds.devnet.devnet",
    "dds.runtime.devnet_engines": "dds.devnet.engines",
    "dds.runtime.devnet_guard": "dds.devnet.guard",
    "dds.runtime.devnet_ledger": "dds.devnet.ledger",
    "dds.runtime.devnet_shape": "dds.devnet.shape",
    "dds.runtime.dialback": "dds.node.peers.dialback",
    "dds.runtime.edge": "dds.node.edge.cache",
    "dds.runtime.edge_blocks": "dds.client.read.edge_blocks",
    "dds.runtime.escrow_claims": "dds.client.payment.escrow_claims",
    "dds.runtime.fetcher": "dds.client.read.fetcher",
    "dds.runtime.get": "dds.client.read.get",
    "dds.runtime.holders": "dds.client.discovery.holders",
    "dds.runtime.holding_proof": "dds.client.maintenance.tiering.holding_proof",
    "dds.runtime.home_stat": "dds.client.objects.home_stat",
    "dds.runtime.hooks": "dds.client.discovery.fingerprints",
    "dds.runtime.hostile": "dds.devnet.hostile",
    "dds.runtime.lan": "dds.client.discovery.lan",
    "dds.runtime.ledger_checkpoints": "dds.ledger_client.checkpoints",
    "dds.runtime.ledger_client": "dds.ledger_client.client",
    "dds.runtime.ledger_engines": "dds.ledger_host.engines",
    "dds.runtime.ledger_failover": "dds.ledger_client.failover",
    "dds.runtime.ledger_heads": "dds.ledger_client.heads",
    "dds.runtime.ledger_host": "dds.ledger_host.host",
    "dds.runtime.ledger_journal": "dds.ledger_client.journal",
    "dds.runtime.ledger_outage": "dds.ledger_client.outage",
    "dds.runtime.ledger_prefetch": "dds.ledger_client.prefetch",
    "dds.runtime.ledger_reader": "dds.ledger_client.reader",
    "dds.runtime.ledger_results": "dds.ledger_client.results",
    "dds.runtime.ledger_sender": "dds.ledger_client.sender",
    "dds.runtime.ledger_survey": "dds.ledger_client.survey",
    "dds.runtime.ledger_watch": "dds.ledger_client.watch",
    "dds.runtime.let_go": "dds.node.keep.garbage_collector",
    "dds.runtime.locate": "dds.client.discovery.locate",
    "dds.runtime.lookahead": "dds.client.write.lookahead",
    "dds.runtime.manifest_bodies": "dds.client.write.manifest_bodies",
    "dds.runtime.network": "dds.client.discovery.network",
    "dds.runtime.node": "dds.node.node",
    "dds.runtime.node_announce": "dds.node.peers.announcements",
    "dds.runtime.node_audits": "dds.node.audit.audits",
    "dds.runtime.node_entries": "dds.ledger_client.node_entries",
    "dds.runtime.node_metrics": "dds.node.metrics_page",
    "dds.runtime.node_peers": "dds.node.peers.questions",
    "dds.runtime.node_reach": "dds.node.peers.reach",
    "dds.runtime.node_roles": "dds.node.roles",
    "dds.runtime.node_routes": "dds.node.keep.routes",
    "dds.runtime.node_service": "dds.node.keep.service",
    "dds.runtime.offers": "dds.client.payment.offers",
    "dds.runtime.origin": "dds.node.origin.puts",
    "dds.runtime.origin_blocks": "dds.client.read.origin_blocks",
    "dds.runtime.origin_client": "dds.client.write.origin_client",
    "dds.runtime.packer": "dds.client.write.packer",
    "dds.runtime.peers": "dds.node.peers.host",
    "dds.runtime.popularity": "dds.node.reads.popularity",
    "dds.runtime.port_keeper": "dds.node.peers.port_keeper",
    "dds.runtime.purse": "dds.client.payment.channels",
    "dds.runtime.put": "dds.client.write.put",
    "dds.runtime.put_origin": "dds.client.write.put_origin",
    "dds.runtime.put_segments": "dds.client.write.put_segments",
    "dds.runtime.reading_backing": "dds.node.reads.backing",
    "dds.runtime.reading_meter": "dds.node.reads.meter",
    "dds.runtime.reading_port": "dds.node.reads.port",
    "dds.runtime.recheck": "dds.node.audit.recheck",
    "dds.runtime.redeemer": "dds.node.reads.redeemer",
    "dds.runtime.registered_nodes": "dds.ledger_client.registered_nodes",
    "dds.runtime.resolver": "dds.client.discovery.resolver",
    "dds.runtime.results": "dds.client.results",
    "dds.runtime.segment_sender": "dds.client.write.segment_sender",
    "dds.runtime.segments": "dds.client.discovery.segments",
    "dds.runtime.settler": "dds.node.audit.settler",
    "dds.runtime.spool": "dds.client.write.spool",
    "dds.runtime.staging": "dds.node.keep.staging",
    "dds.runtime.stoppable_input": "dds.client.write.stoppable_input",
    "dds.runtime.tier_status": "dds.client.maintenance.tiering.status",
    "dds.runtime.tiering": "dds.client.maintenance.tiering.move",
    "dds.runtime.upkeep": "dds.node.keep.upkeep",
    "dds.runtime.warming": "dds.node.edge.warming",
    "dds.runtime.witness": "dds.node.audit.witness",
    "dds.runtime.write_behind": "dds.client.read.write_behind",
    "dds.storage.care_notes": "dds.storage.client_state.daemon_records",
    "dds.storage.client_state.care_notes": "dds.storage.client_state.daemon_records",
    "dds.storage.client_state.compaction_notes": "dds.storage.client_state.compaction_journal",
    "dds.storage.client_state.post_notes": "dds.storage.client_state.post_index",
    "dds.storage.client_state.purse_book": "dds.storage.client_state.payment_channels",
    "dds.storage.client_state.sync_notes": "dds.storage.client_state.sync_state",
    "dds.storage.client_state.term_notes": "dds.storage.client_state.term_records",
    "dds.storage.leaving_notes": "dds.storage.node_state.exit_state",
    "dds.storage.lost_word": "dds.storage.node_state.loss_decision",
    "dds.storage.node_state.leaving_notes": "dds.storage.node_state.exit_state",
    "dds.storage.node_state.lost_word": "dds.storage.node_state.loss_decision",
    "dds.storage.node_state.reading_book": "dds.storage.node_state.reader_accounts",
    "dds.storage.node_state.refused": "dds.storage.node_state.denylist",
    "dds.storage.node_state.repair_notes": "dds.storage.node_state.repair_state",
    "dds.storage.purse_book": "dds.storage.client_state.payment_channels",
    "dds.storage.reading_book": "dds.storage.node_state.reader_accounts",
    "dds.storage.refused": "dds.storage.node_state.denylist",
    "dds.storage.repair_notes": "dds.storage.node_state.repair_state",
    "dds.storage.term_notes": "dds.storage.client_state.term_records",
    "dds.transport.lines": "dds.transport.connection_pool",
}
NAMES: Final[dict[str, dict[str, str]]] = {  # by old module, what was renamed in it or is at "module:name"
    "dds.apps.cli.contract": {
        "Paying": "dds.apps.cli.money.contract_standing:Paying",
        "paying": "dds.apps.cli.money.contract_standing:paying",
        "rent_share": "dds.apps.cli.money.contract_standing:rent_share",
    },
    "dds.apps.demo": {"entries": "dds.harness.demo.files:entries", "same_bytes": "dds.harness.demo.files:same_bytes"},
    "dds.client.catalog.packs": {"Packs": "CatalogPacks", "CatalogPacks.put": "dds._released.client:put_pack"},
    "dds.client.client": {"Client": "ClientSession"},
    "dds.client.find.network": {"all_loopback": "dds.protocol.addresses:all_loopback"},
    "dds.client.find.patience": {
        "may_pass": "is_transient",
        "SILENCE_BORNE_S": "RETRY_DEADLINE_S",
        "Retry.bear_first": "Retry.run_stream",
        "Patience": "Retry",
        "Retry.bear": "Retry.run",
    },
    "dds.client.find.saying": {"say": "publish_record"},
    "dds.client.heads.anchors": {"Payer.put": "dds._released.client:FilePayer.put"},
    "dds.client.log.posting": {
        "Posting.anchor_ends_ms": "dds._released.posts:anchor_ends_ms",
        "Posting.forget_term": "dds._released.posts:forget_term",
    },
    "dds.client.log.routing": {
        "PostRouting.putting": "dds._released.posts:putting",
        "PostRouting.explaining": "dds._released.posts:explaining",
    },
    "dds.client.mend.segment_mend": {
        "Mended": "SegmentReport",
        "look": "check_segment",
        "mend": "repair_segment",
        "mend_for_put": "repair_for_put",
    },
    "dds.client.move.tier_status": {"TierDesk": "TierReporter"},
    "dds.client.move.upgrade": {"small_contents": "dds._released.client:small_contents"},
    "dds.client.own_terms": {"OwnTerms": "Lifecycle"},
    "dds.client.pay.content_term": {"tell_end": "explain_expiry", "tell_unpaid": "explain_unpaid"},
    "dds.client.pay.contract_desk": {"ContractDesk": "PutPayment", "open_desk": "open_payment"},
    "dds.client.pay.home_terms": {"look_at_terms": "load_terms"},
    "dds.client.pay.left_reservations": {"LeftReservations": "UnusedReservations"},
    "dds.client.pay.purse": {"POOR_S": "TOP_UP_PAUSE_S"},
    "dds.client.read.beside": {"Beside": "HedgedSource"},
    "dds.client.read.held": {"HeldContent": "ContentHandle", "HeldContents": "ContentHandles", "ANEW_S": "SEARCH_AGAIN_S"},
    "dds.client.read.shelf": {"Shelf": "MemoryCache", "SHELF_BYTES_MAX": "MEMORY_CACHE_BYTES_MAX"},
    "dds.client.repair.contents": {"MENDED_AT_ONCE": "SEGMENTS_REPAIRED_AT_ONCE"},
    "dds.devnet.nursery": {"Seedling": "NodeRequest"},
    "dds.gateway.page.doors": {"page_doors": "page_routes"},
    "dds.ledger.rules.passing_over": {"without_the_absent": "skip_offline"},
    "dds.node.heal.absence": {"Absence": "AbsenceWatcher"},
    "dds.node.heal.leaving": {"Leaving": "GracefulExit"},
    "dds.node.heal.leaving_free": {"LeavingFree": "UnpaidExit"},
    "dds.node.heal.leaving_ledger": {"LeavingLedger": "PaidExit"},
    "dds.node.heal.own_client": {"HealParts": "RepairContext"},
    "dds.node.heal.part": {"Healing": "NodeRepair"},
    "dds.node.heal.refusing": {"Refusing": "Denylist"},
    "dds.node.home.mending": {"Mending": "HomeRepair"},
    "dds.node.keep.let_go": {"LetGo": "GarbageCollector"},
    "dds.node.keep.share_fates": {"ShareFates": "AssignmentTracker"},
    "dds.protocol.outlook": {"looking_ahead": "after_renewals"},
    "dds.protocol.reading_purse": {"Tab": "NodeBalance"},
    "dds.runtime.client": {"dag_bytes": "dds.client.write.storing:dag_bytes"},
    "dds.runtime.devnet": {"free_ports": "dds.runtime.ports:free_ports"},
    "dds.runtime.devnet_shape": {"Place": "Site"},
    "dds.runtime.manifest_bodies": {"kind_of": "dds._released.functions:kind_of"},
    "dds.runtime.network": {"put_origin_record": "dds.client.discovery.announcing:put_origin_record"},
    "dds.runtime.packer": {"Place": "BlockPlace"},
    "dds.runtime.tiering": {"Standing": "SegmentStanding", "without": "dds.client.write.placing:without"},
    "dds.storage.care_notes": {"CareNotes": "DaemonRecords", "Look": "HealthRecord", "Keep": "RenewalSetting"},
    "dds.storage.client_state.care_notes": {"CareNotes": "DaemonRecords", "Look": "HealthRecord", "Keep": "RenewalSetting"},
    "dds.storage.client_state.compaction_notes": {"CompactionNotes": "CompactionJournal"},
    "dds.storage.client_state.post_notes": {"PostNotes": "PostIndex"},
    "dds.storage.client_state.purse_book": {"PurseBook": "ChannelStore"},
    "dds.storage.client_state.sync_notes": {"SyncNotes": "SyncState"},
    "dds.storage.client_state.term_notes": {"TermNotes": "TermRecords", "Soon": "ExpirySummary", "Ahead": "RenewalState"},
    "dds.storage.index": {"Place": "FragmentPlace"},
    "dds.storage.leaving_notes": {"LeavingNotes": "ExitProgress", "LeavingFiles": "ExitFiles"},
    "dds.storage.lost_word": {
        "LostWord": "LossDecision",
        "read_lost_word": "read_loss_decision",
        "say_lost": "write_loss_decision",
    },
    "dds.storage.node_state.leaving_notes": {"LeavingNotes": "ExitProgress", "LeavingFiles": "ExitFiles"},
    "dds.storage.node_state.lost_word": {
        "LostWord": "LossDecision",
        "read_lost_word": "read_loss_decision",
        "say_lost": "write_loss_decision",
    },
    "dds.storage.node_state.reading_book": {"ReadingBook": "ReaderAccountStore"},
    "dds.storage.node_state.refused": {"RefusedList": "DenylistFile"},
    "dds.storage.node_state.repair_notes": {"RepairBook": "RepairRecorder"},
    "dds.storage.purse_book": {"PurseBook": "ChannelStore"},
    "dds.storage.reading_book": {"ReadingBook": "ReaderAccountStore"},
    "dds.storage.refused": {"RefusedList": "DenylistFile"},
    "dds.storage.repair_notes": {"RepairBook": "RepairRecorder"},
    "dds.storage.term_notes": {"TermNotes": "TermRecords", "Soon": "ExpirySummary", "Ahead": "RenewalState"},
    "dds.transport.lines": {"Line": "PooledConnection", "Lines": "ConnectionPool"},
}
CALLS: Final[dict[str, dict[str, tuple[str, ...]]]] = {  # by old module, what took other arguments: see `or_released`
    "dds.apps.cli.get": {"default_name": ("functions:default_name",)},
    "dds.apps.cli.session": {"printable": ("functions:printable",)},
    "dds.client.move.tiering": {"names_segment": ("functions:names_segment", "Found")},
    "dds.runtime.tiering": {"names_segment": ("functions:names_segment", "Found")},
    "dds.storage.fragment_files": {"FragmentFiles.write": ("functions:write_image", "Image")},
    "dds.api.ending": {"at_end": ("functions:at_end",)},
    "dds.client.catalog.packs": {"CatalogPacks.keep_paid": ("client:keep_paid",)},
    "dds.client.find.providers": {"ProviderSearch.__init__": ("client:provider_search",)},
    "dds.client.heads.anchors": {"Anchors.__init__": ("client:anchors",)},
    "dds.client.log.holders": {"Holders.fetch": ("client:fetch",)},
    "dds.client.log.posting": {
        "Posting.__init__": ("posts:new_posting", "PostLog"),
        "Posting.explain": ("posts:explain_post",),
        "Posting.put": ("posts:put_post",),
    },
    "dds.client.log.posts": {"Posts.__init__": ("posts:new_posts",)},
    "dds.client.storing": {"Storing.explain": ("posts:explain",), "Storing.put": ("posts:put",)},
    "dds.gateway.port": {"refused_by": ("functions:refused_by",)},
    "dds.storage.image": {"build_image": ("functions:build_image",)},
}
CONSTANTS: Final[dict[str, dict[str, object]]] = {  # by old module, values that DDS no longer uses
    "dds.client.move.upgrade": {"COST_HEADROOM": 2},
    "dds.client.repair.places": {"HELD": "index-held"},
}


class _Alias(Loader):
    def __init__(self, new: str) -> None:
        self._new = new

    def exec_module(self, module: ModuleType) -> None:
        from pkgutil import resolve_name  # late: a search for an optional extension loads this module too

        from dds.primitives._forwarding import or_released

        target = import_module(self._new)
        for former, renamed in NAMES.items():
            if self._new in _candidates(former):  # a module may have had several names
                for old, new in renamed.items():
                    _set(target, old, resolve_name(new if ":" in new else f"{self._new}:{new}"))
        for name, how in CALLS.get(module.__name__, {}).items():
            _set(target, name, or_released(*how)(resolve_name(f"{self._new}:{name}")))
        vars(target).update(CONSTANTS.get(module.__name__, {}))
        if hasattr(target, "__path__"):  # a copy, or the package's modules would be loaded again under their old names
            vars(module).update({name: value for name, value in vars(target).items() if not name.startswith("__")})
        else:
            sys.modules[module.__name__] = target

    def get_code(self, name: str) -> CodeType:
        """What `python -m` runs under the old name."""
        return compile(f"import runpy; runpy.run_module({self._new!r}, run_name='__main__', alter_sys=True)", name, "exec")


def _set(module: ModuleType, path: str, value: object) -> None:
    owner, _, name = path.rpartition(".")
    setattr(getattr(module, owner) if owner else module, name, value)


def _candidates(name: str) -> list[str]:
    if name in MODULES:
        return [MODULES[name]]
    package, _, module = name.rpartition(".")
    if package in SPLIT:
        return [f"{package}.{subpackage}.{module}" for subpackage in SPLIT[package]]
    return [new + name.removeprefix(old) for old, new in PACKAGES.items() if f"{name}.".startswith(f"{old}.")]


def spec_of(name: str) -> ModuleSpec | None:
    """How to import a module by its old name; None if no module had that name."""
    for new in _candidates(name):
        if found := find_spec(new):
            return ModuleSpec(name, _Alias(new), is_package=found.submodule_search_locations is not None)
    return None
