"""Where a put's holders are, by what the session has read already: a put makes no request for its summary."""

from __future__ import annotations

from collections.abc import Sequence

from dds.client.discovery.network import Network
from dds.primitives.ids import NodeID, id_text
from dds.protocol.safety import Place


def places_of(network: Network, nodes: Sequence[NodeID]) -> list[Place]:
    """As in `stat`, the ledger's locations override the declared ones. An unknown node shares nothing."""
    ledger = network.configured_ledger()
    observed = {} if ledger is None else ledger.numbers.locations
    declared = {each.node_id: each.subnet for each in network.places(node for node in nodes if node not in observed)}
    places = []
    for node in nodes:
        region, operator = network.labels(node)
        region, subnet = observed.get(node) or (region, declared.get(node, id_text(node)))
        places.append(Place(subnet, operator, region))
    return places
