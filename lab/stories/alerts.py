"""Five troubles of a node each reach a webhook within ten minutes, once, and all views agree. Needs `libfaketime`."""

from __future__ import annotations

import json
import re
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from dds.storage.homes.home import load_node_config, write_node_config
from lab.checks import expect, faketime, store
from lab.community import found
from lab.network import Host, Lab, in_parallel, wait_for

ALERT_S_MAX: Final = 600.0
HOOK_PORT, PAGE_PORT = 9000, 9001
EPOCH_S, OFF_EPOCHS = 8, 38  # the suspension then outlasts two of the node's checks
RECEIVER: Final = f"""
from http.server import *
class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response_only(204)
        self.end_headers()
HTTPServer(("127.0.0.1", {HOOK_PORT}), Hook).serve_forever()
"""


def run(lab: Lab) -> None:
    full, frozen, closed, late = found(lab, 7).nodes[3:]
    troubles = {full: full_disk, frozen: read_only, closed: closed_port, late: wrong_clock, lab.host("alone"): suspension}
    in_parallel(lambda host: troubles[host](lab, host), troubles, len(troubles))


def full_disk(lab: Lab, host: Host) -> None:
    host.run("sh", "-ec", "mkdir disk; mount -t tmpfs -o size=30G,mode=700 none disk")
    host.dds("node", "move", "disk")
    host.run("sh", "-ec", "mount -o remount,size=32M disk; ! yes > disk/films")
    _watch(lab, host, "disk-full", lambda: host.run("mount", "-o", "remount,size=30G", "disk"))


def read_only(lab: Lab, host: Host) -> None:
    path = host.home / "node/store"
    host.run("mount", "--bind", "-o", "ro", path, path)
    _watch(lab, host, "disk-read-only", lambda: host.run("mount", "-o", "remount,bind,rw", path))


def closed_port(lab: Lab, host: Host) -> None:
    """With relays, a closed port is no trouble."""
    settings = host.home / "node/node.toml"
    write_node_config(settings, replace(load_node_config(settings), use_relays=False))
    host.dds("service", "stop")
    host.dds("service", "start")
    rule = f'iifname "wan" tcp dport {_address(host).rpartition(":")[2]} drop'
    host.edge.shell(f"nft 'table inet closed {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}'")
    _watch(lab, host, "unreachable", lambda: host.edge.shell("nft delete table inet closed"))


def wrong_clock(lab: Lab, host: Host) -> None:
    (offset := host.directory / "offset").write_text("+0")
    host.dds("service", "stop")
    host.env |= faketime() | {"FAKETIME_TIMESTAMP_FILE": str(offset)}
    host.dds("service", "start")
    offset.write_text("+2h")
    _watch(lab, host, "clock", lambda: offset.write_text("+0"))


def suspension(lab: Lab, host: Host) -> None:
    """A weekend passes in minutes on a network of its own, which has production rules and short epochs."""
    network = "--home", "network"
    host.dds("devnet", "up", "--production", "--nodes", 3, "--operators", 3, "--epoch", EPOCH_S, *network)
    invitation = host.dds("network", "invite", "--gift", 200, "--yes", *network)
    host.dds("network", "join", invitation, "--node", "--advertise", "127.0.0.1", "--yes")
    store(host, "--class", "custom", "-k", 2, "-m", 2, *network)
    host.dds("service", "stop")
    time.sleep(OFF_EPOCHS * EPOCH_S)  # the outage itself
    host.dds("service", "start")
    _watch(lab, host, "suspended", lambda: None)


def _watch(lab: Lab, host: Host, code: str, mend: Callable[[], object]) -> None:
    """Nobody asks the node anything until it has raised the alarm."""

    def told() -> list[str]:
        lines = (host.directory / "alerts").read_text().split("\n")[:-1]
        return [each["state"] for each in map(json.loads, lines) if each["code"] == code]

    began_s = time.monotonic()
    host.start(sys.executable, "-c", RECEIVER, log="alerts")
    host.start("dds", "node", "page", "--port", PAGE_PORT)
    host.dds("node", "alerts", "--url", f"http://127.0.0.1:{HOOK_PORT}/hook")
    wait_for(f"an alert of {code}", told, ALERT_S_MAX)
    lab.say(f"{code} is reported after {time.monotonic() - began_s:.0f} s")
    views = _views(host)
    expect(all(verdict == "failing" and code in codes for verdict, codes in views.values()), f"{code} in all of {views}")
    mend()
    wait_for(f"the end of {code}", lambda: "resolved" in told(), ALERT_S_MAX)
    expect(told() == ["problem", "resolved"], f"one alert of {code}, and one of its end: {told()}")
    expect(all(code not in codes for _, codes in _views(host).values()), f"{code} to be gone from all views")
    lab.say(f"{code} is over; {', '.join(views)} agreed")


def _address(host: Host) -> str:
    return str(host.json("node", "status")["address"])


def _views(host: Host) -> dict[str, tuple[str, list[str]]]:
    """Each view's verdict and findings."""
    status = host.json("node", "status")
    node, fetch = f"https://{status['address']}", lambda url: host.run("curl", "-sk", url).stdout
    host.run("curl", "-skf", f"{node}/healthz?check=ready")
    checks = json.loads(host.run("dds", "doctor", "--node", host.home, "--json", check=False).stdout)["checks"]
    reports = {
        "status": status,
        "doctor": next(each["detail"] for each in checks if each["name"] == "verdict"),
        "healthz": json.loads(fetch(f"{node}/healthz")),
        "page": json.loads(fetch(f"http://127.0.0.1:{PAGE_PORT}/page/home/node")),
    }
    views = {name: (each["verdict"], [one["code"] for one in each["problems"]]) for name, each in reports.items()}
    metrics, rows = fetch(f"{node}/metrics"), host.json("top", "--once")["nodes"]
    level = max(map(int, re.findall(r"^dds_node_verdict\S+ (\d)", metrics, re.MULTILINE)))
    views["metrics"] = ("ok", "warning", "failing")[level], re.findall(r'dds_node_finding\{code="(.*)"', metrics)
    return views | {"top": next((row["verdict"], row["findings"]) for row in rows if row["id"] == status["id"])}
