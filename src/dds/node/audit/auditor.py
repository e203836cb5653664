"""Proves a storage node's data: every epoch, the node answers its own challenge and pushes the answer to the witnesses.

Decides when answers are sent and retried. The challenge is derived from the ledger (ledger/facts.py). Leaves are read from disk
and checked against the ledger's entry before signing. A leaf that is damaged, missing or described wrongly by the ledger is
omitted, so an honest node never signs a false statement.

The node queries the ledger once per epoch, and for the entries of its challenge. A hash of the beacon and NodeID spreads the
answers over the first part of the epoch, to even out the witnesses' load. Failed deliveries are retried a few times with
increasing delay, until the epoch's answer period ends.
Source: docs/spec/proofs.md, "Answers" and "Scans".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Executor
from functools import cached_property, partial
from itertools import groupby
from typing import Final

from dds.ledger.facts import Reader, each, was_audited
from dds.ledger.quorums import unreadable_in
from dds.ledger.records import EPOCHS, NODES, NUMBERS, STANDINGS, number_key
from dds.ledger.scans import challenge_of
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort, look_up
from dds.node.audit.committee import Committee
from dds.node.audit.scanning import Scan
from dds.primitives.errors import CorruptError, DDSError, NotFoundError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import RECORD_BYTES_MAX
from dds.proofs.audit import Asked, statement_holds, statement_of
from dds.proofs.challenge import SegmentFacts, Target
from dds.runtime.logs import event
from dds.runtime.metrics import Counter, Registry
from dds.runtime.workers import Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.audit import STATEMENTS_MAX, AuditReply, LeafStatement, sign_answer
from dds.wire.codec import decode, encode
from dds.wire.ledger import Heartbeat
from dds.wire.scan import SCAN_VERSION, ScanMessage, ScanReply
from dds.wire.segment import EncodingRecord, decode_encoding
from dds.wire.signed import ENVELOPE_BYTES_MAX, Signed

SPREAD_PART: Final = 0.25  # of the epoch; answers start within it
ANSWERS_UNTIL_PART: Final = 1.04  # no attempt begins later: witnesses close their round at 1.05
HEALED_BY_PART: Final = 0.4  # of the epoch; how long a scan waits for damaged data to be rebuilt
PUNCTUAL_PART: Final = 0.1  # of the epoch; a node that runs by then was there for the witnesses' probes
ATTEMPTS_MAX: Final = 5
FIRST_PAUSE_PART: Final = 0.02  # of the epoch, before retrying a witness; doubled each time
WITNESSES_AT_ONCE: Final = 8

Send = Callable[[NodeID, bytes], Awaitable[AuditReply]]  # raises DDSError
SendScan = Callable[[NodeID, ScanMessage], Awaitable[ScanReply]]  # raises DDSError
Step = Callable[[], Awaitable[bool]]  # returns whether the witness accepted it
LeftOut = Callable[[set[tuple[SegmentID, int]]], None]

_log: Final = logging.getLogger("dds.auditor")


class Auditor:
    """Answers a node's audits. `left_out` receives the shares that could not be proven, before witnesses check them."""

    left_out: LeftOut | None = None

    def __init__(
        self,
        key: SigningKey,
        store: FragmentStore,
        pool: Executor,
        ledger: LedgerPort,
        send: Send,
        send_scan: SendScan,
        metrics: Registry,
    ) -> None:
        self._key, self._store, self._pool = key, store, pool
        self._ledger, self._send, self._clock = ledger, send, EpochClock(ledger)
        self._send_scan = send_scan
        self.committee = Committee()
        self._punctual_epoch: int | None = None  # the last
        self._scans = metrics.counter("dds_scans_total", "Scan openings sent to witnesses, by outcome.", "outcome")
        self._leaves = metrics.counter("dds_audit_leaves_total", "Challenged leaves, proven or omitted.", "what")
        self._pushed = metrics.counter("dds_audit_answers_total", "Answers to witnesses.", "outcome")

    @cached_property
    def run(self) -> Worker:
        return EpochWorker(self._clock, self.answer_epoch, retry_until=ANSWERS_UNTIL_PART)

    async def answer_epoch(self, epoch: int) -> None:
        """Send the answer to this epoch's challenge to every witness that can be reached in time.

        Raises:
            DDSError: the ledger is unreachable.
        """
        found = await look_up(self._ledger, lambda reader: _own_part(reader, self._key.public, epoch))
        if found is None:
            return
        asked, witnesses, is_silent = found
        ran_before = self._punctual_epoch == epoch - 1
        if self._clock.seconds_until(epoch, PUNCTUAL_PART) > 0:
            self._punctual_epoch = epoch
        self.committee.seat(witnesses)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._answer(asked, witnesses))
            if asked.scan:
                group.create_task(self._scan(asked, witnesses))
            if is_silent and ran_before:
                group.create_task(self._show_life(asked))

    async def _show_life(self, asked: Asked) -> None:
        """If witnesses could not read from this node although it ran, tell the ledger that it is not off."""
        await self._clock.until(asked.epoch, SPREAD_PART)  # by then late reports have arrived
        try:
            (record,) = await self._ledger.find_many([(EPOCHS, number_key(asked.epoch - 1))])
            if record is not None and asked.number in unreadable_in(record):
                event(_log, logging.WARNING, "most witnesses cannot read from this node", epoch=asked.epoch - 1)
                await self._ledger.submit(self._key, Heartbeat())
        except DDSError as error:
            event(_log, logging.WARNING, "a heartbeat was not sent", error=error)

    async def _answer(self, asked: Asked, witnesses: Sequence[NodeID]) -> None:
        await self._clock.until(asked.epoch, spread(asked.beacon, self._key.public) * SPREAD_PART)
        messages, missing = await asyncio.get_running_loop().run_in_executor(self._pool, self._messages, asked)
        if missing and self.left_out is not None:
            self.left_out(missing)
        await self._push_all(asked, [[partial(self._sent, to, each) for each in messages] for to in witnesses], self._pushed)

    async def _scan(self, asked: Asked, witnesses: Sequence[NodeID]) -> None:
        scan = Scan(self._store, asked)
        holes = await self._read(asked, scan, range(len(scan.fragments)))
        if holes and self.left_out is not None:
            self.left_out({(SegmentID(scan.fragments[at].segment_id), scan.fragments[at].index) for at in holes})
        while holes and self._clock.seconds_until(asked.epoch, HEALED_BY_PART) > 0:
            await asyncio.sleep(self._clock.epoch_s * FIRST_PAUSE_PART)
            holes = await self._read(asked, scan, holes)
        await self._clock.until(asked.epoch, spread(asked.beacon, self._key.public) * SPREAD_PART)
        await self._push_all(asked, [[partial(self._opened, to, asked.epoch, scan)] for to in witnesses], self._scans)

    async def _read(self, asked: Asked, scan: Scan, numbers: Sequence[int]) -> list[int]:
        """Return the fragments that are missing or damaged. Stops when the epoch ends, since the next has its own scan."""
        holes = []
        for number in numbers:
            try:
                await asyncio.get_running_loop().run_in_executor(self._pool, scan.read, number)
            except CorruptError, NotFoundError:
                holes.append(number)
            except DDSError as error:
                event(_log, logging.ERROR, "a fragment cannot be scanned", error=error)
            if self._clock.seconds_until(asked.epoch, 1) <= 0:
                event(_log, logging.WARNING, "a scan took longer than its epoch", epoch=asked.epoch)
                break
        return holes

    async def _opened(self, witness: NodeID, epoch: int, scan: Scan) -> bool:
        root = scan.root()
        try:
            reply = await self._send_scan(witness, ScanMessage(SCAN_VERSION, epoch, root, []))
            if reply.draw is not None:
                openings = await asyncio.get_running_loop().run_in_executor(self._pool, scan.open, reply.draw)
                reply = await self._send_scan(witness, ScanMessage(SCAN_VERSION, epoch, root, openings))
        except DDSError as error:
            event(_log, logging.INFO, "a scan was not opened to a witness", witness=id_text(witness), error=error)
            return False
        return reply.draw is None

    async def _push_all(self, asked: Asked, by_witness: Sequence[Sequence[Step]], counter: Counter) -> None:
        gate = asyncio.Semaphore(WITNESSES_AT_ONCE)
        async with asyncio.TaskGroup() as group:
            for steps in by_witness:
                group.create_task(self._push(asked.epoch, steps, gate, counter))

    def _messages(self, asked: Asked) -> tuple[list[bytes], set[tuple[SegmentID, int]]]:
        """Return the messages to send, and the shares (segment, index) that could not be fully proven."""
        proven = list(prove(self._store, asked))
        said = {(each.segment_id, each.stripe, each.index, each.leaf) for each in proven}
        missing = {
            (SegmentID(each.segment_id), each.index)
            for each in asked.targets
            if (each.segment_id, each.stripe, each.index, each.leaf) not in said
        }
        held = self._store.holding([SegmentID(segment_id) for segment_id, _ in asked.rooms])
        missing |= {
            (SegmentID(at), index) for (at, index), indices in zip(asked.rooms, held, strict=True) if index not in indices
        }
        statements = [encode(statement) for statement in proven]
        self._leaves.add(len(statements), "proven")
        self._leaves.add(len(asked.targets) - len(statements), "left-out")
        parts = [statements[at : at + STATEMENTS_MAX] for at in range(0, len(statements), STATEMENTS_MAX)]
        return [sign_answer(self._key, asked.network, asked.epoch, asked.beacon, part) for part in parts or [[]]], missing

    async def _push(self, epoch: int, steps: Sequence[Step], gate: asyncio.Semaphore, counter: Counter) -> None:
        """Retry until the witness has accepted every message, or time runs out."""
        left = list(steps)
        for attempt in range(ATTEMPTS_MAX):
            async with gate:
                while left and await left[0]():
                    left.pop(0)
            pause = pause_after(attempt, -self._clock.seconds_until(epoch, 0) / self._clock.epoch_s)
            if not left or pause is None:
                break
            await asyncio.sleep(pause * self._clock.epoch_s)
        counter.add(1, "given-up" if left else "taken")

    async def _sent(self, witness: NodeID, message: bytes) -> bool:
        try:
            reply = await self._send(witness, message)
        except DDSError as error:
            event(_log, logging.INFO, "a witness did not take an answer", witness=id_text(witness), error=error)
            return False
        if reply.wrong:
            event(_log, logging.WARNING, "a witness disagrees", witness=id_text(witness), statements=reply.wrong)
        return True


