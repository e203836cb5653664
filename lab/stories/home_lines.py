"""Seven friends at home, five without an open port: all earn, and their data outlives new addresses and a dead relay.

Audits and repairs take hours, so `run` begins with a ledger whose epochs are short. `run_small` does without them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from dds.placement.subnet import subnet_of
from lab.checks import doctor_failures, expect, health, read_back, store
from lab.community import NETWORK, Community, found
from lab.directories import checkout_copy
from lab.directories import read_back as read_directory
from lab.network import Host, Lab, Link, wait_for

LEDGER_PORT, NODE_PORT = 4000, 4001
EPOCH_S: Final = 10
POLL_S: Final = 3.0  # each poll is a command
OBJECT_BYTES: Final = 1_500_000
S3: Final = """
import boto3, pathlib, sys
s3, file = boto3.client("s3", endpoint_url="http://127.0.0.1:8090", region_name="us-east-1"), pathlib.Path("object")
if sys.argv[1] == "put":
    s3.create_bucket(Bucket="media")
    s3.put_object(Bucket="media", Key="film", Body=file.read_bytes())
else:
    file.write_bytes(s3.get_object(Bucket="media", Key="film")["Body"].read())
"""


def run(lab: Lab) -> None:
    founder = lab.host("founder", Link(forwarded=(LEDGER_PORT, NODE_PORT)), ipv6=True)
    second = lab.host("second", Link(forwarded=(NODE_PORT,), hairpin=True), ipv6=True)
    closed = _closed_lines(lab, plain=3)
    ledger = "--network", NETWORK, "--fund", "identity=100000", "--advertise", f"{founder.dns_name}:{LEDGER_PORT}"
    founder.dds("ledger", "init", *ledger, "--devnet", "--epoch", EPOCH_S)
    community = found(lab, [founder], by_name=True)
    early_invitation = community.invitation
    community.grow([second])
    community.grow(closed)
    _await_relays(closed, [founder, second])
    expect(_reach(second)["way"] == "open", f"the second node to find its forwarded port: {_reach(second)}")

    ann = community.creator("ann", Link(up_mbit=20, down_mbit=100))
    folder, site = checkout_copy(ann, "docs"), ann.directory / "site"
    site.mkdir()
    (site / "index.html").write_text("<h1>Seven friends</h1>")
    content, address = ann.dds("put", folder, "--yes"), ann.json("publish", site, "--name", "blog", "--yes")["address"]
    ann.run("sh", "-c", f"head -c {OBJECT_BYTES} /dev/urandom > object")
    _s3(ann, "put")
    (lab.directory / "passphrase").write_text("correct horse battery staple\n")
    backup = lab.directory / "keys.age", "--passphrase-file", lab.directory / "passphrase"
    ann.dds("key", "backup", *backup)
    ann.power_off()  # so that only nodes repair
    lab.say("a client behind NAT has stored a folder, a site and a bucket")

    _await_each(community.nodes, "pass an audit", _earns)
    _await_each(community.nodes, "be observed on its own line", _is_located)
    expect(founder.json("stat", content)["subnets_observed"], "the subnets to come from witnesses")
    expect(len({_entry(host)["subnet"] for host in community.nodes}) == len(community.nodes), "a subnet for each node")
    shares = sum(_entry(host)["assignments"] for host in community.nodes)
    lab.say(f"all seven pass audits, in seven subnets, with {shares} shares")

    _renumber(community, founder, closed[0])
    _await_each([founder, closed[0]], "be observed on its new line", _is_located)
    lost = _entry(second)["assignments"]
    expect(lost, "the second open node to hold shares")
    second.power_off()
    left = [founder, *closed]
    _await_relays(closed, [founder])
    _await("the rebuilding", lambda: _is_rebuilt(founder, left, content, shares))
    _await_each(left, "pass an audit", _earns)
    lab.say(f"the second open node is dead, and its {lost} shares are rebuilt")

    laptop = lab.host("laptop", Link(random_ports=True))
    laptop.dds("key", "restore", *backup)
    laptop.dds("network", "join", early_invitation)
    read_directory(laptop, content, folder)
    expect(laptop.dds("get", f"{address}/index.html", "-o", "-") == (site / "index.html").read_text(), "the site")
    _s3(laptop, "get")
    laptop.run("cmp", "object", ann.directory / "object")
    lab.say("a new home has read the folder, the site and the bucket")


def run_small(lab: Lab) -> None:
    """One line of each kind, and production parameters. The founder is the only relay."""
    founder = lab.host("founder", Link(forwarded=(LEDGER_PORT, NODE_PORT)), ipv6=True)
    community = found(lab, [founder], by_name=True)
    early_invitation = community.invitation
    community.grow(closed := _closed_lines(lab, plain=1))
    _await_relays(closed, [founder])
    _await_each([founder, closed[0]], "pass doctor", lambda host: not doctor_failures(host))
    stored = store(founder, "--class", "custom", "-k", 3, "-m", 1)
    _renumber(community, founder, closed[0])
    closed[1].power_off()
    laptop = lab.host("laptop", Link())
    laptop.dds("network", "join", early_invitation)
    read_back(laptop, stored)
    lab.say("a new home has read what needs both nodes that moved, and the one with only IPv6")


def _closed_lines(lab: Lab, plain: int) -> list[Host]:
    hosts = [lab.host(f"plain{number}", Link()) for number in range(plain)]
    return [*hosts, lab.host("random", Link(random_ports=True)), lab.host("six", Link(), ipv4=False, ipv6=True)]


def _await(what: str, condition: Callable[[], object]) -> None:
    wait_for(what, condition, poll_s=POLL_S)


def _await_each(hosts: Sequence[Host], what: str, condition: Callable[[Host], object]) -> None:
    for host in hosts:
        _await(f"{host.name} to {what}", lambda host=host: condition(host))


def _await_relays(hosts: Sequence[Host], relays: Sequence[Host]) -> None:
    ids = {each.json("node", "status")["id"] for each in relays}
    _await_each(hosts, "use the open nodes as relays", lambda host: set(_reach(host).get("relays", ())) == ids)


def _renumber(community: Community, *hosts: Host) -> None:
    for host in hosts:
        host.renumber()
    _await_each(hosts[1:], "adopt its new address", lambda host: host.address in str(_reach(host).get("line")))
    _await("every node to answer", lambda: all(row["state"] == "running" for row in _top(community.nodes[0])))
    community.lab.say(f"{' and '.join(host.name for host in hosts)} have new addresses, and every node answers")


def _top(host: Host) -> list[dict[str, Any]]:
    return list(json.loads(host.run("dds", "top", "--once", "--json", check=False).stdout)["nodes"])


def _reach(host: Host) -> dict[str, Any]:
    return dict(health(host).get("reach", {}))


def _entry(host: Host) -> dict[str, Any]:
    """What the ledger says of the host's node."""
    return dict(host.json("stake", "show")["registered"][0])


def _earns(host: Host) -> bool:
    return bool(json.loads(host.run("dds", "node", "status", "--json", check=False).stdout)["paid"]["earns"])


def _is_located(host: Host) -> bool:
    return bool(_entry(host)["subnet"] == subnet_of(host.address or host.address6))


def _is_rebuilt(observer: Host, nodes: Sequence[Host], content: str, shares: int) -> bool:
    segments = observer.json("stat", content)["segments"]
    if any(sum(holder["live"] for holder in each["holders"]) < len(nodes) for each in segments):
        return False
    return sum(_entry(host)["assignments"] for host in nodes) >= shares


def _s3(host: Host, action: str) -> None:
    server, log = host.start("dds", "s3", "run", log="s3.log"), host.directory / "s3.log"
    wait_for("the S3 server's access key", lambda: "AWS_SECRET_ACCESS_KEY=" in log.read_text())
    host.run("env", *re.findall(r"^AWS_\w+=\S+", log.read_text(), re.MULTILINE), "python", "-c", S3, action)
    host.stop(server)
