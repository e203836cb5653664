"""The nodes that a client knows, their addresses, and the peers to ask for more.

Records are signed by the node they describe. An expired one still gives an address worth trying, since the node proves its key
when it is dialled. Source: docs/spec/discovery.md, "Joining as a client".
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import Final

from dds.client.discovery.exchange import Exchange
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.ids import NodeID
from dds.protocol.addresses import Address, all_loopback, dht_addresses, dial_addresses, is_loopback, is_private_daemon
from dds.protocol.landmarks import LOOK_UP_FROM_PEERS
from dds.protocol.providers import Ring, by_turns
from dds.storage.homes.addresses import parse_host_port, parse_node_address
from dds.storage.homes.home import ClientConfig
from dds.storage.homes.known_hosts import present_hosts
from dds.storage.homes.known_nodes import NODES_KEPT_MAX, save_known_nodes
from dds.transport.client import PeerClient
from dds.wire.discovery import CLOCK_SKEW_MS_MAX, NODE, NODE_LIFETIME_MS, NodeRecord, is_current, open_record, relays_of
from dds.wire.providers import TAGS_MAX, is_index_node, record_tag

log = logging.getLogger(__name__)

NODES_MAX: Final = 4096
FORGOTTEN_PART: Final = 8  # a full directory forgets 1/N of its nodes
RECORDS_CACHED_MAX: Final = 256  # verified records; every queried node returns much the same ones


class Directory:
    def __init__(self, config: ClientConfig, client: PeerClient, clock_ms: Callable[[], int]) -> None:
        self._config, self._client, self._clock_ms = config, client, clock_ms
        self.records: dict[NodeID, NodeRecord] = {}  # records that were current when they arrived
        self.ring = Ring()  # the index nodes among them, and those that others have referred to
        self._tags: dict[NodeID, bytes] = {}  # of those records
        self.bootstrap: dict[NodeID, list[Address]] = {}
        self.answered: dict[NodeID, float] = {}  # nodes that answered the latest exchange, with response times in seconds
        self._latest: dict[NodeID, tuple[NodeRecord, bytes]] = {}  # includes expired records
        self._saved: list[bytes] = []
        self._saving = asyncio.Lock()
        self._by_roles: dict[frozenset[str], list[NodeID]] = {}  # emptied when `records` changes

    def with_role(self, roles: frozenset[str]) -> Sequence[NodeID]:
        """Return the nodes in `records` that have one of these roles. Every put and read asks, so the answer is cached."""
        if roles not in self._by_roles:
            self._by_roles[roles] = [node for node, record in self.records.items() if not roles.isdisjoint(record.roles)]
        return self._by_roles[roles]

    @property
    def is_sample(self) -> bool:
        """Whether the network has more nodes than one peer exchange names."""
        return len(self._latest) >= LOOK_UP_FROM_PEERS

    def latest(self, node: NodeID) -> NodeRecord | None:
        """The node's record, even if it has expired, as most records in the referrals of a large network have."""
        return self._latest[node][0] if node in self._latest else None

    def load(self, remembered: Sequence[bytes]) -> None:
        """Load the configured nodes and those of an earlier session."""
        for node, host, port in map(parse_node_address, self._config.bootstrap):
            self.bootstrap.setdefault(node, []).append((host, port))
            self._client.learn(node, self.bootstrap[node])
        self._saved = list(remembered)
        self.learn(remembered)

    def learn(self, records: Sequence[bytes], *, are_referrals: bool = False) -> list[NodeID]:
        """Store those of these signed records that are new. Returns the nodes of all valid ones.

        Referrals join the ring even if they have expired, as most records in the peer tables of a large network have.
        """
        nodes = []
        for raw in records:
            with suppress(FormatError):
                record = _verified(raw, self._config.network)
                self._keep(record, raw)
                nodes.append(NodeID(record.node_id))
                if are_referrals and nodes[-1] in self._latest:
                    self._enter_ring(nodes[-1])
        return nodes

    def _keep(self, record: NodeRecord, raw: bytes) -> None:
        node, now_ms = NodeID(record.node_id), self._clock_ms()
        is_wanted = node not in self._latest or record.seq > self._latest[node][0].seq
        if not is_wanted or record.seq > now_ms + CLOCK_SKEW_MS_MAX:
            return
        if node not in self._latest and len(self._latest) >= NODES_MAX:
            self._forget_some(now_ms)
        self._latest[node] = record, raw
        if is_current(record, NODE, now_ms):
            self.records[node] = record
            self._by_roles.clear()
            self._enter_ring(node)
        self.dial_at(node, [])

    def _forget_some(self, now_ms: int) -> None:
        """Forget expired records, then some of the later half, so that no flood displaces the nodes that were known first."""
        nodes = [node for node in self._latest if node not in self.bootstrap and node not in self.answered]
        expired = [node for node in nodes if self._latest[node][0].expires_ms <= now_ms]
        for node in islice(dict.fromkeys(expired + nodes[len(nodes) // 2 :]), NODES_MAX // FORGOTTEN_PART):
            del self._latest[node]
            self.records.pop(node, None)
            self._leave_ring(node)
        self._by_roles.clear()

    def _enter_ring(self, node: NodeID) -> None:
        record = self._latest[node][0]
        self._tags[node] = record_tag(record)
        self.ring.update(node, is_member=is_index_node(record))

    def _leave_ring(self, node: NodeID) -> None:
        self._tags.pop(node, None)
        self.ring.update(node, is_member=False)

    def failed(self, node: NodeID) -> None:
        """A node with an old record has probably left. A new record or a referral brings it back."""
        if node in self._latest and self._latest[node][0].seq + NODE_LIFETIME_MS <= self._clock_ms():
            self._leave_ring(node)

    def tags(self, nodes: Iterable[NodeID]) -> bytes:
        """Return the tags of as many of these members of the ring as fit a request."""
        return b"".join([self._tags[node] for node in islice(nodes, TAGS_MAX)])

    def all_tags(self) -> bytes | None:
        """Return the tags of all records, if they fit a request."""
        return b"".join(self._tags.values()) if len(self._tags) <= TAGS_MAX else None

    def dial_at(self, node: NodeID, first: Sequence[Address]) -> None:
        """Dial `first`, then the record's addresses, then the configured ones, since a DNS name outlives a record.

        A node or relay on this machine comes before its record, which leads out through the router.
        """
        record = self.latest(node)
        recorded, relays = ([], []) if record is None else (dial_addresses(record), relays_of(record))
        local = [each for way in (node, *relays) for each in self.bootstrap.get(way, ()) if is_loopback(each[0])]
        self._client.learn(node, list(dict.fromkeys([*first, *local, *recorded, *self.bootstrap.get(node, ())])))

    async def exchange(self) -> bool:
        """Fetch current records. Returns whether any node answered."""
        contacts = by_turns([self._best(), self.bootstrap])
        contacts.sort(key=lambda node: node in self._latest and is_private_daemon(self._latest[node][0]))  # their records lag
        exchange = Exchange(self._client, contacts, self._ledger_hosts(), self.learn)
        await exchange.run(one_is_enough=bool(self.records))
        self.answered = exchange.answered
        return bool(self.answered)

    def _ledger_hosts(self) -> list[NodeID]:
        hosts = [parse_node_address(text) for text in present_hosts(self._config.ledger_access)]
        for node, host, port in hosts:
            if not self._client.known(node):
                self._client.learn(node, [(host, port)])
        return [node for node, _, _ in hosts]

    def _best(self) -> list[NodeID]:
        """Rank the nodes: those that answered, then the others in order of discovery, then those with expired records."""
        now_ms = self._clock_ms()
        others = sorted(self._latest, key=lambda node: self._latest[node][0].expires_ms <= now_ms)
        return [node for node in dict.fromkeys([*self.answered, *others]) if node in self._latest][:NODES_KEPT_MAX]

    async def save(self, path: Path) -> None:
        """Save the best nodes for the next session, unless the home is read-only."""
        async with self._saving:
            records = [self._latest[node][1] for node in self._best()]
            if records[:1] == self._saved[:1] and set(records) == set(self._saved):
                return
            self._saved = records
            try:
                await asyncio.to_thread(save_known_nodes, path, records)
            except ConfigError as error:
                log.info("cannot save the known nodes: %s", error.message)

    def dht_addresses(self) -> list[Address]:
        """Return DHT addresses, alternating the configured ones with a sample of known nodes that starts with those that
        answered.
        """
        records = [record for record in self.records.values() if not is_private_daemon(record)] or list(self.records.values())
        random.SystemRandom().shuffle(records)
        records.sort(key=lambda record: record.node_id not in self.answered)
        recorded = [address for record in records[:NODES_KEPT_MAX] for address in dht_addresses(record)]
        return by_turns([recorded, map(parse_host_port, self._config.dht_bootstrap)])

    def dht_contacts(self) -> list[Address]:
        """`dht_addresses`, with loopback for the home's own node: its router may not let this machine reach the public one."""
        here = {
            (host, port): ("127.0.0.1", port)
            for node, configured in self.bootstrap.items()
            if node in self.records and all_loopback(configured)
            for host, port in dht_addresses(self.records[node])
            if not is_loopback(host)
        }
        return list(dict.fromkeys(here.get(address, address) for address in self.dht_addresses()))

    def is_on_loopback(self) -> bool:
        """Whether the whole network is on this machine."""
        return all_loopback([*self.dht_addresses(), *chain.from_iterable(self.bootstrap.values())])


@lru_cache(RECORDS_CACHED_MAX)
def _verified(raw: bytes, network: str) -> NodeRecord:
    return open_record(raw, NODE, network)
