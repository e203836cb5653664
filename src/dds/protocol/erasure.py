"""The deadlines of an erasure, which publishers state and nodes and caches keep. Source: docs/spec/erasure.md."""

from __future__ import annotations

from typing import Final

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS

EDGE_LEASE_S: Final = 60.0  # an edge serves its copy this long without asking the nodes
CACHE_LEASE_MS: Final = 10 * 60_000  # the same for a gateway
EDGE_AGE_MS: Final = 23 * HOUR_MS  # an edge deletes a block this long after it fetched it
CACHE_IDLE_MS: Final = 30 * DAY_MS  # a home's cache deletes a block this long after its last read
BATCH_MS: Final = DAY_MS  # a server collects erasures this long before it repacks their segments
ERASE_AFTER_MS: Final = HOUR_MS  # the same for the erasures of a command or a program
PURGE_AFTER_MS: Final = 7 * DAY_MS  # the same for a plain removal
PURGE_WITHIN_MS: Final = 3 * DAY_MS  # the stated date allows for a repack this long after the erasure
REPACKS_MS_MAX: Final = 10_000  # each repack dates an object's manifest 1 ms later
TRASH_MS: Final = 7 * DAY_MS  # a node's default
REWRITE_MS: Final = 14 * DAY_MS  # a node rewrites its journal, which holds the small fragments, this often
MARGIN_MS: Final = 4 * DAY_MS  # for the repack, the end of the rent, and the nodes' scans


def gone_by_ms(now_ms: int, grace_ms: int, notice_ms: int = 0) -> int:
    """When the bytes of an object that is erased now have left the disks. `notice_ms`: a working key's notice period."""
    kept_ms = grace_ms + max(grace_ms, TRASH_MS)  # the default notice period
    return now_ms + max(BATCH_MS + max(kept_ms, notice_ms) + REWRITE_MS + MARGIN_MS, CACHE_IDLE_MS + 2 * DAY_MS)
