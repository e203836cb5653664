"""The holders' locations in `stat` and `list`: the ledger's once witnesses observe them, and otherwise the declared ones.

Source: docs/spec/locations.md, "What users are told".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from dds.client.discovery.network import Network
from dds.client.discovery.ways import part_of
from dds.client.results import ContentStat, HolderStat, SegmentStat
from dds.ledger.location_records import Survey
from dds.ledger.locations import beyond_limit, coming_holders, subnet_limit
from dds.ledger.records import NODES, NUMBERS, SURVEY, Segment, number_key
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.registered_nodes import assigned_holders
from dds.ledger_client.watch import LedgerPort
from dds.placement.roles import storage_role
from dds.placement.subnet import UNOBSERVED, counted_subnets
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.primitives.text import counted
from dds.protocol.safety import Part, Safety, assess
from dds.wire.log import LOGGED_CLASS

Locations = dict[NodeID, tuple[str, str]]  # region and subnet


async def with_names(stat: ContentStat, network: Network) -> ContentStat:
    """Add the names of the holders."""
    names = await network.names(each.node for segment in stat.segments for each in segment.holders)
    segments = [
        replace(segment, holders=[replace(each, node_name=names.get(each.node)) for each in segment.holders])
        for segment in stat.segments
    ]
    return replace(stat, segments=segments)


async def with_observed(stat: ContentStat, network: Network, ledger: LedgerClient, survey: Survey) -> ContentStat:
    """Raises DDSError if the ledger is unreachable."""

    def is_crowded(segment: SegmentStat) -> bool:
        limit = subnet_limit(survey, storage_role(stat.class_name), segment.n)
        return not stat.room and bool(beyond_limit([each.subnet for each in segment.holders], limit))

    stat = _with_locations(stat, await locations_of(ledger, _holders(stat)))
    if any(map(is_crowded, stat.segments)):
        segments = [await _with_successors(each, network, ledger) if is_crowded(each) else each for each in stat.segments]
        stat = replace(stat, segments=segments)
        stat = _with_locations(stat, await locations_of(ledger, _holders(stat)))
    return replace(stat, subnets_observed=True, is_crowded=any(map(is_crowded, stat.segments)))


def with_declared(stat: ContentStat, network: Network) -> ContentStat:
    return _with_locations(stat, {each.node_id: (each.region, each.subnet) for each in network.places(_holders(stat))})


async def _with_successors(segment: SegmentStat, network: Network, ledger: LedgerClient) -> SegmentStat:
    """Holders that were replaced for their subnet still answer for some hours, so name those that the ledger has now."""
    now = dict(await assigned_holders(ledger, segment.segment))
    moved = {index: HolderStat(index, node, *network.labels(node), True) for index, node in now.items()}
    return replace(segment, holders=[moved.get(each.index, each) if each.live else each for each in segment.holders])


async def locations_of(ledger: LedgerPort, nodes: Sequence[NodeID]) -> Locations:
    """The ledger's locations of the registered ones among these nodes. Raises DDSError if it is unreachable."""
    numbers = await ledger.find_many([(NUMBERS, node) for node in nodes]) if nodes else []
    keys = [(NODES, number_key(each.number)) for each in numbers if each is not None]
    entries = await ledger.find_many(keys) if keys else []
    return {NodeID(each.node_id): (each.region, each.subnet) for each in entries if each is not None}


def _with_locations(stat: ContentStat, known: Locations) -> ContentStat:
    def located(holder: HolderStat) -> HolderStat:
        region, subnet = known.get(holder.node, (holder.region, UNOBSERVED))
        return replace(holder, region=region, subnet=subnet)

    segments = [replace(each, holders=list(map(located, each.holders))) for each in stat.segments]
    live = [holder for each in segments for holder in each.holders if holder.live]
    fullest = [max(live_by_subnet(each).values(), default=0) for each in segments]
    return replace(
        stat,
        segments=segments,
        regions=len({each.region for each in live}),
        subnets=len(set(counted_subnets([each.subnet for each in live]))),
        subnet_fragments_max=max(fullest, default=0),
        losses_after_subnet=min((each.live - hit - each.k for each, hit in zip(segments, fullest, strict=True)), default=0),
    )


def safety_of(stat: ContentStat, network: Network, *, is_link: bool = False) -> Safety:
    """`is_link`: it only leads to content, so that its owner reads it in spite of traffic caps."""
    counts_caps = not (is_link or stat.room or stat.class_name == LOGGED_CLASS)

    def part(each: SegmentStat) -> Part:
        holders = (holder.node for holder in each.holders if holder.live)
        return part_of(network, each.k, each.n, holders, each.live, counts_caps=counts_caps, is_head=stat.room == "head")

    return assess(map(part, stat.segments))


def live_by_subnet(segment: SegmentStat) -> Counter[str]:
    return Counter(counted_subnets([each.subnet for each in segment.holders if each.live]))


async def concentration_notes(ledger: LedgerPort, segments: Iterable[Segment | None]) -> list[str]:
    """Warn if the loss of one observed subnet would destroy any of these. Nothing if the ledger is unreachable."""
    held = [(each, coming_holders(each).values()) for each in segments if each is not None and each.sponsors]
    numbers = sorted({number for _, holders in held for number in holders})
    try:
        if not numbers or (await ledger.find_many([(SURVEY, b"")]))[0] is None:
            return []
        entries = await ledger.find_many([(NODES, number_key(number)) for number in numbers])
    except DDSError:
        return []
    subnets = {number: UNOBSERVED if each is None else each.subnet for number, each in zip(numbers, entries, strict=True)}
    count = sum(bool(beyond_limit([subnets[n] for n in holders], max(1, each.loss_tolerance))) for each, holders in held)
    text = f"the loss of one subnet would destroy {count:,} of your {counted(len(held), 'segment')}"
    return [f"{text}; nodes spread them if the network has other subnets. See: dds stat NAME"] if count else []


def _holders(stat: ContentStat) -> list[NodeID]:
    return sorted({holder.node for each in stat.segments for holder in each.holders})
