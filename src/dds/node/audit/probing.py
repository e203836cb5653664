"""A witness reads from nodes as an ordinary reader, and reports to the ledger those that do not serve it.

Each request uses a new key, so the node cannot tell it from a stranger's first read. The position is secret, and the bytes are
verified against the ledger's root. A probe may outlast its epoch; a report carries the latest results. protocol/probing.py
chooses the nodes.

Source: docs/spec/retrieval.md, "Probes".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.discovery.segments import open_segment
from dds.ledger.facts import Found, target_at, was_audited
from dds.ledger.records import EPOCHS, NODES, NUMBERS, REFUSALS, UPGRADE, number_key
from dds.ledger.versions import Rules
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort, look_up
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import DDSError, LocalError, PeerRefused, PeerUnreachable, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import LEAF_BYTES
from dds.proofs.challenge import SegmentFacts, Target
from dds.protocol.probing import READS_MAX, Outcome, Read, Suspects, is_refusing
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Worker
from dds.transport.client import PeerClient
from dds.wire.api import SEGMENT_REPLY_BYTES_MAX, SegmentReply
from dds.wire.codec import decode
from dds.wire.ledger import ReportRefusals
from dds.wire.segment import FRAGMENT_RECORD_BYTES, FragmentRecord

LEAVES_MAX: Final = 8  # per read
REQUEST_S_MAX: Final = 30.0
RECORD_BYTES_PER_S_MIN: Final = 1024  # an encoding record may be larger than the leaves, and gets more time
PROBES_AT_ONCE: Final = 16
SPREAD_PART: Final = 0.6  # of the epoch; probes start within it
REPORT_PART: Final = 0.8
WARM_UP_PART: Final = 24  # the first 1/N of a period, in which a witness still learns addresses
DENIED_STATUS: Final = 451

_log: Final = logging.getLogger("dds.probes")


class Reach(Protocol):
    """How the witness dials nodes (node/peers/reach.py)."""

    def stranger(self, node: NodeID) -> PeerClient: ...

    def lacks_way_to(self, node: NodeID) -> bool: ...


class Prober(Part):
    def __init__(
        self,
        key: SigningKey,
        network: str,
        ledger: LedgerPort,
        reach: Reach,
        period_s: int,
        metrics: Registry,
        learn: Learn = lambda node: None,
    ) -> None:
        self._key, self._network, self._ledger, self._reach, self._period_s = key, network, ledger, reach, period_s
        self._clock, self._suspects, self._learn = EpochClock(ledger), Suspects(), learn
        self._probes: dict[int, asyncio.Task[None]] = {}
        self._first_epoch: int | None = None
        self._room = asyncio.Semaphore(PROBES_AT_ONCE)
        self._reads = metrics.counter("dds_probe_reads_total", "Reads from other nodes as an ordinary reader.", "outcome")

    def jobs(self) -> Mapping[str, Worker]:
        return {"probes": EpochWorker(self._clock, self._step)}

    async def stop(self) -> None:
        await cancel_all(self._probes.values())

    async def _step(self, epoch: int) -> None:
        if self._first_epoch is None:
            self._first_epoch = epoch
        period = max(1, round(self._period_s / self._clock.epoch_s))
        await self._watch(epoch, period if epoch >= self._first_epoch + period // WARM_UP_PART else None)

    async def _watch(self, epoch: int, period_epochs: int | None) -> None:
        keys = (EPOCHS, number_key(epoch)), (REFUSALS, number_key(max(0, epoch - 1))), (NUMBERS, self._key.public)
        record, said, own, upgrade = await self._ledger.find_many([*keys, (UPGRADE, b"")])
        if upgrade is None or upgrade.version < Rules.V7 or record is None or own is None:
            return
        self._suspects.hear([] if said is None else [number for number, _ in said.votes], epoch)
        numbers = range(record.node_count) if own.number in record.committee else ()
        audited = [number for number in numbers if number != own.number and was_audited(record, number)]
        self._probes = {number: task for number, task in self._probes.items() if not task.done()}
        for number in self._suspects.due(audited, epoch, period_epochs, secrets.token_bytes(32)):
            if number not in self._probes:
                self._probes[number] = asyncio.create_task(self._probe_within(epoch, number))
        if self._probes:
            await self._clock.until(epoch, REPORT_PART)
        if refusing := [number for number in self._suspects.report() if number in audited]:
            await self._ledger.submit(self._key, ReportRefusals(epoch, refusing))

    async def _probe_within(self, epoch: int, number: int) -> None:
        await self._clock.until(epoch, secrets.SystemRandom().uniform(0, SPREAD_PART))
        async with self._room:
            self._suspects.found(number, is_refusing=await self.probe(number))

    async def probe(self, number: int) -> bool:
        """Return whether the node refuses readers. Never raises."""
        reads: list[Read] = []
        while len(reads) < READS_MAX and all(each.outcome in (Outcome.FAILED, Outcome.DENIED) for each in reads):
            reads.append(await self._read(number))
            self._reads.add(1, reads[-1].outcome.value)
        return is_refusing(reads)

    async def _read(self, number: int) -> Read:
        try:
            (entry,) = await self._ledger.find_many([(NODES, number_key(number))])
            if entry is None:  # the ledger was restored to before it joined
                return Read(Outcome.UNKNOWN)
            found = await self._choose(number)
            await locate(self._learn, entry.node_id)
            clients = [self._reach.stranger(entry.node_id) for _ in range(3)]
        except DDSError:
            return Read(Outcome.UNKNOWN)
        if found is None:
            return Read(Outcome.UNKNOWN)
        node, (target, facts) = NodeID(entry.node_id), found
        try:
            return Read(await self._read_target(node, target, facts, clients))
        except (DDSError, TimeoutError) as error:
            if isinstance(error, LocalError) or (isinstance(error, PeerUnreachable) and self._reach.lacks_way_to(node)):
                return Read(Outcome.UNKNOWN)
            event(_log, logging.INFO, "a probe failed", node=id_text(node), why=str(error) or "too slow")
            is_denied = isinstance(error, PeerRefused) and error.status == DENIED_STATUS
            return Read(Outcome.DENIED if is_denied else Outcome.FAILED, target.segment_id)

    async def _choose(self, number: int) -> Found | None:
        look = partial(target_at, number=number, point=secrets.randbits(128))
        with suppress(UnavailableError):  # an epoch ended meanwhile
            return await look_up(self._ledger, look)
        return await look_up(self._ledger, look)

    async def _read_target(self, node: NodeID, target: Target, facts: SegmentFacts, clients: list[PeerClient]) -> Outcome:
        record_bytes = FRAGMENT_RECORD_BYTES * sum(run.count * (run.k + run.m) for run in facts.stripes)
        async with asyncio.timeout(REQUEST_S_MAX + record_bytes / RECORD_BYTES_PER_S_MIN), clients[0] as client:
            row = await self._fragment(client, node, target, facts)
        if row is None:
            return Outcome.FAILED
        count = min(LEAVES_MAX, row.leaf_count - target.leaf)
        span = target.leaf * LEAF_BYTES, min(row.size, (target.leaf + count) * LEAF_BYTES)
        async with asyncio.timeout(REQUEST_S_MAX), clients[1] as client:
            path = f"/v1/fragments/{row.root.hex()}"
            data = await client.get(node, path, range=span, max_bytes=span[1] - span[0], timeout_s=REQUEST_S_MAX)
        async with asyncio.timeout(REQUEST_S_MAX), clients[2] as client:
            reply = await leaves_of(client, node, row.root, target.leaf, count, timeout_s=REQUEST_S_MAX)
        is_right = are_proven(reply, row, target.leaf, count) and b"".join(reply.leaves) == data
        return Outcome.SERVED if is_right else Outcome.FAILED

    async def _fragment(self, client: PeerClient, node: NodeID, target: Target, facts: SegmentFacts) -> FragmentRecord | None:
        """Return the record of the target's fragment, or None if the node does not serve the ledger's encoding."""
        path = f"/v1/segments/{id_text(target.segment_id)}"
        raw = await client.get(node, path, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=REQUEST_S_MAX)
        for signed in decode(raw, SegmentReply, max_bytes=SEGMENT_REPLY_BYTES_MAX).encodings:
            found = open_segment(signed, SegmentID(target.segment_id), self._network)
            if found is not None and found.record.root() == facts.segment_root:
                row = dict(found.record.fragments_of(target.index)).get(target.stripe)
                return row if row is not None and target.leaf < row.leaf_count else None
        return None
