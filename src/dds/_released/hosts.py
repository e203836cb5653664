"""Released calls of nodes and ledger hosts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import fields, make_dataclass
from types import SimpleNamespace
from typing import Any, Protocol, cast

from dds.engines.port import Engine, LeftBehind
from dds.ledger_host.cluster import member
from dds.ledger_host.cluster.comet_sidecar import CometSidecar
from dds.ledger_host.cluster.sidecar import Sidecar
from dds.ledger_host.roster import Roster
from dds.ledger_host.succession import state
from dds.node.anchored import AnchorKeeper
from dds.node.context import NodeContext
from dds.node.keep.service import NodeService
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome
from dds.storage.ledger_state.ledger_store import lock_file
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


async def run_member(
    files: LedgerHome, serving: Callable[[LedgerConfig, Sequence[Any]], AbstractAsyncContextManager[Engine]]
) -> None:
    async def serve(config: LedgerConfig, sidecar: Sidecar) -> None:
        async with serving(config, sidecar.routes()) as engine:
            await sidecar.until_left_behind(engine)
        raise LeftBehind("the next block has been pruned")

    with lock_file(files.root / "member.lock"):
        await member.run_member(Roster(files, load_key(files.key_file)), serve)


def node_context(self: NodeContext, *args: Any, **named: Any) -> None:
    """Opens the stores that the call lacks: that of heads, or that of logs too."""
    newer, older = _context_forms()
    given = vars((newer if len(args) + len(named) == len(fields(newer)) else older)(*args, **named))
    if "logs" not in given:
        given["logs"] = LogStore(given["files"].root)
    NodeContext.__init__(self, heads=HeadStore(given["files"].root), **given)


def _context_forms() -> list[Any]:
    names = [each.name for each in fields(NodeContext) if each.name != "heads"]
    return [make_dataclass("NodeContext", each) for each in (names, [name for name in names if name != "logs"])]


vars(node_context)["forms"] = _context_forms
