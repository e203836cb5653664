"""A paid put outlasts its own link and the first ledger host, and fails at once when every ledger host refuses."""

import os
import time
from typing import Final

from lab.community import NETWORK, found
from lab.ledgers import PORT, replicated, states
from lab.network import Host, Lab, Link, wait_for

OUTAGE_S: Final = 90


def run(lab: Lab) -> None:
    hosts = [lab.host(f"node{number}") for number in range(3)]
    replicated(hosts, NETWORK)
    community = found(lab, hosts)
    ann = community.creator("ann", Link(rtt_ms=40))
    for name in ("one", "two", "three"):
        (ann.directory / name).write_bytes(os.urandom(200_000))

    hold = f"chain forward {{ type filter hook forward priority 0; tcp dport {PORT} drop; }}"
    ann.edge.shell(f"nft 'table inet hold {{ {hold}; }}'")
    put = ann.start("dds", "put", "one", "--yes")
    dialled: set[str] = set()
    wait_for("the put to try the ledger hosts again", lambda: len(_note_dials(ann, dialled)) > 2 * len(hosts), 60)
    ann.cut()
    ann.edge.shell("nft delete table inet hold")
    time.sleep(OUTAGE_S)
    ann.reconnect()
    assert put.wait() == 0, (ann.directory / "output.log").read_text()
    lab.say(f"a put lost its link for {OUTAGE_S} s during a ledger request, and finished")

    hosts[0].edge.shell(f"nft 'table inet off {{ {hold.replace('forward', 'input')}; }}'")
    content = ann.dds("put", "two", "--yes")
    lab.say("with the first ledger host silent, nodes accepted the tickets of another")
    assert sorted(states(ann)) == ["ok", "ok", "unreachable"]
    assert "2 of 3 ledger hosts" in ann.run("dds", "doctor", check=False).stdout

    ann.edge.shell(f"nft 'table inet hold {{ {hold.replace('drop', 'reject with tcp reset')}; }}'")
    refused = ann.run("dds", "put", "three", "--yes", check=False)
    assert refused.returncode == 4 and "waiting" not in refused.stderr, refused.stderr
    lab.say(refused.stderr.splitlines()[-2])
    ann.dds("get", content, "-o", "copy")
    assert (ann.directory / "copy").read_bytes() == (ann.directory / "two").read_bytes()


def _note_dials(host: Host, seen: set[str]) -> set[str]:
    """Add the local addresses of the host's unanswered connections to ledger hosts."""
    rows = host.run("ss", "-Htn", "state", "syn-sent", "dport", "=", PORT).stdout.splitlines()
    seen.update(row.split()[2] for row in rows)
    return seen
