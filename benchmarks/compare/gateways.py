"""Reads of a site through DDS's gateway and Kubo's, with nginx on plain files as the limit: CPU a request, of all processes.

Kubo is offline and has every block on its disk. DDS's gateway is a stranger's, and starts with an empty cache.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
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

NODES: Final = 10
KINDS: Final = {"page": ("html", 8_000), "photo": ("jpg", 300_000)}  # extension and bytes
FIRST_S_MAX: Final = 600
SCRIPT: Final = """
function init(args) pattern, count, once, sent, got = args[1], tonumber(args[2]), args[3], -1, 0 end
function request()
  sent = sent + 1
  return wrk.format("GET", pattern:format(once and sent % count or math.random(0, count - 1)))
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


def measure(
    programs: Programs, root: Path, port: int, prefix: str, others: list[int], files: int, seconds: int
) -> Iterator[tuple[str, str]]:
    def is_listening() -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", port))

    def load(pattern: str, count: int, *, is_first: bool = False) -> str:
        wait_until_quiet(pids)
        before_s, began_s = sum(map(usage.cpu_s, pids)), time.perf_counter()
        (script := root / "wrk.lua").write_text(SCRIPT + ONCE * is_first)
        options = ("-c16", f"-d{FIRST_S_MAX}") if is_first else ("-c32", f"-d{seconds}")
        told = programs.run(
            "wrk",
            "-t1",
            *options,
            "--timeout=60",
            "-s",
            script,
            f"http://127.0.0.1:{port}",
            "--",
            pattern,
            str(count),
            *["once"] * is_first,
        )
        if "Non-2xx" in told or "Socket errors" in told or (is_first and told.count("requests in")):
            raise Failed(told)
        done, wall_s = count if is_first else int(re.findall(r"(\d+) requests in", told)[0]), time.perf_counter() - began_s
        wait_until_quiet(pids)
        return f"{1000 * (sum(map(usage.cpu_s, pids)) - before_s) / done:.2f} ms, {done / wall_s:,.0f}/s"

    programs.wait_until("the server", is_listening)
    (main,) = (each.pid for each in programs.daemons.values())
    wait_until_quiet([main])
    pids = [*(own := [main, *usage.children(main)]), *others]
    for kind, (ending, _) in KINDS.items():
        pattern = f"{prefix}/{kind}s/%d.{ending}"
        yield f"first read of a {kind}", load(pattern, files, is_first=True)
        load(pattern, files)  # every worker sees every file
        yield f"any {kind} again", load(pattern, files)
        yield f"the same {kind}", load(pattern, 1)
    yield "memory of the largest process", f"{max(map(usage.resident_peak_bytes, own)) / 1e6:.0f} MB"


def start(name: str, programs: Programs, root: Path, port: int, kubo: Path, home: Home) -> str:
    """Start a server, and return the site's path there."""
    own, dds = root / name, (sys.executable, "-m", "dds.apps.cli.main")
    if name == "nginx":
        temporary = " ".join(f"{each}_temp_path {own};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (config := root / "nginx.conf").write_text("user root;" + NGINX.format(root=root, port=port, temporary=temporary))
        programs.start(own, "nginx", "-e", "stderr", "-c", config)
        return ""
    if name == "kubo":
        programs.run(*(ipfs := (kubo, "--repo-dir", own)), "init", "--profile", PROFILES)
        programs.run(*ipfs, "config", "Addresses.Gateway", f"/ip4/127.0.0.1/tcp/{port}")
        content = programs.run(*ipfs, "add", "--quieter", "--recursive", root / "site")
        programs.start(own, *ipfs, "daemon", "--offline")
    else:
        content = json.loads(programs.run(*dds, "put", root / "site", "--yes", "--json", "--home", home.root))["content"]
        write_client_config(Home.open(own).config_file, home.client_config())
        programs.start(own, *dds, "gateway", "run", "--port", str(port), "--workers", name.partition("-")[2], "--home", own)
    return f"/ipfs/{content}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare.gateways", description=__doc__)
    parser.add_argument("--systems", nargs="+", default=["nginx", "kubo", "dds-1", "dds-2"], help="dds-N has N workers")
    parser.add_argument("--files", type=int, default=2000, help="pages, and as many photos")
    parser.add_argument("--seconds", type=int, default=4, help="of each load")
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
        for kind, (ending, size) in KINDS.items():
            (folder := root / "site" / f"{kind}s").mkdir(parents=True)
            for number in range(options.files):
                (folder / f"{number}.{ending}").write_bytes(
                    os.urandom(size // 2).hex().encode() if kind == "page" else os.urandom(size)
                )
        for name in options.systems:
            with ExitStack() as stack:
                programs, (port,) = Programs(stack, {**os.environ, "IPFS_TELEMETRY": "off"}), free_ports(1)
                prefix, others = start(name, programs, root, port, options.kubo, bench.home), network * name.startswith("dds")
                for row, cell in measure(programs, root, port, prefix, others, options.files, options.seconds):
                    rows.setdefault(row, []).append(cell)
    print(f"{machine.hardware()}\n\n| | {' | '.join(options.systems)} |\n|---|{'---|' * len(options.systems)}")
    print("\n".join(f"| {row} | {' | '.join(cells)} |" for row, cells in rows.items()))


if __name__ == "__main__":
    main()
