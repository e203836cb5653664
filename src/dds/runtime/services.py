"""Runs a home's long-lived processes, its ledger host and its node, in the background or under systemd.

Source: docs/manual/network.md, "Services".
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from dds.primitives.errors import InputError, UnavailableError
from dds.runtime import processes
from dds.storage.homes.home import Home, NodeConfig, load_node_config
from dds.storage.homes.server_config import server_file

READY_TIMEOUT_S: Final = 120.0
STOP_GRACE_S: Final = 30  # requests in progress get 8 s
S3_STOP_GRACE_S: Final = 60  # it saves its keys for up to 20 s, and requests in progress get 25 s
GATEWAY_STOP_GRACE_S: Final = 60  # requests in progress get 25 s, and then it saves its uploads' records
TERMINATED: Final = 143  # the exit status of a command after SIGTERM
RESTART_PAUSE_S: Final = 10
OPEN_FILES_MAX: Final = 16_384
UNIT_VARIABLE: Final = "DDS_UNIT"  # set in a process that systemd runs
_RESTART_AFTER_HANGUP: Final = "RestartForceExitStatus=SIGHUP"  # for a reload before Python runs early_reloads.py
_WAIT_UNTIL_IT_SERVES: Final = ("Type=notify", "TimeoutStartSec=infinity")  # a ledger host may wait for others, so not daemons
_ADDED_LINES: Final = (_RESTART_AFTER_HANGUP, *_WAIT_UNTIL_IT_SERVES)


@dataclass(frozen=True, slots=True)
class Service:
    name: str  # also its directory in the home, and its group of commands
    module: str
    home: Home
    options: tuple[str, ...] = ()  # of its `run` command
    stop_grace_s: int = STOP_GRACE_S

    @property
    def root(self) -> Path:
        return self.home.root / self.name

    @property
    def exists(self) -> bool:
        return (self.root / f"{self.name}.toml").exists()

    def process(self) -> psutil.Process | None:
        return processes.find([self.root]).get(self.root)

    def unit(self) -> str:
        """The systemd unit that runs it now, if any."""
        with suppress(psutil.Error):
            if process := self.process():
                return process.environ().get(UNIT_VARIABLE, "")
        return ""

    def start(self) -> int:
        """Start it unless it runs, wait until it serves, and return its pid.

        Raises:
            UnavailableError: it did not start.
        """
        if process := self.process():
            return process.pid
        console = self.root / "console.log"
        pid, ready = processes.spawn(self.module, self.root, console=console)
        if failed := processes.await_ready({self.name: ready}, timeout_s=READY_TIMEOUT_S, on_ready=lambda name: None):
            why = processes.last_line(console) or failed[self.name]
            raise UnavailableError(f"the {self.name} daemon did not start: {why}", hint=f"see {self.root / self.name}.log")
        return pid

    def stop(self) -> bool:
        """Whether it was running."""
        process = self.process()
        if process is not None:
            processes.terminate([process], grace_s=STOP_GRACE_S)
        return process is not None


def ledger_service(home: Home) -> Service:
    return Service("ledger", "dds.ledger_host.daemon", home)


def node_service(home: Home) -> Service:
    return Service("node", "dds.node.daemon", home)


def s3_service(home: Home, options: Sequence[str]) -> Service:
    """Only systemd runs it. Its output goes to the journal, so it hides its keys."""
    return Service("s3", "", home, ("--hide-keys", *options), S3_STOP_GRACE_S)


def gateway_service(home: Home) -> Service:
    """Only systemd runs it. Its options are in gateway.toml."""
    return Service("gateway", "", home, (), GATEWAY_STOP_GRACE_S)


def gateway_node(home: Home) -> NodeConfig | None:
    """The home's node, if that runs its gateway."""
    node = load_node_config(home.node.config_file) if home.node.config_file.exists() else None
    return node if node is not None and "gateway" in node.roles else None


def servers_of(home: Home) -> list[Service]:
    """The HTTP servers that are set up and need a unit of their own."""
    found = [each for each in (gateway_service(home), s3_service(home, ())) if server_file(home, each.name).exists()]
    return [each for each in found if each.name != "gateway" or gateway_node(home) is None]


