"""A paid network of the previous release is upgraded host by host, up to the newest rules, while clients put and get.

Epochs are shortened, so that old and new nodes audit each other within the story.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event

from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.versions import Rules
from lab.checks import Stored, doctor_failures, expect, health, read_back, store
from lab.network import Host, Lab, Link, in_parallel, wait_for
from lab.release import checkout

RELEASE = "b24e41f2"
EPOCH_S = 10
ON_ALL_FOUR = ("--class", "custom", "-k", 3, "-m", 1, "--term", "1h")
SETTLE_S = 150
RULES_S = 300
READ_EVERY_S = 5


def run(lab: Lab, release: str = RELEASE) -> None:
    bank, *nodes = (lab.host(name) for name in ("bank", "node0", "node1", "node2", "node3"))
    old, new, reader = (lab.host(name, Link()) for name in ("old", "new", "reader"))
    source = checkout(release, lab.directory)
    for host in lab.hosts.values():
        host.env["PYTHONPATH"] = str(source)
    running = _found(bank, nodes, [old, new, reader])
    expect("reach" not in health(nodes[0]), "the old release, which does not report its way in, to be running")
    stored = [store(old, *ON_ALL_FOUR), store(new, *ON_ALL_FOUR)]
    del new.env["PYTHONPATH"]
    first_rules = _rules(new)
    stored += _swap(old, new)
    lab.say(f"an old and an upgraded client use a network of {release}")

    def upgrade(host: Host, *clients: Host) -> None:
        expect(host.stop(running[host]) == 0, f"{host.name} to stop cleanly")
        read_back(old, stored[0])
        del host.env["PYTHONPATH"]
        running[host] = _start(host, "ledger" if host is bank else "node")
        _wait_for_one_network(nodes)  # early releases saved no peers, and the first node has no bootstrap address
        if clients:
            stored.extend(_swap(*clients))
        lab.say(f"{host.name} is upgraded")

    del reader.env["PYTHONPATH"]
    with _reading(lab, reader, stored):
        for host in (nodes[0], bank, nodes[1]):
            upgrade(host, old, new)
        _wait_for_audits(nodes)
        expect(_rules(new) < NEWEST, "half of the operators not to change the rules")
        expect("2 of 4 operators" in _upgrade_warnings(new), "doctor to count the operators that must still upgrade")
        lab.say("two old and two new nodes pass their audits")

        # The third operator's vote starts a countdown of only two minutes here, after which old releases refuse the ledger.
        del old.env["PYTHONPATH"]
        for host in nodes[2:]:
            upgrade(host)
        stored += _swap(old, new)
        wait_for(f"rules {NEWEST}", lambda: _rules(new) == NEWEST, RULES_S)
        stored += _swap(old, new)
        nodes[3].renumber()
        _wait_for_audits(nodes)
        lab.say(f"under rules {NEWEST} all pass their audits, also a witness that has moved")

    old.dds("rm", stored[0].content, "--yes")
    old.dds("restore", stored[0].content, "--yes")
    for client in (old, new):
        read_back(client, *stored)
    for host in (nodes[0], old, new):
        failures = doctor_failures(host)
        expect(not failures, f"doctor to pass on {host.name}, not {failures}")
    if first_rules < Rules.V10:  # only then does a put leave its term in the contract
        expect("has a term of" in _upgrade_warnings(new), "doctor to find the term that the puts left in their contract")
        new.dds("contract", "set", "custom-3-1", "--term", "30d")
    left = _upgrade_warnings(new)
    expect(not left, f"doctor to find the upgrade complete, not: {left}")
    bank.dds("ledger", "verify", "--all")
    lab.say(f"both clients read all {len(stored)} objects, and the ledger verifies")


@contextmanager
def _reading(lab: Lab, reader: Host, stored: list[Stored]) -> Iterator[None]:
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


def _rules(host: Host) -> int:
    return int(host.json("ledger", "status")["rules"]["version"])


def _upgrade_warnings(host: Host) -> str:
    checks = json.loads(host.run("dds", "doctor", "--json", check=False).stdout)["checks"]
    return "\n".join(check["found"] for check in checks if (check["name"], check["grade"]) == ("upgrade", "warn"))


def _found(bank: Host, nodes: list[Host], clients: list[Host]) -> dict[Host, subprocess.Popen[bytes]]:
    """Set up the network as early releases need it: with `dht_bootstrap`, and the clients' config.toml written directly."""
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
