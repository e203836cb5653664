"""Puts and gets on 2 Mbit/s links survive 90 s without a connection, and resume after the command was stopped or killed."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Final

from lab.community import found
from lab.network import COMMAND_TIMEOUT_S, Host, Lab, Link, in_parallel, wait_for

LINK: Final = Link(2, 2, 100)
NODES: Final = 18
FILE_BYTES: Final = 20_000_000
NEEDED_BYTES: Final = {"put": 32_000_000, "get": FILE_BYTES}
OUTAGE_S: Final = 90
FAULT_AT: Final = 0.7  # of the transfer
MOVED_MAX: Final = 1.45  # times the needed bytes, with headers and what was in flight; starting again would take 1.75

Fault = Callable[[Host, "subprocess.Popen[bytes]"], bool]  # whether the command has to be run again


def _outage(host: Host, command: subprocess.Popen[bytes], *, renumber: bool = False) -> bool:
    host.cut()
    time.sleep(OUTAGE_S)
    if renumber:
        host.renumber()
    host.reconnect()
    return False


def _signal(number: int, host: Host, command: subprocess.Popen[bytes]) -> bool:
    assert host.stop(command, number) != 0
    return True


FAULTS: Final[dict[str, Fault]] = {
    "outage": _outage,
    "new-address": partial(_outage, renumber=True),
    "killed": partial(_signal, signal.SIGKILL),
    "stopped": partial(_signal, signal.SIGTERM),
}


def run(lab: Lab) -> None:
    community = found(lab, NODES)
    founder = community.nodes[0]
    (founder.directory / "file").write_bytes(os.urandom(FILE_BYTES))
    published = founder.dds("put", "file", "--yes")
    cases = [(verb, fault, community.creator(f"{verb}-{fault}", LINK)) for verb, fault in product(NEEDED_BYTES, FAULTS)]

    def play(case: tuple[str, str, Host]) -> None:
        verb, fault, host = case
        is_get, file = verb == "get", host.directory / "file"
        if not is_get:
            file.write_bytes(os.urandom(FILE_BYTES))
        argv = ("dds", "get", published, "-o", "file") if is_get else ("dds", "put", "file", "--yes")
        command = host.start(*argv, "--verbose")
        wait_for(f"most of {host.name}", lambda: host.traffic()[is_get] > FAULT_AT * NEEDED_BYTES[verb])
        if FAULTS[fault](host, command):
            command = host.start(*argv, "--verbose")
        status, said = command.wait(COMMAND_TIMEOUT_S), (host.directory / "output.log").read_text()
        moved = host.traffic()[is_get] / NEEDED_BYTES[verb]
        lab.say(f"{host.name}: status {status}, {moved:.2f} x the needed bytes crossed the link")
        assert status == 0 and moved < MOVED_MAX, said
        assert "was replaced" not in said and "rebuilt from" not in said, f"a node was blamed: {said}"
        if not is_get:
            founder.dds("get", host.dds("cid", "file"), "-o", host.name)
        assert file.read_bytes() == (founder.directory / ("file" if is_get else host.name)).read_bytes()

    in_parallel(play, cases, len(cases))
