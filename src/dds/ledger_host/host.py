"""A ledger host: serves an engine over HTTP to clients that trust this host's key.

Bounds the responses and signs heads. The engine orders transactions and the rules validate them. Anyone may submit
transactions, because they are signed. Disk access runs in a small thread pool. A client that lost a response resends the same
bytes marked as a retry, and gets the original outcome. Unmarked, the same bytes count as a second transaction with a used
nonce, because two programs with one key can create identical ones.

Source: docs/spec/ledger.md, "App hash and proofs" and "Blocks"; wire/ledger_api.py.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, ParamSpec, TypeVar

from msgspec.structs import replace

from dds import __version__
from dds.engines.outcome import BAD_NONCE, Outcome
from dds.engines.port import Engine
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis, genesis_bytes
from dds.ledger.host_records import Hosting
from dds.ledger.records import HOSTING, NUMBERS
from dds.ledger_host.keeping import Keeper
from dds.ledger_host.rendezvous import Rendezvous
from dds.primitives.errors import NotFoundError, UnavailableError, UnsupportedVersion
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.protocol.host_chain import PROVEN
from dds.runtime.checkpoint_routes import checkpoint_routes, parse_height
from dds.runtime.daemon_metrics import add_process_metrics, add_request_metrics
from dds.runtime.metrics import CONTENT_TYPE as METRICS_TYPE
from dds.runtime.metrics import Registry
from dds.runtime.tasks import finished
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.ledger_state.ledger_store import BlockRecord, StoredEvent, StoredHead
from dds.transport.limits import ServerLimits
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.transport.server import PeerServer
from dds.wire.codec import encode
from dds.wire.ledger_api import (
    BLOCK_REPLY_BYTES_MAX,
    ENTRIES_REPLY_BYTES_MAX,
    ENTRIES_REQUEST_BYTES_MAX,
    EVENTS_REPLY_BYTES_MAX,
    EVENTS_REQUEST_BYTES_MAX,
    IN_SYNC_QUERY,
    MESSAGE_CHARS_MAX,
    PROVE_QUERY,
    SUBMIT_BYTES_MAX,
    SUBMIT_REPLY_BYTES_MAX,
    BlockReply,
    EntriesReply,
    EntriesRequest,
    EventRow,
    EventsReply,
    EventsRequest,
    Head,
    ProvenEntry,
    StaleHost,
    SubmitAnswer,
    SubmitReply,
    SubmitRequest,
    TxOutcome,
    keys_to_prove,
    sign_head,
)
from dds.wire.ledger_checkpoint import KEPT_BYTES_MAX
from dds.wire.ledger_hosts import LOG_BLOCKS_MAX, LOG_BYTES_AIM, LOG_BYTES_MAX, LOG_PATH, LoggedBlock, LogReply

READ_THREADS: Final = 2
METRICS_REPLY_BYTES_MAX: Final = 128 * KIB
BODIES_BYTES_MAX: Final = 192 * MIB  # requests and replies in memory, together
STOP_GRACE_S: Final = 8.0  # for running requests
ANOTHERS: Final = Outcome(0, BAD_NONCE, "an identical transaction with this nonce was already submitted")
TAKE_PAUSE_FACTOR: Final = 4  # times what a requested checkpoint took, until the next one
ROW_OVERHEAD_BYTES: Final = 160  # per event or entry in a reply, besides its own bytes

Params = ParamSpec("Params")
T = TypeVar("T")


class LedgerHost:
    """Serves one engine. `start` also starts the engine, and the stack passed to it stops both."""

    def __init__(
        self,
        key: SigningKey,
        engine: Engine,
        genesis: Genesis,
        *,
        limits: ServerLimits | None = None,
        keeper: Keeper | None = None,
        routes: Sequence[Route] = (),
        rendezvous: Rendezvous | None = None,
    ) -> None:
        """`keeper` takes checkpoints and prunes old blocks. Without one, the host keeps every block and has no checkpoints."""
        self.cosign: Callable[[bytes], Awaitable[bytes]] = _alone  # adds other hosts' signatures to a head
        self._taking, self._next_take_s = asyncio.Lock(), 0.0
        self.node_id, self.engine, self.metrics = NodeID(key.public), engine, Registry()
        self._key, self._keeper = key, keeper
        if keeper is not None:
            engine.replica.on_new_base = keeper.take_base
        self._genesis = genesis_bytes(genesis)
        self._signed: tuple[int, bytes] = (-1, b"")  # the last head that was signed, and its height
        self._started_s = time.monotonic()
        self._ready = False
        self._is_stopping = False
        self._pool: Executor
        self.server = PeerServer(
            key,
            network=genesis.network,
            routes=[
                *map(
                    self._once_ready,
                    (*self._routes(), *(rendezvous or Rendezvous(genesis.network)).routes(self._is_registered)),
                ),
                Route("GET", "/healthz", self._get_health),
                Route("GET", "/v1/ledger/genesis", self._get_genesis, max_reply_bytes=len(self._genesis)),
                *checkpoint_routes(lambda: keeper.shelf if keeper else None, genesis.network, engine.replica.replayable),
                *routes,
            ],
            limits=limits or ServerLimits(bodies_bytes_max=BODIES_BYTES_MAX),
        )

    @property
    def replica(self) -> Replica:
        return self.engine.replica

    @property
    def is_ready(self) -> bool:
        return self._ready

    async def start(self, stack: AsyncExitStack, host: str = "127.0.0.1", port: int = 0) -> int:
        """Start the server and the engine, and return the port. Checkpoints are served while the engine waits for others.

        Raises:
            ConfigError, StorageError, UnavailableError: the engine or the address is unavailable.
        """
        self._pool = stack.enter_context(ThreadPoolExecutor(READ_THREADS, thread_name_prefix="ledger-read"))
        stack.callback(self.replica.close)
        bound = await self.server.start(host, port, notes_outdated=True)
        try:
            await self.engine.start()
        except BaseException:
            await self.server.stop(0)
            raise
        stack.push_async_callback(self.engine.stop)
        stack.push_async_callback(self.server.stop, STOP_GRACE_S)
        self._add_metrics()
        if self._keeper is not None:
            keeping = asyncio.create_task(self._keeper.run(self.engine.let_go), name="ledger-keeping")
            stack.push_async_callback(_end, keeping)
        self._ready = True
        return bound

    def refuse_transactions(self) -> None:
        """For a host that is about to stop: it acknowledges nothing that the nodes may no longer copy."""
        self._is_stopping = True

    async def _is_registered(self, node_id: bytes) -> bool:
        return await self._run(self.replica.find, NUMBERS, node_id) is not None

    def _once_ready(self, route: Route) -> Route:
        async def handle(request: Request) -> Response:
            if not self._ready:
                raise UnavailableError("the ledger host is starting")
            return await route.handler(request)

        return dataclasses.replace(route, handler=handle)

    def _routes(self) -> list[Route]:
        return [
            Route("GET", "/metrics", self._get_metrics, max_reply_bytes=METRICS_REPLY_BYTES_MAX),
            Route("GET", "/v1/ledger/head", self._get_head),
            Route("GET", "/v1/ledger/heads/{height}", self._get_past_head),
            Route("GET", "/v1/ledger/blocks/{height}", self._get_block, max_reply_bytes=BLOCK_REPLY_BYTES_MAX),
            Route("GET", f"{LOG_PATH}/{{after}}", self._get_log, max_reply_bytes=LOG_BYTES_MAX),
            Route("POST", "/v1/ledger/checkpoints", self._take_checkpoint, max_reply_bytes=KEPT_BYTES_MAX),
            rpc_route(
                "/v1/ledger/txs",
                SubmitRequest,
                self._submit,
                max_body_bytes=SUBMIT_BYTES_MAX,
                max_reply_bytes=SUBMIT_REPLY_BYTES_MAX,
            ),
            rpc_route(
                "/v1/ledger/entries",
                EntriesRequest,
                self._entries,
                max_body_bytes=ENTRIES_REQUEST_BYTES_MAX,
                max_reply_bytes=ENTRIES_REPLY_BYTES_MAX,
            ),
            rpc_route(
                "/v1/ledger/events",
                EventsRequest,
                self._events,
                max_body_bytes=EVENTS_REQUEST_BYTES_MAX,
                max_reply_bytes=EVENTS_REPLY_BYTES_MAX,
            ),
        ]

    def _require_sync(self, request: Request) -> None:
        if IN_SYNC_QUERY in request.query() and (problem := self.engine.sync_problem()):
            raise StaleHost(f"the ledger host is out of sync: {problem}")

    # ---- transactions

    async def _submit(self, request: Request, message: SubmitRequest) -> SubmitReply | SubmitAnswer:
        if self._is_stopping:
            raise UnavailableError("the ledger host is stopping")
        keys = keys_to_prove(request.query().get(PROVE_QUERY, ""))
        self._require_sync(request)
        outcomes = await (self._settled(message.txs) if message.again else self._first(message.txs))
        room, replies = SUBMIT_REPLY_BYTES_MAX, []
        for outcome in outcomes:
            reply = _reply(outcome)
            room -= sum(map(len, reply.events)) + MESSAGE_CHARS_MAX
            replies.append(reply if room > 0 else _reply(outcome, events=False))
            self._txs.add(1, "done" if outcome.ok else "refused")
        if keys and len(encode(answer := SubmitAnswer(replies, await self.prove(keys)))) <= SUBMIT_REPLY_BYTES_MAX:
            return answer
        return SubmitReply(replies)

    async def _first(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Submit transactions that their sender marks as new."""
        height_before = self.replica.height
        outcomes = await self.engine.submit(raws)
        return [ANOTHERS if 0 < outcome.height <= height_before else outcome for outcome in outcomes]

    async def _settled(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Return the outcomes of retried transactions, submitting only those that are in no block."""
        fates = await self._run(self._fates, raws)
        left = [raw for raw, fate in zip(raws, fates, strict=True) if fate is None]
        outcomes = await self.engine.submit(left) if left else []
        if any(outcome.code for outcome in outcomes):  # the first attempt may have been in flight until now
            known = await self._run(self._fates, left)
            outcomes = [fate or outcome for fate, outcome in zip(known, outcomes, strict=True)]
        submitted = iter(outcomes)
        return [fate or next(submitted) for fate in fates]

    def _fates(self, raws: Sequence[bytes]) -> list[Outcome | None]:
        return [self.replica.fate_of(raw) for raw in raws]

    # ---- reading

    async def _get_head(self, request: Request) -> Response:
        self._require_sync(request)
        return Response(200, await self.cosign(self.signed_head()))

    def signed_head(self) -> bytes:
        return self._sign(self.engine.head())

    def _sign(self, head: Head) -> bytes:
        """Sign once per block, not per reply, since the same head has the same bytes."""
        if self._signed[0] != head.height:
            self._signed = (head.height, sign_head(self._key, head))
        return self._signed[1]

    async def _get_genesis(self, _request: Request) -> Response:
        return Response(200, self._genesis)

    async def _get_block(self, request: Request) -> Response:
        height = parse_height(request.params["height"])
        record = await self._kept_block(height)
        return message_response(BlockReply(height, record.time_ms, record.root, record.txs, record.codes))

    async def _get_past_head(self, request: Request) -> Response:
        height = parse_height(request.params["height"])
        record = await self._kept_block(height)
        head = self.replica.head_of(StoredHead(height, record.time_ms, record.root, self.replica.genesis_hash))
        return Response(200, sign_head(self._key, head))

    async def _kept_block(self, height: int) -> BlockRecord:
        record = await self._run(self.replica.block, height)
        if record is None:
            first = self.replica.store.kept().first_height
            why = f"; this host keeps blocks from {first} on; an archive has more" if 0 < height < first else ""
            raise NotFoundError(f"there is no block {height}{why}")
        return record

    async def _get_log(self, request: Request) -> Response:
        after, head = parse_height(request.params["after"]), self.engine.head()
        present = (self.replica.find(HOSTING) or Hosting()).present
        if present is not None and (present.engine != self.engine.name or self.node_id not in present.keys):
            raise StaleHost("this host has handed the ledger over")  # no appointment could continue from that block
        reply = await self._run(self._log_after, after, head.height)
        is_whole = after + len(reply.blocks) >= head.height
        return message_response(replace(reply, head=await self.cosign(self._sign(head))) if is_whole else reply)

    def _log_after(self, after: int, last: int) -> LogReply:
        if after < last and after < self.replica.store.converted_height():  # a node then takes a checkpoint, as after pruning
            raise NotFoundError(f"block {after + 1} cannot be replayed: the ledger has been converted since")
        before, blocks, size = self.replica.block(after), list[LoggedBlock](), 0
        parent = root = b"" if before is None else before.root
        while after + len(blocks) < last and len(blocks) < LOG_BLOCKS_MAX and size < LOG_BYTES_AIM:
            record = self.replica.block(after + len(blocks) + 1)
            if record is None:
                raise NotFoundError(f"this host no longer keeps block {after + 1}")
            blocks.append(LoggedBlock(record.time_ms, record.txs))
            root, size = record.root, size + sum(map(len, record.txs))
        return LogReply(after, parent, tuple(blocks), root, b"")

    async def _take_checkpoint(self, _request: Request) -> Response:
        """Anyone may ask, so the host spends a bounded part of its time on it."""
        if self._keeper is None:
            raise NotFoundError("this host takes no checkpoints")
        loop = asyncio.get_running_loop()
        async with self._taking:
            await asyncio.sleep(max(0.0, self._next_take_s - loop.time()))
            began_s = loop.time()
            await finished(asyncio.to_thread(self._keeper.take_present))
            self._next_take_s = loop.time() + TAKE_PAUSE_FACTOR * (loop.time() - began_s)
        return message_response(await self._run(self._keeper.kept))

    async def _entries(self, request: Request, message: EntriesRequest) -> EntriesReply:
        if request.is_outdated:  # it would misread them, and its node would delete shares that must stay
            raise UnsupportedVersion("this ledger needs dds 0.4 or later: upgrade dds", hint="upgrade dds")
        self._require_sync(request)
        return await self.prove(message.keys)

    async def prove(self, keys: list[bytes]) -> EntriesReply:
        proven = await self._run(self.replica.prove_many, keys)
        entries: list[ProvenEntry] = []
        room = ENTRIES_REPLY_BYTES_MAX
        for value, proof in proven.entries:
            room -= len(value or b"") + (len(proof.entries) + 4) * ROW_OVERHEAD_BYTES
            if room < 0 and entries:
                break
            entries.append(ProvenEntry(value, proof))
        return EntriesReply(await self.cosign(self._sign(proven.head)), entries)

    async def proven_voters(self) -> bytes:
        return encode(await self.prove([table.key() for table, _ in PROVEN]))

    async def _events(self, request: Request, message: EventsRequest) -> EventsReply:
        self._require_sync(request)
        stored = await self._run(
            self.replica.events,
            account=message.account,
            node=message.node,
            contract=message.contract,
            segment=message.segment,
            tx_id=message.tx_id,
            after=message.after,
            limit=message.limit,
        )
        rows: list[EventRow] = []
        room = EVENTS_REPLY_BYTES_MAX
        for event in stored:
            room -= len(event.event) + ROW_OVERHEAD_BYTES
            if room < 0 and rows:
                break
            rows.append(_row(event))
        return EventsReply(rows, more=len(rows) == message.limit or len(rows) < len(stored))

    async def _run(self, work: Callable[Params, T], *args: Params.args, **kwargs: Params.kwargs) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, partial(work, *args, **kwargs))

    # ---- reporting

    def health(self) -> dict[str, object]:
        head = self.engine.head()
        return {
            "ready": self._ready,
            "sync_problem": self.engine.sync_problem(),
            "host": id_text(self.node_id),
            "network": head.network,
            "engine": head.engine,
            "version": __version__,
            "time_ms": wall_clock_ms(),
            "height": head.height,
            "epoch": head.epoch,
            "epochs_behind": self.epochs_behind(),
            "root": head.root.hex(),
            "uptime_s": round(time.monotonic() - self._started_s, 1),
        }

    def epochs_behind(self) -> int:
        """Return how many epochs the ledger lags behind this machine's clock. More than one means that it has stalled."""
        now_ms = wall_clock_ms()
        return max(0, self.replica.params.epoch_of(now_ms) - self.replica.epoch)

    async def _get_health(self, _request: Request) -> Response:
        health = self.health()
        return Response(200 if health["ready"] else 503, json.dumps(health).encode(), "application/json")

    async def _get_metrics(self, _request: Request) -> Response:
        return Response(200, self.metrics.render().encode(), METRICS_TYPE)

    def _add_metrics(self) -> None:
        metrics, replica = self.metrics, self.replica
        self._txs = metrics.counter("dds_ledger_txs_total", "Transactions processed, by result.", "result")
        metrics.gauge("dds_ledger_height", "Height of the last durable block.", lambda: replica.height)
        metrics.gauge(
            "dds_ledger_first_height", "Height of the oldest retained block.", lambda: replica.store.kept().first_height
        )
        metrics.gauge("dds_ledger_epoch", "The epoch of the last durable block.", lambda: replica.epoch)
        metrics.gauge("dds_ledger_epochs_behind", "Epochs by which the ledger lags the clock.", self.epochs_behind)
        metrics.gauge(
            "dds_ledger_in_sync", "0 while this host may be missing blocks.", lambda: int(not self.engine.sync_problem())
        )
        metrics.gauges("dds_ledger_engine", "Which engine orders transactions.", "engine", lambda: {self.engine.name: 1})
        add_request_metrics(metrics, self.server.counters)
        add_process_metrics(metrics)


async def _alone(head: bytes) -> bytes:
    return head


async def _end(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


def _reply(outcome: Outcome, *, events: bool = True) -> TxOutcome:
    shown = tuple(encode(event) for event in outcome.events) if events else ()
    whole = len(shown) == len(outcome.events)
    return TxOutcome(outcome.height, outcome.code, outcome.message[:MESSAGE_CHARS_MAX], shown, whole)


def _row(stored: StoredEvent) -> EventRow:
    return EventRow(stored.seq, stored.height, stored.tx_id, stored.tx_name, stored.event)
