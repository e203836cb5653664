"""`python -m benchmarks.latency`: a post and a web page over a delayed link in the lab, beside plain HTTP on the same link.

Times are wall times, CPU included. Every read is of content that the reader has never seen.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import latency_client
from benchmarks.latency_client import POST_BYTES
from lab.community import Community, found
from lab.namespace import missing
from lab.network import Host, Lab, Link, wait_for

CLIENT = (sys.executable, "-P", latency_client.__file__)
HTTP_PORT = 8000
PAGE_FILES = 30
FILE_BYTES = (2_000, 30_000)
IDLE_S = 90  # longer than any idle timeout of a connection
READ_ROUND_TRIPS_MAX, PUT_ROUND_TRIPS_MAX, PAGE_RATIO_MAX = 4, 8, 2
AUTHORS, POSTS_EACH, TIMELINE_ROUND_TRIPS_MAX = 10, 5, 6
SETTLING_S = 15  # nodes list new segments meanwhile, on the same cores


@dataclass(frozen=True)
class Row:
    name: str
    seconds: list[float]
    target_s: float = 0.0


class Benchmark:
    def __init__(self, community: Community, link: Link, runs: int) -> None:
        self.author, self.user = community.creator("author"), community.creator("user", link)
        self.idler, self.resident = community.creator("idler", link), community.creator("resident", link)
        self.resident.dds("daemon", "start")
        self.runs, self.server = runs, f"{self.author.address}:{HTTP_PORT}"
        self.read_s, self.put_s = (count * link.rtt_ms / 1000 for count in (READ_ROUND_TRIPS_MAX, PUT_ROUND_TRIPS_MAX))
        self.author.start(*CLIENT, "serve", self.author.address, HTTP_PORT)
        self.unread = [content for _, content in _client(self.author, "session", 0, *["put"] * (3 * runs + 1))]

    def rows(self) -> Iterator[Row]:
        pool = ThreadPoolExecutor(1)
        idle = pool.submit(_client, self.idler, "session", IDLE_S, self.unread.pop(), "put")
        pool.shutdown(wait=False)
        yield from self.sessions()
        yield from self.commands(self.user, "cold command")
        yield from self.pages()
        (read_s, _), (put_s, _) = idle.result()
        yield Row(f"read a post, session idle for {IDLE_S} s", [read_s], self.read_s)
        yield Row(f"put a post, session idle for {IDLE_S} s", [put_s], self.put_s)
        yield from self.commands(self.resident, "command with the daemon", self.read_s, self.put_s)

    def sessions(self) -> Iterator[Row]:
        path = f"/{_post(self.author)}"
        yield Row("read a post, plain HTTP", [_client(self.user, "browse", self.server, path)[0] for _ in range(self.runs)])
        seconds = [each for each, _ in _client(self.user, "session", 0, *self._take(), *["put"] * self.runs)]
        yield Row("read a post, Python session", seconds[: self.runs], self.read_s)
        yield Row("put a post, Python session", seconds[self.runs :], self.put_s)

    def commands(self, host: Host, name: str, read_s: float = 0.0, put_s: float = 0.0) -> Iterator[Row]:
        yield Row(f"read a post, {name}", [_timed(host, "get", content) for content in self._take()], read_s)
        yield Row(f"put a post, {name}", [_timed(host, "put", _post(host), "--yes") for _ in range(self.runs)], put_s)

    def pages(self) -> Iterator[Row]:
        """The gateway runs on the reader's machine, behind the link. Each page gets a new gateway process."""
        plain, through = [], []
        for number in range(self.runs):
            site = _site(self.author, number)
            content = self.author.dds("put", site, "--yes")
            gateway = self.user.start("dds", "gateway", "run", "--port", HTTP_PORT, log=f"{site}.log")
            wait_for("the gateway", (self.user.directory / f"{site}.log").read_text)
            plain.append(_client(self.user, "browse", self.server, f"/{site}/"))
            through.append(_client(self.user, "browse", f"127.0.0.1:{HTTP_PORT}", f"/ipfs/{content}/"))
            assert through[-1][1] == plain[-1][1], "the gateway served other bytes"
            self.user.stop(gateway)
        http = Row(f"page of {PAGE_FILES} files, plain HTTP", [each for each, _ in plain])
        yield http
        yield Row(
            f"page of {PAGE_FILES} files, cold gateway", [each for each, _ in through], PAGE_RATIO_MAX * median(http.seconds)
        )

    def _take(self) -> list[str]:
        return [self.unread.pop() for _ in range(self.runs)]


