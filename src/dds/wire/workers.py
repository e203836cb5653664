"""The state of a node's background workers, which only its operator may read. Source: docs/manual/monitoring.md, "Workers"."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.primitives.units import KIB

WORKERS_PATH: Final = "/v1/workers"
WORKERS_BYTES_MAX: Final = 256 * KIB


@dataclass(slots=True)
class WorkerStatus:
    """Sent as a JSON array of these. Times are Unix milliseconds."""

    name: str = ""
    state: str = "idle"  # idle, busy or done
    last_run_ms: int | None = None  # when the latest step began
    next_run_ms: int | None = None  # None while busy, and if only an event wakes the worker
    errors: int = 0  # since the node started
    last_error: str = ""
    last_error_ms: int | None = None
