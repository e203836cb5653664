"""A network outlives its founders, by the commands of docs/manual/hosts.md."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from typing import Any, Final

from lab.checks import expect
from lab.community import Community, found
from lab.ledgers import PORT, SYNC_TIMEOUT_S, install
from lab.network import Host, Lab, in_parallel, wait_for

POLL_S: Final = 4.0


def candidate(community: Community, name: str, engine: str) -> tuple[Host, str]:
    """A new machine that stands by to host the ledger, and its address."""
    host = community.stranger(name)
    install(host, engine)
    address = host.dds("ledger", "prepare", "--advertise", f"{host.dns_name}:{PORT}", "--engine", engine)
    host.dds("service", "start")
    return host, address


def shown(host: Host) -> dict[str, Any]:
    """Also while no host answers, as during a move to another engine."""
    return dict(json.loads(host.run("dds", "--json", "ledger", "hosts", check=False).stdout))


def change(voters: Sequence[Host], *options: str) -> dict[str, Any]:
    """The first operator proposes, the others vote. Returns when all of the new hosts are in sync."""
    first, *others = voters
    generation = shown(first)["generation"]
    proposal = first.dds("ledger", "propose", *options)
    for operator in others:
        expect(shown(operator)["proposals"][0]["stage"] == "voting", "less than two thirds of the bond to change nothing")
        operator.dds("ledger", "vote", proposal)

    def is_done() -> dict[str, Any] | None:
        time.sleep(POLL_S)  # a command costs a second of CPU
        now = shown(first)
        is_whole = {row["state"] for row in now["hosts"]} == {"ok"} and now["may_fail"] > 0
        return now if now["generation"] > generation and is_whole else None

    return wait_for("the change of hosts", is_done, SYNC_TIMEOUT_S) or {}


def founders_replaced(lab: Lab, engine: str, count: int) -> None:
    """One host becomes `count`. Each of those is then replaced, the founder after its machine has died."""
    machines = [lab.host(f"node{number}") for number in range(6)]
    install(machines[0], engine)
    community = found(lab, machines, by_name=True)
    founder, *operators = community.nodes
    voters, blogger = operators[:4], community.creator("blogger")
    (blogger.directory / "site").mkdir()
    (blogger.directory / "site/index.html").write_text("the first version")
    blogger.dds("publish", "site", "--name", "blog", "--yes")
    blogger.power_off()
    lab.say("a site is published, and its home is off")

    first = in_parallel(lambda number: candidate(community, f"first{number}", engine), range(count - 1))
    own = shown(founder)["hosts"][0]["address"]
    now = change(voters, "--engine", engine, *(f"--add={address}" for _, address in first))
    expect((now["engine"], len(now["hosts"])) == (engine, count), f"{count} hosts on {engine}")
    lab.say(f"the ledger runs on {count} hosts on {engine}")

    founder.power_off()
    for number, (old, address) in enumerate([(founder, own), *first]):
        _, new = candidate(community, f"second{number}", engine)
        change(voters, "--add", new, "--remove", address)
        old.power_off()
        lab.say(f"{old.name} is replaced")
    print(operators[0].dds("ledger", "hosts"))

    blogger.power_on()
    (blogger.directory / "site/index.html").write_text("the second version")
    site = blogger.json("publish", "site", "--name", "blog", "--yes")
    reader = community.stranger("reader")
    reader.dds("get", site["content"], "-o", "copy")
    expect((reader.directory / "copy/index.html").read_text() == "the second version", "the new version to be readable")
    expect(reader.json("ledger", "verify")["holds"], "the ledger to verify")
    lab.say("the home has published the next version; a newcomer with the founder's invitation has read it")
