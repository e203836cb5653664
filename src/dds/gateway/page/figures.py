"""The page's data as JSON: the network, one node's earnings, an object's placement, and the home's objects.

Amounts are sent as text, because JavaScript numbers lose digits. routes.py handles access control.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from dds.client.objects.history_rows import folded
from dds.client.objects.listing import ContentRow, HistoryRow, stored_rows
from dds.client.objects.shares import origin_of
from dds.client.objects.stored_until import until_text
from dds.client.overview import NodeRow, Observer
from dds.client.read.locations import with_names
from dds.client.results import SegmentStat
from dds.client.session import ClientSession
from dds.client.write.local_puts import held_here, notes_of
from dds.gateway.errors import Refusal
from dds.ledger.events import Event
from dds.ledger.explain import explain_node
from dds.ledger.records import NUMBERS
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import id_text
from dds.primitives.money import about_tokens, format_tokens, largest
from dds.primitives.node_names import node_label
from dds.primitives.text import valid_name
from dds.protocol.space_report import Space
from dds.storage.homes.home import Home

FRESH_S: Final = 4.0  # minimum time between polls of the nodes, however many viewers there are
LEDGER_PATIENCE_S: Final = 3.0  # so that a visitor's first answer has the space and the earnings
SEGMENTS_SHOWN_MAX: Final = 50  # the least healthy ones
EVENTS_READ_MAX: Final = 50_000
EVENTS_SHOWN_MAX: Final = 30

_ADDRESS: Final = re.compile(r"[\w@.:%\[\]-]+:\d{2,5}\b")

Json = dict[str, object]


class Figures:
    def __init__(self, client: ClientSession, home: Home, observer: Observer) -> None:
        self._client, self._home, self._observer = client, home, observer
        self._network: Json = {}
        self._dating = asyncio.Lock()  # anyone may query an object, and its date needs the terms of the whole home
        self._asking, self._fresh_until_s = asyncio.Lock(), float("-inf")

    async def network(self) -> Json:
        loop = asyncio.get_running_loop()
        async with self._asking:
            if loop.time() >= self._fresh_until_s:
                found = await self._observer.picture(whole=False, patience_s=LEDGER_PATIENCE_S)
                unit_of = largest(row.pay.month for row in found.nodes if row.pay)
                nodes = [_node(row, unit_of) for row in found.nodes]
                notes = [_ADDRESS.sub("its address", note) for note in found.notes]
                self._network = {"name": found.network, "nodes": nodes, "more": found.not_asked, "notes": notes}
                self._network["spaces"] = [_space(each, found.nodes) for each in found.spaces]
                self._fresh_until_s = loop.time() + FRESH_S
        return self._network

    async def node(self, node: bytes) -> Json:
        """Summarize the node's ledger events, as `dds explain` does."""
        address = self._home.client_config().ledger
        if not address:
            raise Refusal(404, "this home names no ledger")
        ledger = self._client.network.ledger(address)
        entry = await ledger.find(NUMBERS, node)
        if entry is None:
            raise Refusal(404, "the ledger does not know this node")
        events: list[Event] = []
        after = 0
        while page := await ledger.events(node=entry.number, after=after):
            events += [row.event for row in page]
            after = page[-1].seq
            if len(events) > EVENTS_READ_MAX:
                raise Refusal(422, "this node has too many events to show here", f"run: dds explain {id_text(node)}")
        told = explain_node(events, entry.number)
        income = ("pay", "subsidy", "retrieval", "repair-pay", "witness-pay")
        earned = sum(total.delta for total in told.totals if total.name in income)
        name = (await self._client.network.names([node])).get(node)
        return {
            "node_name": name,
            "label": node_label(node, name, entry.number, whole=True),
            "earned": format_tokens(earned),
            "totals": [[total.what, total.count, _money(total.delta or total.amount)] for total in told.totals],
            "events": [
                [line.epoch, line.what, line.reason, _money(line.delta or line.amount)]
                for line in reversed(told.lines[-EVENTS_SHOWN_MAX:])
            ],
        }

    async def content(self, content: CID) -> Json:
        stat = await with_names(await self._client.with_links(await self._client.stat(content)), self._client.network)
        async with self._dating:
            stat = await self._client.with_listed_dates(stat)
        worst = sorted(stat.segments, key=lambda segment: segment.live - segment.k)[:SEGMENTS_SHOWN_MAX]
        names = ("class_name", "content_bytes", "nodes", "regions", "operators", "losses_survived", "term", "paid_until_ms")
        return {
            **{name: getattr(stat, name) for name in names},
            "links_losses_survived": stat.links_losses_survived,  # not the weakest link's name, which may be private
            "nines": stat.nines,
            "room_warning": stat.room_warning,
            "stored_until_ms": stat.stored_until_ms,
            "stored_text": stat.term and until_text(stat, self._client.network.now_ms()),
            "segments": [_segment(each) for each in worst],
            "more": len(stat.segments) - len(worst),
        }

    async def home(self) -> Json:
        found = await self._client.contents()
        held = len(notes_of(await asyncio.to_thread(held_here, self._home)))
        now_ms, unit_of = self._client.network.now_ms(), largest([found.rent_month])
        versions = {version.content for each in found.histories for version in each.versions}
        beside = [row for row, history in folded(found) if history is None and row.content in versions]
        return {
            "histories": [_history(each, now_ms, unit_of) for each in found.histories],
            "beside": [_row(row, now_ms, unit_of) for row in beside],  # versions that have another name too
            "contents": [_row(row, now_ms, unit_of) for row in sorted(found.contents, key=lambda row: -row.put_ms)],
            "gateway": self._home.client_config().public_url(""),
            "objects": sum(row.count for row in stored_rows(found.contents)),
            "size_bytes": found.size_bytes,
            "rent_month": _about(found.rent_month),
            "notes": [
                *found.notes,
                *([f"{held:,} more are only on this machine; run: dds daemon send"] if held else []),
            ],
        }


