"""Seven nodes, and every uplink at 20 Mbit/s: a new home's first put sends each byte once, about as fast as plain HTTP."""

from __future__ import annotations

import filecmp
import os
import time
from pathlib import Path
from typing import Final

from lab.checks import expect
from lab.community import found
from lab.network import COMMAND_TIMEOUT_S, Lab, Link

NODES: Final = 7
UP_MBIT: Final = 20
FILM_BYTES: Final = 200_000_000
SENT_FACTOR_MAX: Final = 1.2  # of the film's size, with all headers
TIME_FACTOR_MAX: Final = 1.3  # of the HTTP upload's time
PLAIN_HTTP: Final = Path(__file__).parents[2] / "benchmarks" / "plain_http.py"


def run(lab: Lab) -> None:
    web = lab.host("web")
    web.start("python", "-P", PLAIN_HTTP, "serve")
    community = found(lab, NODES)
    for host in community.nodes:
        host.limit_rate(UP_MBIT)
    ann = community.creator("ann", Link(up_mbit=UP_MBIT, down_mbit=100, rtt_ms=40))
    (ann.directory / "film").write_bytes(os.urandom(FILM_BYTES))
    http_s = float(ann.run("python", "-P", PLAIN_HTTP, "put", web.address, FILM_BYTES, COMMAND_TIMEOUT_S).stdout.split()[1])
    lab.say(f"plain HTTP takes {http_s:.1f} s")

    before_bytes, _ = ann.traffic()
    began_s = time.monotonic()
    content = ann.dds("put", "film", "--yes")
    put_s = time.monotonic() - began_s
    sent = (ann.traffic()[0] - before_bytes) / FILM_BYTES
    lab.say(f"the put takes {put_s:.1f} s, {put_s / http_s:.2f} times as long, and sends {sent:.3f} times the film's size")

    bob = community.stranger("bob")
    for host in community.nodes[-4:]:
        host.kill()
    bob.dds("get", content, "-o", "film")
    expect(filecmp.cmp(ann.directory / "film", bob.directory / "film", shallow=False), "the same film")
    lab.say("four nodes are dead, and a stranger has read every byte")
    expect(sent <= SENT_FACTOR_MAX, f"at most {SENT_FACTOR_MAX} times the film's size to be sent")
    expect(put_s <= TIME_FACTOR_MAX * http_s, f"at most {TIME_FACTOR_MAX} times the time of plain HTTP")
