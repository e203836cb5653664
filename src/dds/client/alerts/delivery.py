"""Tells an operator or an owner of each finding once, and once more when it is over, also across restarts.

A delivery that fails is repeated at the next check. Source: docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import msgspec

from dds.client.alerts.channels import Alert, Settings, channels_of, sender_name
from dds.primitives.errors import ConfigError, DDSError, UnavailableError
from dds.primitives.ids import id_text
from dds.protocol.verdict import Finding
from dds.runtime.logs import event
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import NodeConfig, NodeHome, load_node_config
from dds.storage.homes.keyfile import load_key

FILE_NAME: Final = "alerts.json"
# As warnings, these come and go, or the operator chose them.
QUIET: Final = frozenset({"price", "missed-audits", "away", "capacity"})
PROCESS: Final = "process"  # the source of a fatal error
EVENTS: Final = "events"  # begins the sources of things that have happened, and so are never over

Told = dict[str, Finding]  # by "source/code"
_log: Final = logging.getLogger("dds.alerts")


class Alerts:
    def __init__(self, directory: Path, node_id: bytes) -> None:
        self._path = directory / FILE_NAME
        self._node = id_text(node_id) if node_id else ""
        self._told: dict[str, Told] = {}  # by channel
        self._before: Told | None = None
        self._is_saved = True
        self.failures: dict[str, str] = {}  # by channel
        with suppress(OSError, msgspec.DecodeError):
            self._told = msgspec.json.decode(self._path.read_bytes(), type=dict[str, Told])

    async def tell(self, config: Settings, sources: Mapping[str, Sequence[Finding]]) -> None:
        """As `update`, for findings that need no second check."""
        self._before = None
        for _ in range(2):
            await self.update(config, sources)

    async def update(self, config: Settings, sources: Mapping[str, Sequence[Finding]]) -> None:
        """A change counts once two checks in a row have seen it. Nothing is concluded about a source that is missing."""
        now = {f"{name}/{each.code}": each for name, found in sources.items() for each in found}
        now = {key: each for key, each in now.items() if each.is_problem or each.code not in QUIET}
        before, self._before, failures = self._before, now, {}
        if before is None:
            return
        for name, send in channels_of(config).items():
            told = self._told.setdefault(name, {})
            try:
                for key in sorted(now.keys() & before.keys()):
                    if key not in told or _is_worse(now[key], told[key]):
                        await self._send(send, config, now[key], "problem" if now[key].is_problem else "warning")
                        told[key], self._is_saved = now[key], False
                for key in sorted(told.keys() - now.keys() - before.keys()):
                    if (source := key.partition("/")[0]) in sources:
                        await self._send(send, config, told[key], "resolved")
                    if source in sources or source == EVENTS:
                        del told[key]
                        self._is_saved = False
            except UnavailableError as error:
                failures[name] = error.message
                if name not in self.failures:
                    event(_log, logging.WARNING, "an alert was not delivered", channel=name, why=error.message)
        self.failures = failures
        if not self._is_saved:
            with suppress(ConfigError):  # the disk may be what is wrong
                await asyncio.to_thread(self.save)

    def save(self) -> None:
        write_atomic(self._path, msgspec.json.encode(self._told))
        self._is_saved = True

    async def _send(
        self, send: Callable[[Alert], str], config: Settings, each: Finding, state: Literal["problem", "warning", "resolved"]
    ) -> None:
        alert = Alert(
            state,
            each.code,
            each.found,
            each.todo,
            each.until_ms,
            self._node,
            config.network,
            wall_clock_ms(),
            sender_name(config),
        )
        await asyncio.to_thread(send, alert)


def _is_worse(now: Finding, told: Finding) -> bool:
    """A notice of content begins with the objects that it is about, and other objects are news."""
    is_other = now.code.startswith("content-") and now.found.partition(": ")[0] != told.found.partition(": ")[0]
    return is_other or now.is_problem > told.is_problem


async def tell_failure(config: NodeConfig, files: NodeHome, error: Exception, served_as: bytes = b"") -> None:
    """Report why the node exits. `config` is its last valid one, and `served_as` its ID if it got as far as serving.

    Such a node needs nothing from its home, whose disk may be what failed.
    """
    cause = error if isinstance(error, DDSError) else DDSError(f"{type(error).__name__}: {error}", hint=f"see {files.log_file}")
    with suppress(DDSError, OSError):
        config = load_node_config(files.config_file)
    if not channels_of(config) or cause.fields.get("in_use"):
        return
    with suppress(DDSError, OSError):
        alerts = Alerts(files.root, served_as or load_key(files.key_file).public)
        if not served_as:
            alerts.save()  # a service manager repeats a failed start, so it is told only if that can be remembered
        await alerts.tell(config, {PROCESS: [Finding("stopped", f"the node has stopped: {cause.message}", cause.hint or "")]})