def pause_after(attempt: int, now: float) -> float | None:
    """Return the pause before the next attempt as a fraction of the epoch, or None. A late node uses shorter pauses."""
    if attempt + 1 >= ATTEMPTS_MAX or now >= ANSWERS_UNTIL_PART:
        return None
    return min(FIRST_PAUSE_PART * (1 << attempt), (ANSWERS_UNTIL_PART - now) / (2 * (ATTEMPTS_MAX - 1 - attempt)))


def spread(beacon: bytes, node_id: bytes) -> float:
    """Return a node's start offset, 0 <= x < 1. The order of nodes changes each epoch."""
    return int.from_bytes(tagged_hash(b"dds/audit-spread/v1", beacon, node_id)[:4], "big") / (1 << 32)


def _own_part(reader: Reader, node_id: bytes, epoch: int) -> tuple[Asked, list[NodeID], bool] | None:
    """Return this node's challenge, the witnesses, and whether the ledger counts it as silent. None: it has no challenge."""
    mine, record = each(lambda: reader.find(NUMBERS, node_id), lambda: reader.find(EPOCHS, number_key(epoch)))
    if mine is None or record is None or not was_audited(record, mine.number):
        return None
    looks = [_node_look(reader, number) for number in record.committee]
    own = partial(reader.find, STANDINGS, number_key(mine.number))
    asked, standing, *members = each(lambda: challenge_of(reader, mine.number, epoch), own, *looks)
    witnesses = [NodeID(node.node_id) for node in members if node is not None]
    return None if asked is None else (asked, witnesses, standing is not None and standing.silent > 0)


