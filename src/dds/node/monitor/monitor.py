"""Reaches the node's verdict (protocol/verdict.py), and acts on it: alerts, and a pause of new data on the ledger.

Once a minute it checks what is local. Peers are asked every few minutes and the ledger once an epoch, or every minute while
they report a problem. It also applies changes of node.toml that need no restart. Source: docs/manual/monitoring.md.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

import dds
from dds.client.alerts.channels import channels_of, ping
from dds.client.alerts.delivery import PROCESS, Alerts
from dds.client.alerts.trial import TRIAL_PATH, send_trial
from dds.client.own_node import DISKS_PATH, HISTORY_FILE, catch_up, load_history
from dds.ledger.records import NUMBERS, STANDINGS, number_key
from dds.ledger_client.node_standing import NodeStanding, read_standing
from dds.node.context import NodeContext
from dds.node.monitor.outside import Outside
from dds.node.monitor.traffic import Traffic
from dds.node.part import Part
from dds.node.pathfinder import Pathfinder
from dds.node.peers.dialback import DialbackHost
from dds.primitives.errors import DDSError, DiskFullError, LedgerRefused, UnavailableError
from dds.primitives.text import counted
from dds.primitives.units import MIB, human_bytes
from dds.protocol.verdict import (
    AFTER_ROLLBACK,
    EARN,
    FULL_BYTES,
    STATES,
    STORE,
    VERDICT_PATH,
    Finding,
    Verdict,
    release_findings,
    space_findings,
)
from dds.runtime.logs import event
from dds.runtime.supervisor import seconds_to_beat
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.fragments.disks import FIRST, MISSING_HINT, missing_disks
from dds.storage.fragments.draining import OBSTACLE_HINT
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.store_identity import HINT
from dds.storage.homes.home import load_node_config
from dds.transport.routes import Request, Response, Route, refusal
from dds.wire.ledger import PauseIntake

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

CHECK_S: Final = 60.0
LATE_S: Final = 20.0  # a check that is so late follows a suspension of the machine, whose links need time
OUTSIDE_S: Final = 300.0
HEARTBEAT_S: Final = 240.0
NOTICES_S: Final = 3600.0
LEDGER_TIMEOUT_S: Final = 8.0
SAVE_S: Final = 1800.0
SAVE_BYTES: Final = 16 * MIB  # of traffic; a crash forgets less, or at most a minute's

_log: Final = logging.getLogger("dds.node")


class Monitor(Part):
    """`health` returns the node's /healthz, for which the node calls `verdict`."""

    serves_requests = True

    def __init__(
        self, node: NodeContext, ledger: LedgerClient | None, dialback: DialbackHost, health: Callable[[], dict[str, Any]]
    ) -> None:
        self._node, self._ledger, self._health = node, ledger, health
        self.config, self._stamps = node.config, self._file_stamps()
        self._history, self._outside = load_history(node.files), Outside(node, dialback)
        self.traffic, self._alerts = Traffic(node, self._history), Alerts(node.files.root, node.key.public)
        self.traffic.record(self.config, wall_clock_ms())
        self.stats, self.disk_bytes = node.store.stats(), node.config.capacity_bytes
        self._found: dict[str, list[Finding]] = {}  # by source
        self._notices: dict[str, list[Finding]] = {PROCESS: []}
        self._told_pause: bool | None = None  # stands in for the standing until that is read again
        self._standing: NodeStanding | None = None
        self._due_s: dict[str, float] = {}
        self._saved_bytes, self._logged, self._is_unheard = 0, Verdict().text(), False
        self._saving, self._reading = asyncio.Lock(), asyncio.Lock()
        self._add_metrics()

    def watch_reach(self, pathfinder: Pathfinder) -> None:
        """Report it if others cannot reach this node, once the pathfinder has found no way either."""
        self._outside.pathfinder = pathfinder

    def _add_metrics(self) -> None:
        def levels() -> dict[str, float]:
            return {name: STATES.index(state) for name, state in self._health()["aspects"].items()}

        def findings() -> dict[str, float]:
            health = self._health()
            return {each["code"]: 1 + each["is_problem"] for each in (*health["warnings"], *health["problems"])}

        metrics = self._node.metrics
        metrics.gauges("dds_node_verdict", "0: ok, 1: warning, 2: failing.", "aspect", levels)
        metrics.gauges("dds_node_finding", "1: a warning, 2: a problem.", "code", findings)
        metrics.gauge("dds_traffic_month_bytes", "Sent and received since the monthly reset.", lambda: self.traffic.used_bytes)

    def routes(self) -> list[Route]:
        return [
            Route("GET", VERDICT_PATH, self._check_now, peer_required=True),
            Route("GET", DISKS_PATH, self._measure_disks, peer_required=True),
            Route("POST", TRIAL_PATH, self._test_alerts, peer_required=True),
        ]

    def jobs(self) -> Mapping[str, Worker]:
        return {"monitor": Worker(self._step)}

    async def start(self) -> None:
        await self._check_local()

    async def stop(self) -> None:
        await self._save()

    def verdict(self, parts: Mapping[str, Any]) -> Verdict:
        """`parts`: what the node's other parts report for /healthz."""
        failures = sorted(self._alerts.failures) + ["heartbeat"] * ("heartbeat" in self._due_s and self._is_unheard)
        found = f"the node cannot deliver to its {' or '.join(failures)}"
        self._found["alerts"] = [Finding("alerts", found, "run: dds alerts --test", is_problem=False)] * bool(failures)
        self._found |= {"parts": _of_parts(parts), "traffic": self.traffic.findings(), **self._outside.present()}
        return Verdict.of(each for source in sorted(self._found) for each in self._found[source])

    async def _check_now(self, request: Request) -> Response:
        if request.peer != self._node.key.public:
            return refusal(403, "not-owner", "only the holder of this node's key may start a check; see /healthz")
        await self._check_local()
        await self._check_ledger()
        await self._save()
        return Response(body=json.dumps(self._health()).encode(), content_type="application/json")

    async def _measure_disks(self, request: Request) -> Response:
        if request.peer != self._node.key.public:
            return refusal(403, "not-owner", "only the holder of this node's key may list its disks")
        uses = await asyncio.get_running_loop().run_in_executor(self._node.pool, self._node.store.disk_uses)
        return Response(body=msgspec.json.encode(uses), content_type="application/json")

    async def _test_alerts(self, request: Request) -> Response:
        if request.peer != self._node.key.public:
            return refusal(403, "not-owner", "only the holder of this node's key may test its alerts")
        await self._check_local()
        trial = await send_trial(self.config, self._node.key.public, wall_clock_ms())
        return Response(body=msgspec.json.encode(trial), content_type="application/json")

    # -- the schedule -------------------------------------------------------------------------------------------------------

    def _wait(self, seconds: float) -> Wait:
        self._due_s["check"] = asyncio.get_running_loop().time() + seconds
        return Wait(seconds)

    def _is_due(self, name: str, every_s: float) -> bool:
        if is_due := (now_s := asyncio.get_running_loop().time()) + 1 >= self._due_s.get(name, 0):
            self._due_s[name] = now_s + every_s
        return is_due

    def _has_problem(self, *sources: str) -> bool:
        found = self._found | self._outside.findings
        return any(each.is_problem for source in sources for each in found.get(source, ()))

    async def _step(self) -> Wait:
        if "check" not in self._due_s:
            await self._correct_pause()
            return self._wait(CHECK_S)
        is_late = asyncio.get_running_loop().time() > self._due_s["check"] + LATE_S
        await self._check_local()
        if is_late and not self._must_tell_pause():
            return self._wait(CHECK_S)
        if self._is_due("outside", OUTSIDE_S) or self._has_problem("reach", "clock"):
            await self._outside.check()
        if self._is_due("ledger", self._epoch_left_s()) or self._has_problem("ledger", "standing") or self._must_tell_pause():
            await self._check_ledger()
        await self._tell()
        if self._is_due("save", SAVE_S) and self._ledger is not None and self._standing is not None:
            with suppress(DDSError):
                await catch_up(self._history, self._ledger, self._node.key.public, wall_clock_ms())
            await self._save()
        elif self.traffic.counted_bytes >= self._saved_bytes + SAVE_BYTES:
            await self._save()
        return self._wait(seconds_to_beat(CHECK_S))

    def _epoch_left_s(self) -> float:
        """Until just after the next verdicts."""
        if self._standing is None:
            return 0
        params = self._standing.params
        return (params.epoch_ms - (wall_clock_ms() - params.genesis_ms) % params.epoch_ms) / 1000 + LATE_S

    # -- checks -------------------------------------------------------------------------------------------------------------

    async def _check_local(self) -> None:
        self._found |= await asyncio.get_running_loop().run_in_executor(self._node.pool, self._examine_files)
        self.traffic.record(self.config, wall_clock_ms())

    def _file_stamps(self) -> list[int]:
        return [_changed_ns(path) for path in (self._node.files.config_file, Path(dds.__file__))]

    def _examine_files(self) -> dict[str, list[Finding]]:
        found, store = {name: self._found.get(name, []) for name in ("config", "release")}, self._node.store
        if (stamps := self._file_stamps()) != self._stamps:
            self._stamps, found = stamps, {"config": self._reload(), "release": release_findings(dds.__version__, _installed())}
        try:
            with disk_errors("examining the disk"):
                store.meter.refresh(store.time.wall_ms)
                found["further-disks"] = _of_disks(store)
                self.disk_bytes = max(0, store.device_free_bytes())
                spare_bytes = store.spare_bytes[1] if self.disk_bytes or not store.home.disks else 0
                capacity_bytes = self.config.capacity_bytes
                if self._is_shrinking:  # meanwhile it must still seal and rebuild its shares
                    capacity_bytes = max(capacity_bytes, store.stats().used_bytes + FULL_BYTES)
                store.config = replace(store.config, capacity_bytes=capacity_bytes)
                self.stats = store.stats()
            store.check_writable()
        except DiskFullError:
            self.disk_bytes = 0
            spare_bytes = 0
        except DDSError as error:
            self.disk_bytes = 0
            return found | {"disk": [_of_disk_error(store, error)]}
        space = space_findings(self.config.capacity_bytes, self.offered_bytes, self.disk_bytes + spare_bytes)
        return found | {"disk": space if self._node.stores else []}

    def _reload(self) -> list[Finding]:
        try:
            self.config = load_node_config(self._node.files.config_file)
        except DDSError, OSError:
            if not os.path.exists(path := self._node.files.config_file):
                return [Finding("config", f"the node's home at {path.parent} is missing", "mount its disk", STORE)]
            return [
                Finding("config", "node.toml is invalid, so the node would not start again", "run: dds doctor", STORE, False)
            ]
        self._due_s.pop("heartbeat", None)
        return []

    async def _check_ledger(self) -> None:
        if self._ledger is None or not (self._node.stores or "witness" in self._node.config.roles):
            return
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S), self._reading:
                found = self._standing = await read_standing(self._ledger, self.config, self._node.key.public)
                is_filling = found.node is not None and 0 < self.config.ask_price_min < found.node.ask_price
                intended = {"price": self.is_paused or is_filling, "capacity": self._is_shrinking}
                self._found |= {"ledger": [], "standing": [each for each in found.findings() if not intended.get(each.code)]}
            if found.node is not None and self._must_tell_pause():
                self._told_pause = self.is_paused
                with suppress(LedgerRefused):  # congested: the next check tries again
                    await self._ledger.submit(self._node.key, PauseIntake(found.node.number, self.is_paused))
                self._standing = None
                self._due_s.pop("ledger", None)
        except DDSError, TimeoutError:
            todo = "check this machine's connection; 'dds doctor' shows which ledger hosts answer"
            self._found["ledger"] = [Finding("no-ledger", "the node cannot reach the ledger, so it is not paid", todo, EARN)]

    async def _correct_pause(self) -> None:
        """At the start. The reason for a pause may have ended while the node was down, and a small network needs every node."""
        if self._ledger is None or not self._node.stores:
            return
        with suppress(DDSError, TimeoutError):  # the first check tries again
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                if (entry := await self._ledger.find(NUMBERS, self._node.key.public)) is not None:
                    standing = await self._ledger.find(STANDINGS, number_key(entry.number))
                    self._told_pause = standing is not None and standing.is_paused
        if self._must_tell_pause():
            await self._check_ledger()

    @property
    def _is_shrinking(self) -> bool:
        return self._node.files.shrinking_file.exists()

    @property
    def free_bytes(self) -> int:
        return max(0, min(self.stats.free_bytes, self.disk_bytes, self.config.capacity_bytes - self.stats.used_bytes))

    @property
    def offered_bytes(self) -> int:
        """The unused capacity. Unpaid shares that would yield to an upload count as unused."""
        needed = self.stats.used_bytes + self.stats.room_bytes - self._node.store.spare_bytes[0]
        return max(0, self.stats.capacity_bytes - max(0, needed))

    @property
    def is_paused(self) -> bool:
        """Whether it could not or should not take a share, so that being selected would only delay a put or a repair."""
        is_full = self._has_problem("disk") or not self.offered_bytes
        is_capped = bool(self.traffic.reached()) or self.traffic.refuses_probes()
        return self._node.stores and (is_full or is_capped or self._is_shrinking)

    def _must_tell_pause(self) -> bool:
        if (found := self._standing) is None:
            return self._told_pause not in (None, self.is_paused)
        if found.node is None:
            return False
        return self.is_paused != (found.standing is not None and found.standing.is_paused)

    # -- telling ------------------------------------------------------------------------------------------------------------

    async def _tell(self) -> None:
        self._health()
        if (text := Verdict.of(each for found in self._found.values() for each in found).text()) != self._logged:
            self._logged = text
            event(_log, logging.INFO if text == STATES[0] else logging.WARNING, "verdict", verdict=text)
        if channels_of(self.config) and self._is_due("notices", NOTICES_S):
            await self._find_notices()
        await self._alerts.update(self.config, {**self._found, **self._notices, "alerts": []})
        if self.config.heartbeat_url and (self._is_due("heartbeat", HEARTBEAT_S) or self._is_unheard):
            self._is_unheard = False
            try:
                await asyncio.to_thread(ping, self.config.heartbeat_url)
            except UnavailableError:
                self._is_unheard = True

    async def _find_notices(self) -> None:
        from dds.ledger_client.space import space_findings as network_space_findings
        from dds.node.monitor.notices import vote_notices

        try:
            if self._ledger is not None:
                self._notices["votes"] = await vote_notices(self._ledger)
                if self._node.stores:  # otherwise the home's watch tells its owner
                    self._notices["space"] = await network_space_findings(self._ledger)
        except DDSError as error:
            event(_log, logging.INFO, "cannot check for notices", error=error)

    async def _save(self) -> None:
        async with self._saving:
            self.traffic.record(self.config, wall_clock_ms())
            self._history.merge_old()
            raw, self._saved_bytes = msgspec.json.encode(self._history), self.traffic.counted_bytes
            with suppress(DDSError):  # the totals stay in memory until the disk takes them
                await asyncio.to_thread(write_atomic, self._node.files.root / HISTORY_FILE, raw)


