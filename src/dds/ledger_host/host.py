"""A ledger host: serves an engine over HTTP to clients that trust this host's key.

Bounds the responses and signs heads. The engine orders transactions and the rules validate them. Anyone may submit
transactions, because they are signed. Disk access runs in a small thread pool. A client that lost a response resends the same
bytes marked as a retry, and gets the original outcome. Unmarked, the same bytes count as a second transaction with a used
nonce, because two programs with one key can create identical ones.

Source: docs/spec/ledger.md, "App hash and proofs" and "Blocks"; wire/ledger_api.py.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, ParamSpec, TypeVar

from dds import __version__
from dds.engines.outcome import BAD_NONCE, Outcome
from dds.engines.port import Engine
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis, genesis_bytes
from dds.ledger.records import NUMBERS
from dds.ledger_host.keeping import Keeper
from dds.ledger_host.rendezvous import rendezvous_routes
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.runtime.daemon_metrics import add_process_metrics, add_request_metrics
from dds.runtime.metrics import CONTENT_TYPE as METRICS_TYPE
from dds.runtime.metrics import Registry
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
from dds.wire.ledger_checkpoint import KEPT_BYTES_MAX, PART_BYTES_MAX, KeptReply

READ_THREADS: Final = 2
METRICS_REPLY_BYTES_MAX: Final = 128 * KIB
BODIES_BYTES_MAX: Final = 192 * MIB  # requests and replies in memory, together
STOP_GRACE_S: Final = 8.0  # for running requests
ANOTHERS: Final = Outcome(0, BAD_NONCE, "an identical transaction with this nonce was already submitted")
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
    ) -> None:
        """`keeper` takes checkpoints and prunes old blocks. Without one, the host keeps every block and has no checkpoints."""
        self.node_id, self.engine, self.metrics = NodeID(key.public), engine, Registry()
        self._key, self._keeper = key, keeper
        self._genesis = genesis_bytes(genesis)
        self._signed: tuple[int, bytes] = (-1, b"")  # the last head that was signed, and its height
        self._started_s = time.monotonic()
        self._ready = False
        self._pool: Executor
        self.server = PeerServer(
            key,
            network=genesis.network,
            routes=[*self._routes(), *routes, *rendezvous_routes(genesis.network, self._is_registered)],
            limits=limits or ServerLimits(bodies_bytes_max=BODIES_BYTES_MAX),
        )

    @property
    def replica(self) -> Replica:
        return self.engine.replica

    async def start(self, stack: AsyncExitStack, host: str = "127.0.0.1", port: int = 0) -> int:
        """Start the engine and the server. Returns the port.

        Raises:
            ConfigError, StorageError, UnavailableError: the engine or the address is unavailable.
        """
        self._pool = stack.enter_context(ThreadPoolExecutor(READ_THREADS, thread_name_prefix="ledger-read"))
        stack.callback(self.replica.close)
        await self.engine.start()
        stack.push_async_callback(self.engine.stop)
        bound = await self.server.start(host, port)
        stack.push_async_callback(self.server.stop, STOP_GRACE_S)
        self._add_metrics()
        if self._keeper is not None:
            keeping = asyncio.create_task(self._keeper.run(self.engine.let_go), name="ledger-keeping")
            stack.push_async_callback(_end, keeping)
        self._ready = True
        return bound

    async def _is_registered(self, node_id: bytes) -> bool:
        return await self._run(self.replica.find, NUMBERS, node_id) is not None

    def _routes(self) -> list[Route]:
        return [
            Route("GET", "/healthz", self._get_health),
            Route("GET", "/metrics", self._get_metrics, max_reply_bytes=METRICS_REPLY_BYTES_MAX),
            Route("GET", "/v1/ledger/head", self._get_head),
            Route("GET", "/v1/ledger/heads/{height}", self._get_past_head),
            Route("GET", "/v1/ledger/genesis", self._get_genesis, max_reply_bytes=len(self._genesis)),
            Route("GET", "/v1/ledger/blocks/{height}", self._get_block, max_reply_bytes=BLOCK_REPLY_BYTES_MAX),
            Route("GET", "/v1/ledger/kept", self._get_kept, max_reply_bytes=KEPT_BYTES_MAX),
            Route("GET", "/v1/ledger/checkpoints/{height}/{part}", self._get_part, max_reply_bytes=PART_BYTES_MAX),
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
        keys = keys_to_prove(request.query().get(PROVE_QUERY, ""))
        self._require_sync(request)
        outcomes = await (self._settled(message.txs) if message.again else self._first(message.txs))
        room, replies = SUBMIT_REPLY_BYTES_MAX, []
        for outcome in outcomes:
            reply = _reply(outcome)
            room -= sum(map(len, reply.events)) + MESSAGE_CHARS_MAX
            replies.append(reply if room > 0 else _reply(outcome, events=False))
            self._txs.add(1, "done" if outcome.ok else "refused")
        if keys and len(encode(answer := SubmitAnswer(replies, await self._prove(keys)))) <= SUBMIT_REPLY_BYTES_MAX:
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
        return Response(200, self.signed_head())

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
        height = _height(request.params["height"])
        record = await self._kept_block(height)
        return message_response(BlockReply(height, record.time_ms, record.root, record.txs, record.codes))

    async def _get_past_head(self, request: Request) -> Response:
        height = _height(request.params["height"])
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

    async def _get_kept(self, _request: Request) -> Response:
        kept = self.replica.store.kept()
        bare = KeptReply(kept.first_height, kept.first_ms, kept.pruned_seq, ())
        return message_response(bare if self._keeper is None else await self._run(self._keeper.kept))

    async def _get_part(self, request: Request) -> Response:
        height, number = _height(request.params["height"]), _height(request.params["part"])
        raw = None if self._keeper is None else await self._run(self._keeper.shelf.part, height, number)
        if raw is None:
            raise NotFoundError(f"there is no part {number} of a checkpoint of block {height}")
        return Response(200, raw)

    async def _entries(self, request: Request, message: EntriesRequest) -> EntriesReply:
        self._require_sync(request)
        return await self._prove(message.keys)

    async def _prove(self, keys: list[bytes]) -> EntriesReply:
        proven = await self._run(self.replica.prove_many, keys)
        entries: list[ProvenEntry] = []
        room = ENTRIES_REPLY_BYTES_MAX
        for value, proof in proven.entries:
            room -= len(value or b"") + (len(proof.entries) + 4) * ROW_OVERHEAD_BYTES
            if room < 0 and entries:
                break
            entries.append(ProvenEntry(value, proof))
        return EntriesReply(self._sign(proven.head), entries)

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


async def _end(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


def _reply(outcome: Outcome, *, events: bool = True) -> TxOutcome:
    shown = tuple(encode(event) for event in outcome.events) if events else ()
    whole = len(shown) == len(outcome.events)
    return TxOutcome(outcome.height, outcome.code, outcome.message[:MESSAGE_CHARS_MAX], shown, whole)


def _row(stored: StoredEvent) -> EventRow:
    return EventRow(stored.seq, stored.height, stored.tx_id, stored.tx_name, stored.event)


def _height(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 18 or str(int(text)) != text:
        raise InputError(f"invalid height: {text[:32]!r}")
    return int(text)
