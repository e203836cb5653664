"""Collects the data for `dds top` and the gateway's page from node metrics, the ledger and the home's content.

Nodes are polled for every refresh. The ledger and the holders of the home's content are polled less often and in the
background, so they never delay a refresh. A node's own figures are displayed but not trusted.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.objects.health import Seen
from dds.client.payment.books import find_all
from dds.client.session import ClientSession, open_client
from dds.ledger.months import month_epochs, month_price
from dds.ledger.records import CHAIN, EARNINGS, NODES, NUMBERS, PARAMS, STANDINGS, number_key
from dds.ledger_client.space import read_spaces
from dds.placement.roles import storage_role
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, id_text, parse_id, short_id
from dds.primitives.node_names import with_name
from dds.primitives.text import and_more
from dds.primitives.units import KIB
from dds.protocol.repair.policy import Urgency, urgency
from dds.protocol.space_report import Space
from dds.protocol.verdict import STATES, STORE, Finding, Verdict
from dds.runtime.tasks import cancel_all, gather_all
from dds.storage.homes.home import Home
from dds.wire.metrics import read_page

PAGE_BYTES_MAX: Final = 256 * KIB
PAGE_TIMEOUT_S: Final = 3.0
PAGES_AT_ONCE: Final = 32
NODES_MAX: Final = 256  # polled per refresh, so that watching does not load a large network
LOOK_EVERY_S: Final = 15.0  # between polls of the ledger and the home's content
FIGURE_MAX: Final = 2.0**62  # a node may report any value
FINDINGS_MAX: Final = 8
_FINDING: Final = re.compile(r'dds_node_finding\{code="([a-z-]{1,24})"\}')
KINDS: Final = ("committed", "staged", "trash", "overhead")


@dataclass(frozen=True, slots=True)
class Pay:
    """A node's earnings according to the ledger."""

    shares: int  # paid shares
    month: int  # base units earned in 30 days, if it passes its audits
    missed: int  # consecutive audits missed, up to now


@dataclass(frozen=True, slots=True)
class NodeRow:
    """One node's figures. None means unknown."""

    name: str
    id: str
    state: str  # running | silent; on a devnet also stopped | paused | starting
    region: str = ""
    operator: str = ""
    roles: Sequence[str] = ()
    used_bytes: int | None = None
    capacity_bytes: int | None = None
    received_per_s: int | None = None
    sent_per_s: int | None = None
    repairs: int | None = None  # queued now
    repaired: int | None = None  # segments since it started
    pay: Pay | None = None
    verdict: str = ""  # its own: ok, warning or failing
    findings: Sequence[str] = ()  # their codes
    node_name: str | None = None  # chosen by its operator; `name` is the start of its NodeID, or its place in a devnet

    @property
    def label(self) -> str:
        return self.name if self.node_name == self.name else with_name(self.name, self.node_name)


@dataclass(frozen=True, slots=True)
class ContentHealth:
    name: str
    health: str
    live: int | None
    fragments: int | None


@dataclass(frozen=True, slots=True)
class Picture:
    """One snapshot. `contents` and `segments` count this home's by health, and are None before the first check."""

    network: str
    nodes: Sequence[NodeRow]
    not_asked: int = 0
    epoch: int | None = None
    contents: Mapping[str, int] | None = None
    segments: Mapping[str, int] | None = None
    endangered: Sequence[ContentHealth] = ()
    notes: Sequence[str] = ()
    spaces: Sequence[Space] = ()  # by the ledger: of the storage nodes, then of the archive nodes, if they are enough


@dataclass
class _Looked:
    """The figures that are polled less often."""

    epoch: int | None = None
    pay: dict[str, Pay] = field(default_factory=dict)
    names: dict[str, str] = field(default_factory=dict)
    spaces: Sequence[Space] = ()
    contents: Mapping[str, int] | None = None
    segments: Mapping[str, int] | None = None
    endangered: Sequence[ContentHealth] = ()
    notes: Sequence[str] = ()


