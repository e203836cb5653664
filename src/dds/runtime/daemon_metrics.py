"""Metrics common to all daemons: process information and server counters."""

from __future__ import annotations

import os
import time
from pathlib import Path

from dds import __version__
from dds.runtime.metrics import Registry
from dds.transport.limits import ServerCounters


def add_process_metrics(metrics: Registry) -> None:
    """Add the version, CPU time and memory of this process."""
    metrics.gauges("dds_build_info", "Version of the software.", "version", lambda: {__version__: 1})
    metrics.gauge("dds_process_cpu_seconds", "CPU time used since the start.", time.process_time)
    metrics.gauge("dds_process_resident_bytes", "Resident memory.", _resident_bytes)


def add_request_metrics(metrics: Registry, counters: ServerCounters) -> None:
    """Add a peer server's counters."""
    metrics.totals(
        "dds_requests_total",
        "Requests answered.",
        ("route", "status"),
        lambda: {(route, str(status)): count for (route, status), count in counters.requests.items()},
    )
    bodies = "Body bytes, excluding TLS and headers."
    metrics.total("dds_received_bytes_total", bodies, lambda: counters.received_bytes)
    metrics.total("dds_sent_bytes_total", bodies, lambda: counters.sent_bytes)
    metrics.total("dds_connections_accepted_total", "Connections accepted.", lambda: counters.connections_accepted)
    metrics.total(
        "dds_connections_refused_total", "Connections refused because of a limit.", lambda: counters.connections_refused
    )
    metrics.total(
        "dds_connections_displaced_total", "Idle connections closed to make room.", lambda: counters.connections_displaced
    )
    metrics.total(
        "dds_connections_timed_out_total",
        "Connections that timed out before a request.",
        lambda: counters.connections_timed_out,
    )
    metrics.total("dds_handshakes_failed_total", "TLS handshakes that failed.", lambda: counters.handshakes_failed)
    metrics.total("dds_transfers_cut_total", "Transfers aborted for being too slow.", lambda: counters.transfers_cut)
    metrics.gauge("dds_connections", "Open connections.", lambda: counters.connections_now)
    metrics.gauge("dds_requests_in_flight", "Requests being answered.", lambda: counters.requests_now)
    metrics.gauge(
        "dds_bodies_bytes", "Memory used by request and response bodies in flight.", lambda: counters.bodies_bytes_now
    )


def _resident_bytes() -> float | None:
    """Linux only (proc(5)); None elsewhere."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except OSError, ValueError, IndexError:
        return None
    return pages * os.sysconf("SC_PAGE_SIZE")