def _changed_ns(path: Path) -> int:
    with suppress(OSError):
        return path.stat().st_mtime_ns
    return 0


def _of_disk_error(store: FragmentStore, error: DDSError) -> Finding:
    place = os.path.realpath(str(error.fields.get("disk", store.home.path)))
    code, state = ("disk-read-only", "is read-only") if error.fields.get("errno") == "EROFS" else ("disk-error", "fails")
    todo = "check the disk and the kernel's log (dmesg), mount it for writing, and restart the node if this stays"
    return Finding(code, f"the disk {state} at {place}, so the node accepts no new data", todo, STORE)


def _of_disks(store: FragmentStore) -> list[Finding]:
    found = []
    if missing := missing_disks(store.home.path, store.home.salt):
        places = " and ".join(str(link.readlink().parent) for link in missing)
        found.append(
            Finding("disk-missing", f"the disk at {places} is missing; the node serves its other disks", MISSING_HINT, STORE)
        )
    if (failed := store.journal_copy.failed) is not None:
        text = f"the journal cannot be copied to the disk at {failed.resolve().parent}"
        found.append(Finding("journal-copy", text, "check that disk and its free space", STORE, is_problem=False))
    for name, path in ((FIRST, store.home.path), *((each.name, each.resolve().parent) for each in store.home.disks)):
        if obstacle := store.meter.obstacles.get(name):
            text = f"data cannot be moved off the disk at {path}: {obstacle}"
            found.append(Finding("disk-stuck", text, OBSTACLE_HINT, STORE, is_problem=False))
    return found


