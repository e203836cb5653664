"""The founder's router has no hairpin NAT; then every address changes, and an old invitation and its home still work."""

from __future__ import annotations

from typing import Final

from lab.checks import Stored, doctor_failures, expect, health, read_back, store
from lab.community import Community, found
from lab.network import HOME_ADDRESS, Host, Lab, Link, wait_for

PORTS: Final = (4000, 4001)


def run(lab: Lab) -> None:
    founder = lab.host("founder", Link(forwarded=PORTS))
    community = found(lab, [founder], by_name=True)
    expect(not (failures := doctor_failures(founder)), f"doctor to pass on the founder's machine, not {failures}")
    community.grow(2)
    stored = store(founder)
    founder.dds("network", "join", *community.gifts(1), "--home", "second")
    expect(founder.run("dds", "put", "-", "--yes", "--home", "second", stdin="from a second home").stdout, "a ContentID")
    lab.say("two homes on the founder's machine store on all three nodes")
    _neighbour(community, stored)
    _move(community, stored)


def _neighbour(community: Community, stored: Stored) -> None:
    founder = community.nodes[0]
    laptop = community.lab.neighbour("laptop", founder)
    (gift,) = community.gifts(1)
    laptop.dds("network", "join", community.invitation)
    read_back(laptop, stored)
    (laptop.directory / "hosts").write_text(f"{HOME_ADDRESS} {founder.dns_name}\n")
    laptop.run("mount", "--bind", "hosts", "/etc/hosts")
    laptop.dds("network", "join", gift)
    store(laptop)
    community.lab.say("a laptop on the founder's LAN reads; with a local entry for the founder's name it also stores")


def _move(community: Community, stored: Stored) -> None:
    """The founder's node is stopped, since its name alone would lead to the others."""
    lab, (founder, *others) = community.lab, community.nodes
    (gift,) = community.gifts(1)
    founder.run("kill", founder.json("node", "status")["pid"])
    wait_for("the founder's node to stop", lambda: not health(founder))
    _renumber(founder, *others)
    late = lab.host("late")
    wait_for("the old invitation to work", lambda: not late.run("dds", "network", "join", gift, check=False).returncode)
    late.dds("network", "join", gift, "--node", "--yes")
    read_back(late, stored)
    lab.say("every address has changed: a node joins with an old invitation")

    late.power_on()
    _renumber(founder, *others, late)
    wait_for("the home to read", lambda: not late.run("dds", "get", stored.content, "-o", "again", check=False).returncode)
    late.dds("service", "start")
    wait_for("the nodes to meet", lambda: all(health(host).get("peers_answering", 0) >= 2 for host in (*others, late)))
    read_back(late, store(late, "--class", "custom", "-k", 1, "-m", 2))
    lab.say("every address has changed again, while it was off: its home and its node find the others")


def _renumber(*hosts: Host) -> None:
    """All are cut off meanwhile, so that none can tell its new address to one that still has the old."""
    for host in hosts:
        host.cut()
        host.renumber()
    for host in hosts:
        host.reconnect()
