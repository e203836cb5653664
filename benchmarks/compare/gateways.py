"""Reads of a site through DDS's gateway and Kubo's, with nginx on plain files as the limit: CPU a request, of all processes.

Kubo is offline and has every block on its disk. DDS's gateway is a stranger's, and starts with an empty cache.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import shutil
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.compare import machine, usage
from benchmarks.compare.isolation import isolate
from benchmarks.compare.meter import wait_until_quiet
from benchmarks.compare.programs import Programs
from benchmarks.compare.results import Failed
from benchmarks.compare.system_kubo import PROFILES, Kubo
from benchmarks.network import running_devnet
from dds.runtime.ports import free_ports
from dds.storage.homes.home import Home, write_client_config

NODES: Final = 20
DIRECTORY_FILES: Final = 50
SCATTERED_ONE_IN: Final = 10
KINDS: Final = {"page": ("html", 8_000), "photo": ("jpg", 300_000)}  # extension and bytes
FIRST_S_MAX: Final = 600
DDS: Final = (sys.executable, "-m", "dds.apps.cli.main")
SCRIPT: Final = """
function init(args)
  requests, once, sent, got = {}, args[2], -2, 0  -- wrk discards the first request
  for path in io.lines(args[1]) do table.insert(requests, wrk.format("GET", path)) end
  count = #requests
end
function request()
  sent = sent + 1
  return requests[once and sent % count + 1 or math.random(count)]
end
"""
ONCE: Final = """
function response(status)
  got = got + 1
  if status ~= 200 or got == count then os.exit(status == 200 and 0 or 1) end
end
"""
NGINX: Final = """daemon off; master_process off; pid {root}/nginx.pid; events {{}}
http {{ access_log off; sendfile on; keepalive_requests 1000000; {temporary}
server {{ listen 127.0.0.1:{port}; root {root}/site; }} }}
"""


def paths_of(kind: str, files: int) -> list[str]:
    return [f"{kind}s/{number // DIRECTORY_FILES}/{number}.{KINDS[kind][0]}" for number in range(files)]


def write_site(site: Path, files: int) -> None:
    for kind, (_, usual) in KINDS.items():
        for number, path in enumerate(paths_of(kind, files)):
            size = usual + 2 * (number % DIRECTORY_FILES)  # DDS hashes blocks of equal size faster, and real files differ
            (site / path).parent.mkdir(parents=True, exist_ok=True)
            (site / path).write_bytes(os.urandom(size // 2).hex().encode() if kind == "page" else os.urandom(size))


class Server:
    """The one daemon of `programs`. `prefix`: the site's path. `others`: further processes whose CPU counts."""

    def __init__(self, programs: Programs, root: Path, port: int, prefix: str, others: list[int]) -> None:
        self._programs = programs
        self._root = root
        self._port = port
        self._prefix = prefix
        programs.wait_until("the server", self._is_listening)
        (main,) = (each.pid for each in programs.daemons.values())
        wait_until_quiet([main])
        self.own = [main, *usage.children(main)]
        self._pids = [*self.own, *others]
        wait_until_quiet(self._pids)

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", self._port))

    def load(self, paths: Sequence[str], seconds: int = 0) -> str:
        """Request random ones of the paths for `seconds`, or else each once. Work that the requests leave behind counts too."""
        script = self._root / "wrk.lua"
        script.write_text(SCRIPT if seconds else SCRIPT + ONCE)
        listed = self._root / "paths"
        listed.write_text("".join(f"{self._prefix}/{path}\n" for path in paths))
        options = ("-c32", f"-d{seconds}") if seconds else ("-c16", f"-d{FIRST_S_MAX}")
        command = ("wrk", "-t1", *options, "--timeout=60", "-s", script, f"http://127.0.0.1:{self._port}", "--", listed)
        before_s = sum(map(usage.cpu_s, self._pids))
        began_s = time.perf_counter()
        told = self._programs.run(*command, *(() if seconds else ("once",)))
        wall_s = time.perf_counter() - began_s
        if "Non-2xx" in told or "Socket errors" in told or (not seconds and "requests in" in told):
            raise Failed(told)
        done = int(re.findall(r"(\d+) requests in", told)[0]) if seconds else len(paths)
        wait_until_quiet(self._pids)
        return f"{1000 * (sum(map(usage.cpu_s, self._pids)) - before_s) / done:.2f} ms, {done / wall_s:,.0f}/s"