def services_of(home: Home) -> list[Service]:
    """Return the home's services in starting order."""
    return [service for service in (ledger_service(home), node_service(home)) if service.exists]


def exec_start(service: Service) -> str:
    command = command_text(processes.python_command("dds.apps.cli.main"))
    return "ExecStart=" + " ".join((command, run_arguments(service), *map(_argument, service.options)))


def command_text(command: Sequence[str]) -> str:
    """For ExecStart, which expands variables in all words but the program."""
    return " ".join((quoted_word(command[0]), *map(_argument, command[1:])))


def run_arguments(service: Service) -> str:
    """The part of its unit that tells it from the services of other homes."""
    return " ".join(map(_argument, ("--home", str(service.home.root), service.name, "run")))


def _argument(word: str) -> str:
    return quoted_word(word.replace("$", "$$"))


def is_earlier_form(old: str, new: str) -> bool:
    """Whether a unit lacks only lines that later releases have added, so that replacing it loses nothing."""
    return old.splitlines() == [line for line in new.splitlines() if line not in _ADDED_LINES]


def unit_text(
    service: Service,
    unit: str,
    *,
    user: str | None,
    after: Sequence[str] = (),
    disks: Sequence[Path] = (),
    may_mail: bool = False,
) -> str:
    """A system unit that runs as `user`, or a user unit. It restarts after every failure: at boot, the address that it binds or
    the other hosts of a ledger may not be there yet. `may_mail` allows set-ID programs, through which mail is queued."""
    online = ["network-online.target"] if user else []
    lines = [
        "[Unit]",
        f"Description=DDS {service.name}",
        *(f"Wants={target}" for target in online),
        *(f"After={target}" for target in (*online, *after)),
        *([f"RequiresMountsFor={quoted_word(str(service.root))}"] if user else []),
        *(line for disk in disks if user for line in _wanted_mounts(disk)),
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        *([f"User={user}"] if user else []),
        *(() if service.module else _WAIT_UNTIL_IT_SERVES),
        exec_start(service),
        "ExecReload=/bin/kill -HUP $MAINPID",
        f"Environment={UNIT_VARIABLE}={unit}",
        "Restart=on-failure",
        _RESTART_AFTER_HANGUP,
        f"RestartSec={RESTART_PAUSE_S}",
        "KillMode=mixed",
        f"TimeoutStopSec={service.stop_grace_s}",
        *([] if service.module else [f"SuccessExitStatus={TERMINATED}"]),
        f"LimitNOFILE={OPEN_FILES_MAX}",
        *([] if may_mail else ["NoNewPrivileges=yes"]),
        "UMask=0077",
        "",
        "[Install]",
        f"WantedBy={'multi-user' if user else 'default'}.target",
    ]
    return "\n".join(lines) + "\n"


def _wanted_mounts(path: Path) -> list[str]:
    """Wait for a disk at boot. With RequiresMountsFor, one dead disk would stop the node, and so its alerts.

    This spells out WantsMountsFor, which only systemd 256 has.
    """
    units = " ".join(_mount_unit(each) for each in (path, *path.parents) if each.name)
    return [f"# The disk at {quoted_word(str(path))}", f"Wants={units}", f"After={units}"] if units else []


def _mount_unit(path: Path) -> str:
    """As `systemd-escape --path`."""
    escaped = re.sub(rb"^\.|[^\w:./]", lambda found: b"\\x%02x" % found[0][0], os.fsencode(path).strip(b"/"))
    return escaped.decode().replace("/", "-") + ".mount"


def quoted_word(word: str) -> str:
    """One word by the rules of systemd.syntax(7), with specifiers escaped. Raises InputError."""
    if any(unicodedata.category(each) in ("Cc", "Cs") for each in word):
        raise InputError(f"a unit file cannot contain the path {word!r}", hint="use a UTF-8 path without control characters")
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{escaped}"' if word in ("", ";") or set(word) & set(" \\\"'") else escaped
