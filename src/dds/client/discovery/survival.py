"""Decides whether a segment that cannot be read still exists, from its holders' answers and their audits on the ledger.

A failed read proves no loss, so whatever would give data up asks here first.
Source: docs/spec/reading.md, "Present, absent or unknown".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final, NamedTuple

from dds.client.discovery.holders import ASKED_AT_ONCE, NODES_ASKED_MAX, find_addresses
from dds.client.discovery.network import Network
from dds.client.discovery.queries import held_by
from dds.ledger.danger import needed_shape
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, ENDED, NODES, PARAMS, SEGMENTS, STANDINGS, Holding, Standing, number_key
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.lookup import Presence, at_least
from dds.runtime.tasks import gather_all

WRITTEN_OFF_MS: Final = 14 * 86_400_000  # of missed audits, after which an unreachable holder counts as gone
RECENT_EPOCHS: Final = 6  # an older pass vouches for nothing: the witnesses may have stopped


class Survival(NamedTuple):
    presence: Presence
    holders: set[NodeID]  # that have a share, or may have one
    silent: list[Presence]  # the shares of the holders that gave no answer


class _Holder(NamedTuple):
    node: NodeID
    place: int  # the index of its share
    if_silent: Presence
    is_failing: bool  # its audits, so its word is no proof


async def segment_survival(network: Network, segment: SegmentID, k: int = 1, remembered: Collection[NodeID] = ()) -> Survival:
    """Whether enough shares are left. `k` and `remembered` apply if no ledger knows the segment.

    Raises:
        DDSError: the ledger cannot be read.
    """
    ledger = network.configured_ledger()
    registered = None if ledger is None else await _registered(ledger, segment)
    k, holders = registered or (k, [])
    await find_addresses(network, [each.node for each in holders])
    nodes = list(dict.fromkeys([*(each.node for each in holders), *remembered, *network.storing_nodes()[:NODES_ASKED_MAX]]))
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(node: NodeID) -> list[int] | None:
        async with room:
            return (await held_by(network.client, node, [segment])).get(segment)

    said = dict(zip(nodes, await gather_all([ask(node) for node in nodes]), strict=True))
    trusted = {each.node for each in holders if not each.is_failing} if registered else set(nodes)
    shares: dict[int | NodeID, dict[NodeID, Presence]] = {}  # by index, or by node if its index is unknown
    for node, indices in said.items():
        for index in indices or ():
            shares.setdefault(index, {})[node] = Presence.PRESENT if node in trusted else Presence.UNKNOWN
    for each in holders:
        if said[each.node] is None and each.if_silent is not Presence.ABSENT:
            shares.setdefault(each.place, {})[each.node] = each.if_silent
        elif not said[each.node] and each.if_silent is Presence.PRESENT:
            # Its word contradicts its audits. A disk may be unplugged; a real loss reaches the ledger.
            shares.setdefault(each.place, {})[each.node] = Presence.UNKNOWN
    silent = [each.if_silent for each in holders if said[each.node] is None]
    if registered is None:  # without a ledger, repairs may have moved its shares to any node
        candidates = remembered if ledger is not None and remembered else nodes
        for node in (node for node in candidates if said[node] is None):
            shares[node] = {node: Presence.UNKNOWN}
            silent.append(Presence.UNKNOWN)
    presence = at_least(k, (at_least(1, each.values()) for each in shares.values()))
    return Survival(presence, {node for each in shares.values() for node in each}, silent)


def by_audits(standing: Standing, params: Params, epoch: int, *, is_audited: bool) -> Presence:
    """What the ledger says about the share of a holder that does not answer. `is_audited`: its audits cover that share."""
    if standing.unreadable:  # it runs, and may well have the share
        return Presence.UNKNOWN
    if standing.absence is None and max(standing.missed_in_row, standing.silent) * params.epoch_ms >= WRITTEN_OFF_MS:
        return Presence.ABSENT
    has_passed = any(run.first + run.count + RECENT_EPOCHS > epoch for run in standing.runs)
    return Presence.PRESENT if is_audited and has_passed and not standing.missed_in_row else Presence.UNKNOWN


async def _registered(ledger: LedgerClient, segment: SegmentID) -> tuple[int, list[_Holder]] | None:
    """Return k and the holders, including failed ones that may take their share back, and those of an expired segment."""
    entry, params, chain = await ledger.find_many([(SEGMENTS, segment), (PARAMS, b""), (CHAIN, b"")])
    is_paid = entry is not None
    if not is_paid and (ended := await ledger.find(ENDED, segment)):
        entry = ended.segment
    if entry is None:
        return None
    places = [(index, each.node, is_paid) for index, each in enumerate(entry.assignments) if each.state == Holding.ACTIVE]
    places += [(each.index, each.node, False) for each in entry.lost]
    found = await ledger.find_many([(table, number_key(number)) for _, number, _ in places for table in (NODES, STANDINGS)])
    holders = []
    for (index, _, is_audited), node, judged in zip(places, found[::2], found[1::2], strict=True):
        standing = judged or Standing()
        if_silent = by_audits(standing, params, chain.epoch, is_audited=is_audited)
        holders.append(_Holder(NodeID(node.node_id), index, if_silent, standing.missed_in_row > 0))
    return needed_shape(entry)[0] or max(run.k for run in entry.stripes), holders