class Observer:
    """Takes successive snapshots: `async with Observer(home) as observer`."""

    def __init__(
        self,
        home: Home,
        members: Callable[[], Sequence[NodeRow]] = list,
        client: ClientSession | None = None,
        *,
        contents: bool = True,
    ) -> None:
        """`members`: a devnet's processes. `client`: an open session to reuse. `contents`: also check the home's content."""
        self._home, self._members, self._stack = home, members, AsyncExitStack()
        self._client, self._with_contents = client, contents
        self._looked, self._looked_s = _Looked(), float("-inf")
        self._looking: asyncio.Task[_Looked] | None = None
        self._traffic: dict[str, tuple[float, float, float]] = {}  # by NodeID: when, received, sent

    async def __aenter__(self) -> Observer:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._looking is not None:
            await cancel_all([self._looking])
        await self._stack.aclose()

    async def picture(self, *, whole: bool, patience_s: float = 0.0) -> Picture:
        """Take a snapshot. `whole` waits for the slow figures; otherwise those that take over `patience_s` appear later.

        Raises:
            UnavailableError: no node answers, and there is no devnet whose processes could be shown.
        """
        members = await asyncio.to_thread(self._members)
        problem = await self._connect()
        if problem is not None and not members:
            raise problem
        rows, not_asked = await self._rows(members)
        if self._client is not None:
            await self._look_sometimes([row.id for row in rows], self._client, patience_s, whole=whole)
        looked = self._looked
        return Picture(
            network=self._home.client_config().network,
            nodes=[replace(row, pay=looked.pay.get(row.id), node_name=looked.names.get(row.id)) for row in rows],
            not_asked=not_asked,
            epoch=looked.epoch,
            contents=looked.contents,
            segments=looked.segments,
            endangered=looked.endangered,
            notes=[*([problem.message] if problem else []), *looked.notes],
            spaces=looked.spaces,
        )

    async def _connect(self) -> UnavailableError | None:
        if self._client is None:
            try:
                self._client = await self._stack.enter_async_context(open_client(self._home))
            except UnavailableError as error:
                return error
        return None

    # -- nodes ------------------------------------------------------------------------------------------------------------

    async def _rows(self, members: Sequence[NodeRow]) -> tuple[list[NodeRow], int]:
        """Return the rows, unhealthy nodes first, and the number of nodes left out."""
        rows = {each.id: each for each in members}
        if self._client is not None:
            network = self._client.network
            for node in network.known_nodes():
                if id_text(node) not in rows:
                    region, operator = network.labels(node) if network.places([node]) else ("", "")
                    rows[id_text(node)] = NodeRow(short_id(node), id_text(node), "running", region, operator)
        chosen = list(rows.values())[:NODES_MAX]
        room = asyncio.Semaphore(PAGES_AT_ONCE)
        asked = await gather_all([self._ask(row, room) for row in chosen])
        return sorted(asked, key=lambda row: (row.state == "running", row.verdict != STATES[-1], row.name)), len(rows) - len(
            chosen
        )

    async def _ask(self, row: NodeRow, room: asyncio.Semaphore) -> NodeRow:
        """Fill in the row from the node's metrics. A devnet process that is not running is skipped."""
        if self._client is None or row.state != "running":
            return row
        try:
            async with room:
                peers, node = self._client.network.client, NodeID(parse_id(row.id))
                raw = await peers.get(node, "/metrics", max_bytes=PAGE_BYTES_MAX, timeout_s=PAGE_TIMEOUT_S)
        except DDSError:
            return replace(row, state="silent")
        page = {name: min(max(value, 0.0), FIGURE_MAX) for name, value in read_page(raw.decode(errors="replace")).items()}
        received, sent = self._rates(row.id, page)
        used = [page[name] for kind in KINDS if (name := f'dds_store_bytes{{kind="{kind}"}}') in page]
        capacity, repairs = page.get("dds_store_capacity_bytes"), "dds_repair_queue" in page
        levels = {found[1]: level for name, level in page.items() if (found := _FINDING.fullmatch(name))}
        verdict = Verdict.of(Finding(code, "", "", is_problem=level > 1) for code, level in levels.items())
        return replace(
            row,
            verdict=verdict.state() if levels or f'dds_node_verdict{{aspect="{STORE}"}}' in page else "",
            findings=[each.code for each in verdict.findings[:FINDINGS_MAX]],
            used_bytes=int(sum(used)) if used else None,
            capacity_bytes=None if capacity is None else int(capacity),
            received_per_s=received,
            sent_per_s=sent,
            repairs=int(page["dds_repair_queue"]) if repairs else None,
            repaired=int(page.get('dds_repairs_total{outcome="repaired"}', 0)) if repairs else None,
        )

    def _rates(self, node: str, page: Mapping[str, float]) -> tuple[int | None, int | None]:
        """Return bytes per second since the last snapshot. A restarted node counts as zero."""
        now = asyncio.get_running_loop().time()
        received, sent = page.get("dds_received_bytes_total", 0.0), page.get("dds_sent_bytes_total", 0.0)
        before, self._traffic[node] = self._traffic.get(node), (now, received, sent)
        if before is None or now <= before[0]:
            return None, None
        span = now - before[0]
        return int(max(0.0, received - before[1]) / span), int(max(0.0, sent - before[2]) / span)

    # -- the ledger and this home's contents --------------------------------------------------------------------------------

    async def _look_sometimes(self, nodes: Sequence[str], client: ClientSession, patience_s: float, *, whole: bool) -> None:
        now = asyncio.get_running_loop().time()
        if self._looking is None and now - self._looked_s >= LOOK_EVERY_S:
            self._looking = asyncio.create_task(self._look(nodes, client))
            if patience_s:
                await asyncio.wait([self._looking], timeout=patience_s)
        if self._looking is not None and (whole or self._looking.done()):
            self._looked, self._looking = await self._looking, None
            self._looked_s = asyncio.get_running_loop().time()

    async def _look(self, nodes: Sequence[str], client: ClientSession) -> _Looked:
        found = _Looked()
        try:
            if address := self._home.client_config().ledger:
                found.epoch, found.pay = await _pay(client, address, nodes)
                found.spaces = await read_spaces(client.network.ledger(address))
        except DDSError as error:
            found.notes = [f"cannot query the ledger: {error.message}"]
        named = await client.network.names(map(parse_id, nodes))
        found.names = {id_text(node): name for node, name in named.items()}
        try:
            await client.network.refresh()
            if not self._with_contents:
                return found
            seen = await client.look(summed=True)
            listed = await client.rows_of(seen)
        except DDSError as error:
            found.notes = [*found.notes, f"cannot check the health of the content: {error.message}"]
            return found
        found.contents = sum((Counter[str]({row.health: row.count}) for row in listed.contents), Counter[str]())
        found.segments = segments_of(seen)
        hurt = [row for row in listed.contents if row.health in ("lost", "no-manifest", "at-risk")]
        hurt.sort(key=lambda row: row.health != "lost")
        found.endangered = [ContentHealth(and_more(row.name, row.count), row.health, row.live, row.fragments) for row in hurt]
        found.notes = [*found.notes, *listed.notes]
        return found


