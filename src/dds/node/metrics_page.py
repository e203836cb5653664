"""Defines a node's general metrics (docs/manual/monitoring.md).

Values are read from other modules' counters at each scrape. Only the duration of syncs is measured here.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from prometheus_client import Histogram

from dds.protocol.peers import PeerTable
from dds.runtime.daemon_metrics import add_process_metrics, add_request_metrics
from dds.runtime.metrics import Registry
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.fragment_store import Stats
from dds.transport.limits import ServerCounters


class TimedFileOps(FileOps):
    """File operations that note how long each sync takes."""

    def __init__(self, seconds: Histogram) -> None:
        self._seconds = seconds

    def sync(self, fd: int) -> None:
        began = time.perf_counter()
        super().sync(fd)
        self._seconds.observe(time.perf_counter() - began)

    def sync_directory(self, path: Path) -> None:
        began = time.perf_counter()
        super().sync_directory(path)
        self._seconds.observe(time.perf_counter() - began)


def add_node_metrics(metrics: Registry, counters: ServerCounters, stats: Callable[[], Stats], peers: PeerTable) -> None:
    """`stats` returns the store's last known statistics."""
    add_request_metrics(metrics, counters)
    _add_store(metrics, stats)
    add_process_metrics(metrics)
    metrics.gauges(
        "dds_peers",
        "Known peers by health.",
        "health",
        lambda: {str(health): count for health, count in peers.counts().items()},
    )


def _add_store(metrics: Registry, stats: Callable[[], Stats]) -> None:
    kinds = ("committed", "staged", "trash", "overhead")
    metrics.gauges(
        "dds_store_bytes",
        "Used space by kind; the sum counts against the capacity.",
        "kind",
        lambda: {kind: getattr(stats(), f"{kind}_bytes") for kind in kinds},
    )
    metrics.gauges(
        "dds_store_fragments",
        "Fragments by state.",
        "state",
        lambda: {kind: getattr(stats(), f"{kind}_count") for kind in ("committed", "staged", "trash")},
    )
    metrics.gauge("dds_store_holds", "Segment shares held, including those in the trash.", lambda: stats().hold_count)
    metrics.gauge("dds_store_capacity_bytes", "Storage quota.", lambda: stats().capacity_bytes)
    metrics.gauge("dds_store_room_bytes", "Storage quota reserved for heads and logs.", lambda: stats().room_bytes)
    metrics.gauge("dds_store_free_bytes", "Unused storage quota.", lambda: stats().free_bytes)
