"""Nodes move, restart and vanish; peers, homes with stale records and newcomers still find them."""

from __future__ import annotations

from lab.checks import Stored, doctor_failures, expect, health, problems, read_back, store
from lab.community import Community, found
from lab.network import Host, Lab, Link, wait_for

ON_ALL_FOUR = ("--class", "custom", "-k", 3, "-m", 1)
SETTLE_S = 90


def run(lab: Lab) -> None:
    community = found(lab, 1)
    first = community.nodes[0]
    expect(health(first)["ok"] and not doctor_failures(first), "a founder's single node to be healthy")
    ann = community.creator("ann", Link(rtt_ms=20))  # her invitation names the first node only
    early_invitation = community.invitation
    community.grow(1, by_name=True)
    community.grow(2)
    stored = store(ann, *ON_ALL_FOUR)
    _move(community, ann, stored)
    _ack_local(community, ann)

    first.run("kill", first.json("node", "status")["pid"])
    wait_for("the first node to stop", lambda: not health(first), SETTLE_S)
    newcomer = lab.host("newcomer")
    newcomer.dds("network", "join", early_invitation)
    read_back(newcomer, stored)
    lab.say("the only node in a newcomer's invitation is dead: the ledger leads to the others")

    first.power_off()
    read_back(ann, stored)
    lab.say("first node and ledger are off: a home without a daemon reads")
    _restart(community.nodes[1:])
    read_back(ann, stored)
    lab.say("the other nodes restart and find each other")


def _move(community: Community, ann: Host, stored: Stored) -> None:
    _, named, automatic, explicit = community.nodes
    _advertise(explicit)
    for host in (named, automatic, explicit):
        host.renumber()
    wait_for("the observed address", lambda: health(explicit)["addresses"][0] == f"{explicit.address}:4001", SETTLE_S)
    _advertise(explicit)
    wait_for("the interface's address", lambda: health(automatic)["addresses"] == [f"{automatic.address}:4001"], SETTLE_S)
    wait_for("doctor to pass", lambda: not any(map(doctor_failures, community.nodes)), SETTLE_S)
    read_back(ann, stored, store(ann, *ON_ALL_FOUR))
    community.lab.say("three running nodes moved (DNS name, interface, stale advertised address): get and put follow")


def _advertise(host: Host) -> None:
    address = f"{host.address}:4001"
    host.dds("node", "set", "--advertise", address)
    wait_for("the advertised address", lambda: health(host)["addresses"] == [address], SETTLE_S)


def _ack_local(community: Community, behind_nat: Host) -> None:
    server = community.creator("server")
    server.dds("node", "init", "--role", "origin", "--host", server.address)
    for host in (server, behind_nat):
        host.dds("daemon", "start")
    wait_for("a node to dial the daemon", lambda: health(server)["reachable"], SETTLE_S)
    for host in (behind_nat, server):
        (host.directory / "post").write_text(host.name)
        put = host.json("put", "post", "--ack", "local", "--yes", *ON_ALL_FOUR)
        expect(put["origin_reachable"] == (host is server), f"a true promise on {host.name}")
    read_back(behind_nat, Stored(put["content"], b"server"))
    expect(not doctor_failures(behind_nat), "a daemon behind NAT to be no fault")
    for host in (server, behind_nat):
        host.dds("daemon", "stop")
    community.lab.say("--ack local promises readers on a server, and not behind NAT")


def _restart(hosts: list[Host]) -> None:
    for host in hosts:
        host.power_on()
    hosts[0].start("dds", "node", "run")
    wait_for("a lone node to say so", lambda: health(hosts[0]) and "no-peers" in problems(hosts[0]), SETTLE_S)
    for host in hosts[1:]:
        host.start("dds", "node", "run")
    wait_for("one network", lambda: all(each.get("ok") and each["dht_connected"] for each in map(health, hosts)), SETTLE_S)
