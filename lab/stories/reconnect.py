"""A gateway and a node lose their links for 90 s while other nodes move; both carry on without a restart."""

from __future__ import annotations

import time

from lab.checks import Stored, expect, health, store
from lab.community import found
from lab.network import Host, Lab, Link, wait_for

OUTAGE_S = 90
SETTLE_S = 90
FETCH = "import sys, urllib.request; urllib.request.urlretrieve('http://127.0.0.1:8080/ipfs/' + sys.argv[1], 'copy')"


def run(lab: Lab) -> None:
    community = found(lab, 4)
    first, offline, *movers = community.nodes
    before, during, after = (store(first, "--class", "custom", "-k", 3, "-m", 1) for _ in range(3))
    home = community.stranger("home", Link(up_mbit=0.5, down_mbit=0.5, rtt_ms=200, loss_percent=2))
    home.start("dds", "gateway", "run")
    wait_for("the gateway", lambda: _serves(home, before), SETTLE_S)

    for host in (home, offline):
        host.cut()
    home.start("python", "-c", FETCH.replace("copy", "interrupted"), during.content)
    for host in movers:
        host.renumber()
    time.sleep(OUTAGE_S)
    expect(not health(offline)["ok"], "a node without a link to report a problem")
    for host in (home, offline):
        host.reconnect()
    lab.say("the links are back")

    expect(_serves(home, after), "the gateway's first read to succeed")
    lab.say("the gateway reads from the nodes' new addresses")
    wait_for("the node to recover", lambda: (said := health(offline))["ok"] and said["peers_answering"] == 3, SETTLE_S)
    lab.say("the node is healthy again")


def _serves(host: Host, stored: Stored) -> bool:
    failed = host.run("python", "-c", FETCH, stored.content, check=False).returncode
    return not failed and (host.directory / "copy").read_bytes() == stored.data
