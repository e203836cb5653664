"""A client's view of the network: connections, known nodes, what the DHT says, and how each node has behaved.

Starts from the bootstrap list: a few of those nodes are asked for the signed records of all they know (one request each); the
DHT is joined only when something must be looked up or announced. Nothing learned here is believed beyond being asked: records
are signed by whom they are about, and bytes are checked by their hashes elsewhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from dds.client.find.announcing import put_holders_record, put_origin_record
from dds.client.find.lan import LanPeers
from dds.client.find.locate import Locator
from dds.client.find.patience import may_pass
from dds.client.find.questions import peers_of
from dds.placement.draw import WEIGHT_MAX, Candidate
from dds.placement.roles import storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.protocol.addresses import all_loopback as all_loopback
from dds.protocol.addresses import dht_addresses
from dds.protocol.edge_choice import EdgeChoice
from dds.protocol.ranking import NodeRanking
from dds.runtime.tasks import gather_all
from dds.storage.addresses import LedgerAccess
from dds.storage.clock import wall_clock_ms
from dds.storage.home import ClientConfig, parse_host_port, parse_node_address
from dds.transport.client import Payer, PeerClient
from dds.transport.dht import DHTNode
from dds.transport.race import first_of
from dds.wire.codec import Message, decode
from dds.wire.discovery import (
    NODE,
    ContentProvider,
    NodeRecord,
    SegmentProvider,
    is_current,
    open_record,
    parse_address,
)

if TYPE_CHECKING:
    from dds.runtime.ledger_client import LedgerClient
    from dds.transport.iroh_link import IrohLink

log = logging.getLogger(__name__)
M = TypeVar("M", bound=Message)
T = TypeVar("T")

PEX_ASKED_MAX: Final = 3  # bootstrap nodes asked for their peers
NEXT_RECENT_S: Final = 0.05  # then the next of those that answered lately is asked too; the first is the home's daemon
RECORDS_CACHED_MAX: Final = 256  # checked ones: every node that is asked tells of the same others
PEX_TIMEOUT_S: Final = 3.0
NODES_KNOWN_MS: Final = 5 * 60_000  # then it is asked again who is there: what nodes say of themselves holds for 15 minutes
PEX_LATE_TIMEOUT_S: Final = 10.0  # of those that were late: a network may be just starting, on a busy machine
PEX_LATE_ROUNDS: Final = 2
LAN_WAIT_S: Final = 5.0  # for a first node of the LAN, where no bootstrap node is named
NODES_MAX: Final = 4096
DHT_WAYS_IN_MAX: Final = 8
ANNOUNCING_ENDS_S: Final = 6.0  # how long `stop` waits for announcements under way
EDGE_ROLE: Final = "ecn"


@dataclass(frozen=True, slots=True)
class ContentProviders:
    """Whom the DHT names for a content; nothing of it is proven."""

    holders: list[NodeID]  # of its manifest
    origins: list[NodeID]  # serve its blocks themselves; the latest word first


class Purse(Payer, Protocol):
    """What pays nodes for what is read from them, as far as a network needs it (client/pay/purse.py)."""

    def start(self, client: PeerClient, ledger: LedgerClient | None = None) -> None:
        """Pay over these connections."""
        ...

    def lied(self, node: NodeID) -> None:
        """What came from it was wrong: it is not paid."""
        ...

    async def settle(self) -> int:
        """Pay what is owed; what was paid in this session."""
        ...

    def hint(self) -> str | None:
        """What somebody can do whose reads nodes wanted to be paid for and were not."""
        ...


class Network:
    """Use `open_network`. `client` and `ranking` are shared by everything that asks nodes."""

    def __init__(
        self,
        key: SigningKey,
        config: ClientConfig,
        client: PeerClient,
        dht: DHTNode | None = None,
        purse: Purse | None = None,
        *,
        remembered: Sequence[bytes] = (),
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        """`dht`: a node that has joined already and stays joined; without it one is made at the first use. `purse`: what
        `client` pays nodes with. `remembered`: signed records of nodes that answered lately, best first."""
        self.key, self.name, self.client = key, config.network, client
        self.ranking = NodeRanking(self.is_near)
        self.edge_choice = EdgeChoice()
        self.purse = purse
        self.turn = 0  # spreads small reads over their copies
        self._config = config
        self._nodes: dict[NodeID, NodeRecord] = {}
        self._bootstrap: list[NodeID] = []
        self._remembered, self._clock_ms = remembered, clock_ms
        self._recent: dict[NodeID, NodeRecord] = {}  # what was remembered, also where it has expired
        self.answered: set[NodeID] = set()  # who has told us of other nodes
        self._given_dht = dht
        self._lan: LanPeers | None = None
        self._dht: asyncio.Task[DHTNode | None] | None = None
        self._locator: Locator | None = None
        self._silent = 0
        self._refreshed_ms = self.now_ms()
        self._announcing: set[asyncio.Task[None]] = set()
        self._link: IrohLink | None = None
        self._ledgers: dict[str | LedgerAccess, LedgerClient] = {}

    def ledger(self, address: str | LedgerAccess) -> LedgerClient:
        """The session's one client of the ledger at "NODEID@host:port": its nonces are handed out in one place. Imported here:
        who asks no ledger carries nothing of it.

        Raises:
            InputError: not an address.
        """
        from dds.runtime.ledger_client import ledger_at

        if address in self._config.ledger_access.hosts:  # one configured host stands for all of them
            address = self._config.ledger_access
        if address not in self._ledgers:
            self._ledgers[address] = ledger_at(address, self.client, self.name)
        return self._ledgers[address]

    # -- starting and stopping --------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Learn who is there.

        Raises:
            UnavailableError: none of the bootstrap nodes answers, and nobody on the LAN.
        """
        if self._config.lan:
            self._lan = LanPeers(self.client, self.name, self._config.lan_host, lambda raw, _: self._learn(raw))
            self._lan.start()
        for text in self._config.bootstrap:
            node, host, port = parse_node_address(text)
            self.client.learn(node, [(host, port)])
            self._bootstrap.append(node)
        for raw in self._remembered:
            self._recall(raw)
        if not (self._nodes and await self._is_still_there()):
            await self.refresh()
        if self._config.iroh:
            await self._start_link()

    async def _start_link(self) -> None:
        """The library is optional, and 19 MB: imported where it is asked for."""
        from dds.transport.iroh_link import IrohLink

        self._link = IrohLink(
            self.key, lambda node: self._nodes[node].iroh if node in self._nodes else (), relays=self._config.iroh_relays
        )
        await self._link.start(self._config.host)
        self.client.add_way(self._link.way_to)

    def _recall(self, raw: bytes) -> None:
        """A node that answered lately. It is worth dialling where its record has expired, too: its key proves who it is."""
        with contextlib.suppress(FormatError):
            record = _node_record(raw, self.name)
            node = NodeID(record.node_id)
            self._recent[node] = record
            self._keep(record)
            if not self.client.known(node):
                self.client.learn(node, [parse_address(address) for address in record.addresses])

    async def _is_still_there(self) -> bool:
        """Whether one of the first nodes that answered lately does so now. It is enough where records of others are current.
        Where none does, they are not asked again."""
        nodes = list(self._recent)[:PEX_ASKED_MAX]

        async def ask(node: NodeID) -> None:
            if not await self._exchange_peers(node):
                raise UnavailableError("no answer")

        with contextlib.suppress(UnavailableError):
            if nodes:
                await first_of([partial(ask, node) for node in nodes], [NEXT_RECENT_S] * len(nodes), lambda _: None)
                return True
        for node in nodes:
            del self._recent[node]
        return False

    async def keep_current(self) -> None:
        """Ask who is there, where that was long ago: a session may last for days. Where nobody answers, what is known stays."""
        if self.now_ms() - self._refreshed_ms >= NODES_KNOWN_MS:
            self._refreshed_ms = self.now_ms()
            with contextlib.suppress(UnavailableError):
                await self.refresh()

    async def refresh(self) -> None:
        """Ask those that answered lately and bootstrap nodes, in turn until PEX_ASKED_MAX have answered, whom they know. Where
        nobody has, those that were only late are asked again, with more patience."""
        waiting = list(dict.fromkeys([*list(self._recent)[:PEX_ASKED_MAX], *self._bootstrap]))
        answered, late = 0, list[NodeID]()
        while waiting and answered < PEX_ASKED_MAX:
            batch, waiting = waiting[: PEX_ASKED_MAX - answered], waiting[PEX_ASKED_MAX - answered :]
            answered += sum(await gather_all([self._exchange_peers(node, late=late) for node in batch]))
        for _ in range(PEX_LATE_ROUNDS):
            if answered or not late:
                break
            batch, late = late[:PEX_ASKED_MAX], late[PEX_ASKED_MAX:]
            answered = sum(await gather_all([self._exchange_peers(node, PEX_LATE_TIMEOUT_S, late) for node in batch]))
        if not answered and self._lan is not None and await self._lan.wait_for_first(LAN_WAIT_S):
            return
        if not answered and self._lan is not None and not self._bootstrap:
            raise UnavailableError(
                f"no node of network {self.name!r} answers on the LAN",
                hint="is one running there, with lan = true in its node.toml? `dds doctor`",
            )
        if self._bootstrap and not answered:
            raise UnavailableError(
                f"none of the {len(self._bootstrap)} bootstrap nodes of network {self.name!r} answers",
                hint="is the network up? `dds devnet status`, `dds doctor`",
            )

    async def _exchange_peers(self, node: NodeID, timeout_s: float = PEX_TIMEOUT_S, late: list[NodeID] | None = None) -> bool:
        """Whether it answered. Who may yet do so is added to `late`."""
        try:
            records = await peers_of(self.client, node, timeout_s=timeout_s)
        except DDSError as error:
            log.info("bootstrap node %s does not answer: %s", id_text(node), error.message)
            if late is not None and may_pass(error):
                late.append(node)
            return False
        self.answered.add(node)
        self.learn(records)
        return True

    def _learn(self, raw: bytes) -> None:
        with contextlib.suppress(FormatError):
            self._keep(_node_record(raw, self.name))

    def _keep(self, record: NodeRecord) -> None:
        node = NodeID(record.node_id)
        known = self._nodes.get(node)
        fresh = known is None or record.seq > known.seq
        if fresh and is_current(record, NODE, self.now_ms()) and (known or len(self._nodes) < NODES_MAX):
            self._nodes[node] = record
            self.client.learn(node, [parse_address(address) for address in record.addresses])

    def learn(self, records: Sequence[bytes]) -> None:
        """Signed node records from elsewhere; what does not hold is passed over."""
        for raw in records:
            self._learn(raw)

    async def stop(self) -> None:
        """Wait for announcements under way, but not for long; then leave the DHT."""
        if self._announcing:
            _, late = await asyncio.wait(self._announcing, timeout=ANNOUNCING_ENDS_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)
        if self._link is not None:
            await self._link.stop()
        if self._lan is not None:
            await self._lan.stop()
        if self._dht is not None:
            dht = await self._dht
            if dht is not None and dht is not self._given_dht:
                await dht.stop()

    # -- who is there -----------------------------------------------------------------------------------------------------

    def known_nodes(self) -> list[NodeID]:
        return list(dict.fromkeys([*self._nodes, *self._bootstrap]))

    def candidates(self, class_name: str) -> list[Candidate]:
        """Nodes that keep this class for others and have room, weighted by it."""
        now, role = self.now_ms(), storage_role(class_name)
        known = self._nodes.items()
        return self.places([node for node, r in known if role in r.roles and r.free_bytes > 0 and is_current(r, NODE, now)])

    def places(self, nodes: Iterable[NodeID]) -> list[Candidate]:
        """Where these nodes say that they are, whether or not they take anything now; without those that are not known."""
        records = [(node, self._nodes[node]) for node in nodes if node in self._nodes]
        return [
            Candidate(node, r.region, r.operator, r.subnet, min(max(r.free_bytes // MIB, 1), WEIGHT_MAX)) for node, r in records
        ]

    def labels(self, node: NodeID) -> tuple[str, str]:
        """(region, operator) as the node declares them; unknown nodes count as one of their own."""
        record = self._nodes.get(node)
        return (record.region, record.operator) if record else (id_text(node), id_text(node))

    def is_near(self, node: NodeID) -> bool:
        """Whether the node says that it stands in our region."""
        record = self._nodes.get(node)
        return record is not None and record.region == self._config.region

    def edges(self) -> list[tuple[NodeID, bool]]:
        """Nodes that cache for readers, and whether each is near."""
        now = self.now_ms()
        return [
            (node, record.region == self._config.region)
            for node, record in self._nodes.items()
            if EDGE_ROLE in record.roles and is_current(record, NODE, now)
        ]

    def lied(self, node: NodeID) -> None:
        """A node sent wrong bytes: others are preferred, and it is not paid for them."""
        self.ranking.lied(node)
        if self.purse is not None:
            self.purse.lied(node)

    def distance_s(self, node: NodeID) -> float:
        """Of a simulated network: seconds of a round trip that are added to what this machine takes."""
        record = self._nodes.get(node)
        return self._config.simulated_rtt_ms / 1000 if record is not None and record.region != self._config.region else 0.0

    def describe(self, node: NodeID) -> str:
        """For people: the start of the NodeID and where it says it is."""
        record = self._nodes.get(node)
        return id_text(node)[:12] + (f" ({record.region}, {record.addresses[0]})" if record and record.addresses else "")

    # -- requests ---------------------------------------------------------------------------------------------------------

    async def fetch(self, node: NodeID, path: str, kind: type[M], *, max_bytes: int, timeout_s: float) -> M:
        """GET a message.

        Raises:
            RemoteError: the peer's fault or absence.
            FormatError: what came is not such a message.
        """
        try:
            raw = await self.client.get(node, path, max_bytes=max_bytes, timeout_s=timeout_s)
        except DDSError as error:
            self._silent += may_pass(error)
            raise
        return decode(raw, kind, max_bytes=max_bytes)

    def count_silent(self) -> int:
        """How often `fetch` has failed for what may have been over a moment later."""
        return self._silent

    def received_bytes(self) -> int:
        return self.client.total().received_bytes

    def now_ms(self) -> int:
        return self._clock_ms()

    # -- the DHT ----------------------------------------------------------------------------------------------------------

    async def dht(self) -> DHTNode | None:
        """Our DHT node, joined at the first use; None where there is no way in."""
        if self._dht is None:
            self._dht = asyncio.create_task(self._join())
        return await asyncio.shield(self._dht)

    async def _join(self) -> DHTNode | None:
        ways_in = self._dht_ways_in()
        if self._given_dht is not None or not ways_in:
            return self._given_dht
        dht = DHTNode(self.name, is_guest=True)
        try:
            await dht.start("127.0.0.1" if all_loopback(ways_in) else "0.0.0.0", 0, ways_in)  # noqa: S104 - a DHT client must be reachable
        except DDSError as error:
            log.warning("the DHT cannot be joined: %s", error.message)
            return None
        return dht

    def _dht_ways_in(self) -> list[tuple[str, int]]:
        """The configured addresses, then those in verified records, nodes that answered first."""
        answered = {*self.answered, *(self._lan.answered if self._lan is not None else ())}
        ways_in = [parse_host_port(text) for text in self._config.dht_bootstrap]
        ways_in += [way for node, record in self._nodes.items() if node in answered for way in dht_addresses(record)]
        others = [way for record in self._nodes.values() for way in dht_addresses(record)]
        ways_in += [way for way in others if all_loopback([way]) == all_loopback(ways_in)][:DHT_WAYS_IN_MAX]
        return list(dict.fromkeys(ways_in))

    async def _ask_dht(self, question: Callable[[Locator], Awaitable[T]]) -> T | None:
        """What our DHT node finds; None where there is none, or it has just stopped."""
        dht = await self.dht()
        if dht is None:
            return None
        if self._locator is None:
            self._locator = Locator(self.name, dht, os.urandom(32), clock_ms=self.now_ms)
        try:
            return await question(self._locator)
        except UnavailableError:
            return None

    async def content_providers(self, content: CID) -> ContentProviders:
        """Whom announcements name as holders of the content's manifest, by turns of each record, and as its origins."""
        found = await self._ask_dht(lambda locator: locator.find_content(content, fresh=True))
        if found is None:
            return ContentProviders([], [])
        own = [self._provider(record) for record in found.providers if record.kind == "manifest"]
        named = [[NodeID(holder) for holder in record.holders] for record in found.announces]
        by_turns = chain.from_iterable(zip_longest(*named, own))
        origins = sorted((record for record in found.providers if record.kind == "origin"), key=lambda record: -record.seq)
        for record in origins:  # each put's is somewhere else
            self.client.learn(NodeID(record.node_id), [parse_address(address) for address in record.addresses])
        holders = list(dict.fromkeys(node for node in by_turns if node is not None))
        return ContentProviders(holders, [NodeID(record.node_id) for record in origins])

    async def segment_holders(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        """(fragment index, node) as the nodes themselves announce."""
        records = await self._ask_dht(lambda locator: locator.find_segment(segment_id, fresh=True))
        return [(record.index, self._provider(record)) for record in records or ()]

    def _provider(self, record: ContentProvider | SegmentProvider) -> NodeID:
        """The node that says so. It is dialled where its latest word says that it is."""
        node = NodeID(record.node_id)
        known = self._nodes.get(node)
        if not self.client.known(node) or (known is not None and known.seq < record.seq):
            self.client.learn(node, [parse_address(address) for address in record.addresses])
        return node

    async def announce(self, content: CID, holders: Sequence[NodeID]) -> None:
        """Say in the DHT who holds the manifest. Goes on in the background; `stop` waits for it."""
        self.in_background(self._announce(content, holders))

    def in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run an announcement that nobody waits for before `stop`."""
        task = asyncio.create_task(work)
        self._announcing.add(task)
        task.add_done_callback(self._announcing.discard)

    async def _announce(self, content: CID, holders: Sequence[NodeID]) -> None:
        now = self.now_ms()
        dht = await self.dht()
        if dht is not None:
            await put_holders_record(dht, self.key, self.name, content, holders, now)

    @property
    def origin_host(self) -> str | None:
        """The address that this home serves its own puts from; None when it is one that others on this network can't dial."""
        host = self._config.host
        ways_in = [parse_host_port(text) for text in self._config.dht_bootstrap]
        return host if not all_loopback([(host, 0)]) or all_loopback(ways_in) else None

    async def announce_origin(self, content: CID, address: str) -> None:
        """Say in the DHT that this home serves the blocks of `content` at `address`, for ORIGIN_LIFETIME_MS."""
        dht = await self.dht()
        if dht is not None:
            await put_origin_record(dht, self.key, self.name, content, [address])

    async def withdraw_origin(self, content: CID, address: str) -> None:
        """Say in the DHT that it does so no more."""
        dht = await self.dht()
        if dht is not None:
            await put_origin_record(dht, self.key, self.name, content, [address], is_over=True)


@lru_cache(RECORDS_CACHED_MAX)
def _node_record(raw: bytes, network: str) -> NodeRecord:
    return open_record(raw, NODE, network)


@asynccontextmanager
async def open_network(
    key: SigningKey, config: ClientConfig, purse: Purse | None = None, *, remembered: Sequence[bytes] = ()
) -> AsyncIterator[Network]:
    """A started network; left cleanly whatever happens inside. Nodes that want to be paid are paid from `purse`. `remembered`:
    as of a Network."""
    known: list[Network] = []
    distance = (lambda node: known[0].distance_s(node)) if config.simulated_rtt_ms else None
    async with PeerClient(key, network=config.network, distance=distance, payer=purse) as client:
        network = Network(key, config, client, purse=purse, remembered=remembered)
        if purse is not None:
            purse.start(client, network.ledger(config.ledger) if config.ledger else None)
        known.append(network)
        try:
            await network.start()
            yield network
        finally:
            if purse is not None:
                await purse.settle()
            await network.stop()
