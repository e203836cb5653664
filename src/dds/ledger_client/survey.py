"""Compares the heads of a ledger's hosts: which answer, which lag, and whether any has forked.

A client that is in use runs this in the background. No request waits for it, unless a fork is still unsettled.
Source: docs/spec/ledger.md, "Several hosts".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeVar

from dds.ledger_client.failover import READ_TIMEOUT_S, Failover, HostLink, is_missing, is_moved, is_stale
from dds.ledger_client.heads import FORK_HINT, Dispute, LedgerFork, TrustedHeads, broken
from dds.primitives.errors import FormatError, PeerProtocolError, RemoteError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.rollback import Lineage, compare
from dds.runtime.logs import TOLD
from dds.runtime.tasks import cancel_all, gather_all, wait_for_event
from dds.storage.homes.addresses import parse_node_address
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger_api import Head
from dds.wire.ledger_hosts import HOST_PATH, HOSTS_PATH, INFO_BYTES_MAX, OFFER_BYTES_MAX, HostInfo, HostsOffer

SURVEY_EVERY_S: Final = 60.0
UNREPLICATED: Final = "embedded"  # the engine whose only host cannot lag
INFO_TIMEOUT_S: Final = 8.0
CATCH_UP_S: Final = 1.0  # a host lags if it has not reached another's height after this long

T = TypeVar("T")
HostState = Literal["ok", "behind", "unreachable", "invalid", "forked"]

_told: Final = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class HostReport:
    host: NodeID
    state: HostState
    head: Head | None = None
    problem: str = ""


class Survey:
    def __init__(self, peers: PeerClient, heads: TrustedHeads, failover: Failover) -> None:
        self._peers, self._heads, self._failover = peers, heads, failover
        self.task: asyncio.Task[None] | None = None  # the latest background survey
        self.answered = asyncio.Event()  # the client sets it after each of its own requests
        self._due_s = 0.0
        self._alarmed: Dispute | None = None

    def start_if_due(self) -> None:
        loop = asyncio.get_running_loop()
        if len(self._heads.hosts) > 1 and loop.time() >= self._due_s and (self.task is None or self.task.done()):
            self._due_s = loop.time() + SURVEY_EVERY_S
            self.answered.clear()
            self.task = loop.create_task(self._in_background(), name="ledger-survey")

    async def stop(self) -> None:
        await cancel_all([self.task] if self.task else [])

    async def _in_background(self) -> None:
        """Return to the first healthy host: nodes that know only one accept only its tickets."""
        reports = await self.run(busy=self._failover.order[0])
        if self._failover.look_for_hosts is not None and any(report.state != "ok" for report in reports):
            await self._failover.look_for_hosts(False)
        if healthy := [report.host for report in reports if report.state == "ok"]:
            self._failover.prefer(healthy[0])

    async def run(self, busy: NodeID | None = None) -> list[HostReport]:
        """Return a report on each host, in configured order. `busy` is already being asked, so its connection is left alone."""
        earlier: list[tuple[NodeID, Head]] = []

        async def examine(host: NodeID) -> HostReport:
            report = await (self._overheard(host) if host == busy else self._poll(host))
            if report.head is not None:  # compared on arrival: a dead host does not delay the alarm
                others = earlier.copy()
                earlier.append((host, report.head))
                await gather_all([self._compare(other, (host, report.head)) for other in others])
            return report

        reports = await gather_all([examine(host) for host in self._heads.hosts])
        top = max((head.height for host, head in earlier if self._is_comparable(host, head)), default=0)
        return await gather_all([self._graded(report, top) for report in reports])

    async def _overheard(self, host: NodeID) -> HostReport:
        await wait_for_event(self.answered, READ_TIMEOUT_S)
        head = self._heads.latest.get(host)
        if head is None:
            return await self._poll(host)
        return HostReport(host, "ok" if host == self._failover.order[0] else "unreachable", head)

    async def _poll(self, host: NodeID, stale: str = "") -> HostReport:
        try:
            head = self._heads.open(host, await HostLink(self._peers, host, in_sync=not stale).signed_head())
        except RemoteError as error:
            if is_stale(error) and not stale:
                return await self._poll(host, error.message or "out of sync")
            if is_moved(error):
                return HostReport(host, "behind", None, error.message)
            return HostReport(host, "invalid" if isinstance(error, PeerProtocolError) else "unreachable", None, error.message)
        return HostReport(host, "behind" if stale else "ok", head, stale)

    def _is_comparable(self, host: NodeID, head: Head) -> bool:
        return host in self._heads.trusted and self._heads.genesis in (None, head.genesis_hash)

    async def _graded(self, report: HostReport, top: int) -> HostReport:
        dispute = self._heads.outvoted.get(report.host, self._heads.dispute)
        if dispute is not None and report.host in dispute.roots:
            return replace(report, state="forked", problem=dispute.error().message)
        if report.state != "ok" or report.head is None:
            return report
        if report.head.height < top or not self._is_comparable(report.host, report.head):
            await asyncio.sleep(CATCH_UP_S)
            report = await self._poll(report.host)
        if report.head is not None and report.head.height < top:
            return replace(report, state="behind", problem=f"another host is at block {top:,}")
        return report

    async def _compare(self, *pair: tuple[NodeID, Head]) -> None:
        """Compare two hosts at the lower of their heights."""
        (low_host, low), (high_host, high) = sorted(pair, key=lambda each: each[1].height)
        if low.genesis_hash != high.genesis_hash:
            return
        with suppress(RemoteError, LedgerFork):  # an unsettled fork fails the next request
            root = high.root if high.height == low.height else await self._root_at(high_host, low.height)
            outvoted = self._heads.outvoted.keys() & {low_host, high_host}
            if root != low.root and not outvoted:
                self._heads.dispute = Dispute(low.height, {low_host: low.root, high_host: root})
                await self.settle_dispute()
            elif root == low.root and len(outvoted) == 1:
                (repaired,) = outvoted
                if low.height >= self._heads.outvoted[repaired].height:
                    del self._heads.outvoted[repaired]

    async def _root_at(self, host: NodeID, height: int) -> bytes:
        return self._heads.open(host, await HostLink(self._peers, host).signed_head(height)).root

    async def has_lost(self, earlier: Head) -> bool:
        """Whether a majority of the configured hosts has a history without `earlier`. A lagging host does not count."""
        floor = max(earlier.height, self._heads.floor)

        async def vote(host: NodeID) -> bool:
            try:
                head = self._heads.open(host, await HostLink(self._peers, host).signed_head())
                if head.height < floor and head.engine == UNREPLICATED and len(self._heads.hosts) == 1:
                    return True
                lineage = compare(earlier, head)
                if lineage == Lineage.AHEAD:
                    return await self._root_at(host, earlier.height) != earlier.root
            except RemoteError:
                return False
            return lineage in (Lineage.FORKED, Lineage.REPLACED)

        return 2 * sum(await gather_all([vote(host) for host in self._heads.hosts])) > len(self._heads.hosts)

    async def settle_dispute(self) -> None:
        """If hosts have forked, raise the alarm and ask all of them for the disputed height.

        Raises:
            LedgerFork: no root has a majority.
        """
        dispute = self._heads.dispute
        if dispute is None:
            return
        if self._alarmed is None or self._alarmed.height != dispute.height:
            self._alarmed = dispute
            _told.error("%s; %s", dispute.error().message, FORK_HINT)

        async def vote(host: NodeID) -> None:
            try:
                dispute.roots[host] = await self._root_at(host, dispute.height)
            except RemoteError as error:
                if is_missing(error):  # restored from a later checkpoint: the next survey compares it again
                    dispute.roots.pop(host, None)

        await gather_all([vote(host) for host in self._heads.hosts])
        before = set(self._heads.outvoted)
        self._heads.settle(dispute)
        for host in self._heads.outvoted.keys() - before:
            _told.error("ledger host %s is outvoted by the others and no longer used", id_text(host))


async def host_info(address: str, network: str) -> HostInfo | None:
    """What the daemon at NODEID@host:port says of itself; None if it does not answer."""
    try:
        return await _get(address, network, HOST_PATH, HostInfo, INFO_BYTES_MAX)
    except RemoteError as error:
        return HostInfo() if is_missing(error) else None


async def host_offer(address: str, network: str) -> HostsOffer:
    return await _get(address, network, HOSTS_PATH, HostsOffer, OFFER_BYTES_MAX)


async def _get(address: str, network: str, path: str, kind: type[T], max_bytes: int) -> T:
    node_id, host, port = parse_node_address(address)
    async with PeerClient(None, network=network) as peers:
        peers.learn(node_id, [(host, port)])
        raw = await peers.get(node_id, path, max_bytes=max_bytes, timeout_s=INFO_TIMEOUT_S)
    try:
        return decode(raw, kind, max_bytes=max_bytes)
    except FormatError as error:
        raise broken(node_id, error.message) from None
