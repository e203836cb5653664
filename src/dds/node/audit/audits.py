"""The ledger duties of a paid node: accepting assignments, answering audits, and witnessing other nodes' audits.

Decides which parts run and how they reach other nodes; the work is in auditor.py and witness.py. A node without a ledger runs
none of this.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.ledger_client.client import LedgerClient
from dds.node.audit.accepting import RulesAcceptor
from dds.node.audit.auditor import Auditor
from dds.node.audit.heartbeat import HeartbeatSender
from dds.node.audit.locating import CalledFrom, Locator
from dds.node.audit.possession import Possession
from dds.node.audit.probing import Prober, Reach, RelayCheck
from dds.node.audit.recheck import Rechecker
from dds.node.audit.rooms import RoomAudits
from dds.node.audit.sealer import Sealer
from dds.node.audit.settler import Settler
from dds.node.audit.witness import Witness
from dds.node.keep.admission import Admission
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import FormatError, PeerProtocolError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.runtime.metrics import Registry
from dds.runtime.workers import Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.address_database import AddressDatabase
from dds.storage.node_state.witness_log import WitnessLog
from dds.transport.client import PeerClient
from dds.transport.routes import Route
from dds.wire.audit import AuditReply
from dds.wire.codec import decode
from dds.wire.scan import ScanMessage, ScanReply

SEND_TIMEOUT_S: Final = 20.0
AUDIT_REPLY_BYTES_MAX: Final = KIB


@dataclass(frozen=True, slots=True)
class AuditParts:
    """The node's resources that audits use."""

    key: SigningKey
    network: str
    ledger: LedgerClient
    client: PeerClient
    learn: Learn  # gives the client a node's address; raises PeerUnreachable if unknown
    pool: Executor
    metrics: Registry
    rules_max: int = 0  # the newest rules that the operator accepts; 0: all that dds knows


class NodeAudits(Part):
    """The audit workers and their routes."""

    def __init__(self, parts: AuditParts, *, store: FragmentStore | None, witness_dir: Path | None, settle_epochs: int) -> None:
        """Pass `store` for a storage node, and `witness_dir` for a witness."""
        self._parts = parts
        self.auditor = self._make_auditor(store) if store is not None else None
        self.settler = None if store is None else Settler(parts.key, parts.ledger, settle_epochs)
        self.witness = self._make_witness(witness_dir) if witness_dir is not None else None
        self.acceptor = RulesAcceptor(parts.key, parts.ledger, parts.rules_max)
        self.heartbeat = HeartbeatSender(parts.key, parts.ledger)

    def _make_auditor(self, store: FragmentStore) -> Auditor:
        p = self._parts
        return Auditor(p.key, store, p.pool, p.ledger, self._send, self._send_scan, p.metrics)

    def _make_witness(self, directory: Path) -> Witness:
        p = self._parts
        rechecker = Rechecker(p.client, p.learn)
        possession = Possession(p.client, p.learn, p.ledger, p.metrics)
        rooms, log = RoomAudits(p.client, p.learn, p.network, p.ledger, p.metrics), WitnessLog(directory / p.network)
        return Witness(
            p.key, p.network, p.ledger, log, p.pool, rechecker.look_at, p.metrics, possession, rooms, rechecker.greet
        )

    def letting_go(self, store: FragmentStore, directory: Path) -> GarbageCollector | None:
        """Return the garbage collector, or None if the node stores nothing for others."""
        p = self._parts
        node_id = NodeID(p.key.public)
        return None if self.auditor is None else GarbageCollector(node_id, store, p.ledger, directory, p.metrics)

    def sealing(self, store: FragmentStore, let_go: GarbageCollector, others_wait: Callable[[], bool]) -> Sealer:
        p = self._parts
        sealer = Sealer(p.key.public, store, p.ledger, p.metrics, others_wait)
        sealer.follow(let_go)
        return sealer

    def probing(self, reach: Reach, period_s: int, is_relay_lacking: RelayCheck) -> Prober | None:
        """Return the prober, or None unless the node is a witness."""
        p = self._parts
        if self.witness is None:
            return None
        prober = Prober(p.key, p.network, p.ledger, reach, period_s, p.metrics, p.learn, is_relay_lacking)
        p.client.watch_unreachable(prober.doubt, owner=prober)
        return prober

    def locating(self, directory: Path, called_from: CalledFrom = lambda node: None) -> Locator | None:
        """Return the observer of locations, or None unless the node is a witness. `directory` may have an address database."""
        p = self._parts
        if self.witness is None:
            return None
        return Locator(p.key, p.ledger, p.learn, p.client.known, AddressDatabase(directory), called_from)

    def admission(self) -> Admission:
        """Return the admission control for commits."""
        p = self._parts
        return Admission(p.ledger, NodeID(p.key.public), wall_clock_ms)

    @property
    def ledger(self) -> LedgerClient:
        """The one client for all of the node's transactions, since a key has one nonce counter."""
        return self._parts.ledger

    def routes(self) -> list[Route]:
        return [] if self.witness is None else [self.witness.route(), self.witness.scan_route()]

    def jobs(self) -> Mapping[str, Worker]:
        parts = {"auditor": self.auditor, "settler": self.settler, "rules": self.acceptor}
        workers = {name: part.run for name, part in parts.items() if part is not None}
        if self.witness is not None:
            workers["witness"] = Worker(self.witness.run)
        return workers | {"heartbeat": self.heartbeat.run}

    async def _send(self, witness: NodeID, message: bytes) -> AuditReply:
        await locate(self._parts.learn, witness)
        raw = await self._parts.client.post(
            witness, "/v1/audits", message, max_bytes=AUDIT_REPLY_BYTES_MAX, timeout_s=SEND_TIMEOUT_S
        )
        try:
            return decode(raw, AuditReply, max_bytes=AUDIT_REPLY_BYTES_MAX)
        except FormatError as error:
            raise PeerProtocolError(error.message, peer=id_text(witness)) from None

    async def _send_scan(self, witness: NodeID, message: ScanMessage) -> ScanReply:
        await locate(self._parts.learn, witness)
        return await self._parts.client.call(
            witness, "/v1/scans", message, ScanReply, max_bytes=AUDIT_REPLY_BYTES_MAX, timeout_s=SEND_TIMEOUT_S
        )
