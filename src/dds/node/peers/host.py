"""Runs the peer table: publishes this node's record, receives those of others, and probes and exchanges peers at a low rate.

PeerHostConfig sets the rates, and protocol/peers.py judges peers and records. Probing and peer exchange are callables that the
node or client injects.

Low idle cost is a design goal, so there is no all-to-all polling. A node sends when its record is due, when a peer is due for a
probe (on average at most once per `probe_spacing_ms`), and for one peer exchange every few minutes. The outcomes of real
requests (`report`) make most probes unnecessary.

Source: docs/spec/discovery.md, "The peer host".
"""

from __future__ import annotations

import asyncio
import logging
import random
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

import msgspec

from dds.node.part import Part
from dds.primitives.errors import DDSError, FormatError, InputError, RemoteError
from dds.primitives.ids import NodeID, id_text, parse_id
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import (
    Address,
    all_loopback,
    dht_addresses,
    dial_addresses,
    is_loopback,
    is_private_daemon,
    is_public,
)
from dds.protocol.connectivity import Connectivity
from dds.protocol.peers import FROM_CALLER, FROM_DHT, REFRESH_MS_MIN, Health, PeerTable, Verdict, long_lifetime_ms
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.runtime.workers import NOW, Wait, Worker, start_workers
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.dht import DHTNode, ValueType
from dds.transport.dht_contact import PINGED_MAX, DhtContact
from dds.transport.routes import SEEN_HEADER, Request, Response, Route
from dds.wire.api import PEERS_MAX as SHARED_PEERS_MAX
from dds.wire.discovery import (
    CLOCK_SKEW_MS_MAX,
    NODE,
    NODE_BUCKETS,
    NODE_LIFETIME_MS,
    NODE_LIFETIME_MS_MAX,
    NODE_PATH,
    SIGNED_RECORD_BYTES_MAX,
    NodeRecord,
    format_address,
    node_bucket,
    node_place,
    parse_address,
    parse_record,
    seal,
    sign_record,
    unseal,
)

log = logging.getLogger("dds.peers")

Probe = Callable[[NodeID], Awaitable[float]]  # seconds it took; raises RemoteError
FetchPeers = Callable[[NodeID], Awaitable[list[bytes]]]  # signed node records; raises RemoteError

INBOX_MAX = 1024  # unprocessed records from the DHT; more are dropped
INBOX_BATCH = 32
JOIN_CONTACTS_MAX = 4  # known peers asked besides the bootstrap nodes
FREE_SPACE_STEP_PART = 4  # a change of free space by more than 1/N is published at once
EXPIRE_EVERY_MS = 60_000  # each time walks the whole table
INTRODUCTIONS_MAX = 64  # peers told directly that we joined or moved; the others hear it from them


@dataclass(frozen=True)
class BootstrapPeer:
    node_id: NodeID
    host: str
    port: int


@dataclass(frozen=True)
class PeerHostConfig:
    publish_every_s: float = 300.0  # a third of a node record's lifetime; in proportion for a longer one
    publish_again_s: float = 15.0  # after the first put, when our DHT node knew few nodes near the key
    publish_gap_s: float = 3.0  # the minimum time between two records
    exchange_every_s: float = 120.0
    exchange_pause_s_max: float = 1200.0  # the pause doubles up to this after each exchange that finds nothing new
    gossip_every_s: float = 30.0  # exchanges while the DHT does not deliver records
    bootstrap_retry_s: float = 1.0
    request_timeout_s: float = 10.0
    probes_at_once: int = 8
    inbox_pause_s: float = 0.05  # between batches of INBOX_BATCH records: bounds what a flood can cost


def parse_bootstrap(text: str) -> BootstrapPeer:
    """Parse `ID@host:port`.

    Raises:
        InputError: malformed.
    """
    node_id, at, address = text.strip().partition("@")
    if not at:
        raise InputError(f"invalid bootstrap address: {text[:160]!r}", hint="write it as ID@host:port")
    try:
        host, port = parse_address(address)
    except FormatError as error:
        raise InputError(error.message, hint="write it as ID@host:port, an IPv6 host in brackets") from None
    return BootstrapPeer(NodeID(parse_id(node_id, "node id")), host, port)


def format_bootstrap(peer: BootstrapPeer) -> str:
    return f"{id_text(peer.node_id)}@{format_address(peer.host, peer.port)}"


