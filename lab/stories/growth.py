"""A network grows from three nodes to nine; content is upgraded, and then outlives the three nodes that first held it.

Content cannot be re-encoded in the epoch in which it was stored, so this ledger has epochs of 30 seconds instead of an hour.
"""

from __future__ import annotations

from lab.community import NETWORK, found
from lab.directories import checkout_copy, read_back
from lab.network import Host, Lab, Link, wait_for


def run(lab: Lab) -> None:
    hosts = [lab.host(f"node{number}") for number in range(3)]
    ledger = "--network", NETWORK, "--fund", "identity=10000", "--advertise", hosts[0].address
    hosts[0].dds("ledger", "init", *ledger, "--devnet", "--epoch", 30)
    community = found(lab, hosts)
    ann, bob = (community.creator(name, Link(up_mbit=2, down_mbit=16, rtt_ms=40)) for name in ("ann", "bob"))
    project = checkout_copy(bob, "docs")
    stored = {bob.dds("put", project, "--yes"): project}
    hosts[0].dds("put", checkout_copy(hosts[0], "lab"), "--ack", "fast", "--yes")  # a paid node is its home's daemon too
    ann.dds("daemon", "start")
    for number in range(3):
        post = ann.directory / f"post{number}"
        post.write_text(f"post number {number}\n")
        stored[ann.dds("put", post, "--segment", "--ack", "local", "--yes")] = post
    ann.dds("daemon", "send")
    assert _widths(ann) == _widths(bob) == {3}
    lab.say(_notes(bob))

    community.grow(6)
    wait_for("the next epoch", lambda: "dds tier upgrade" in _notes(ann), 120)
    lab.say("by command: " + ann.dds("tier", "upgrade", "--yes"))
    assert _widths(ann) == {5}
    bob.dds("daemon", "start")
    wait_for("the daemon's upgrade", lambda: _widths(bob) == {6}, 120)
    lab.say("by the daemon: " + _notes(bob))

    for host in (*hosts, ann, bob):
        host.power_off()
    eve = community.stranger("eve", Link())
    for content, original in stored.items():
        read_back(eve, content, original)
    lab.say("the first three nodes and the creators are off; a stranger has read every byte")


def _widths(home: Host) -> set[int]:
    return {row["fragments"] for row in home.json("list")["contents"]}


def _notes(home: Host) -> str:
    return "; ".join(home.json("list")["notes"])
