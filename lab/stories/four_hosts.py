"""Four hosts: a creator behind NAT stores a directory, the founder's machine dies, and a stranger reads every byte."""

from __future__ import annotations

from lab.community import found
from lab.directories import checkout_copy, read_back
from lab.network import Lab, Link


def run(lab: Lab) -> None:
    community = found(lab, 4)
    ann = community.creator("ann", Link(up_mbit=2, down_mbit=16, rtt_ms=40))
    project = checkout_copy(ann, "docs")
    put = ann.json("put", project, "--yes")
    assert (put["class_name"], put["losses_survived"]) == ("small", 2), put
    lab.say(f"stored {put['files']} files; {put['notes'][0]}")

    community.nodes[0].power_off()
    bob = community.stranger("bob", Link())
    lab.say("the first node and the ledger are off; a stranger has joined")
    read_back(bob, put["content"], project)
    lab.say("the stranger has read every byte")
