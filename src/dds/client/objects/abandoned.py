"""Finds the drafts of puts that have failed, and that nothing will resume. Source: docs/spec/transfers.md, "Drafts"."""

from __future__ import annotations

from dds.primitives.ids import SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.drafts import DAEMON
from dds.storage.homes.home import Home


def abandoned_drafts(catalog: Catalog, now_ms: int) -> set[SegmentID]:
    """Blocks."""
    if not (found := catalog.drafts.without_job(now_ms)):
        return found
    return found - catalog.keeping.held(now_ms) - daemons_drafts(catalog)


def daemons_drafts(catalog: Catalog) -> set[SegmentID]:
    """Those that the daemon may use in its next attempt, however long the machine is off until then. Blocks."""
    from dds.storage.node_state.origin_jobs import has_pending_jobs

    found = catalog.drafts.of(DAEMON)
    return found if found and has_pending_jobs(Home(catalog.path.parent).node.origin_dir) else set()
