"""`python -m benchmarks.links [MBIT/MS/LOSS ...]`: 20 MB put and get over home links, against plain HTTP on the same link.

A paid network of 19 lab hosts (`--nodes`) with production parameters; the default class, so a put must move 32 MB. Every
client is a new home behind NAT, without a daemon. Slow links run side by side, the others one at a time.
Takes about 13 minutes.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from lab.community import found
from lab.namespace import missing
from lab.network import Host, Lab, Link

LINKS = (
    "0.5/40/0 0.5/200/2 2/40/1 2/100/0 2/200/2 20/40/0 20/100/0 "
    "20/200/0 20/200/0 20/200/0 "  # varies most from run to run
    "20/200/2 100/40/0 100/200/0 100/200/2"
)
NODES = 19
SLOW_MBIT_MAX = 2
BASELINE_S_MAX = 40  # a longer HTTP transfer is extrapolated from its throughput
FRAME_PER_PAYLOAD = 1514 / 1448  # Ethernet, IP and TCP headers
TIMEOUT_S = 1800
PLAIN_HTTP = Path(__file__).with_name("plain_http.py")
HEADER = """| Mbit/s | ms | loss | | HTTP, s | operation, s | x HTTP | cold command, s | x HTTP | extra bytes |
|---:|---:|---:|---|---:|---:|---:|---:|---:|---:|"""


@dataclass
class Case:
    link: Link
    direction: str
    host: Host
    needed_bytes: int
    content: str
    options: tuple[str, ...]  # of a put
    geometry: str
    http_s: float = 0.0

    def measure_http(self, server: Host) -> None:
        done = self.host.run("python", "-P", PLAIN_HTTP, self.direction, server.address, self.needed_bytes, BASELINE_S_MAX)
        moved, seconds = map(float, done.stdout.split())
        self.http_s = seconds * self.needed_bytes / moved

    def measure_dds(self, data: bytes) -> str:
        """A row of the table. Extra bytes are all beyond the fragments: resent data, TLS, lookups and the ledger."""
        host, link, is_get = self.host, self.link, self.direction == "get"
        if not is_get:
            (host.directory / "file").write_bytes(os.urandom(len(data)))
        before, began = host.traffic()[is_get], time.monotonic()
        command = ("get", self.content, "-o", "file") if is_get else ("put", "file", "--yes", *self.options)
        result = host.json(*command, timeout_s=TIMEOUT_S)
        command_s, wire_bytes = time.monotonic() - began, host.traffic()[is_get] - before
        assert not is_get or (host.directory / "file").read_bytes() == data
        times = " | ".join(f"{seconds:.1f} | {seconds / self.http_s:.2f}" for seconds in (result["seconds"], command_s))
        extra = 100 * (wire_bytes / FRAME_PER_PAYLOAD / self.needed_bytes - 1)
        named = f"{link.up_mbit:g} | {link.rtt_ms} | {link.loss_percent:g} % | {self.direction} {self.geometry}"
        return f"| {named} | {self.http_s:.1f} | {times} | {extra:.1f} % |"


def run(lab: Lab, links: list[Link], size: int, nodes: int, beside: str | None = None) -> list[str]:
    server = lab.host("web")
    server.start("python", "-P", PLAIN_HTTP, "serve")
    community = found(lab, nodes)
    publisher, data, cases = community.nodes[0], dict[str, bytes](), list[Case]()
    for options in [(), *([("--class", beside)] if beside else [])]:
        (publisher.directory / "file").write_bytes(stored := os.urandom(size))
        content = publisher.dds("put", "file", "--yes", *options)
        data[content], segment = stored, publisher.json("stat", content)["segments"][0]
        k, n = segment["k"], segment["n"]
        for link in links:
            creator, reader = community.creator(f"creator{len(cases)}", link), community.stranger(f"reader{len(cases)}", link)
            cases.append(Case(link, "put", creator, size * n // k, content, options, f"{k}+{n - k}"))
            cases.append(Case(link, "get", reader, size, content, options, f"{k}+{n - k}"))

    def measure(case: Case) -> str:
        case.measure_http(server)
        row = case.measure_dds(data[case.content])
        lab.say(row)
        return row

    with ThreadPoolExecutor(len(cases)) as pool:
        slow = pool.map(measure, [case for case in cases if case.link.up_mbit <= SLOW_MBIT_MAX])
        fast = [measure(case) for case in reversed(cases) if case.link.up_mbit > SLOW_MBIT_MAX]
        return [*slow, *reversed(fast)]


def link(text: str) -> Link:
    mbit, rtt_ms, loss = text.split("/")
    return Link(float(mbit), float(mbit), int(rtt_ms), float(loss))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("links", nargs="*", type=link, default=[link(each) for each in LINKS.split()], metavar="MBIT/MS/LOSS")
    parser.add_argument("--megabytes", type=int, default=20)
    parser.add_argument("--nodes", type=int, default=NODES, help="from 63 on the default is 30+20")
    parser.add_argument("--beside", metavar="CLASS", help="measure this class too, on the same network")
    arguments = parser.parse_args()
    if reason := missing():
        parser.error(reason)
    with tempfile.TemporaryDirectory(prefix="dds-lab-") as directory, Lab(Path(directory)) as lab:
        print(HEADER, *run(lab, arguments.links, arguments.megabytes * 1_000_000, arguments.nodes, arguments.beside), sep="\n")


if __name__ == "__main__":
    main()
