"""The nodes' disks as the ledger has them, for protocol/space.py."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from dds.ledger.params import Params
from dds.ledger.records import CHAIN, NODES, PARAMS, STANDINGS, Chain, Node, NodeStatus, Standing, number_key
from dds.ledger.rules.market import wide_ask_max
from dds.ledger.rules.standing import is_gone, is_offline, is_suspended, is_unavailable, is_vetted
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import SSN, storage_role
from dds.primitives.ids import NodeID
from dds.protocol.nines import SpareNodes
from dds.protocol.placeable import Place
from dds.protocol.space import Disk, spare_nodes

FIRST_PAGE_NODES: Final = 24  # one request settles a network up to class standard
PAGE_NODES_MAX: Final = 256


class Offered(NamedTuple):
    disks: list[Disk]  # in the order of their numbers
    ids: dict[int, NodeID]
    is_complete: bool  # all nodes were read


def disk_of(node: Node, standing: Standing, params: Params, role: str = SSN, epoch: int | None = None) -> Disk | None:
    """None if the node has another role, is leaving or has left, or has been offline for so long that it counts as gone.

    Without the `epoch`, it counts as vetted.
    """
    if node.status != NodeStatus.ACTIVE or role not in node.roles or not node.term_epochs_max or is_gone(standing, params):
        return None
    is_online = not is_unavailable(standing, params) and node.pool_free > 0
    place = Place(node.subnet, node.operator.hex(), node.region, epoch is None or is_vetted(node, standing, params, epoch))
    is_away = is_offline(standing, params) or standing.absence is not None
    return Disk(node.number, node.capacity_bytes, node.promised_bytes, is_online=is_online, place=place, is_away=is_away)


def is_selectable(node: Node, standing: Standing, chain: Chain, params: Params, role: str) -> bool:
    """The conditions of ledger/rules/weights.py that `disk_of` cannot check. The rest show when a reservation is refused."""
    return not is_suspended(standing, params, chain.epoch) and node.ask_price <= wide_ask_max(chain.lane(role), params)


async def read_disks(ledger: LedgerClient, role: str = SSN) -> list[Disk]:
    return (await read_offered(ledger, role)).disks


async def read_offered(
    ledger: LedgerClient, role: str = SSN, *, enough: int | None = None, registered_by: int | None = None
) -> Offered:
    """Read the disks of a role. May stop once `enough` are online.

    `registered_by`: leave out the nodes that have joined since that epoch.
    """
    disks = list[Disk]()
    ids = dict[int, NodeID]()
    first = 0
    end = FIRST_PAGE_NODES
    while first < end and (enough is None or sum(each.is_online for each in disks) < enough):
        entries = [(table, number_key(number)) for number in range(first, end) for table in (NODES, STANDINGS)]
        chain, params, *page = await ledger.find_many([(CHAIN, b""), (PARAMS, b""), *entries])
        if chain is None or params is None:
            break
        ledger.numbers.count = chain.nodes
        for node, found in zip(page[::2], page[1::2], strict=True):
            standing = found or Standing()
            if node is None or (disk := disk_of(node, standing, params, role, chain.epoch)) is None:
                continue
            if registered_by is None or node.genesis or node.registered_epoch <= registered_by:
                is_online = disk.is_online and is_selectable(node, standing, chain, params, role)
                disks.append(disk._replace(is_online=is_online))
                ids[node.number] = NodeID(node.node_id)
        first = end
        end = min(chain.nodes, first + min(max(first, enough or PAGE_NODES_MAX), PAGE_NODES_MAX))
    if registered_by is None:
        ledger.numbers.disks[role] = disks
    return Offered(disks, ids, first >= end)


def known_spares(ledger: LedgerClient, class_name: str, lane_nodes: int, more_bytes: int = 0) -> SpareNodes:
    """`spare_nodes` of the disks as they were last read. Makes no request."""
    return partial(spare_nodes, ledger.numbers.disks.get(storage_role(class_name), ()), lane_nodes, more_bytes=more_bytes)
