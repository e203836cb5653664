"""Released calls of nodes and ledger hosts."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Protocol, cast

from dds.ledger_host.cluster.comet_sidecar import CometSidecar
from dds.ledger_host.cluster.sidecar import Sidecar
from dds.ledger_host.roster import Roster
from dds.ledger_host.succession import state
from dds.node.anchored import AnchorKeeper
from dds.node.keep.service import NodeService
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.storage.node_state.anchored_store import Due
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.transport.client import PeerClient


class Queue(Protocol):
    def schedule(self, anchor: SegmentID, due_ms: int, failures: int = 0) -> None: ...
    def first_due(self, count: int) -> list[Due]: ...
    def delete(self, anchor: SegmentID) -> None: ...


def anchor_keeper(self: AnchorKeeper, queue: HeadStore | LogStore, store: FragmentStore, clock_ms: Callable[[], int]) -> None:
    """A keeper without a ledger. It needs no NodeID, which only finds the node among the ledger's holders."""
    AnchorKeeper.__init__(self, queue, store, cast("NodeService", SimpleNamespace(node_id=b"")), None, clock_ms)


def sidecar(self: Sidecar, files: LedgerHome, key: SigningKey, peers: PeerClient) -> None:
    Sidecar.__init__(self, Roster(files, key), peers)


def comet_sidecar(self: CometSidecar, files: LedgerHome, key: SigningKey, peers: PeerClient) -> None:
    CometSidecar.__init__(self, Roster(files, key), peers)


def set_store_aside(self: Sidecar) -> None:
    state.set_store_aside(self.files)