def _money(amount: int) -> str:
    return format_tokens(amount) if amount else ""


def _about(amount: int | None, unit_of: int = 0) -> str | None:
    return None if amount is None else about_tokens(amount, unit_of=unit_of)


def _node(row: NodeRow, unit_of: int) -> Json:
    pay = None if row.pay is None else {**asdict(row.pay), "month": _about(row.pay.month, unit_of)}
    return {**asdict(row), "label": row.label, "pay": pay}


def _space(space: Space, rows: Sequence[NodeRow]) -> Json:
    text = {"limit": space.limit_text({row.id: row.label for row in rows})}
    return {**asdict(space), "text": text, "findings": [asdict(each) for each in space.findings()]}


def _segment(segment: SegmentStat) -> Json:
    holders = [
        {**asdict(holder), "node": id_text(holder.node), "label": node_label(holder.node, holder.node_name)}
        for holder in segment.holders
    ]
    return {"id": id_text(segment.segment), "k": segment.k, "n": segment.n, "live": segment.live, "holders": holders}


def _history(history: HistoryRow, now_ms: int, unit_of: int) -> Json:
    return {
        "id": history.id.hex(),
        "label": history.label,
        "path": valid_name(history.path),
        "versions": [{**asdict(each), "content": cid_text(each.content)} for each in history.versions],
        "suspicions": [asdict(each) for each in history.suspicions],
        "summary": _row(history.summary, now_ms, unit_of),
    }


def _row(row: ContentRow, now_ms: int, unit_of: int) -> Json:
    texts = {"rent_month": _about(row.rent_month, unit_of), "stored_text": until_text(row, now_ms)}
    return {**asdict(row), "content": cid_text(row.content), "is_share": bool(origin_of(row.name)), **texts}
