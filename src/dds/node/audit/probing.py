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
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.discovery.segments import open_segment
from dds.ledger.facts import Found, target_at, was_audited
from dds.ledger.records import CHAIN, EPOCHS, NODES, NUMBERS, REFUSALS, SEGMENTS, STANDINGS, EpochRecord, number_key
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort, look_up
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import DDSError, LocalError, PeerRefused, PeerTimeout, PeerUnreachable, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import LEAF_BYTES
from dds.proofs.challenge import SegmentFacts, Target
from dds.protocol.probing import READS_MAX, Outcome, Read, Suspects, is_refusing
from dds.protocol.replacement import paying
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Worker
from dds.transport.client import PROBE_PATH, PeerClient
from dds.wire.api import SEGMENT_REPLY_BYTES_MAX, SegmentReply
from dds.wire.codec import decode
from dds.wire.ledger import REFUSING_MAX, ReportRefusals
from dds.wire.segment import FRAGMENT_RECORD_BYTES, FragmentRecord

LEAVES_MAX: Final = 8  # per read
ATTEMPTS_MAX: Final = 16  # of a probe, including the reads that hit removed data
REQUEST_S_MAX: Final = 30.0
RECORD_BYTES_PER_S_MIN: Final = 1024  # an encoding record may be larger than the leaves, and gets more time
PROBES_AT_ONCE: Final = 16
SPREAD_PART: Final = 0.6  # of the epoch; probes start within it
VOTED_PART: Final = 0.5  # by then the witnesses have reported on the last epoch
REPORT_PART: Final = 0.8
LATE_PART: Final = 0.15  # of the epoch; how much longer a report waits for probes that are still running
WARM_UP_PART: Final = 24  # the first 1/N of a period, in which a witness still learns addresses
DENIED_STATUS: Final = 451
CAPPED_STATUS: Final = 503

_log: Final = logging.getLogger("dds.probes")

RelayCheck = Callable[[NodeID], Awaitable[bool]]  # as `Pathfinder.is_relay_lacking`