class PeerHost(Part):
    """Runs one node's (or client's) view of the network.

    Args:
        describe: the own record's fields; `seq` and `expires_ms` are filled in here. None: a client, which only listens.
        dht: a started DHT node, or None where peer exchange alone must do.
        probe, fetch_peers: how to ask a peer; their outcomes are reported to the table here.
    """

    serves_requests = True

    def __init__(
        self,
        key: SigningKey,
        table: PeerTable,
        *,
        probe: Probe,
        fetch_peers: FetchPeers,
        describe: Callable[[], NodeRecord] | None = None,
        dht: DHTNode | None = None,
        bootstrap: Sequence[BootstrapPeer] = (),
        config: PeerHostConfig = PeerHostConfig(),
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        self.table = table
        self._key = key
        self._probe = probe
        self._fetch_peers = fetch_peers
        self._describe = describe
        self._dht = dht
        self._bootstrap = tuple(peer for peer in bootstrap if peer.node_id != key.public)
        self._config = config
        self._clock_ms = clock_ms
        self._own: tuple[NodeRecord, bytes] | None = None
        self._contact = None if dht is None else DhtContact(dht, self._dht_addresses, self.changed)
        self._dialled_ms: int | None = None  # when a peer last reached us at our present addresses
        self.dialled_directly_ms: int | None = None  # the same without a relay, at any address
        self.may_live_long = False  # its record may; set by roles.py
        self.registered: set[NodeID] = set()  # other nodes on the ledger; kept by rendezvous.py
        self.has_moved = asyncio.Event()  # cleared by rendezvous.py
        self.has_news = asyncio.Event()  # a peer is new, has moved or changed its state; cleared by cache.py
        self._joining: set[NodeID] = set()  # being asked now; a probe would only cost another handshake
        self._inbox: asyncio.Queue[bytes] = asyncio.Queue(INBOX_MAX)
        self._unpaused = 0  # records read from it since the last pause
        self._changed = asyncio.Event()
        self._planned = asyncio.Event()  # a probe is due before `_waking_ms`
        self._waking_ms = 0  # of the probe loop
        self._learned = asyncio.Event()
        self._workers: dict[str, Worker] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def routes(self) -> Sequence[Route]:
        return [Route("PUT", NODE_PATH, self._swap_records, SIGNED_RECORD_BYTES_MAX, peer_required=True)]

    async def _swap_records(self, request: Request) -> Response:
        record = parse_record(request.body, NODE, self.table.network).record
        if record.node_id != request.peer:
            raise InputError("a node may push only its own record")
        if record.iroh or is_loopback(request.address) or not all_loopback(dial_addresses(record)):
            self.offer(request.body, FROM_CALLER)
        if is_public(request.address) or not self._has_peers_beyond(request.address):
            self._dialled_ms = self._clock_ms()
            if request.is_direct:
                self.dialled_directly_ms = self._dialled_ms
        return Response(body=self.own_record(), headers={SEEN_HEADER: request.address} if request.is_direct else {})

    def _has_peers_beyond(self, host: str) -> bool:
        """Whether the network is wider than the machine or private network that `host` is in."""
        addresses = [peer.addresses[0] for peer in self.table if peer.addresses and (peer.proven or peer.pinned)]
        by_host = {address.rpartition(":")[0]: address for address in addresses}  # parsing is slow
        hosts = (parse_address(address)[0] for address in by_host.values())
        return any(not is_loopback(other) if is_loopback(host) else is_public(other) for other in hosts)

    def health(self) -> Mapping[str, object]:
        is_isolated = self._dht is not None and self._dht.is_isolated
        needs_dht = self._describe is not None and not is_private_daemon(self._describe())
        found = Connectivity(
            has_bootstrap=bool(self._bootstrap),
            peers=len(self.table),
            failing=sum(peer.failures > 0 for peer in self.table),
            answering=sum(peer.answers for peer in self.table),
            registered=len(self.registered),
            registered_known=sum(map(self.table.is_in_contact, self.registered)),
            is_dht_isolated=is_isolated and needs_dht,
        )
        was_dialled = self._dialled_ms is not None and self._clock_ms() - self._dialled_ms < NODE_LIFETIME_MS
        return {
            "peers_answering": found.answering,
            "dht_connected": self._contact is not None and self._contact.connected.is_set(),
            "reachable": not is_isolated and (was_dialled or not self._has_peers_beyond("localhost")),
            "problems": [asdict(problem) for problem in found.problems()],
        }

    async def start(self) -> None:
        """Begin listening, publishing, probing and exchanging. Returns at once; see `wait_for_peers`."""
        now_ms = self._clock_ms()
        for peer in self._bootstrap:
            self.table.pin(peer.node_id, (format_address(peer.host, peer.port),), now_ms)
        self._workers = {
            "peer-inbox": Worker(self._read_inbox),
            "peer-probes": Worker(self._probe_loop),
            "peer-exchange": Worker(self._exchange_loop),
        }
        if self._dht is not None and self._contact is not None:
            self._workers["dht-contact"] = Worker(self._contact.run)
            for bucket in range(NODE_BUCKETS):
                self._dht.listen(node_place(self.table.network, bucket).key, self._on_value(bucket))
            if self._describe is not None:
                self._workers["dht-record"] = self._publisher()
        self._tasks = start_workers(self._workers)

    def jobs(self) -> Mapping[str, Worker]:
        return self._workers

    async def stop(self) -> None:
        await cancel_all(self._tasks)

    def report(self, node_id: NodeID, ok: bool, latency_s: float | None = None) -> Health | None:
        """Record the outcome of a real request, which saves a probe. Only the peer's own faults and timeouts are failures."""
        before = self.table.get(node_id)
        was = None if before is None else before.health
        health = self.table.outcome(node_id, ok, self._clock_ms(), latency_s)
        if health is not was:
            log.info("peer %s: %s -> %s", id_text(node_id), was, health)
            self._on_news()
        self._note_plan()
        return health

    def offer(self, raw: bytes, source: NodeID | bytes) -> Verdict:
        """Add a signed node record from any source: the DHT, an exchange, or a peer that dialled us."""
        before = self.table.address_changes
        verdict = self.table.offer(raw, source, self._clock_ms())
        if verdict in (Verdict.ADDED, Verdict.REFRESHED):
            self._note_plan()
            self._learned.set()
            if self.table.address_changes != before:
                self._on_news()
        return verdict

    def _note_plan(self) -> None:
        if (next_ms := self.table.next_probe_ms()) is not None and next_ms < self._waking_ms:
            self._planned.set()

    def _on_news(self) -> None:
        self.has_news.set()
        if self._contact is not None and not self._contact.connected.is_set():
            self._contact.check_now()

    def own_record(self) -> bytes:
        """Return our signed node record, renewed after a third of its lifetime.

        Raises:
            InputError: a client has none.
        """
        if self._describe is None:
            raise InputError("a client has no node record")
        now_ms = self._clock_ms()
        if now_ms - self._last_seq() >= self._lifetime_ms() // 3:
            self._renew(now_ms)
        assert self._own is not None
        return self._own[1]

    def record_with(self, addresses: list[str]) -> bytes:
        """Return our signed record with other addresses, for a peer to test them. It is never published."""
        self.own_record()
        assert self._own is not None
        return sign_record(self._key, NODE, msgspec.structs.replace(self._own[0], addresses=addresses, iroh=[]))

    def shared(self, limit: int = SHARED_PEERS_MAX) -> list[bytes]:
        """Return records for a peer: our own first, then a random sample of the others."""
        own = [] if self._describe is None else [self.own_record()]
        return own + self.table.to_share(self._clock_ms(), limit - len(own), draw=secrets.token_bytes(8))

    def addresses_of(self, node_id: NodeID) -> list[tuple[str, int]]:
        """Return a node's advertised addresses; empty if it is unknown."""
        peer = self.table.get(node_id)
        return [] if peer is None else [parse_address(address) for address in peer.addresses]

    def changed(self) -> None:
        """Publish our record soon, because its contents have changed."""
        self._changed.set()

    def free_space_is(self, free_bytes: int) -> None:
        """Every node verifies each record, so a small change waits for the next regular one."""
        if self._own is not None:
            low, high = sorted((self._own[0].free_bytes, free_bytes))
            if high - low > high // FREE_SPACE_STEP_PART:
                self.changed()

    def moved(self) -> None:
        """Tell peers directly that our addresses have changed, since they cannot reach us to ask."""
        now_ms = self._clock_ms()
        self._renew(max(now_ms, self._last_seq() + REFRESH_MS_MIN))
        self._dialled_ms = None
        self.table.probe_now(now_ms, INTRODUCTIONS_MAX)
        self.table.probe_landmarks(now_ms)
        for event in (self._changed, self._planned, self.has_moved):
            event.set()
        if self._contact is not None:
            self._contact.check_now()

    async def wait_for_peers(self, count: int, timeout_s: float) -> int:
        """Wait until `count` usable peers are known, or the timeout. Returns their number."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._known_peers() < count:
                    self._learned.clear()
                    await self._learned.wait()
        return self._known_peers()

    def _known_peers(self) -> int:
        return sum(peer.record is not None for peer in self.table.candidates(self._clock_ms()))

    def _on_value(self, bucket: int) -> Callable[[bytes], None]:
        place = node_place(self.table.network, bucket)

        def on_value(value: bytes) -> None:
            opened = unseal(place, value)
            if opened is not None and opened[0] == NODE.code and not self._inbox.full():
                self._inbox.put_nowait(opened[1])

        return on_value

    async def _read_inbox(self) -> Wait:
        with self._workers["peer-inbox"].idle(None):
            batch = [await self._inbox.get()]
        while not self._inbox.empty() and len(batch) < INBOX_BATCH:
            batch.append(self._inbox.get_nowait())
        for raw in batch:
            self.offer(raw, FROM_DHT)
        self._unpaused += len(batch)
        pauses, self._unpaused = divmod(self._unpaused, INBOX_BATCH)
        return Wait(self._config.inbox_pause_s) if pauses else NOW

    def _last_seq(self) -> int:
        """A record that was signed while the clock was far ahead does not count: every peer has refused it."""
        if self._own is None or self._own[0].seq > self._clock_ms() + CLOCK_SKEW_MS_MAX:
            return -NODE_LIFETIME_MS_MAX
        return self._own[0].seq

    def _lifetime_ms(self) -> int:
        return NODE_LIFETIME_MS if self._own is None else self._own[0].expires_ms - self._own[0].seq

    def _renew(self, now_ms: int) -> None:
        assert self._describe is not None
        seq = max(now_ms, self._last_seq() + 1)
        lifetime_ms = long_lifetime_ms(len(self.table)) if self.may_live_long else NODE_LIFETIME_MS
        record = msgspec.structs.replace(self._describe(), seq=seq, expires_ms=seq + lifetime_ms)
        self._own = record, sign_record(self._key, NODE, record)

    def _publisher(self) -> Worker:
        place = node_place(self.table.network, node_bucket(NodeID(self._key.public)))
        retry_s, again_ms = self._config.publish_gap_s, 0

        async def publish() -> Wait:
            nonlocal retry_s, again_ms
            assert self._dht is not None
            self._changed.clear()
            self._renew(self._clock_ms())
            every_s = self._config.publish_every_s * self._lifetime_ms() / NODE_LIFETIME_MS
            if self.table.is_partial:  # the DHT sends every record to every node
                return Wait(every_s, self._changed, self._config.publish_gap_s)
            ok = await self._dht.put(place.key, seal(place, NODE, self.own_record()), ValueType.NODE)
            await asyncio.sleep(self._config.publish_gap_s)
            if ok or not len(self.table):  # a network's first node has no peers; OpenDHT keeps the record for the next node
                again_ms = again_ms or self._clock_ms() + int(self._config.publish_again_s * 1000)
                is_early = self._last_seq() < again_ms - self._config.publish_again_s * 500  # signed in the first half
                retry_s, wait_s = self._config.publish_gap_s, self._config.publish_again_s if is_early else every_s
            else:
                wait_s, retry_s = retry_s, min(retry_s * 2, self._config.publish_every_s)
            return Wait(wait_s * _jitter(), self._changed)

        return Worker(publish)

    async def _probe_loop(self) -> None:
        slots, expired_ms = asyncio.Semaphore(self._config.probes_at_once), 0
        async with asyncio.TaskGroup() as group:
            while True:
                self._planned.clear()
                now_ms = self._clock_ms()
                for node_id in self.table.due_probes(now_ms, self._config.probes_at_once):
                    await slots.acquire()
                    group.create_task(self._probe_one(node_id, slots))
                if abs(now_ms - expired_ms) >= EXPIRE_EVERY_MS:
                    self.table.expire(expired_ms := now_ms)
                next_ms, expiry_ms = self.table.next_probe_ms(), expired_ms + EXPIRE_EVERY_MS
                self._waking_ms = expiry_ms if next_ms is None else min(next_ms, expiry_ms)
                pause_s = max(self._waking_ms - self._clock_ms(), 0) / 1000
                with self._workers["peer-probes"].idle(pause_s):
                    await wait_for_event(self._planned, pause_s)

    async def _probe_one(self, node_id: NodeID, slots: asyncio.Semaphore) -> None:
        try:
            latency_s = None if node_id in self._joining else await self._ask(node_id, self._probe)
        finally:
            slots.release()
        if latency_s is not None:
            self.report(node_id, True, latency_s)

    async def _exchange_loop(self) -> None:
        await self._join()
        config, pause_s, waited_s = self._config, self._config.exchange_every_s, 0.0
        while True:
            tick_s = min(config.gossip_every_s, config.exchange_every_s) * _jitter()
            with self._workers["peer-exchange"].idle(tick_s):
                await asyncio.sleep(tick_s)
            waited_s += tick_s
            stalest = self.table.stalest(self._clock_ms())
            if stalest is not None or waited_s >= pause_s or (self._dht is not None and self._dht.is_isolated):
                peers = [stalest] if stalest is not None else self._sample(1) or [peer.node_id for peer in self._bootstrap]
                learned = any(await asyncio.gather(*map(self._exchange_with, peers)))
                pause_s = config.exchange_every_s if learned else min(pause_s * 2, config.exchange_pause_s_max)
                waited_s = 0.0

    async def _join(self) -> None:
        """Ask the bootstrap nodes and some known peers until one answers, and introduce ourselves to those it names."""
        introduced: set[NodeID] = set()

        async def join_through(node_id: NodeID) -> bool:
            learned = await self._exchange_with(node_id)
            self._joining.discard(node_id)
            if learned is None:
                return False
            self.table.probe_now(self._clock_ms(), INTRODUCTIONS_MAX, lambda p: not p.proven and p.node_id not in introduced)
            introduced.update(peer.node_id for peer in self.table)
            return True

        pause_s = self._config.bootstrap_retry_s
        while True:
            self._learned.clear()
            contacts = {*(peer.node_id for peer in self._bootstrap), *self._sample(JOIN_CONTACTS_MAX)}
            self._joining.update(contacts)
            if any(await asyncio.gather(*map(join_through, contacts))):
                return
            await asyncio.sleep(self._config.bootstrap_retry_s * _jitter())
            await wait_for_event(self._learned, pause_s - self._config.bootstrap_retry_s)
            pause_s = min(pause_s * 2, self._config.exchange_every_s)

    def _sample(self, count: int) -> list[NodeID]:
        """Return random peers, responsive ones first."""
        peers = [peer for peer in self.table if peer.answers and peer.health is Health.HEALTHY]
        if len(peers) >= count:
            return [peer.node_id for peer in random.SystemRandom().sample(peers, count)]
        peers = self.table.candidates(self._clock_ms())
        random.SystemRandom().shuffle(peers)
        return [peer.node_id for peer in sorted(peers, key=lambda peer: (not peer.answers, peer.failures))[:count]]

    async def _exchange_with(self, node_id: NodeID) -> int | None:
        """Fetch a peer's records. Returns the number of new ones, or None if it did not answer."""
        records = await self._ask(node_id, self._fetch_peers)
        if records is None:
            return None
        learned = sum(self.offer(raw, node_id) is Verdict.ADDED for raw in records[:SHARED_PEERS_MAX])
        self.report(node_id, True)
        return learned

    async def _ask(self, node_id: NodeID, question: Callable[[NodeID], Awaitable[Any]]) -> Any:
        """Return the answer, or None on failure. A failure counts against the peer unless the error is local."""
        try:
            async with asyncio.timeout(self._config.request_timeout_s):
                return await question(node_id)
        except (RemoteError, TimeoutError) as error:
            log.debug("peer %s: %s", id_text(node_id), error)
            self.report(node_id, False)
        except DDSError as error:
            log.warning("cannot ask peer %s: %s", id_text(node_id), error)
        return None

    def _dht_addresses(self) -> list[Address]:
        """Use verified records only, so that the DHT is never joined through an unsigned address."""
        records = [peer.record for peer in map(self.table.get, self._sample(PINGED_MAX)) if peer and peer.record]
        return [address for record in records if not is_private_daemon(record) for address in dht_addresses(record)]


def _jitter() -> float:
    """A factor around 1, so that nodes that started together do not act together."""
    return 0.75 + secrets.randbelow(1024) / 2048