def _node_look(reader: Reader, number: int) -> Callable[[], object]:
    return lambda: reader.find(NODES, number_key(number))


# -- reading what is asked ---------------------------------------------------------------------------------------------------


def prove(store: FragmentStore, asked: Asked) -> Iterator[LeafStatement]:
    """Return a statement for each challenged leaf that is present. Blocks on the disk."""
    for segment_id, targets in groupby(asked.targets, key=lambda target: target.segment_id):
        facts, problems = asked.segments[segment_id], []
        for statement in _read_all(store, SegmentID(segment_id), list(targets), facts):
            if isinstance(statement, LeafStatement):
                yield statement
            else:
                problems.append(statement)
        if problems:
            event(_log, logging.ERROR, "cannot prove leaves", segment=id_text(segment_id), count=len(problems), why=problems[0])


def _read_all(
    store: FragmentStore, segment_id: SegmentID, targets: Sequence[Target], facts: SegmentFacts
) -> Iterator[LeafStatement | str]:
    """Return each target's statement, or the reason why it has none."""
    try:
        encoding = _encoding(store, segment_id, facts)
    except DDSError as error:
        yield from [error.message] * len(targets)
        return
    for target in targets:
        statement = "no encoding record with this root is stored here" if encoding is None else _read(store, encoding, target)
        holds = isinstance(statement, LeafStatement) and statement_holds(statement, facts)
        yield statement if holds or isinstance(statement, str) else "the segment does not match its ledger entry"


def _encoding(store: FragmentStore, segment_id: SegmentID, facts: SegmentFacts) -> EncodingRecord | None:
    """Return the encoding record with the ledger's root. Its signature was checked on arrival, and its checksum on read."""
    for raw, _ in store.segment(segment_id):
        encoding = decode_encoding(decode(raw, Signed, max_bytes=RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX).payload)
        if encoding.root() == facts.segment_root:
            return encoding
    return None


def _read(store: FragmentStore, encoding: EncodingRecord, target: Target) -> LeafStatement | str:
    if target.stripe >= len(encoding.records) or target.index >= len(encoding.records[target.stripe]):
        return "the encoding record has no such fragment"
    record = encoding.records[target.stripe][target.index]
    if target.leaf >= record.leaf_count:
        return "the fragment has no such leaf"
    try:
        _, (leaf,), (path,) = store.read_leaves(record.root, target.leaf, 1, fresh=True)
    except DDSError as error:
        return error.message
    return statement_of(encoding, target, leaf, path)
