"""The witness role: receives audit answers, rechecks nodes that failed to answer, and reports to the ledger once per epoch.

Schedules the steps within an epoch; protocol/audit_round.py makes the decisions.

    epoch e, from its beginning   POST /v1/audits, /v1/scans: challenge derived, message judged, noted, replied to
             LOOK_AGAIN_PART      nodes that have not passed are asked for their missing leaves
    epoch e + 1, GRACE_PART       the round is closed and reported: passes, losses, the commitment of round e; and the secret of
                                  the round that is being revealed now

The report is written to disk before it is sent, and resent unchanged. Secrets are derived from the node's key, so a restarted
witness can reveal what it committed to. Idle cost: a few ledger requests per epoch.
Source: docs/spec/proofs.md, "Witnesses"; docs/spec/ledger.md, "Witnesses, audits, the beacon".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, assert_never

from dds.ledger.facts import Reader, each, was_audited
from dds.ledger.records import CHAIN, EPOCHS, NODES, NUMBERS, OPERATORS, EpochRecord, number_key
from dds.ledger.rules.witnesses import REVEAL_DELAY, abstention, beacon_commitment
from dds.ledger_client.watch import EpochClock, LedgerPort, NodeKeys, look_up
from dds.node.audit.auditor import spread
from dds.node.audit.challenges import Challenges
from dds.node.audit.possession import REBUILD_PART, Possession
from dds.node.audit.rooms import RoomAudits
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.proofs.audit import Asked
from dds.proofs.challenge import Target
from dds.protocol.audit_round import (
    Accuse,
    AuditRound,
    CheckRoom,
    Close,
    Derive,
    Derived,
    Effect,
    Event,
    Keep,
    LeafOutcome,
    MessageReceived,
    Recheck,
    RecheckDue,
    Rechecked,
    Refuse,
    Reply,
    Vote,
    WitnessesCalled,
)
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.tasks import cancel_all, gather_all
from dds.storage.node_state.witness_log import REPORT_BYTES_MAX, WitnessLog
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.audit import AUDIT_MESSAGE_BYTES_MAX, AuditReply, claimed_epoch, open_message
from dds.wire.codec import decode, encode
from dds.wire.ledger import SubmitEvidence, WitnessReport
from dds.wire.scan import SCAN_MESSAGE_BYTES_MAX, ScanReply, open_scan

LISTENING_PART: Final = 0.4  # of the epoch; a witness listening by then hears every node, since nodes retry
LOOK_AGAIN_PART: Final = 0.7
GRACE_PART: Final = 0.05
REPORT_UNTIL_PART: Final = 0.8  # of the next epoch; no attempt starts later
REPORT_PAUSE_PART: Final = 0.02  # before the second attempt; doubled each time
QUESTIONS_AT_ONCE: Final = 8
CALLED_WITNESSES_MAX: Final = 8  # in an epoch in which some node is silent

LookAt = Callable[[Asked, tuple[Target, ...]], Awaitable[tuple[tuple[Target, LeafOutcome], ...]]]  # recheck.py; never raises
Greet = Callable[[NodeID], Awaitable[LeafOutcome]]  # likewise

_log: Final = logging.getLogger("dds.witness")


@dataclass(slots=True)
class _Watch:
    """An epoch in which this node is on the committee."""

    machine: AuditRound
    challenges: Challenges
    committee: Sequence[int] = ()  # node numbers
    replies: dict[int, asyncio.Future[AuditReply | ScanReply]] = field(default_factory=dict)
    tasks: set[asyncio.Task[None]] = field(default_factory=set)
    vote: Vote | None = None
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)  # serializes the effects of events


class Witness:
    """Serve `route` and `scan_route` while `run` is running."""

    def __init__(
        self,
        key: SigningKey,
        network: str,
        ledger: LedgerPort,
        log: WitnessLog,
        pool: Executor,
        look_at: LookAt,
        metrics: Registry,
        possession: Possession | None = None,
        rooms: RoomAudits | None = None,
        greet: Greet | None = None,
    ) -> None:
        """`pool` runs the log's disk access, one call at a time."""
        self._key, self._network, self._ledger, self._pool = key, network, ledger, pool
        self._disk, self._look_at, self._clock = log, look_at, EpochClock(ledger)
        self._possession, self._rooms, self._greet = possession, rooms, greet
        self._disk_turn = asyncio.Lock()
        self._watches: dict[int, _Watch] = {}
        self._node_ids = NodeKeys(ledger)
        self._questions = asyncio.Semaphore(QUESTIONS_AT_ONCE)
        self._requests = 0
        self._outcomes = metrics.counter(
            "dds_audited_nodes_total", "Audited nodes by outcome, over all witnessed epochs.", "outcome"
        )
        self._reports = metrics.counter("dds_witness_reports_total", "Reports to the ledger.", "outcome")

    # -- answers ------------------------------------------------------------------------------------------------------------

    def route(self) -> Route:
        return Route("POST", "/v1/audits", self._receive, AUDIT_MESSAGE_BYTES_MAX, peer_required=True)

    def scan_route(self) -> Route:
        return Route("POST", "/v1/scans", self._receive_scan, SCAN_MESSAGE_BYTES_MAX, peer_required=True)

    async def _receive(self, request: Request) -> Response:
        return await self._hear(request, claimed_epoch(open_message(request.body)))

    async def _receive_scan(self, request: Request) -> Response:
        epoch = open_scan(request.body).epoch
        return await self._hear(request, epoch, tagged_hash(b"dds/scan-secret/v1", self._key.seed, self._secret(epoch)))

    async def _hear(self, request: Request, epoch: int, scan_secret: bytes = b"") -> Response:
        assert request.peer is not None  # the route requires it
        watch = self._watches.get(epoch)
        if watch is None:
            raise UnavailableError(
                f"this node is not currently a witness for epoch {epoch}", hint="try again, or check the epoch's committee"
            )
        self._requests += 1
        came = MessageReceived(self._requests, request.peer, request.body, scan_secret)
        reply = watch.replies[came.request] = asyncio.get_running_loop().create_future()
        try:
            self._begin(watch, self._happen(watch, came))  # a separate task, so that a disconnect cannot interrupt it
            return message_response(await reply)
        finally:
            watch.replies.pop(came.request, None)

    # -- epochs -------------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Watch every epoch until cancelled.

        Raises:
            DDSError: the ledger is unreachable at the start, or the disk failed.
        """
        epoch = await self._clock.start()
        async with asyncio.TaskGroup() as group:
            if epoch > 0:
                group.create_task(self._keep_watching(epoch - 1))  # it may not have been reported before a restart
            while True:
                group.create_task(self._keep_watching(epoch))
                epoch = await self._clock.after(epoch)
                await self._on_disk(self._disk.forget, epoch)

    async def _keep_watching(self, epoch: int) -> None:
        """Retry a failed watch as after a restart: the proofs received so far are on disk."""
        while True:
            try:
                return await self.watch_epoch(epoch)
            except DDSError as error:
                event(_log, logging.ERROR, "an epoch cannot be watched", epoch=epoch, error=error)
            if self._clock.seconds_until(epoch + 1, REPORT_UNTIL_PART) <= 0:
                return None
            await self._clock.pause()

    async def watch_epoch(self, epoch: int) -> None:
        """Receive answers, recheck the nodes that failed, and report.

        Raises:
            DDSError: the ledger is unreachable, or the disk failed.
        """
        watch = await self._open(epoch)
        try:
            if watch is not None:
                self._watches[epoch] = watch
                await self._clock.until(epoch, LOOK_AGAIN_PART)
                await self._happen(watch, RecheckDue())
                if self._greet is not None and watch.machine.has_unheard():
                    self._begin(watch, self._check_isolation(watch, self._greet))
            await self._clock.until(epoch + 1, GRACE_PART)
            if watch is not None:
                await self._happen(watch, Close())
                self._count(watch.machine)
        finally:
            self._watches.pop(epoch, None)
            await cancel_all(() if watch is None else watch.tasks)
        await self._report(epoch, None if watch is None else await self._vote(watch))

    async def _check_isolation(self, watch: _Watch, greet: Greet) -> None:
        """Silent nodes may all be off. Another witness that answers shows that the fault is not on this one's side."""
        try:
            others = [NodeID(node) for node in await self._by_id(list(watch.committee)) if node != self._key.public]
        except DDSError as error:
            event(_log, logging.WARNING, "the other witnesses cannot be looked up", epoch=watch.machine.epoch, error=error)
            return

        async def call(node: NodeID) -> None:
            if await greet(node) is LeafOutcome.HELD:
                await self._happen(watch, WitnessesCalled(is_answered=True))

        if others:
            await self._happen(watch, WitnessesCalled(is_answered=False))
            await gather_all([call(node) for node in others[:CALLED_WITNESSES_MAX]])

    async def _vote(self, watch: _Watch) -> Vote | None:
        """A witness that the nodes cannot reach knows nothing of their proofs. The losses that it found itself still count."""
        if watch.vote is None or not watch.machine.may_be_cut_off():
            return watch.vote
        while True:  # a retry of the whole watch would be too late to vote
            try:
                passed = await look_up(self._ledger, partial(_abstention, node_id=self._key.public, machine=watch.machine))
                break
            except DDSError as error:
                event(_log, logging.WARNING, "a vote cannot be completed", epoch=watch.machine.epoch, error=error)
            if self._clock.seconds_until(watch.machine.epoch + 1, REPORT_UNTIL_PART) <= 0:
                return None
            await self._clock.pause()
        if passed is None:
            return watch.vote
        event(_log, logging.WARNING, "other nodes cannot reach this witness, so it abstains", epoch=watch.machine.epoch)
        return replace(watch.vote, passed=passed)

    async def _open(self, epoch: int) -> _Watch | None:
        """Returns None if this node is not on the epoch's committee."""
        record = await look_up(self._ledger, partial(_seat_in, node_id=self._key.public, epoch=epoch))
        if record is None:
            return None
        numbers = [number for number in range(record.node_count) if was_audited(record, number)]
        nodes = await self._by_id(numbers)
        heard_all = self._clock.seconds_until(epoch, LISTENING_PART) > 0
        machine = AuditRound(epoch, record.beacon, nodes, heard_all=heard_all)
        for number, (asked, proven) in (await self._on_disk(self._disk.proven, epoch)).items():
            machine.restore(number, asked, proven)
        watch = _Watch(machine, Challenges(self._ledger, epoch, record.beacon, nodes), record.committee)
        if self._possession is not None:
            turn, tell = spread(record.beacon, self._key.public), partial(self._happen, watch)
            self._begin(watch, self._possession.watch(self._clock, epoch, turn, machine.scanned, tell))
        return watch

    async def _by_id(self, numbers: list[int]) -> dict[bytes, int]:
        known = self._node_ids.current()
        if wanted := [(NODES, number_key(number)) for number in numbers if number not in known]:
            known.update({node.number: node.node_id for node in await self._ledger.find_many(wanted) if node is not None})
        return {known[number]: number for number in numbers if number in known}

    def _count(self, machine: AuditRound) -> None:
        outcomes = machine.outcomes()
        for outcome, count in outcomes.items():
            self._outcomes.add(count, outcome.value)
        shown = {outcome.value: count for outcome, count in outcomes.items()}
        event(_log, logging.INFO, "audits of an epoch", epoch=machine.epoch, outcomes=shown)

    # -- effects ------------------------------------------------------------------------------------------------------------

    async def _happen(self, watch: _Watch, what: Event) -> None:
        async with watch.turn:
            for effect in watch.machine.step(what):
                await self._perform(watch, effect)

    async def _perform(self, watch: _Watch, effect: Effect) -> None:
        match effect:
            case Derive(node_id):
                self._begin(watch, self._derive(watch, node_id))
            case Recheck(asked, targets):
                self._begin(watch, self._recheck(watch, asked, targets))
            case CheckRoom(asked):
                if self._rooms is not None:
                    wait = partial(asyncio.sleep, REBUILD_PART * self._clock.epoch_s)
                    self._begin(watch, self._rooms.check(asked, partial(self._happen, watch), wait))
            case Accuse(evidence):
                self._begin(watch, self._accuse(evidence))
            case Keep():
                await self._keep(watch.machine.epoch, effect)
            case Reply(request, reply):
                _settle(watch.replies.get(request), reply)
            case Refuse(request, why):
                _fail(watch.replies.get(request), InputError(why))
            case Vote():
                watch.vote = effect
            case _:
                assert_never(effect)

    async def _keep(self, epoch: int, what: Keep) -> None:
        """Save for a restart. If the disk fails, the node's answer is still accepted and counted."""
        try:
            await self._on_disk(self._disk.note_proven, epoch, what.number, what.asked, what.proven)
        except DDSError as error:
            event(_log, logging.ERROR, "what a node proved could not be noted", epoch=epoch, node=what.number, error=error)

    def _begin(self, watch: _Watch, work: Any) -> None:
        task = asyncio.get_running_loop().create_task(work)
        watch.tasks.add(task)
        task.add_done_callback(watch.tasks.discard)

    async def _derive(self, watch: _Watch, node_id: bytes) -> None:
        asked: Asked | None = None
        try:
            async with self._questions:
                asked = await watch.challenges.of(node_id)
        except DDSError as error:
            event(_log, logging.WARNING, "a challenge cannot be derived", node=id_text(node_id), error=error)
        await self._happen(watch, Derived(node_id, asked))

    async def _recheck(self, watch: _Watch, asked: Asked, targets: tuple[Target, ...]) -> None:
        async with self._questions:
            found = await self._look_at(asked, targets)
        await self._happen(watch, Rechecked(asked.node_id, found))

    async def _accuse(self, evidence: bytes) -> None:
        try:
            await self._ledger.submit(self._key, SubmitEvidence(evidence))
        except DDSError as error:  # another witness may have been first
            event(_log, logging.WARNING, "evidence was not taken", error=error)
        else:
            event(_log, logging.WARNING, "a false answer was reported")

    # -- reporting ----------------------------------------------------------------------------------------------------------

    async def _report(self, epoch: int, vote: Vote | None) -> None:
        now = await self._clock.after(epoch)
        if now != epoch + 1:
            event(_log, logging.WARNING, "too late to report", epoch=epoch, now=now)
            return
        body = await self._body(epoch, vote)
        pause_s = self._clock.epoch_s * REPORT_PAUSE_PART
        while body is not None:
            try:
                await self._ledger.submit(self._key, body)
            except LedgerRefused as refusal:
                self._reports.add(1, "refused")
                event(_log, logging.ERROR, "the ledger refused a report", epoch=epoch, error=refusal)
                return
            except DDSError as error:
                event(_log, logging.WARNING, "a report did not get through", epoch=epoch, error=error)
            else:
                self._reports.add(1, "taken")
                return
            if pause_s > self._clock.seconds_until(epoch + 1, REPORT_UNTIL_PART):
                self._reports.add(1, "given-up")
                return
            await asyncio.sleep(pause_s)
            pause_s *= 2
            body = await self._body(epoch, vote)  # the failed attempt may have arrived, leaving nothing to send

    async def _body(self, epoch: int, vote: Vote | None) -> WitnessReport | None:
        """Build the report for epoch + 1: the vote unless already recorded, and the secret that is due. None if neither."""
        look = partial(_report_state, node_id=self._key.public, epoch=epoch, secret_of=self._secret)
        has_voted, secret = await look_up(self._ledger, look)
        said = None if has_voted else await self._saved_vote(epoch, vote)
        if said is not None:
            return WitnessReport(epoch, said.passed, said.losses, said.commit, secret)
        return WitnessReport(epoch, b"", [], b"", secret) if secret else None

    async def _saved_vote(self, epoch: int, vote: Vote | None) -> WitnessReport | None:
        """Return the vote as first saved. A different one must never be signed."""
        raw = await self._on_disk(self._disk.report, epoch)
        if raw is not None:
            return decode(raw, WitnessReport, max_bytes=REPORT_BYTES_MAX)
        if vote is None:
            return None
        commit = beacon_commitment(self._key.public, self._secret(epoch))
        report = WitnessReport(epoch, vote.passed, list(vote.losses), commit, b"")
        await self._on_disk(self._disk.keep_report, epoch, encode(report))
        return report

    def _secret(self, epoch: int) -> bytes:
        return beacon_secret(self._key, self._network, epoch)

    async def _on_disk(self, work: Callable[..., Any], *args: object) -> Any:
        async with self._disk_turn:
            return await asyncio.get_running_loop().run_in_executor(self._pool, partial(work, *args))


