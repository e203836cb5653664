"""Finds a ledger's present hosts: asks the known hosts and some nodes, and keeps what protocol/host_chain.py accepts.

A client looks when no host answers, when one is missing, and when it meets a signer that it does not know.
Source: docs/spec/hosts.md, "Following".
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dds.ledger.host_records import founders_quorum
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ids import NodeID
from dds.protocol.host_chain import ProvenVoters, Signers, Trust, follow, rank
from dds.runtime.tasks import cancel_all
from dds.storage.homes import known_nodes
from dds.storage.homes.addresses import LedgerAccess, parse_node_address
from dds.storage.homes.known_hosts import KnownHosts, addresses_of, load_known_hosts, present_hosts, save_known_hosts
from dds.transport.client import PeerClient
from dds.wire.api import PEERS_REPLY_BYTES_MAX, PeersReply
from dds.wire.codec import decode
from dds.wire.discovery import NODE, open_record, parse_address
from dds.wire.ledger import HostChange
from dds.wire.ledger_hosts import HOSTS_PATH, OFFER_BYTES_MAX, HostsOffer

NODES_ASKED: Final = 8  # at a time
NODES_TRIED_MAX: Final = 128
ANSWERS_WANTED: Final = 3  # from nodes; with fewer, more are asked
ASK_TIMEOUT_S: Final = 4.0
STRAGGLERS_S: Final = 1.0  # for the other answers, once enough have come
LOOK_PAUSE_S: Final = 2.0  # between lookups; doubled after each one that failing requests cause in vain
LOOK_PAUSE_S_MAX: Final = 60.0

Contacts = dict[NodeID, list[tuple[str, int]]]

_log: Final = logging.getLogger("dds.ledger.hosts")


def contacts_in(addresses: Iterable[str]) -> Contacts:
    """From NODEID@host:port. Raises InputError if one is malformed."""
    found: Contacts = {}
    for node_id, host, port in map(parse_node_address, addresses):
        found.setdefault(node_id, []).append((host, port))
    return found


def contacts_of(records: Iterable[bytes], network: str) -> Contacts:
    """From signed node records; invalid ones are skipped."""
    found: Contacts = {}
    for raw in records:
        with suppress(FormatError):
            record = open_record(raw, NODE, network)
            found.setdefault(NodeID(record.node_id), []).extend(map(parse_address, record.addresses))
    return found


async def known_to(peers: PeerClient, node: NodeID, network: str) -> Contacts:
    """Some of a node's peers."""
    raw = await peers.get(node, "/v1/peers", max_bytes=PEERS_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
    return contacts_of(decode(raw, PeersReply, max_bytes=PEERS_REPLY_BYTES_MAX).records, network)


class HostFollower:
    """`on_change` is called after the hosts have changed. `records` gives signed records of further nodes to ask."""

    def __init__(self, access: LedgerAccess, network: str) -> None:
        self._access = access
        self.on_change: Callable[[], None] = lambda: None
        self.records: Callable[[], Sequence[bytes]] = lambda: ()
        self.trust = Trust(network, access.genesis, Signers(access.signers))
        self.own_key = b""  # of a host, which need not ask itself
        self.behind = 0  # nodes that knew less than this follower, in the last lookup
        self.survivors_host = ""  # unverified: a node follows it, and this follower would only if its user accepts it
        self._looking = asyncio.Lock()
        self._looked_s: float | None = None
        self._pause_s = LOOK_PAUSE_S
        self._load()

    @property
    def changes(self) -> tuple[HostChange, ...]:
        return self.trust.changes

    @property
    def hosts(self) -> tuple[str, ...]:
        """NODEID@host:port; a host may have several addresses."""
        return present_hosts(self._access, self.changes)

    @property
    def configured_hosts(self) -> tuple[str, ...]:
        return self._access.hosts

    @property
    def all_keys(self) -> frozenset[bytes]:
        """Of the present and former hosts."""
        return self.trust.signers.keys.union(*(each.hosts.keys for each in self.changes))

    def offer(self) -> HostsOffer:
        return HostsOffer(self.changes, self.trust.voters.raw if self.trust.voters else b"")

    def nodes(self) -> Contacts:
        """All nodes that it can ask."""
        directory = self._access.directory
        saved = [] if directory is None else known_nodes.load_known_nodes(directory / known_nodes.FILE_NAME)
        found = contacts_of([*self.records(), *saved], self.trust.network)
        for node, addresses in contacts_in(self._access.contacts).items():
            found[node] = [*found.get(node, ()), *addresses]
        return {node: list(dict.fromkeys(addresses)) for node, addresses in found.items() if addresses}

    # -- what it is told by its owner -----------------------------------------------------------------------------------------

    def require_quorum(self) -> None:
        """The configured hosts have signed a head together: never again accept one that a single host has signed."""
        configured = self.trust.configured
        self._keep(replace(self.trust, configured=replace(configured, quorum=founders_quorum(len(configured.keys)))))

    def remember(self, voters: ProvenVoters) -> None:
        """Keep a proof of the voters under a head that its owner has accepted."""
        if self.trust.voters is None or not self.trust.lacks_appointment(voters.hosting):
            self._keep(replace(self.trust, voters=voters))

    def adopt(self, changes: Sequence[HostChange]) -> None:
        """Take a chain that needs no proof, such as the one in a host's own state, if it is the better one."""
        if rank(changes) > rank(self.changes):
            self._keep(replace(self.trust, changes=tuple(changes), genesis=changes[0].hosts.genesis))

    # -- looking ----------------------------------------------------------------------------------------------------------

    async def look_if_due(self, is_urgent: bool = False) -> None:
        """Like `look`, but many callers cause few lookups. `is_urgent`: there is a sign of a change, not just a failure."""
        before, loop = rank(self.changes), asyncio.get_running_loop()
        async with self._looking:
            since_s = None if self._looked_s is None else loop.time() - self._looked_s
            if rank(self.changes) == before and (since_s is None or since_s >= (LOOK_PAUSE_S if is_urgent else self._pause_s)):
                is_fresh = await self.look() or since_s is None or since_s > 2 * LOOK_PAUSE_S_MAX
                self._looked_s, self._pause_s = (
                    loop.time(),
                    LOOK_PAUSE_S if is_fresh else min(2 * self._pause_s, LOOK_PAUSE_S_MAX),
                )

    async def look(self, told: Mapping[bytes, HostsOffer] | None = None, *, tell: bool = False) -> bool:
        """Return whether the hosts have changed. `told`: offers that came unasked. With `tell`, nodes get this one's."""
        before = rank(self.changes)
        self._load()
        async with PeerClient(None, network=self.trust.network) as peers:  # its own: an old address must mislead nobody else
            offers = {**(told or {}), **await self._gather(peers, tell)}
        before_trust = self.trust
        found = await asyncio.to_thread(follow, before_trust, offers)  # a stranger's chain can take seconds to verify
        if self.trust is before_trust or rank(found.changes) > rank(self.changes):
            self._keep(found)
        later = (offer.changes[-1] for offer in offers.values() if rank(offer.changes) > rank(self.changes))
        declared = (
            each for each in later if each.is_appointment and any(one.key in each.hosts.keys for one in each.endorsements)
        )
        self.survivors_host = next((addresses_of(each.hosts)[0] for each in declared), "")
        return rank(self.changes) != before

    async def _gather(self, peers: PeerClient, tell: bool) -> dict[bytes, HostsOffer]:
        hosts, nodes = contacts_in(self.hosts), self.nodes()
        waiting = random.SystemRandom().sample(sorted(nodes), min(len(nodes), NODES_TRIED_MAX))
        offers: dict[bytes, HostsOffer] = {}
        tried = 0

        async def ask(peer: NodeID, addresses: list[tuple[str, int]]) -> None:
            with suppress(DDSError):
                peers.learn(peer, addresses)
                if tell and peer not in hosts and self.changes:
                    call = peers.call(
                        peer, HOSTS_PATH, self.offer(), HostsOffer, max_bytes=OFFER_BYTES_MAX, timeout_s=ASK_TIMEOUT_S
                    )
                    offers[peer] = await call
                else:
                    raw = await peers.get(peer, HOSTS_PATH, max_bytes=OFFER_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
                    offers[peer] = decode(raw, HostsOffer, max_bytes=OFFER_BYTES_MAX)

        async def ask_node(node: NodeID) -> None:
            await ask(node, nodes[node])
            if tried + len(waiting) < NODES_ASKED:  # few are known, and this one may be unpaid or know too little
                with suppress(DDSError):
                    more = await known_to(peers, node, self.trust.network)
                    waiting.extend(more.keys() - nodes.keys())
                    nodes.update(more | nodes)

        running = {asyncio.create_task(ask(*host)) for host in hosts.items() if host[0] != self.own_key}
        try:
            while (waiting or running) and len(offers.keys() - hosts.keys()) < ANSWERS_WANTED:
                while waiting and tried < NODES_TRIED_MAX and len(running) < len(hosts) + NODES_ASKED:
                    running.add(asyncio.create_task(ask_node(waiting.pop())))
                    tried += 1
                if not running:
                    break
                _, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            if running:
                await asyncio.wait(running, timeout=STRAGGLERS_S)
        finally:
            await cancel_all(running)
        self.behind = sum(rank(offer.changes) < rank(self.changes) for peer, offer in offers.items() if peer not in hosts)
        return offers

    # -- the file ---------------------------------------------------------------------------------------------------------

    def _load(self) -> None:
        """Take over what another program of this home has verified."""
        known, trust = load_known_hosts(self._access), self.trust
        if known.needs_quorum:
            trust = replace(trust, configured=Signers(trust.configured.keys, founders_quorum(len(trust.configured.keys))))
        if rank(known.changes) > rank(trust.changes):
            trust = replace(trust, changes=known.changes, genesis=known.changes[0].hosts.genesis, voters=None)
        if trust.voters is None and known.voters:
            trust = replace(trust, voters=trust.opened(known.voters))
        self._set(trust)

    def _keep(self, trust: Trust) -> None:
        if trust == self.trust:
            return
        self._set(trust)
        if (directory := self._access.directory) is not None and rank(load_known_hosts(self._access).changes) <= rank(
            trust.changes
        ):
            configured = trust.configured
            known = KnownHosts(1, tuple(sorted(configured.keys)), trust.changes, self.offer().voters, configured.quorum > 1)
            try:
                save_known_hosts(directory, known)
            except (DDSError, OSError) as error:  # a full or read-only disk: the next program verifies them again
                _log.warning("the ledger's hosts were not saved: %s", error)

    def _set(self, trust: Trust) -> None:
        before, self.trust = self.trust, trust
        if (before.changes, before.signers) != (trust.changes, trust.signers):
            self.on_change()
