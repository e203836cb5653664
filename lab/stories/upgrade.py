"""A paid network of the previous release is upgraded host by host, while old and new clients put and get."""

from __future__ import annotations

from lab import upgrading
from lab.checks import expect, read_back
from lab.network import Host, Lab, Link

RELEASE = "68cee4a2"


def run(lab: Lab) -> None:
    bank, *nodes = (lab.host(name) for name in ("bank", "node0", "node1", "node2", "node3"))
    old, new, reader = (lab.host(name, Link()) for name in ("old", "new", "reader"))
    upgrading.install_release(lab, RELEASE)
    running = upgrading.found_network(bank, nodes, [old, new, reader])
    stored = upgrading.swap(old, new)
    upgrading.install_present(new, reader)
    stored += upgrading.swap(old, new)
    lab.say(f"an old and an upgraded client use a network of {RELEASE}")

    def upgrade(host: Host) -> None:
        upgrading.restart_upgraded(running, host, "ledger" if host is bank else "node")
        upgrading.wait_for_one_network(nodes)
        stored.extend(upgrading.swap(old, new))
        lab.say(f"{host.name} is upgraded")

    with upgrading.reading(lab, reader, stored):
        for host in (nodes[0], bank, nodes[1]):
            upgrade(host)
        upgrading.wait_for_audits(nodes)
        upgrading.expect_copies(nodes, bank)
        expect(old.json("ledger", "verify", "--all")["holds"], "the old release to replay the new host's blocks")
        lab.say("two old and two new nodes pass their audits, and reach the host's roots")
        for host in nodes[2:]:
            upgrade(host)
        nodes[3].renumber()
        upgrading.wait_for_audits(nodes)
        lab.say("all pass their audits, also a witness that has moved")

    upgrading.install_present(old)
    old.dds("rm", stored[0].content, "--yes")
    old.dds("restore", stored[0].content, "--yes")
    for client in (old, new):
        read_back(client, *stored)
    upgrading.expect_healthy(nodes[0], old, new)
    expect(bank.json("ledger", "verify", "--all")["from_height"] == 0, "the ledger to verify from its genesis")
    lab.say(f"both clients read all {len(stored)} objects, and the ledger verifies")
