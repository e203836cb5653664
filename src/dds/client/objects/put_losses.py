"""The losses that a put and its preview state: those of the new object, with the catalog that leads to it.

Source: docs/manual/monitoring.md, "What safe means".
"""

from __future__ import annotations

from dds.client.discovery.network import Network
from dds.client.discovery.ways import part_of
from dds.client.objects.dependencies import CATALOG_HEAD
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.sizing import default_class
from dds.protocol.references import Role
from dds.protocol.safety import Safety, assess
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home


def losses_with_catalog(network: Network, catalog: Catalog, home: Home, own: int) -> int:
    """As in `status`, for an object that itself survives `own` losses. The catalog's holders are not asked."""
    if not catalog_mode(home).is_on:
        return own
    notes = catalog.referred(Role.CATALOG)
    needs = catalog.terms.needs([note.cid for note in notes])
    shapes = {(each.k, each.n, note.name == CATALOG_HEAD) for note in notes for each in needs.get(note.cid, {}).values()}
    if not any(is_head for _, _, is_head in shapes):  # the next synchronization makes one
        ledger = network.configured_ledger()
        usual = default_class(network.lane_size(FALLBACK_CLASS), 0, held_bytes=ledger.numbers.load_bytes if ledger else 0)
        shapes |= {(usual.geometry.k, usual.geometry.n, True)} if usual else set()
    parts = [part_of(network, k, n, (), n, is_head=is_head) for k, n, is_head in shapes]
    return Safety("safe", own).through(assess(parts), "the catalog").losses_survived if parts else own
