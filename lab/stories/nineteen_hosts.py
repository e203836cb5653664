"""Nineteen hosts on a replicated ledger: the founder's machine and five more die; payments go on and every byte is read."""

from __future__ import annotations

import json

from lab.community import NETWORK, found
from lab.directories import checkout_copy, read_back
from lab.ledgers import replicated
from lab.network import Lab, Link


def run(lab: Lab) -> None:
    hosts = [lab.host(f"node{number}") for number in range(19)]
    replicated(hosts[:3], NETWORK, "nats")
    community = found(lab, hosts)
    ann = community.creator("ann", Link(up_mbit=2, down_mbit=16, rtt_ms=40))
    project = checkout_copy(ann, "docs", "src", "tests")
    put = ann.json("put", project, "--yes")
    assert (put["class_name"], put["nodes"]) == ("standard", 16), put
    lab.say(f"stored {put['files']} files, {put['content_bytes']:,} bytes, in {put['seconds']:.0f} s")

    by_id = {json.loads((host.home / "node" / "state.json").read_text())["id"]: host for host in hosts[3:]}
    holders = [
        by_id[each["node"]] for each in ann.json("stat", put["content"])["segments"][0]["holders"] if each["node"] in by_id
    ]
    for host in (hosts[0], *holders[:5]):
        host.power_off()
    lab.say("the first node, the first ledger host and five holders of data fragments are off")

    read_back(community.stranger("bob", Link()), put["content"], project)
    lab.say("a stranger has joined with the old invitation and read every byte")
    joined = lab.host("eve", Link()).json("network", "join", ann.dds("network", "invite", "--gift", 5, "--yes"))
    assert joined["balance"] == joined["gift"] > 0, joined
    lab.say("the ledger has carried a gift from the creator to a newcomer")