def beacon_secret(key: SigningKey, network: str, epoch: int) -> bytes:
    """Derive a witness's secret for one round. Only the key's owner can recompute it."""
    return tagged_hash(b"dds/beacon-secret/v1", key.seed, epoch.to_bytes(8, "big"), network.encode())


def _settle(reply: asyncio.Future[AuditReply | ScanReply] | None, result: AuditReply | ScanReply) -> None:
    if reply is not None and not reply.done():
        reply.set_result(result)


def _fail(reply: asyncio.Future[AuditReply | ScanReply] | None, error: DDSError) -> None:
    if reply is not None and not reply.done():
        reply.set_exception(error)


# -- ledger queries ---------------------------------------------------------------------------------------------------------


def _seat_in(reader: Reader, *, node_id: bytes, epoch: int) -> EpochRecord | None:
    """Return the epoch's record if the node is on its committee."""
    mine, record = each(lambda: reader.find(NUMBERS, node_id), lambda: reader.find(EPOCHS, number_key(epoch)))
    return record if mine is not None and record is not None and mine.number in record.committee else None


def _abstention(reader: Reader, *, node_id: bytes, machine: AuditRound) -> bytes | None:
    """Return the bitmap with which the witness abstains, or None if it votes."""
    if (mine := reader.find(NUMBERS, node_id)) is None:
        return None
    node, record = each(lambda: reader.find(NODES, number_key(mine.number)), partial(_epoch_record, reader, machine.epoch))
    operator = None if node is None else reader.find(OPERATORS, node.operator)
    if record is None or operator is None or not machine.is_cut_off(operator.nodes):
        return None
    return abstention(record)


def _report_state(reader: Reader, *, node_id: bytes, epoch: int, secret_of: Callable[[int], bytes]) -> tuple[bool, bytes]:
    """Return whether the vote on `epoch` is recorded or unwanted, and the secret to reveal now, if any."""
    chain, mine = each(lambda: reader.find(CHAIN), lambda: reader.find(NUMBERS, node_id))
    if chain is None or mine is None or chain.epoch != epoch + 1:
        return True, b""
    due = chain.epoch - REVEAL_DELAY
    watched, revealing = each(*(partial(_epoch_record, reader, number) for number in (epoch, due)))
    is_wanted = (
        watched is not None
        and mine.number in watched.committee
        and not watched.reported >> watched.committee.index(mine.number) & 1
    )
    if revealing is None or beacon_commitment(node_id, secret_of(due)) not in revealing.commits:
        return not is_wanted, b""  # a revealed secret replaces its commitment
    return not is_wanted, secret_of(due)


def _epoch_record(reader: Reader, epoch: int) -> EpochRecord | None:
    return reader.find(EPOCHS, number_key(epoch)) if epoch >= 0 else None