def timelines(community: Community, link: Link, runs: int) -> Iterator[Row]:
    """An author's first two posts get segments of their own, and are not part of the timeline."""
    authors, reader = [community.creator(f"author{at}") for at in range(AUTHORS)], community.creator("reader", link)
    posts = [[content for _, content in _client(each, "session", 0, *["put"] * (2 + POSTS_EACH))] for each in authors]
    timeline = [content for own in posts for content in own[2:]]
    for where in ("in their logs", "packed"):
        for author in authors if where == "packed" else ():
            author.dds("compact", "--yes")
        time.sleep(SETTLING_S)
        seconds = [_client(reader, "timeline", posts[0][0], *timeline) for _ in range(runs)]
        yield Row(
            f"{len(timeline)} posts by {AUTHORS} authors, {where}", seconds, TIMELINE_ROUND_TRIPS_MAX * link.rtt_ms / 1000
        )


def _timed(host: Host, *argv: str) -> float:
    began = time.monotonic()
    host.dds(*argv)
    return time.monotonic() - began


def _client(host: Host, *argv: object) -> Any:
    return json.loads(host.run(*CLIENT, *argv).stdout)


def _post(host: Host) -> str:
    name = f"post-{os.urandom(4).hex()}"
    (host.directory / name).write_bytes(os.urandom(POST_BYTES))
    return name


def _site(host: Host, number: int) -> str:
    root, sizes = host.directory / f"site-{number}", random.Random(number)
    names = [f"js/{at}.js" if at < 8 else f"images/{at}.png" for at in range(PAGE_FILES - 1)]
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(os.urandom(sizes.randint(*FILE_BYTES)))
    tags = [f'<script src="{name}"></script>' if name.endswith(".js") else f'<img src="{name}">' for name in names]
    (root / "index.html").write_text("\n".join([f"<!doctype html><title>{root.name}</title>", *tags]))
    return root.name


def _line(row: Row, rtt_ms: int) -> str:
    middle = median(row.seconds)
    target = f"{row.target_s:.2f}: {'met' if middle <= row.target_s else 'MISSED'}" if row.target_s else ""
    return f"| {row.name} | {middle:.2f} | {max(row.seconds):.2f} | {1000 * middle / rtt_ms:.1f} | {target} |"


def main(argv: list[str] | None = None) -> int:
    """Exits with status 1 if a median misses its target."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.latency", description=__doc__)
    parser.add_argument("--nodes", type=int, default=19)
    parser.add_argument("--rtt-ms", type=int, default=100)
    parser.add_argument("--mbit", type=float, default=0, help="in each direction; default: unlimited")
    parser.add_argument("--loss-percent", type=float, default=0)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--timeline", action="store_true", help="instead, read the posts of several authors at once")
    given = parser.parse_args(argv)
    if min(given.nodes, given.rtt_ms, given.runs) < 1:
        parser.error("--nodes, --rtt-ms and --runs must be positive")
    if reason := missing():
        parser.error(reason)
    link, is_missed = Link(given.mbit, given.mbit, given.rtt_ms, given.loss_percent), False
    with tempfile.TemporaryDirectory(prefix="dds-lab-") as directory, Lab(Path(directory)) as lab:
        community = found(lab, given.nodes)
        rows = timelines(community, link, given.runs) if given.timeline else Benchmark(community, link, given.runs).rows()
        print(f"\n| {given.nodes} nodes, {given.rtt_ms} ms | median, s | slowest, s | median, round trips | target, s |")
        print("|---|---|---|---|---|")
        for row in rows:
            print(_line(row, given.rtt_ms), flush=True)
            is_missed |= 0 < row.target_s < median(row.seconds)
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
