"""The only ledger host and its founder vanish without a backup. The others appoint a new host, and store and repair again."""

from __future__ import annotations

import json
import shutil
import time

from lab.checks import Stored, expect, health, read_back, store
from lab.community import found
from lab.network import Host, Lab, wait_for
from lab.succession import shown

RECOVERY_S_MAX = 600
_DROP = "nft 'table ip blind {{ chain in {{ type filter hook input priority 0; ip saddr {address} tcp dport 4000 drop; }}; }}'"


def run(lab: Lab) -> None:
    community = found(lab, 5)
    founder, volunteer, *others = community.nodes
    ann, bob = community.creator("ann"), community.creator("bob")
    old = store(ann)
    store(ann)
    members = [ann, bob, volunteer, *others]
    height = founder.json("ledger", "status")["height"]
    wait_for("a node to copy the ledger", lambda: health(others[0]).get("ledger_copy_height", 0) >= height)
    balances = [_balance(host) for host in members]
    for node in (volunteer, *others):  # from now on, no node sees the ledger's blocks
        founder.edge.shell(_DROP.format(address=node.address))
    unseen = store(ann)
    founder.power_off()
    began_s = time.monotonic()
    refused = ann.run("dds", "wallet", "show", check=False)
    expect(refused.returncode and "dds ledger appoint" in refused.stderr, "the error to name the way out")
    lab.say("the founder's machine is gone")

    address = volunteer.dds("ledger", "appoint", "--self", "--advertise", volunteer.dns_name)
    expect(not others[0].json("ledger", "appoint", address)["appointed"], "two fifths of the bond to appoint nobody")
    expect(not others[1].json("ledger", "appoint", address)["appointed"], "three fifths of the bond to appoint nobody")
    expect(others[2].json("ledger", "appoint", address)["appointed"], "four fifths of the bond to appoint the host")
    expect([_balance(host) for host in (ann, volunteer, *others)] == [balances[0], *balances[2:]], "every balance to be kept")
    lab.say("a new host is appointed, and every balance is kept")

    expect(
        [row["content"] for row in ann.json("recover", "--yes")["contents"]] == [unseen.content],
        "the lost put to be registered again",
    )
    new = store(ann)
    lab.say("stored")
    _lose_and_repair(others[0], ann, new)
    read_back(community.stranger("carl"), old, unseen, new)
    expect(time.monotonic() - began_s < RECOVERY_S_MAX, "recovery within ten minutes")
    lab.say("stored and repaired again")

    founder.power_on()
    founder.dds("service", "start")
    expect(_balance(bob) == balances[1], "a home that was idle to keep its balance")
    for host in (bob, founder):
        expect([row["address"] for row in shown(host)["hosts"]] == [address], f"{host.name} to follow the new host")
    founder.dds("wallet", "send", bob.json("wallet", "show")["account_checked"], 1, "--yes")
    expect(_balance(bob) > balances[1] and ann.json("ledger", "verify", "--all")["holds"], "one ledger, which verifies")
    lab.say("the old host has returned, and points to the new one")


def _lose_and_repair(holder: Host, owner: Host, stored: Stored) -> None:
    """The founder's own shares are replaced after a day, as after any outage."""
    holder.dds("service", "stop")
    shutil.rmtree(holder.home / "node/store")
    holder.dds("node", "lost", "--rebuild")
    holder.dds("service", "start")
    repaired = owner.json("repair", stored.content)
    expect('"repaired"' in json.dumps(repaired), f"the lost share to be rebuilt: {repaired}")


def _balance(host: Host) -> int:
    return int(host.json("wallet", "show")["total"])
