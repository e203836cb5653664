"""A paid network of an earlier release, for the stories that upgrade it.

Epochs are shortened, so that nodes audit each other within a story.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event

from lab.checks import Stored, doctor_failures, expect, health, read_back, store
from lab.network import Host, Lab, in_parallel, wait_for
from lab.release import checkout

EPOCH_S = 10
ON_ALL_FOUR = ("--class", "custom", "-k", 3, "-m", 1, "--term", "1h")
SETTLE_S = 150
READ_EVERY_S = 5

Running = dict[Host, subprocess.Popen[bytes]]


def install_release(lab: Lab, release: str) -> None:
    """On every host so far."""
    source = checkout(release, lab.directory)
    for host in lab.hosts.values():
        host.env["PYTHONPATH"] = str(source)


def install_present(*hosts: Host) -> None:
    for host in hosts:
        del host.env["PYTHONPATH"]


def restart_upgraded(running: Running, host: Host, daemon: str) -> None:
    expect(host.stop(running[host]) == 0, f"{host.name} to stop cleanly")
    install_present(host)
    running[host] = start(host, daemon)


def expect_copies(nodes: list[Host], bank: Host) -> None:
    """Wait until every node has replayed the ledger up to its present block."""
    height = bank.json("ledger", "status")["height"]
    wait_for("the nodes' copies", lambda: all(health(host).get("ledger_copy_height", 0) >= height for host in nodes), SETTLE_S)
    expect(not any("ledger_unverified" in health(host) for host in nodes), "every node to accept the ledger's head")


def expect_healthy(*hosts: Host) -> None:
    for host in hosts:
        failures = doctor_failures(host)
        expect(not failures, f"doctor to pass on {host.name}, not {failures}")


@contextmanager
def reading(lab: Lab, reader: Host, stored: list[Stored]) -> Iterator[None]:
    """Read in the background, from the nodes each time. One failed read fails the story."""
    done = Event()

    def read() -> int:
        count = 0
        while not done.wait(READ_EVERY_S):
            reader.dds("cache", "clear")
            read_back(reader, stored[count % len(stored)])
            count += 1
        return count

    with ThreadPoolExecutor(1) as pool:
        reads = pool.submit(read)
        try:
            yield
        finally:
            done.set()
        lab.say(f"all {reads.result()} reads in the background succeeded")


def found_network(bank: Host, nodes: list[Host], clients: list[Host]) -> Running:
    """Set up the network as early releases need it: with `dht_bootstrap`, and the clients' config.toml written directly."""
    funds = [f"--fund={host.dds('wallet', 'new')}=1000" for host in (*nodes, *clients)]
    ledger = bank.dds("ledger", "init", "--network", "village", "--host", bank.address, "--devnet", "--epoch", EPOCH_S, *funds)
    running = {bank: start(bank, "ledger")}

    def join(host: Host, *options: str) -> str:
        where = f"--host 0.0.0.0 --port 4001 --dht-port 4002 --advertise {host.dns_name}:4001"
        labels = f"--operator {host.name} --region {host.name} --subnet {host.name} --capacity 1GiB"
        node = host.dds("node", "init", "--network", "village", "--ledger", ledger, *where.split(), *labels.split(), *options)
        running[host] = start(host, "node")
        host.dds("node", "join", "--yes")
        return f"{node}@{host.dns_name}:4001"

    first, dht = join(nodes[0]), f"{nodes[0].address}:4002"
    second, *_ = in_parallel(lambda host: join(host, "--bootstrap", first, "--dht-bootstrap", dht), nodes[1:])
    wait_for_one_network(nodes)
    for host in clients:
        config = f'network = "village"\nledger = "{ledger}"\nbootstrap = ["{first}", "{second}"]\ndht_bootstrap = ["{dht}"]\n'
        (host.home / "config.toml").write_text(config)
    return running


def wait_for_one_network(nodes: list[Host]) -> None:
    wait_for("one network", lambda: all(health(host)["peers"] == len(nodes) - 1 for host in nodes), SETTLE_S)


def start(host: Host, daemon: str) -> subprocess.Popen[bytes]:
    process = host.start("dds", daemon, "run")
    wait_for(f"{host.name} to serve", lambda: host.run("dds", daemon, "status", check=False).returncode == 0, SETTLE_S)
    return process


def swap(one: Host, other: Host) -> list[Stored]:
    """Each reads what the other stores."""
    stored = [store(one, *ON_ALL_FOUR), store(other, *ON_ALL_FOUR)]
    read_back(other, stored[0])
    read_back(one, stored[1])
    return stored


def wait_for_audits(nodes: list[Host]) -> None:
    """Wait until each node has passed three more audits: two may have been under way."""

    def passed(host: Host) -> int:
        found = re.search(r"passed (\d+) audits", host.json("node", "status")["paid"]["standing"])
        return int(found[1]) if found else 0

    before = {host: wait_for(f"{host.name} to earn", partial(passed, host), SETTLE_S) for host in nodes}
    wait_for("further audits", lambda: all(passed(host) >= before[host] + 3 for host in nodes), SETTLE_S)
