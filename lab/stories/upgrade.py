"""A paid network of the previous release is upgraded host by host, while old and new clients put and get.

Epochs are shortened, so that old and new nodes audit each other within the story.
"""

from __future__ import annotations

import re
import subprocess
from functools import partial

from lab.checks import Stored, doctor_failures, expect, health, read_back, store
from lab.network import Host, Lab, Link, in_parallel, wait_for
from lab.release import checkout

RELEASE = "9c54906"
EPOCH_S = 10
ON_ALL_FOUR = ("--class", "custom", "-k", 3, "-m", 1, "--term", "1h")
SETTLE_S = 150


def run(lab: Lab) -> None:
    bank, *nodes = (lab.host(name) for name in ("bank", "node0", "node1", "node2", "node3"))
    old, new = lab.host("old", Link()), lab.host("new", Link())
    source = checkout(RELEASE, lab.directory)
    for host in lab.hosts.values():
        host.env["PYTHONPATH"] = str(source)
    running = _found(bank, nodes, [old, new])
    expect("problems" not in health(nodes[0]), "the old release to be running")
    stored = [store(old, *ON_ALL_FOUR), store(new, *ON_ALL_FOUR)]
    del new.env["PYTHONPATH"]
    stored += _swap(old, new)
    lab.say(f"an old and an upgraded client use a network of {RELEASE}")

    for host in (*nodes[:2], bank, *nodes[2:]):
        expect(host.stop(running[host]) == 0, f"{host.name} to stop cleanly")
        read_back(old, stored[0])
        del host.env["PYTHONPATH"]
        running[host] = _start(host, "ledger" if host is bank else "node")
        _wait_for_one_network(nodes)  # the old release saved no peers, and the first node has no bootstrap address
        stored += _swap(old, new)
        lab.say(f"{host.name} is upgraded")
        if host is bank:
            _wait_for_audits(nodes)
            lab.say("two old and two new nodes pass their audits")

    nodes[3].renumber()
    _wait_for_audits(nodes)
    lab.say("all pass their audits, also a witness that has moved")
    for client in (old, new):
        read_back(client, *stored)
    for host in (nodes[0], old, new):
        failures = doctor_failures(host)
        expect(not failures, f"doctor to pass on {host.name}, not {failures}")
    bank.dds("ledger", "verify")
    lab.say(f"both clients read all {len(stored)} objects, and the ledger verifies")


def _found(bank: Host, nodes: list[Host], clients: list[Host]) -> dict[Host, subprocess.Popen[bytes]]:
    """Set up the network as that release needs it: with `dht_bootstrap`, and the clients' config.toml written directly."""
    funds = [f"--fund={host.dds('wallet', 'new')}=1000" for host in (*nodes, *clients)]
    ledger = bank.dds("ledger", "init", "--network", "village", "--host", bank.address, "--devnet", "--epoch", EPOCH_S, *funds)
    running = {bank: _start(bank, "ledger")}

    def join(host: Host, *options: str) -> str:
        where = f"--host 0.0.0.0 --port 4001 --dht-port 4002 --advertise {host.dns_name}:4001"
        labels = f"--operator {host.name} --region {host.name} --subnet {host.name} --capacity 1GiB"
        node = host.dds("node", "init", "--network", "village", "--ledger", ledger, *where.split(), *labels.split(), *options)
        running[host] = _start(host, "node")
        host.dds("node", "join", "--yes")
        return f"{node}@{host.dns_name}:4001"

    first, dht = join(nodes[0]), f"{nodes[0].address}:4002"
    second, *_ = in_parallel(lambda host: join(host, "--bootstrap", first, "--dht-bootstrap", dht), nodes[1:])
    _wait_for_one_network(nodes)
    for host in clients:
        config = f'network = "village"\nledger = "{ledger}"\nbootstrap = ["{first}", "{second}"]\ndht_bootstrap = ["{dht}"]\n'
        (host.home / "config.toml").write_text(config)
    return running


def _wait_for_one_network(nodes: list[Host]) -> None:
    wait_for("one network", lambda: all(health(host)["peers"] == len(nodes) - 1 for host in nodes), SETTLE_S)


def _start(host: Host, daemon: str) -> subprocess.Popen[bytes]:
    process = host.start("dds", daemon, "run")
    wait_for(f"{host.name} to serve", lambda: host.run("dds", daemon, "status", check=False).returncode == 0, SETTLE_S)
    return process


def _swap(one: Host, other: Host) -> list[Stored]:
    """Each reads what the other stores."""
    stored = [store(one, *ON_ALL_FOUR), store(other, *ON_ALL_FOUR)]
    read_back(other, stored[0])
    read_back(one, stored[1])
    return stored


def _wait_for_audits(nodes: list[Host]) -> None:
    """Wait until each node has passed three more audits: two may have been under way."""

    def passed(host: Host) -> int:
        found = re.search(r"passed (\d+) audits", host.json("node", "status")["paid"]["standing"])
        return int(found[1]) if found else 0

    before = {host: wait_for(f"{host.name} to earn", partial(passed, host), SETTLE_S) for host in nodes}
    wait_for("further audits", lambda: all(passed(host) >= before[host] + 3 for host in nodes), SETTLE_S)
