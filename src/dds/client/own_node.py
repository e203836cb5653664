"""What an operator sees of the node on this machine. Its commands and the page show these same figures."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any, Final

import msgspec

from dds import __version__
from dds.ledger.records import EARNINGS, NUMBERS, PARAMS, STANDINGS, Earning, Standing, number_key
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.primitives.errors import DDSError, PeerRefused, PeerTimeout
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.node_history import NodeHistory, day_of, month_around, start_ms
from dds.protocol.verdict import VERDICT_PATH, Finding, Verdict, release_findings
from dds.runtime.logs import event
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.disk_space import DiskUse
from dds.storage.fragments.disks import FIRST, REMOVING, added_disks, disk_limits
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.homes.keyfile import load_key
from dds.transport.client import PeerClient
from dds.wire.discovery import READY_PATH

HISTORY_FILE: Final = "history.json"
DISKS_PATH: Final = "/v1/disks"
DISKS_TIMEOUT_S: Final = 60.0  # the node may have to count its files
HEALTH_BYTES_MAX: Final = 64 * KIB
HEALTH_TIMEOUT_S: Final = 15.0  # the node asks its ledger first
LEDGER_TIMEOUT_S: Final = 10.0
DAYS_SHOWN: Final = 31
STOPPED: Final = Finding("stopped", "the node is not running, or does not answer", "start it: dds service start", "")

Json = dict[str, Any]
_log: Final = logging.getLogger("dds.node")


async def fresh_health(files: NodeHome, network: str, patience_s: float | None = None) -> Json | None:
    """Have the node check itself now, and return its /healthz. None if it is stopped. Raises DDSError if it does not answer.

    `patience_s`: after that long, take the result of its last check. The node may be waiting for its ledger.
    """
    if (state := files.read_state()) is None:
        return None
    async with PeerClient(key := load_key(files.key_file), network=network) as client:
        client.learn(node := NodeID(key.public), [parse_host_port(state.address)])
        timeout_s = patience_s or HEALTH_TIMEOUT_S
        try:
            raw = await client.get(node, VERDICT_PATH, max_bytes=HEALTH_BYTES_MAX, timeout_s=timeout_s)
        except (PeerRefused, PeerTimeout) as error:  # the check may take too long
            if isinstance(error, PeerTimeout) and patience_s is None:
                raise
            raw = await client.get(node, READY_PATH, max_bytes=HEALTH_BYTES_MAX, timeout_s=timeout_s)
    return dict(json.loads(raw))


def verdict_of(health: Json | None, start: str = "") -> Verdict:
    """`start`: the command that starts the node here."""
    if health is None:
        return Verdict((replace(STOPPED, todo=f"start it: {start}") if start else STOPPED,))
    found = msgspec.convert([*health.get("problems", ()), *health.get("warnings", ())], list[Finding])
    if not any(each.code == "old-release" for each in found):  # it may run from another installation
        found += release_findings(health["version"], __version__)
    return Verdict.of(found)


async def disk_uses(files: NodeHome, network: str) -> list[DiskUse] | None:
    """As the running node measures them. None if it is stopped. Raises DDSError if it does not answer."""
    if (state := files.read_state()) is None:
        return None
    async with PeerClient(key := load_key(files.key_file), network=network) as client:
        client.learn(node := NodeID(key.public), [parse_host_port(state.address)])
        raw = await client.get(node, DISKS_PATH, max_bytes=HEALTH_BYTES_MAX, timeout_s=DISKS_TIMEOUT_S)
    return msgspec.json.decode(raw, type=list[DiskUse])


def disks_of(files: NodeHome, uses: Sequence[DiskUse] = ()) -> list[Json]:
    """The store's directories. `free_bytes` is None for one that is missing."""
    limits = disk_limits(files.store_dir)
    used = {each.name: each.used_bytes for each in uses}
    return [
        {
            "path": str(path.resolve()),
            "free_bytes": shutil.disk_usage(path).free if os.path.isdir(path) else None,
            "used_bytes": used.get(name),
            "limit_bytes": max(0, limits[name]) if name in limits else None,
            "is_being_removed": limits.get(name) == REMOVING,
        }
        for name, path in ((FIRST, files.store_dir), *((each.name, each) for each in added_disks(files.store_dir)))
    ]


def load_history(files: NodeHome) -> NodeHistory:
    """Raises StorageError. A damaged file is replaced by what the ledger still knows."""
    try:
        with disk_errors("reading the node's history"), suppress(FileNotFoundError):
            return msgspec.json.decode((files.root / HISTORY_FILE).read_bytes(), type=NodeHistory)
    except msgspec.DecodeError as error:
        event(_log, logging.WARNING, "the history is damaged", error=error)
    return NodeHistory()


async def catch_up(history: NodeHistory, ledger: LedgerClient, node_id: bytes, now_ms: int) -> tuple[int, int]:
    """Add the ledger's news. Returns the storage pay that is not collected yet, and that expected until the month ends.

    Raises:
        DDSError: the ledger is unreachable. What was added stays valid.
    """
    params, entry = await ledger.find_many([(PARAMS, b""), (NUMBERS, node_id)])
    if entry is None:
        return 0, 0
    standing, earning = await ledger.find_many([(table, number_key(entry.number)) for table in (STANDINGS, EARNINGS)])
    standing, earning, (seq, *last) = standing or Standing(), earning or Earning(), history.cursor
    history.add_passes(standing, params)
    same = await ledger.events(node=entry.number, after=seq - 1, limit=1) if seq else []
    is_known = any((each.seq, each.event.epoch, each.height) == history.cursor for each in same)  # not after a restore
    async for row in ledger.all_events(node=entry.number, after=seq if is_known else 0):
        if is_known or [row.event.epoch, row.height] > last:
            history.add_event(params.genesis_ms + row.event.epoch * params.epoch_ms, row.event)
            history.cursor = row.seq, row.event.epoch, row.height
    epochs = (start_ms(month_around(day_of(now_ms))[1]) - now_ms) // params.epoch_ms
    return earning.due + earning.rate * max(0, standing.passed - earning.passed), earning.rate * epochs


async def earnings_of(files: NodeHome, config: NodeConfig, now_ms: int) -> Json:
    """Totals by day and by month. This works while the node is stopped. Raises StorageError."""
    history, uncollected, expected, problem = await asyncio.to_thread(load_history, files), 0, 0, ""
    if config.ledger:
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
                uncollected, expected = await catch_up(history, ledger, load_key(files.key_file).public, now_ms)
        except DDSError, TimeoutError:
            problem = "the ledger does not answer, so the latest earnings and the estimate are missing"
    today = day_of(now_ms)
    days = [today - timedelta(back) for back in reversed(range(DAYS_SHOWN))]
    months, this_month = sorted({day.replace(day=1) for day in (*history.days, today)}), history.total(*month_around(today))
    return {
        "days": [{"day": str(day), **history.total(day, day + timedelta(1))} for day in days],
        "months": [{"month": f"{day:%Y-%m}", **history.total(*month_around(day))} for day in months],
        "this_month": this_month,
        "total": history.total(),
        "since": str(min(history.days, default=today)),
        "uncollected": uncollected,
        "estimate": this_month["earned"] + uncollected + expected,
        "traffic": {
            "used_bytes": history.traffic_bytes(now_ms, config.traffic_reset_day),
            "cap_bytes": config.monthly_traffic_bytes,
            "since": str(month_around(today, config.traffic_reset_day)[0]),
        },
        "problem": problem,
    }
