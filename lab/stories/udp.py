"""On 28 nodes, put and get work with UDP blocked everywhere or at the client, and a slow line still announces."""

from __future__ import annotations

import shutil
import time

from lab.checks import doctor_failures, expect, health, problems, read_back, store
from lab.community import found
from lab.network import Host, Lab, Link, wait_for

NODES = 28  # more than a reader asks directly while it has the DHT
ON_TWO = ("--class", "custom", "-k", 1, "-m", 1)
SLOW = Link(up_mbit=0.5, down_mbit=0.5, rtt_ms=200, loss_percent=2)
SETTLE_S = 120


def run(lab: Lab) -> None:
    nodes = [lab.host(f"node{number}") for number in range(NODES)]
    for host in nodes:
        host.block_udp()
    community = found(lab, nodes)
    wait_for("one network", lambda: all(health(host).get("peers") == NODES - 1 for host in nodes[::9]), SETTLE_S)
    wait_for("the node to report it", lambda: problems(nodes[1]) == {"dht-isolated"}, SETTLE_S)
    expect({"peers", "dht"} <= set(doctor_failures(nodes[1])), "doctor to report it")
    ann, bob = community.creator("ann", Link()), community.creator("bob", Link())
    _put_and_get(lab, "UDP blocked everywhere", ann, bob, nodes[2])

    for host in nodes:
        host.block_udp(False)
    wait_for("one DHT", lambda: all(health(host)["dht_connected"] for host in nodes[::9]), SETTLE_S)
    _put_and_get(lab, "UDP open", ann, bob)

    slow = community.creator("slow", SLOW)
    size_bytes = len(store(slow, *ON_TWO, size_bytes=1_200_000).data)
    shutil.copy(slow.directory / "file", bob.directory)
    reused_bytes = bob.json("put", "file", "--yes", *ON_TWO)["reused_from_others_bytes"]
    expect(reused_bytes >= size_bytes, f"a second publisher to find all of it in the DHT, not {reused_bytes} bytes")
    lab.say("what a home on a saturated line (0.5 Mbit/s, 200 ms, 2 % loss) announced is found")

    for host in (ann, bob):
        host.block_udp()
    _put_and_get(lab, "UDP blocked at the clients", ann, bob)


def _put_and_get(lab: Lab, case: str, writer: Host, *readers: Host) -> None:
    began_s = time.monotonic()
    stored = store(writer, *ON_TWO)
    stored_s = time.monotonic()
    for reader in readers:
        read_back(reader, stored)
    lab.say(f"{case}: put {stored_s - began_s:.1f} s, get {(time.monotonic() - stored_s) / len(readers):.1f} s")