class Reach(Protocol):
    """How the witness dials nodes (node/peers/reach.py)."""

    def stranger(self, node: NodeID) -> PeerClient: ...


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
        is_relay_lacking: RelayCheck | None = None,
    ) -> None:
        self._is_relay_lacking = is_relay_lacking
        self._key, self._network, self._ledger, self._reach, self._period_s = key, network, ledger, reach, period_s
        self._clock, self._suspects, self._learn = EpochClock(ledger), Suspects(), learn
        self._probes: dict[int, asyncio.Task[None]] = {}
        self._first_epoch: int | None = None
        self._is_warm = False
        self._undialled: set[NodeID] = set()
        self._room = asyncio.Semaphore(PROBES_AT_ONCE)
        self._reads = metrics.counter("dds_probe_reads_total", "Reads from other nodes as an ordinary reader.", "outcome")

    def jobs(self) -> Mapping[str, Worker]:
        return {"probes": EpochWorker(self._clock, self._step)}

    async def stop(self) -> None:
        await cancel_all(self._probes.values())

    def doubt(self, node: NodeID) -> None:
        """Record a failure to connect to a node, which is then probed in the next epoch."""
        if len(self._undialled) < REFUSING_MAX:
            self._undialled.add(node)

    async def _step(self, epoch: int) -> None:
        if self._first_epoch is None:
            self._first_epoch = epoch
        period = max(1, round(self._period_s / self._clock.epoch_s))
        self._is_warm = epoch > self._first_epoch
        await self._watch(epoch, period if epoch >= self._first_epoch + period // WARM_UP_PART else None)

    async def _watch(self, epoch: int, period_epochs: int | None) -> None:
        keys = (EPOCHS, number_key(epoch)), (REFUSALS, number_key(max(0, epoch - 1))), (NUMBERS, self._key.public)
        record, said, own = await self._ledger.find_many(keys)
        if record is None or own is None:
            return
        self._suspects.hear([] if said is None else [number for number, _ in said.votes], epoch)
        numbers = range(record.node_count) if own.number in record.committee else ()
        watched = [number for number in numbers if number != own.number and was_audited(record, number)]
        doubted: list[int] = []
        if numbers:
            doubted = await self._doubted()
            watched += [number for number in await self._still_unreadable(record) if number != own.number]
        self._probes = {number: task for number, task in self._probes.items() if not task.done()}
        for number in self._suspects.due(watched, epoch, period_epochs, secrets.token_bytes(32), doubted):
            if number not in self._probes:
                self._probes[number] = asyncio.create_task(self._probe_within(epoch, number))
        if self._probes:
            await self._clock.until(epoch, REPORT_PART)
            await asyncio.wait(self._probes.values(), timeout=LATE_PART * self._clock.epoch_s)
        if refusing := [number for number in self._suspects.report() if number in watched]:
            await self._ledger.submit(self._key, ReportRefusals(epoch, refusing))

    async def _doubted(self) -> list[int]:
        wanted = [(NUMBERS, node) for node in sorted(self._undialled)]
        self._undialled.clear()
        found = await self._ledger.find_many(wanted) if wanted else []
        return [each.number for each in found if each is not None]

    async def _still_unreadable(self, record: EpochRecord) -> list[int]:
        """The suspects that have lost their shares. They get no new ones until they can be reached."""
        idle = sorted(each for each in self._suspects.numbers() if each < record.node_count and not was_audited(record, each))
        found = await self._ledger.find_many([(STANDINGS, number_key(each)) for each in idle]) if idle else []
        return [number for number, standing in zip(idle, found, strict=True) if standing is not None and standing.unreadable]

    async def _probe_within(self, epoch: int, number: int) -> None:
        await self._clock.until(epoch, secrets.SystemRandom().uniform(0, SPREAD_PART))
        async with self._room:
            self._suspects.found(number, is_refusing=await self.probe(number))

    async def probe(self, number: int) -> bool:
        """Return whether the node refuses readers. Never raises."""
        reads: list[Read] = []
        for _ in range(ATTEMPTS_MAX):
            if (read := await self._read(number)) is not None:
                reads.append(read)
                self._reads.add(1, read.outcome.value)
                if len(reads) == READS_MAX or read.outcome not in (Outcome.FAILED, Outcome.DENIED):
                    break
        return is_refusing(reads)

    async def _read(self, number: int) -> Read | None:
        """Returns None if the node withholds a segment that nobody pays for: its owner may have taken it offline."""
        try:
            (entry,) = await self._ledger.find_many([(NODES, number_key(number))])
            if entry is None:  # the ledger was restored to before it joined
                return Read(Outcome.UNKNOWN)
            found = await self._choose(number)
        except DDSError:
            return Read(Outcome.UNKNOWN)
        node = NodeID(entry.node_id)
        try:
            await locate(self._learn, node)
            clients = [self._reach.stranger(node) for _ in range(3)]
        except DDSError as error:  # no reader finds its address either, unless this witness has only just started
            is_lost = isinstance(error, PeerUnreachable) and self._is_warm
            return Read(Outcome.FAILED if is_lost else Outcome.UNKNOWN)
        try:
            return Read(await (self._greet(node, clients[0]) if found is None else self._read_target(node, *found, clients)))
        except (DDSError, TimeoutError) as error:
            if await self._is_excused(number, error) or await self._lacks_relay(number, node, error):
                return Read(Outcome.UNKNOWN)
            is_denied = isinstance(error, PeerRefused) and error.status == DENIED_STATUS
            if is_denied and found and not await self._is_paid(found[0].segment_id):
                return None
            event(_log, logging.INFO, "a probe failed", node=id_text(node), why=str(error) or "too slow")
            return Read(Outcome.DENIED, found[0].segment_id) if is_denied and found else Read(Outcome.FAILED)

    async def _lacks_relay(self, number: int, node: NodeID, error: Exception) -> bool:
        """Whether the node cannot be dialled while no member would relay for it, yet has proven its data in the last epoch."""
        is_silent = isinstance(error, PeerUnreachable | PeerTimeout | TimeoutError)
        if not is_silent or self._is_relay_lacking is None or not await self._is_relay_lacking(node):
            return False
        try:
            (chain,) = await self._ledger.find_many([(CHAIN, b"")])
            await self._clock.until(chain.epoch, VOTED_PART)
            (record,) = await self._ledger.find_many([(EPOCHS, number_key(max(0, chain.epoch - 1)))])
        except DDSError:
            return True
        return record is not None and any(record.passes[number : number + 1])

    async def _is_paid(self, segment_id: bytes) -> bool:
        try:
            (entry,) = await self._ledger.find_many([(SEGMENTS, segment_id)])
        except DDSError:
            return False
        return bool(paying(entry))

    async def _is_excused(self, number: int, error: Exception) -> bool:
        """Whether a failure says nothing against the node. A node declares its traffic cap by pausing its intake."""
        if isinstance(error, LocalError):
            return True
        if not (isinstance(error, PeerRefused) and error.status == CAPPED_STATUS):
            return False
        try:
            (standing,) = await self._ledger.find_many([(STANDINGS, number_key(number))])
        except DDSError:
            return True
        return standing is not None and standing.is_paused

    async def _greet(self, node: NodeID, client: PeerClient) -> Outcome:
        """A node without fragments only has to answer."""
        with suppress(PeerRefused):
            async with asyncio.timeout(REQUEST_S_MAX), client:
                await client.get(node, PROBE_PATH, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=REQUEST_S_MAX)
        return Outcome.SERVED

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
        is_right = are_proven(reply, row, target.leaf, count) and b"".join(reply.leaves)[: span[1] - span[0]] == data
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
