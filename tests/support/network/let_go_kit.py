"""One node with one share, a ledger that says what a test wants of it, and the job that lets go."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from dds.ledger.facts import Key
from dds.ledger.params import Params
from dds.ledger.records import (
    CHAIN,
    ENDED,
    NODES,
    NUMBERS,
    PARAMS,
    RENT,
    REPLACED,
    RESERVATIONS,
    SEGMENTS,
    STANDINGS,
    UPGRADE,
    Assignment,
    Chain,
    Holding,
    NodeStatus,
    NumberOf,
    Reservation,
    Run,
    SponsorEntry,
    Standing,
    number_key,
)
from dds.ledger.records import Node as LedgerNode
from dds.ledger.records import Segment as LedgerSegment
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.keep.service import CommitResult
from dds.primitives.errors import PeerUnreachable
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.rollback import Lineage, compare
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.upkeep import Upkeep
from dds.wire.ledger import AnyBody, stripe_runs
from dds.wire.ledger_api import Head
from dds.wire.segment import EncodingRecord
from tests.support.storage.store_kit import OWNER, UPLOAD, Clock, content_of, raw_of, segment_of

NODE, NUMBER, OTHER = NodeID(b"n" * 32), 3, 4
RESERVATION = b"r" * 32
WINDOW_MS = 60_000


class Books:
    """A ledger's entries, as a light client would prove them."""

    def __init__(self) -> None:
        self.epoch, self.away, self.genesis_ms, self.epoch_ms = 10, False, 0, Params().epoch_ms
        self.segments: dict[bytes, LedgerSegment] = {}
        self.reservations: dict[bytes, Reservation] = {}
        self.standings: dict[bytes, Standing] = {}
        self.rollbacks, self.recovery_epochs = 0, Params().recovery_epochs
        self.faulted: set[bytes] = set()

    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        if self.away:
            raise PeerUnreachable("the ledger is away", peer="host")
        return [self._find(*key) for key in wanted]

    async def head_since(self, earlier: Head | None, /) -> tuple[Head, bool]:
        """One block an epoch."""
        genesis = self.genesis_ms.to_bytes(32, "big")
        head = Head(1, "test", genesis, "embedded", self.epoch, 0, self.epoch, self.epoch_ms, self.genesis_ms, bytes(32))
        return head, earlier is not None and compare(earlier, head) not in (Lineage.SAME, Lineage.AHEAD)

    def _find(self, table: Any, identifier: bytes) -> Any:
        alone: dict[Any, Any] = {
            CHAIN: Chain(epoch=self.epoch),
            PARAMS: Params(genesis_ms=self.genesis_ms, epoch_ms=self.epoch_ms, recovery_epochs=self.recovery_epochs),
            NUMBERS: NumberOf(NUMBER),
            UPGRADE: None,
            ENDED: None,
            RENT: None,
            REPLACED: None,
        }
        if table is NODES:
            status = NodeStatus.FAULTED if identifier in self.faulted else NodeStatus.ACTIVE
            return LedgerNode(int.from_bytes(identifier, "big"), b"", b"", b"", (), "", "", 0, 0, status=int(status))
        many: dict[Any, dict[bytes, Any]] = {
            SEGMENTS: self.segments,
            RESERVATIONS: self.reservations,
            STANDINGS: self.standings,
        }
        return alone[table] if table in alone else many[table].get(identifier)

    async def submit(self, _key: SigningKey, _body: AnyBody, /) -> object:
        raise AssertionError("letting go sends nothing")

    def assign(self, what: EncodingRecord, *nodes: int, state: Holding = Holding.ACTIVE, ends: int = 10**6) -> None:
        """Index i to the i-th of `nodes`, from the next epoch on."""
        self.segments[what.segment_id] = LedgerSegment(
            what.root(),
            b"e" * 32,
            RESERVATION,
            1,
            2,
            tuple(stripe_runs(what.stripes)),
            0,
            tuple(Assignment(node=node, state=int(state), first_epoch=self.epoch + 1) for node in nodes),
            (SponsorEntry(b"c" * 32, 1, 1, 0, ends, 0, 0),),
            1,
        )

    def passes(self, *nodes: int, epoch: int | None = None, count: int = 10**6) -> None:
        """They pass so many audits from `epoch` on, the next one if not said."""
        for node in nodes:
            run = Run(self.epoch + 1 if epoch is None else epoch, count, 0)
            self.standings[number_key(node)] = Standing((run,), passed=1, judged=1)


class Node:
    """A store with one share, and the job under test."""

    def __init__(self, directory: Path) -> None:
        self.clock, self.books = Clock(), Books()
        self.store = FragmentStore(directory / "store", StoreConfig(1 << 30, trash_window_ms=WINDOW_MS), clock=self.clock)
        self.directory = directory
        self.open()
        self.what = segment_of([content_of(1, 5000)])
        self.share = HoldKey(self.what.segment_id, self.what.root(), 0)

    def open(self) -> None:
        self.metrics = Registry()
        self.job = GarbageCollector(NODE, self.store, self.books, self.directory, self.metrics)

    def store_free(self) -> EncodingRecord:
        """Another segment, of 3000 bytes, as a node keeps it that knows no ledger."""
        free = segment_of([content_of(7, 3000)], "free")
        self.store.stage(UPLOAD, OWNER, content_of(7, 3000))
        self.store.commit(UPLOAD, OWNER, free, raw_of(free), 0)
        return free

    def commit(self, what: EncodingRecord, reservation: bytes = b"") -> None:
        self.store.stage(UPLOAD, OWNER, content_of(1, 5000))
        self.store.commit(UPLOAD, OWNER, what, raw_of(what), 0)
        if reservation:
            self.job.committed(CommitResult(b"", what, 0, None, None), reservation)  # type: ignore[arg-type]

    def replace(self) -> None:
        """Somebody else has the share, and has proven it before it is asked about next."""
        self.books.assign(self.what, OTHER)
        self.books.passes(OTHER)

    async def pass_epochs(self, count: int) -> int:
        released = 0
        for _ in range(count):
            self.books.epoch += 1
            released += await self.job.look_through()
        return released

    async def sweep(self) -> int:
        upkeep = Upkeep(self.store)
        return upkeep.sweep_step(approved=await self.job.recheck(upkeep.due())).purged

    def is_held(self) -> bool:
        return self.store.holding([self.what.segment_id]) == [[0]]

    def read(self) -> bytes:
        return self.store.read(self.what.records[0][0].root)


@asynccontextmanager
async def paid_node(directory: Path) -> AsyncIterator[Node]:
    """It knows its ledger, and has committed a share for one of its reservations."""
    made = Node(directory)
    await made.job.look_through()
    made.commit(made.what, RESERVATION)
    try:
        yield made
    finally:
        made.job.close()
        made.store.close()