def segments_of(seen: Seen) -> Mapping[str, int] | None:
    """Count the segments by repair urgency (protocol/repair/policy.py)."""
    if seen.live is None or seen.is_offline:
        return None
    needs = {segment: need for each in seen.terms.needs.values() for segment, need in each.items()}
    states = [urgency(need.k, need.n - need.k, min(need.n, seen.live.get(segment, 0))) for segment, need in needs.items()]
    return {each.name.lower().replace("_", "-"): states.count(each) for each in Urgency}


async def _pay(client: ClientSession, address: str, nodes: Sequence[str]) -> tuple[int, dict[str, Pay]]:
    ledger = client.network.ledger(address)
    params, chain = await ledger.find(PARAMS), await ledger.find(CHAIN)
    assert params is not None and chain is not None, "genesis puts both there"
    entries = await find_all(ledger, NUMBERS, [parse_id(node) for node in nodes])
    keys = {node: number_key(entry.number) for node, entry in zip(nodes, entries, strict=True) if entry is not None}
    found = [await find_all(ledger, table, list(keys.values())) for table in (NODES, STANDINGS, EARNINGS)]
    paid = {}
    for name, node, standing, earning in zip(keys, *found, strict=True):
        if node is not None:
            lane = "archive" if "asn" in node.roles and "ssn" not in node.roles else "standard"
            month = month_price(chain.lane(storage_role(lane)).price, node.promised_bytes, params)
            if earning is not None:
                month = earning.rate * month_epochs(params)
            paid[name] = Pay(node.assignments, month, 0 if standing is None else standing.missed_in_row)
    return chain.epoch, paid