def _of_parts(parts: Mapping[str, Any]) -> list[Finding]:
    found = [Finding(**each) for each in parts["problems"]]
    if (missing := parts.get("missing")) and missing["waits_for_operator"]:
        found.append(Finding("shares-missing", f"the store lacks {counted(missing['shares'], 'paid share')}", HINT, STORE))
    if unverified := parts.get("ledger_unverified"):
        text = f"the node does not accept the ledger's head, and deletes nothing: {unverified['why']}"
        todo = "run 'dds doctor'; if this machine's clock and connection are fine, tell the ledger's operator"
        found.append(Finding("ledger-unverified", text, todo, EARN, unverified["is_refused"]))
    if rollback := parts.get("rollback"):
        text = f"the ledger was {rollback['kind']}, so some shares may be unpaid"
        found.append(Finding("rollback", text, AFTER_ROLLBACK, EARN, rollback["protected_bytes"] != 0))
    if shrinking := parts.get("shrinking"):
        text = f"the node is handing over {human_bytes(shrinking['left_bytes'])} to fit its new capacity"
        todo = f"the shares wait: {shrinking['waiting']}" if shrinking["waiting"] else "keep it running"
        found.append(Finding("shrinking", text, todo, STORE, is_problem=False))
    return found


def _installed() -> str:
    with suppress(OSError):
        if found := re.search(r'^__version__ = "([\w.+]+)"', Path(dds.__file__).read_text("utf-8"), re.MULTILINE):
            return found[1]
    return dds.__version__