def read_all(server: Server, files: int, seconds: int) -> Iterator[tuple[str, str]]:
    for kind in KINDS:
        yield f"first read of a {kind}", server.load(paths_of(kind, files))
        yield f"any {kind} again", server.load(paths_of(kind, files), seconds)
    yield "memory of the largest process", f"{max(map(usage.resident_peak_bytes, server.own)) / 1e6:.0f} MB"


def read_scattered(server: Server, files: int) -> Iterator[tuple[str, str]]:
    for kind in KINDS:
        some = random.Random(0).sample(paths_of(kind, files), max(1, files // SCATTERED_ONE_IN))
        yield f"first read of a {kind}, scattered", server.load(some)


def publish(name: str, programs: Programs, root: Path, kubo: Path, home: Home) -> str:
    """Return the site's path at the servers of this system."""
    if name == "nginx":
        return ""
    if name == "kubo":
        ipfs = (kubo, "--repo-dir", root / name)
        programs.run(*ipfs, "init", "--profile", PROFILES)
        return "/ipfs/" + programs.run(*ipfs, "add", "--quieter", "--recursive", root / "site")
    told = programs.run(*DDS, "put", root / "site", "--yes", "--json", "--home", home.root)
    return f"/ipfs/{json.loads(told)['content']}"


def start(name: str, programs: Programs, root: Path, port: int, kubo: Path, home: Home) -> None:
    own = root / name
    if name == "nginx":
        temporary = " ".join(f"{each}_temp_path {own};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (config := root / "nginx.conf").write_text("user root;" + NGINX.format(root=root, port=port, temporary=temporary))
        programs.start(own, "nginx", "-e", "stderr", "-c", config)
    elif name == "kubo":
        (own / "api").unlink(missing_ok=True)  # left by a killed daemon
        programs.run(kubo, "--repo-dir", own, "config", "Addresses.Gateway", f"/ip4/127.0.0.1/tcp/{port}")
        programs.start(own, kubo, "--repo-dir", own, "daemon", "--offline")
    else:
        shutil.rmtree(own, ignore_errors=True)
        write_client_config(Home.open(own).config_file, home.client_config())
        programs.start(own, *DDS, "gateway", "run", "--port", str(port), "--workers", name.partition("-")[2], "--home", own)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare.gateways", description=__doc__)
    parser.add_argument("--systems", nargs="+", default=["nginx", "kubo", "dds-1", "dds-2"], help="dds-N has N workers")
    parser.add_argument("--files", type=int, default=2000, help="pages, and as many photos")
    parser.add_argument("--seconds", type=int, default=8, help="of each load")
    parser.add_argument("--kubo", type=Path, default=Kubo.program)
    options = parser.parse_args()
    if not (shutil.which("wrk") and shutil.which("nginx")):
        parser.error("this needs wrk and nginx; on Debian: apt-get install wrk nginx")
    isolate()
    rows: dict[str, list[str]] = {}
    with running_devnet("embedded", 3_600_000, nodes=NODES) as bench:
        root, ledger = bench.scratch, bench.devnet.ledger_status()
        assert ledger is not None
        network = [each.pid for each in bench.devnet.status() if each.pid] + [each.pid for each in ledger.processes if each.pid]
        environment = {**os.environ, "IPFS_TELEMETRY": "off"}
        write_site(root / "site", options.files)
        for name in options.systems:
            with ExitStack() as stack:
                prefix = publish(name, Programs(stack, environment), root, options.kubo, bench.home)
            for read in (read_scattered, partial(read_all, seconds=options.seconds)):
                with ExitStack() as stack:
                    programs = Programs(stack, environment)
                    (port,) = free_ports(1)
                    start(name, programs, root, port, options.kubo, bench.home)
                    server = Server(programs, root, port, prefix, network * name.startswith("dds"))
                    for row, cell in read(server, options.files):
                        print(f"{name}: {row}: {cell}", file=sys.stderr)
                        rows.setdefault(row, []).append(cell)
    print(f"{machine.hardware()}\n\n| | {' | '.join(options.systems)} |\n|---|{'---|' * len(options.systems)}")
    print("\n".join(f"| {row} | {' | '.join(cells)} |" for row, cells in rows.items()))


if __name__ == "__main__":
    main()
