"""A client's view of the network: connections, known nodes, who holds what, and how each node has behaved.

Nodes are learned by peer exchange (directory.py); the DHT is joined only when the provider index is not enough. Nothing
learned here is trusted: records are signed by the node they describe, and bytes are checked by their hashes elsewhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from dds.client.discovery.address_finder import AddressFinder
from dds.client.discovery.connections import SMALL_NETWORK_NODES_MAX, WARM_NODES_MAX, Connections
from dds.client.discovery.dht_guest import DhtGuest
from dds.client.discovery.directory import Directory
from dds.client.discovery.hints import HintSender
from dds.client.discovery.providers import IndexClient, ProviderSearch
from dds.client.discovery.retry import is_transient
from dds.placement.roles import STORAGE_ROLES, storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.node_names import is_name, node_label
from dds.primitives.regions import is_same_region, standard_region
from dds.primitives.units import MIB
from dds.protocol.addresses import is_loopback, is_private_daemon
from dds.protocol.edge_choice import EdgeChoice
from dds.protocol.forwarding import Turns
from dds.protocol.providers import by_turns
from dds.protocol.ranking import NodeRanking
from dds.protocol.speeds import SourceLoads, SpeedMeter
from dds.runtime.tasks import gather_all
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import LedgerAccess, no_ledger
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.known_names import load_names
from dds.transport.borrowing import BorrowingClient
from dds.transport.client import Payer, PeerClient
from dds.transport.dht import DHTNode
from dds.wire.codec import Message, decode
from dds.wire.discovery import (
    NODE,
    is_current,
    parse_address,
    relays_of,
)
from dds.wire.providers import BUCKET_BYTES, KEY_BYTES, ProviderKey, content_key, segment_key

if TYPE_CHECKING:  # imported on use, since reading a post needs none of them
    from dds.client.discovery.lan import LanPeers
    from dds.client.discovery.locate import Locator
    from dds.ledger_client.client import LedgerClient
    from dds.placement.selection import Candidate
    from dds.wire.discovery import NodeRecord

log = logging.getLogger(__name__)
M = TypeVar("M", bound=Message)

NODES_KNOWN_MS: Final = 5 * 60_000  # then peers are queried again; node records are valid for 15 minutes or more
RECHECK_MS: Final = 15_000  # minimum time between exchanges triggered by unreachable nodes
LAN_WAIT_S: Final = 5.0  # for the first LAN node, if no bootstrap node answers
ANNOUNCING_ENDS_S: Final = 6.0  # how long `stop` waits for pending announcements
DHT_PUTS_AT_ONCE: Final = 16
WARM_EDGES_MAX: Final = 48
EDGE_ROLE: Final = "ecn"


@dataclass(frozen=True, slots=True)
class ContentProviders:
    """The announced providers of an object. None of them is verified."""

    holders: list[NodeID]  # hold its manifest
    origins: list[NodeID]  # serve its blocks directly; latest announcement first


class Purse(Payer, Protocol):
    """The interface through which a network pays nodes for reads (client/payment/channels.py)."""

    unpaid: dict[NodeID, str]
    unpaid_at_s: dict[NodeID, float]

    def start(self, client: PeerClient, ledger: Callable[[], LedgerClient] | None = None) -> None:
        """Pay over these connections."""
        ...

    def has_spent_half(self) -> bool: ...

    def pay_up_to(self, amount: int, now_ms: Callable[[], int]) -> None:
        """Pay without confirmation, at most `amount` base units in any 30 days."""
        ...

    def lied(self, node: NodeID) -> None:
        """Stop paying a node that sent corrupt data."""
        ...

    async def settle(self) -> int:
        """Pay outstanding debts, and return the total paid in this session."""
        ...

    def hint(self) -> str | None:
        """Return advice if nodes demanded payment and did not get it."""
        ...


class Network:
    """Create it with `open_network`. All requests to nodes share `client` and `ranking`."""

    def __init__(
        self,
        key: SigningKey,
        config: ClientConfig,
        client: PeerClient,
        dht: DHTNode | None = None,
        purse: Purse | None = None,
        *,
        remembered: Sequence[bytes] = (),
        cache: Path | None = None,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        """`dht`: an already joined node, which is left running; by default one is started on first use. `purse`: pays for the
        reads of `client`. `remembered`: signed records of recently reachable nodes, best first. `cache`: where those records
        are saved for the next session.
        """
        self.key, self.name, self.client = key, config.network, client
        self.ranking = NodeRanking(self.is_near)
        self.listed_segments: Callable[[CID], Sequence[SegmentID]] = lambda content: ()  # by the home's catalog; blocks
        self.speeds = SpeedMeter()  # only a node's prober adds nodes to it
        self.source_loads = SourceLoads(NodeID(key.public))
        self.turns = Turns()  # of the holders that forward our uploads
        self.edge_choice = EdgeChoice()
        self.connections = Connections(client, self._pings)
        self.purse = purse
        self.capped: set[NodeID] = set()  # at their last health check, their traffic caps made them refuse reads
        self.turn = 0  # spreads small reads over their copies
        self._config = config
        self._directory = Directory(config, client, clock_ms)
        self._nodes = self._directory.records
        self._index = IndexClient(client, self._directory, self.connections)
        self._hints = HintSender(self._index, self.in_background)
        self._addresses = AddressFinder(self._directory, self._index)
        client.find_addresses_with(self._addresses.find)
        client.watch_unreachable(self._addresses.unreachable)
        self._remembered, self._cache, self._clock_ms = remembered, cache, clock_ms
        self._rechecking: asyncio.Task[None] | None = None
        self._was_offline = False
        self._given_dht = dht
        self._lan: LanPeers | None = None
        self._guest = DhtGuest(self.name, self._directory.dht_addresses, self._directory.dht_contacts)
        self._locator: Locator | None = None
        self._transient_failures = 0
        self._refreshed_ms = self.now_ms()
        self._announcing: set[asyncio.Task[None]] = set()
        self._ledgers: dict[str | LedgerAccess, LedgerClient] = {}

    def ledger(self, address: str | LedgerAccess) -> LedgerClient:
        """Return the session's only client of the ledger at "NODEID@host:port", so that nonces are assigned in one place. The
        ledger code is imported here, so that sessions without a ledger do not load it.

        Raises:
            InputError: the address is invalid.
        """
        from dds.ledger_client.client import ledger_at

        if address in self._ledger_access.hosts:  # one configured host stands for all of them
            address = self._ledger_access
        if address not in self._ledgers:
            self._ledgers[address] = ledger_at(address, self.client, self.name)
            home = Home(Path(self._config.directory))
            if self._config.directory and home.config_file.exists():  # not a node's directory
                self._ledgers[address].fees.catalog_file = home.catalog_file
                self._ledgers[address].serve_user()
        return self._ledgers[address]

    @cached_property
    def _ledger_access(self) -> LedgerAccess:
        return self._config.ledger_access

    def configured_ledger(self) -> LedgerClient | None:
        return self.ledger(self._config.ledger) if self._config.ledger else None

    @property
    def first_budget(self) -> int:
        return self._config.first_budget

    def require_ledger(self) -> None:
        """Call before a write: without a ledger, nodes neither repair nor delete.

        Raises:
            InputError: the home names none.
        """
        if not self._config.ledger:
            raise no_ledger()

    # -- starting and stopping --------------------------------------------------------------------------------------------

    async def start(self, from_daemon: Sequence[bytes] = ()) -> None:
        """Discover the nodes. `from_daemon`: current records; if they go beyond the daemon's own, no peer exchange is needed.

        Raises:
            UnavailableError: no bootstrap node or LAN node answers.
        """
        if self._config.lan:
            from dds.client.discovery.lan import LanPeers

            self._lan = LanPeers(self.client, self.name, self._config.lan_host, lambda raw, _: self._learn(raw))
            self._lan.start()
        self._directory.load(self._remembered)
        if len(named := self._directory.learn(from_daemon)) > 1:
            self._directory.answered = {named[0]: 0.0}
        else:
            await self.refresh()
        self.client.watch_unreachable(self._recheck)

    @property
    def answered(self) -> set[NodeID]:
        """The nodes that answered in the latest peer exchange."""
        return set(self._directory.answered)

    async def keep_current(self) -> None:
        """Refresh the node list if it is stale, since a session may last for days. Keeps the old list if no node answers."""
        self.connections.used()
        if self.now_ms() - self._refreshed_ms >= (RECHECK_MS if self._was_offline else NODES_KNOWN_MS):
            await self._try_refresh()

    def _recheck(self, unreachable: NodeID) -> None:
        """Start a peer exchange, which shows whether the node has moved or our own link is down."""
        self._addresses.unreachable(unreachable)
        if self.now_ms() - self._refreshed_ms >= RECHECK_MS and (self._rechecking is None or self._rechecking.done()):
            self._rechecking = asyncio.create_task(self._try_refresh())

    async def _try_refresh(self) -> None:
        self._refreshed_ms = self.now_ms()
        with contextlib.suppress(UnavailableError):
            await self.refresh()

    async def refresh(self) -> None:
        """Ask known nodes, bootstrap nodes and, failing those, ledger hosts for current records.

        Raises:
            UnavailableError: no node answers.
        """
        answered = await self._directory.exchange()
        self._refreshed_ms = self.now_ms()
        if answered and self._was_offline:
            self.ranking.forgive()
            self._guest.contact.check_now()
        self._was_offline = not answered
        if answered and self._cache is not None:
            self.in_background(self._directory.save(self._cache))
        if not answered and self._lan is not None and await self._lan.wait_for_first(LAN_WAIT_S):
            return
        if not answered and self._lan is not None and not self._config.bootstrap:
            raise UnavailableError(
                f"no node of network {self.name!r} answers on the LAN",
                hint="check that a node is running there with lan = true in its node.toml, and run: dds doctor",
            )
        if self._config.bootstrap and not answered:
            raise UnavailableError(
                f"cannot reach any node of network {self.name!r}",
                hint="check that this machine is online and the network is running: dds doctor (for a devnet: dds devnet "
                "status)",
            )

    def _learn(self, raw: bytes) -> None:
        self.learn([raw])

    def learn(self, records: Sequence[bytes]) -> None:
        """Add signed node records from another source, ignoring invalid ones."""
        self._directory.learn(records)

    async def stop(self) -> None:
        """Wait briefly for pending announcements, then leave the DHT."""
        if self._rechecking is not None:
            self._rechecking.cancel()
            await asyncio.gather(self._rechecking, return_exceptions=True)
        self._refreshed_ms = self.now_ms()  # prevents another recheck
        self._hints.closing.set()
        if self._announcing:
            _, late = await asyncio.wait(self._announcing, timeout=ANNOUNCING_ENDS_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)
        await self.connections.close()
        if self._lan is not None:
            await self._lan.stop()
        await self._guest.stop()

    # -- known nodes ------------------------------------------------------------------------------------------------------

    def is_known(self, node: NodeID) -> bool:
        return node in self._nodes or bool(self.client.known(node))

    def known_nodes(self) -> list[NodeID]:
        return list(dict.fromkeys([*self._nodes, *self._directory.bootstrap]))

    def storing_nodes(self) -> list[NodeID]:
        """Return the known nodes, except those whose records show no storage role."""
        directory = self._directory
        return [*directory.with_role(STORAGE_ROLES), *(node for node in directory.bootstrap if node not in self._nodes)]

    def lane_size(self, class_name: str) -> int:
        """Count the storing nodes, except those that could not replace a holder of this class."""
        others = set(self._directory.with_role(STORAGE_ROLES))
        others.difference_update(self._directory.with_role(frozenset((storage_role(class_name),))))
        return len(self.storing_nodes()) - len(others)

    @property
    def is_small(self) -> bool:
        return len(self.storing_nodes()) <= SMALL_NETWORK_NODES_MAX

    @property
    def is_sampled(self) -> bool:
        return self._directory.is_sample

    def _pings(self) -> dict[NodeID, str]:
        edges, storing = [node for node, is_near in self.edges() if is_near], self.storing_nodes()
        nodes = [*edges[:WARM_EDGES_MAX], *(storing if len(storing) <= WARM_NODES_MAX else ())]
        ledger = {self.ledger(self._config.ledger).host: "/v1/ledger/head"} if self._config.ledger else {}
        return ledger | dict.fromkeys(nodes, "/v1/node")

    def candidates(self, class_name: str) -> list[Candidate]:
        """Return the nodes that store this class and have free space, weighted by that space."""
        now, role = self.now_ms(), storage_role(class_name)
        known = ((node, self._nodes[node]) for node in self._directory.with_role(frozenset((role,))))
        return self.places([node for node, r in known if r.free_bytes > 0 and is_current(r, NODE, now)])

    def places(self, nodes: Iterable[NodeID]) -> list[Candidate]:
        """Return the declared locations of these nodes, whether or not they accept data now. Omits unknown nodes."""
        from dds.placement.selection import WEIGHT_MAX, Candidate

        records = [(node, record) for node in nodes if (record := self._directory.latest(node))]
        return [
            Candidate(node, standard_region(r.region), r.operator, r.subnet, min(max(r.free_bytes // MIB, 1), WEIGHT_MAX))
            for node, r in records
        ]

    def records(self) -> list[NodeRecord]:
        return list(self._nodes.values())

    def relays(self, node: NodeID) -> frozenset[NodeID]:
        """Return the members through which the node is reached; none if it has an open port, or is unknown."""
        record = self._directory.latest(node)
        return frozenset(relays_of(record) if record else ())

    def labels(self, node: NodeID) -> tuple[str, str]:
        """Return the node's declared (region, operator). An unknown node counts as its own region and operator."""
        record = self._directory.latest(node)
        return (standard_region(record.region), record.operator) if record else (id_text(node), id_text(node))

    def is_near(self, node: NodeID) -> bool:
        """Whether the node declares our region."""
        record = self._directory.latest(node)
        return record is not None and is_same_region(record.region, self._config.region)

    def edges(self) -> list[tuple[NodeID, bool]]:
        """Return the edges, and whether each is in our region."""
        now, edges = self.now_ms(), self._directory.with_role(frozenset((EDGE_ROLE,)))
        records = ((node, self._nodes[node]) for node in edges)
        return [(node, is_same_region(r.region, self._config.region)) for node, r in records if is_current(r, NODE, now)]

    def lied(self, node: NodeID) -> None:
        """Record that a node sent corrupt data: it is ranked lower and not paid."""
        self.ranking.lied(node)
        if self.purse is not None:
            self.purse.lied(node)

    def distance_s(self, node: NodeID) -> float:
        """Return the seconds that a simulated network adds to each round trip to this node."""
        record = self._nodes.get(node)
        return self._config.simulated_rtt_ms / 1000 if record is not None and record.region != self._config.region else 0.0

    async def names(self, nodes: Iterable[bytes]) -> dict[bytes, str]:
        """The names of those nodes that have one. It never fails; see `read_names`."""
        if (ledger := self.configured_ledger()) is None:
            return {}
        from dds.ledger_client.names import read_names

        return await read_names(ledger, nodes)

    def label(self, node: NodeID) -> str:
        return node_label(node, self.saved_name(node))

    def saved_name(self, node: NodeID) -> str:
        """The name that this home saw last, so that no transfer waits for a name. Empty: none."""
        name = load_names(self._ledger_access.directory).get(node, "")
        return name if is_name(name) else ""

    def describe(self, node: NodeID) -> str:
        """Describe a node for messages: its label and its declared location."""
        record = self._directory.latest(node)
        return self.label(node) + (f" ({record.region}, {record.addresses[0]})" if record and record.addresses else "")

    # -- requests ---------------------------------------------------------------------------------------------------------

    async def fetch(self, node: NodeID, path: str, kind: type[M], *, max_bytes: int, timeout_s: float) -> M:
        """GET a message.

        Raises:
            RemoteError: the peer failed or is unreachable.
            FormatError: the reply is not a message of this kind.
        """
        timeout_s = self.connections.silence.timeout_s(node, timeout_s)
        try:
            raw = await self.client.get(node, path, max_bytes=max_bytes, timeout_s=timeout_s)
        except DDSError as error:
            self._transient_failures += is_transient(error)
            raise
        return decode(raw, kind, max_bytes=max_bytes)

    def count_silent(self) -> int:
        """Return how many `fetch` calls have failed with a transient error."""
        return self._transient_failures

    def received_bytes(self) -> int:
        return self.client.received_bytes()

    def now_ms(self) -> int:
        return self._clock_ms()

    # -- finding holders --------------------------------------------------------------------------------------------------

    def search_providers(self, key: ProviderKey) -> ProviderSearch:
        """Create a lookup in the provider index, without starting it."""
        return ProviderSearch(key, self._index)

    async def find_keepers(self, bucket: int, without: NodeID | None = None) -> list[NodeID]:
        """Find the index nodes nearest to a bucket. `without` is neither asked nor returned."""
        key = ProviderKey(bucket.to_bytes(BUCKET_BYTES, "big").ljust(KEY_BYTES, b"\x00"))
        return await self.search_providers(key).keepers(without)

    async def find_address(self, node: NodeID) -> None:
        """Search for a node that the ledger names, more thoroughly than a request to it would."""
        if not self.is_known(node):
            await self._addresses.search(node)

    async def content_providers(self, content: CID) -> ContentProviders:
        """Find an object's origins, and its manifest's holders in the provider index and the DHT."""
        search = self.search_providers(content_key(content))
        _, found = await gather_all([search.finish(), self.providers_in_dht(content)])
        assert found is not None
        return ContentProviders(list(dict.fromkeys([*search.manifest_holders(), *found.holders])), found.origins)

    async def segment_holders(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        """Return the (fragment index, node) pairs that nodes list in the provider index."""
        search = self.search_providers(segment_key(segment_id))
        await search.finish()
        return search.fragment_holders()

    # -- the DHT ----------------------------------------------------------------------------------------------------------

    async def dht(self, wait_s_min: float = 0.0) -> DHTNode | None:
        """Return our DHT node, joining on first use. None while no other node answers, as when UDP is blocked."""
        if self._given_dht is not None:
            return None if self._given_dht.is_isolated else self._given_dht
        return await self._guest.node(min(self._directory.answered.values(), default=0.0), wait_s_min)

    async def providers_in_dht(self, content: CID) -> ContentProviders:
        """Find an object's manifest holders, interleaved across records, and its origins in the DHT. Without the DHT, any known
        node may be a holder.
        """
        found = None
        if (dht := await self.dht()) is not None:
            if self._locator is None:
                from dds.client.discovery.locate import Locator

                self._locator = Locator(self.name, dht, os.urandom(32), clock_ms=self.now_ms)
            with contextlib.suppress(UnavailableError):  # the DHT node has just stopped
                found = await self._locator.find_content(content)
        if found is None:
            return ContentProviders([node for node, record in self._nodes.items() if not is_private_daemon(record)], [])
        named = [[NodeID(holder) for holder in record.holders] for record in found.announces]
        origins = sorted(found.origins, key=lambda record: -record.seq)
        for record in origins:  # each put serves from a different address
            self._directory.dial_at(NodeID(record.node_id), [parse_address(address) for address in record.addresses])
        return ContentProviders(by_turns(named), [NodeID(record.node_id) for record in origins])

    async def announce(self, content: CID, holders: Sequence[NodeID]) -> None:
        """Tell the provider index who holds the manifest, so that a stranger finds it before the holders list it."""
        self._fall_back_on_dht({content: holders}, await self._hints.send(content_key(content), holders))

    async def announce_all(self, holders: Mapping[CID, Sequence[NodeID]]) -> bool:
        """Like `announce`, for objects that their holders list only with the daily refresh. It replaces this home's earlier
        hints. Returns False if the index lacks some, and the network is too large for readers to ask every node.
        """
        missed = await self._hints.send_all({content_key(content): nodes for content, nodes in holders.items()})
        self._fall_back_on_dht(holders, missed)
        return not missed or self.is_small

    def _fall_back_on_dht(self, holders: Mapping[CID, Sequence[NodeID]], missed: set[ProviderKey]) -> None:
        left = [each for each in holders.items() if content_key(each[0]) in missed]
        if left and not self.is_small:
            self.in_background(self._announce_in_dht(left))

    def in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run an announcement in the background. Only `stop` waits for it."""
        task = asyncio.create_task(work)
        self._announcing.add(task)
        task.add_done_callback(self._announcing.discard)

    async def _announce_in_dht(self, holders: Sequence[tuple[CID, Sequence[NodeID]]]) -> None:
        from dds.client.discovery.announcing import put_holders_record

        now = self.now_ms()
        if (dht := await self.dht()) is not None:
            for at in range(0, len(holders), DHT_PUTS_AT_ONCE):
                batch = holders[at : at + DHT_PUTS_AT_ONCE]
                await gather_all([put_holders_record(dht, self.key, self.name, cid, nodes, now) for cid, nodes in batch])

    @property
    def origin_host(self) -> str | None:
        """The address from which this home serves its own puts, or None if other nodes cannot reach it."""
        host = self._config.host
        return host if not is_loopback(host) or self._directory.is_on_loopback() else None

    async def announce_origin(self, content: CID, address: str) -> None:
        """Announce in the DHT that this home serves the blocks of `content` at `address`, for ORIGIN_LIFETIME_MS."""
        from dds.client.discovery.announcing import put_origin_record

        dht = await self.dht()
        if dht is not None:
            await put_origin_record(dht, self.key, self.name, content, [address])

    async def withdraw_origin(self, content: CID, address: str) -> None:
        """Withdraw the announcement made by `announce_origin`."""
        from dds.client.discovery.announcing import put_origin_record

        dht = await self.dht()
        if dht is not None:
            await put_origin_record(dht, self.key, self.name, content, [address], is_over=True)


@asynccontextmanager
async def open_network(
    key: SigningKey,
    config: ClientConfig,
    purse: Purse | None = None,
    *,
    remembered: Sequence[bytes] = (),
    cache: Path | None = None,
    daemon: str = "",
    dht: DHTNode | None = None,
    clock_ms: Callable[[], int] = wall_clock_ms,
) -> AsyncIterator[Network]:
    """Start a network, and stop it cleanly on exit. `purse` pays the nodes that charge for reads. `daemon`: the socket through
    which to borrow connections. The other arguments are those of `Network`.
    """
    known: list[Network] = []
    distance = (lambda node: known[0].distance_s(node)) if config.simulated_rtt_ms else None
    async with BorrowingClient(key, network=config.network, distance=distance, payer=purse) as client:
        network = Network(key, config, client, dht, purse, remembered=remembered, cache=cache, clock_ms=clock_ms)
        if purse is not None:
            purse.start(client, (lambda: network.ledger(config.ledger)) if config.ledger else None)
        known.append(network)
        try:
            network.connections.are_borrowed = bool(daemon) and await client.borrow(daemon)
            await network.start(client.daemon_records)
            yield network
        finally:
            if purse is not None:
                await purse.settle()
            await network.stop()
