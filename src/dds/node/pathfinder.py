"""Finds a way in for a node: an open port at the address that members observe, a port mapping, or relays.

It asks members only when there is a doubt, so a node with an open port and a fixed address sends nothing. protocol/reach.py
decides, and peers/reach.py has the resulting addresses. Source: docs/spec/nat.md.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from cachetools import FIFOCache

from dds.node.context import NodeContext
from dds.node.part import Part
from dds.node.peers.attachment import Attachment
from dds.node.peers.dialback import ask_dialback
from dds.node.peers.reach import NodeReach
from dds.primitives.errors import LimitError, PeerRefused, RemoteError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.addresses import Address, is_loopback, parse_ip
from dds.protocol.dialback import NOT_TRIED
from dds.protocol.reach import (
    OBSERVERS_MAX,
    RELAY_OFFERED,
    RELAYS_MAX,
    Member,
    Sighting,
    dialable_members,
    line_of,
    needed_families,
    other_operators_first,
)
from dds.runtime.tasks import cancel_all, within
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.transport.limits import ClientLimits
from dds.transport.server import PeerServer
from dds.wire.discovery import NODE_LIFETIME_MS, NODE_PATH, SIGNED_RECORD_BYTES_MAX, format_address
from dds.wire.relay import RELAY_PATH, REPLY_BYTES_MAX, UNREGISTERED, RelayReply, RelayRequest

if TYPE_CHECKING:
    from dds.node.peers.relay import Relay

SURVEY_GAP_S: Final = 15.0  # between surveys, which observers limit
SURVEY_AGAIN_S: Final = 3600.0  # while a port is closed, in case it was opened
RETRY_S_MIN: Final = 2.0  # while a relay is missing; doubled each time
RETRY_S_MAX: Final = 300.0
CUT_OFF_RETRY_S_MAX: Final = 15.0  # while it has no relay at all
ASK_TIMEOUT_S: Final = 5.0
MAPPING_WAIT_S: Final = 15.0  # of a self-test, for the router
MEMBERS_TRIED_MAX: Final = 8  # in one search for observers or relays
ASKED_MEMBERS_MAX: Final = 32  # whether they would relay; among more, one is assumed to
HOSTS_REMEMBERED_MAX: Final = 64
SHUNNED_MAX: Final = 64
OFFERS_KEPT_S: Final = 300.0  # members' answers to whether they would relay
_DIRECT: Final = ClientLimits(through_relays=False)

_log: Final = logging.getLogger("dds.nat")


@dataclass(slots=True)
class _Link:
    """A relay in use."""

    member: Member
    by_family: dict[int, str]  # the addresses to publish
    task: asyncio.Task[None]


class Pathfinder(Part):
    """Only for a node that others must reach."""

    def __init__(self, node: NodeContext, reach: NodeReach, server: Callable[[], PeerServer]) -> None:
        self._node = node
        self._reach = reach
        self._server = server
        self._links: dict[NodeID, _Link] = {}
        self._shunned: list[NodeID] = []  # relays through which no call arrived, the latest last
        self._needed = frozenset[int]()  # families
        self._peer_changes = 0  # of the table, when `_needed` was computed
        self._doubted = FIFOCache[str, None](HOSTS_REMEMBERED_MAX)  # the hosts at which members have seen us
        self._last_seen_at = ""  # the latest of them, until a survey has decided
        self._unusable = frozenset[int]()  # families in which no member answered, while some did in the other
        self._is_in_doubt = len(reach.families) > 1  # peers' calls do not show whether both are open
        self._is_offered = False  # a member would relay, once this node has registered
        self._surveyed_s = -inf
        self._retry_s = RETRY_S_MIN
        self._wake = asyncio.Event()
        self._working = asyncio.Lock()
        self._stack = AsyncExitStack()
        self._polls: PeerClient | None = None
        self.own_relay: Relay | None = None
        self._offers: dict[NodeID, bool | None] = {}  # see `_offer_of`
        self._offers_until_s = -inf
        node.client.on_seen = self._seen
        reach.on_new_address = self.doubt

    def jobs(self) -> Mapping[str, Worker]:
        return {"reach": Worker(self._step, self._wait(None))}

    async def stop(self) -> None:
        await cancel_all([each.task for each in self._links.values()])
        await self._stack.aclose()

    def health(self) -> Mapping[str, object]:
        reach = self._reach
        relays = [id_text(each) for each in self._links]
        open_at = [each.open_at for each in reach.lines.values() if each.open_at]
        return {"reach": {"way": self._way(), "relays": relays, "line": reach.line, "open_at": open_at}}

    @property
    def families(self) -> frozenset[int]:
        """The families in which this node can dial others."""
        return self._reach.families - self._unusable

    @property
    def closed(self) -> frozenset[int]:
        """The families in which some members cannot reach this node at all."""
        return self._missing() - {family for link in self._links.values() for family in link.by_family}

    @property
    def is_cut_off(self) -> bool:
        """Whether members have found every address of this node closed, and it has no relay nor the offer of one."""
        reach = self._reach
        is_tested = bool(reach.lines) and (reach.is_advertised_tested or not reach.advertised)
        is_closed = is_tested and not any(each.open_at for each in reach.lines.values())
        return is_closed and bool(self._missing()) and not self._links and not self._is_offered

    @property
    def relay_count(self) -> int:
        return len(self._links)

    def _way(self) -> str:
        if self._links:
            return "relayed"
        if self._missing() and self._is_offered:
            return RELAY_OFFERED
        if self.is_cut_off:
            return "closed"
        if self._reach.is_mapped:
            return "mapped"
        if any(each.open_at for each in self._reach.lines.values()) or self._was_dialled():
            return "open"
        return "closed" if self._missing() else "untested"

    # -- when ---------------------------------------------------------------------------------------------------------------

    def doubt(self) -> None:
        """Ask members soon how this node can be reached."""
        self._is_in_doubt = True
        self._retry_s = RETRY_S_MIN
        self._wake.set()

    def _seen(self, _member: NodeID, host: str) -> None:
        """One member's word starts a survey, and counts only while no member answers that."""
        if self._last_seen_at and host in self._reach.line:  # it has its former address back
            self._last_seen_at = host
        if parse_ip(host) is None or is_loopback(host) or self._reach.is_known_host(host):
            return
        self._last_seen_at = host
        if host not in self._doubted:
            self._doubted[host] = None
            self.doubt()

    def _has_new_peers(self) -> bool:
        return self._peer_changes != self._node.peers.table.address_changes

    def _wait(self, seconds: float | None) -> Wait:
        return Wait(seconds, self._wake, until=self._has_new_peers)

    async def _step(self) -> Wait:
        async with self._working:
            self._follow_peers()
            self._is_in_doubt |= self._since_survey_s() >= SURVEY_AGAIN_S and bool(self._reach.lines or self._missing())
            if self._is_in_doubt and self._since_survey_s() >= SURVEY_GAP_S:
                await self._survey()
            await self._keep_relays()
        if not self._is_in_doubt and (not self._missing() or len(self._links) >= RELAYS_MAX):
            self._retry_s = RETRY_S_MIN
            return self._wait(max(SURVEY_AGAIN_S - self._since_survey_s(), RETRY_S_MIN) if self._reach.lines else None)
        pause_s = self._retry_s
        is_urgent = self.is_cut_off and self._node.config.use_relays
        self._retry_s = min(2 * pause_s, CUT_OFF_RETRY_S_MAX if is_urgent else RETRY_S_MAX)
        return self._wait(pause_s)

    def _follow_peers(self) -> None:
        table = self._node.peers.table
        if self._has_new_peers():
            self._peer_changes = table.address_changes
            self._needed = needed_families(peer.record for peer in table if peer.record is not None)

    def _since_survey_s(self) -> float:
        return asyncio.get_running_loop().time() - self._surveyed_s

    async def settle(self) -> None:
        """Have members test this node now, unless they just have, and then try the router and relays as needed."""
        async with self._working:
            self._follow_peers()
            if self._is_in_doubt or self._since_survey_s() >= SURVEY_GAP_S:
                await self._survey()
            await self._keep_relays()
            with suppress(TimeoutError):
                await within(self._reach.mapping_tried(), MAPPING_WAIT_S)
            if self._is_in_doubt and self._reach.lines:  # the router has mapped the port
                await self._survey()
                await self._keep_relays()
        self._wake.set()

    # -- the node's own line ------------------------------------------------------------------------------------------------

    async def _survey(self) -> None:
        if not dialable_members(self._node.peers.table):
            self._suppose()
            return
        self._reach.check_addresses()
        self._is_in_doubt = False
        self._surveyed_s = asyncio.get_running_loop().time()
        families = sorted(self._reach.families)
        found = await asyncio.gather(*(self._sightings(family) for family in families))
        lines = {family: line for family, each in zip(families, found, strict=True) if (line := line_of(each)) is not None}
        if not lines:  # no answer says nothing about the line, so ask again
            self._is_in_doubt = True
            self._suppose()
            return
        self._last_seen_at = ""
        self._unusable = frozenset(family for family, each in zip(families, found, strict=True) if not each)
        if any(line.host != self._reach.lines.get(family, line).host for family, line in lines.items()):
            self._doubted.clear()  # a line may get an earlier address back
        self._reach.adopt(lines)

    def _suppose(self) -> None:
        """If all open nodes have moved at once, only a ledger host still sees this one, and can pass its record on."""
        if self._last_seen_at and not self._links:
            self._reach.suppose(self._last_seen_at)

    async def _sightings(self, family: int) -> list[Sighting]:
        members = other_operators_first(dialable_members(self._node.peers.table), ())[:MEMBERS_TRIED_MAX]
        resolved = await asyncio.gather(*map(_resolved, members))
        observers = [(member, at[family][1]) for member, at in zip(members, resolved, strict=True) if family in at]
        for start in range(0, len(observers), OBSERVERS_MAX):
            found = await asyncio.gather(*(self._sighting(*each) for each in observers[start : start + OBSERVERS_MAX]))
            if any(found):
                return list(filter(None, found))
        return []

    async def _sighting(self, member: Member, address: Address) -> Sighting | None:
        """Learn where the member sees us, and have it dial us there."""
        node, hosts = self._node, []
        async with PeerClient(node.key, network=node.config.network, limits=_DIRECT, bandwidth=node.bandwidth) as client:
            client.learn(member.node_id, [address])
            client.on_seen = lambda _member, host: hosts.append(host)
            try:
                own = node.peers.own_record()
                await client.put(member.node_id, NODE_PATH, own, max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
                if not hosts or parse_ip(hosts[0]) is None:  # it has not said where it sees us
                    return None
                reply = await ask_dialback(client, member.node_id, node.peers.record_with(self._reach.candidates(hosts[0])))
            except RemoteError as error:
                _log.debug("%s did not test this node: %s", id_text(member.node_id), error.message)
                return None
        candidates = self._reach.candidates(hosts[0])
        tried = [each for each in reply.seen if each.address in candidates and not each.problem.startswith(NOT_TRIED)]
        open_at = next((each.address for each in tried if not each.problem), "")
        is_advertised = any(each.address in self._reach.advertised for each in tried)
        return Sighting(member.operator, hosts[0], open_at, is_advertised) if tried else None

    def _was_dialled(self) -> bool:
        at_ms = self._node.peers.dialled_directly_ms
        return at_ms is not None and wall_clock_ms() - at_ms < NODE_LIFETIME_MS

    def _missing(self) -> frozenset[int]:
        """The needed families in which the node cannot be dialled. An untested one counts as open."""
        reach = self._reach
        closed = {family for family, line in reach.lines.items() if not line.open_at}
        # Observers dial only where our connections come from, so peers' own calls must show that another address works.
        if reach.advertised and not reach.is_advertised_tested and self._was_dialled():
            closed = set()
        return self._needed & (closed | ({4, 6} - self.families))

    # -- relays -------------------------------------------------------------------------------------------------------------

    async def shun_relays(self) -> None:
        """No observer has got through. Leave the present relays, and take them again only for want of others."""
        async with self._working:
            self._shunned = [each for each in self._shunned if each not in self._links] + list(self._links)
            del self._shunned[:-SHUNNED_MAX]
            await cancel_all([each.task for each in self._links.values()])
            await self._keep_relays()

    async def _keep_relays(self) -> None:
        missing, config = self._missing(), self._node.config
        if 4 in missing:
            self._reach.try_mapping()
        members = {each.node_id: each for each in dialable_members(self._node.peers.table)} if missing else {}
        for relay, link in list(self._links.items()):
            has_moved = relay not in members or members[relay].addresses != link.member.addresses
            if link.task.done() or has_moved or missing.isdisjoint(link.by_family):
                await cancel_all([self._links.pop(relay).task])
        is_offered = False  # `health` is read meanwhile, and must keep the last answer
        if config.use_relays and config.ledger:
            untried = [member for member in members.values() if member.node_id not in self._links]
            for _ in range(MEMBERS_TRIED_MAX):
                if not untried or len(self._links) >= RELAYS_MAX:
                    break
                taken = [config.operator, *(each.member.operator for each in self._links.values())]
                member = min(other_operators_first(untried, taken), key=self._shunned_rank)
                untried.remove(member)
                is_offered |= await self._attach(member, missing)
        self._is_offered = is_offered
        self._reach.use_relays({relay: link.by_family for relay, link in self._links.items()}, missing)

    async def is_relay_lacking(self, node: NodeID) -> bool:
        """Whether no member would relay for another node now, and one that might is down or out of traffic.

        The node's own word plays no part, so it cannot excuse itself while any member relays.
        """
        own = None if self.own_relay is None or self._missing() else self.own_relay.has_traffic_left()
        members = [each for each in dialable_members(self._node.peers.table) if each.node_id != node]
        if self._links or own or len(members) > ASKED_MEMBERS_MAX:
            return False
        if (now_s := asyncio.get_running_loop().time()) >= self._offers_until_s:
            self._offers, self._offers_until_s = {}, now_s + OFFERS_KEPT_S
        known = self._offers
        unasked = [each for each in members if each.node_id not in known]
        known |= zip((each.node_id for each in unasked), await asyncio.gather(*map(self._offer_of, unasked)), strict=True)
        offers = {own, *(known[each.node_id] for each in members)}
        return False in offers and True not in offers

    async def _offer_of(self, member: Member) -> bool | None:
        """True: it would relay. False: it is down, full or out of traffic. None: it does not offer to."""
        node = self._node
        async with PeerClient(node.key, network=node.config.network, limits=_DIRECT, bandwidth=node.bandwidth) as client:
            client.learn(member.node_id, list(member.addresses))
            try:
                await client.call(
                    member.node_id, RELAY_PATH, RelayRequest(0), RelayReply, max_bytes=REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S
                )
            except PeerRefused as refusal:
                return False if refusal.remote_code == LimitError.code else None
            except RemoteError:
                return False
        return True

    def _shunned_rank(self, member: Member) -> int:
        return self._shunned.index(member.node_id) if member.node_id in self._shunned else -1

    async def _attach(self, member: Member, missing: frozenset[int]) -> bool:
        """Return whether the member refuses only because this node has not registered."""
        node, found = self._node, await _resolved(member)
        if missing.isdisjoint(found):
            return False
        is_offered = False
        if self._polls is None:  # a client of their own, so that waiting requests disturb no measurement of the link
            client = PeerClient(node.key, network=node.config.network, limits=_DIRECT, bandwidth=node.bandwidth)
            client.on_seen = self._seen  # behind a router, this may be the only sign of a new address
            self._polls = await self._stack.enter_async_context(client)
        for family in sorted(found.keys() & self._reach.families):
            attachment = Attachment(self._polls, member.node_id, found[family][1], self._server().adopt)
            try:
                await attachment.open()
            except RemoteError as error:
                is_offered |= isinstance(error, PeerRefused) and error.remote_code == UNREGISTERED
                _log.debug("%s does not relay for this node: %s", id_text(member.node_id), error.message)
                continue
            _log.info("%s relays for this node", id_text(member.node_id))
            task = asyncio.create_task(attachment.run())
            task.add_done_callback(self._lost)
            self._links[member.node_id] = _Link(member, {each: text for each, (text, _) in found.items()}, task)
            return False
        return is_offered

    def _lost(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            task.result()
            self._retry_s = RETRY_S_MIN
            self._wake.set()


async def _resolved(member: Member) -> dict[int, tuple[str, Address]]:
    """For each family, the member's first address: as it publishes it, and with an IP address."""
    found: dict[int, tuple[str, Address]] = {}
    for host, port in member.addresses:
        with suppress(OSError, UnicodeError):
            async with asyncio.timeout(ASK_TIMEOUT_S):
                answers = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
            for *_, (ip, *_) in answers:
                found.setdefault(6 if ":" in str(ip) else 4, (format_address(host, port), (str(ip), port)))
    return found
