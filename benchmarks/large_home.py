"""The CPU and peak memory of commands in a home with 100,000 posts, against the same home with 1,000.

    python -m benchmarks.large_home [POSTS]

Real commands on a devnet of 10 nodes with production parameters, automatic renewal, and the catalog on the network. Only the
command's own process is measured.

Most posts are not stored, since that would take too long. Each pack of 300 is one real, paid object in its own segment, and 299
catalog rows that copy its records under other ContentIDs and names. So the catalog, the ledger and the number of segments are
as large as in a real home, but the nodes hold less data and fewer manifests. Commands about one object get a real post from a
real pack. Complete listings run with --no-health, because no node has the manifests of the copies.
"""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import uvloop

from benchmarks.network import Bench, random_file, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.cid import CID, RAW, cid_of, cid_text
from dds.storage.client_state.catalog import Catalog

POSTS_FEW: Final = 1000
POSTS: Final = 100_000
PACK_POSTS: Final = 300
REAL_POSTS: Final = 30  # in the pack that commands about one object use
POST_BYTES: Final = 2000
FILL_CACHE_KIB: Final = 400_000
NODES: Final = 10
EPOCH_MS: Final = 3_600_000
ONE_RATIO_MAX, ALL_RATIO_MAX = 1.5, 5.0
PEAK_MB_MAX: Final = 150
DDS: Final = str(Path(sys.executable).with_name("dds"))
# A child's peak memory starts at its parent's, so a small process starts the command and reports on it.
_METER: Final = """
import os, sys
_, status, used = os.wait4(os.posix_spawn(sys.executable, [sys.executable, *sys.argv[1:]], os.environ), 0)
print(used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e6, file=sys.stderr)
sys.exit(bool(status))
"""


class Cost(NamedTuple):
    cpu_s: float
    peak_mb: float


def add_copies(catalog: Catalog, content: CID, count: int) -> None:
    """List `count` slightly older posts with the same records as this one."""
    note, tier, raw = catalog.content(content), catalog.tier(content), catalog.care.manifest(content)
    needs, end = catalog.terms.needs([content])[content], catalog.terms.end(content)
    forecasts = catalog.terms.kept([content]).values()
    assert note is not None and raw is not None and end is not None

    def add() -> None:
        for number in range(count):
            cid = cid_of(content + number.to_bytes(4), RAW)
            catalog.add_content(replace(note, cid=cid, name=f"{note.name}-{number}", put_ms=note.put_ms - 1), tier)
            catalog.care.note_manifest(cid, raw)
            catalog.terms.set_needs(cid, needs)
            catalog.terms.note_end(cid, end.ends_ms, end.since_ms)
            catalog.wanted.promise({cid: end.ends_ms})
            catalog.terms.note_kept(dict(zip([cid], forecasts, strict=False)))

    catalog.database.batch("adding posts", add)


async def store(bench: Bench, start: int, end: int) -> dict[CID, int]:
    """Put the real objects, and return how many copies each needs."""
    async with open_client(bench.home) as client:
        stored = {}
        for at in range(start + REAL_POSTS, end, PACK_POSTS):
            stored[at] = await client.put(random_file(bench.scratch / f"pack-{at}", POST_BYTES), PutOptions(log=False))
        for number in range(REAL_POSTS):
            await client.put(random_file(bench.scratch / f"post-{end}-{number}", POST_BYTES), PutOptions(log=True))
        await client.pack()
    return {put.content: min(PACK_POSTS, end - at) - 1 for at, put in stored.items()}


def fill(bench: Bench, copies: dict[CID, int]) -> None:
    with Catalog(bench.home.catalog_file) as catalog:

        def add() -> None:
            catalog.database.execute(f"PRAGMA cache_size = -{FILL_CACHE_KIB}")
            for content, count in copies.items():
                add_copies(catalog, content, count)

        catalog.database.batch("adding posts", add)


def cost_of(bench: Bench, command: str) -> Cost:
    """Run a command on a terminal or, if it ends with "|", into a pipe."""
    ours, theirs = os.pipe() if command.endswith("|") else pty.openpty()
    argv = [sys.executable, "-c", _METER, DDS, "--home", str(bench.home.root), *command.removesuffix("|").split()]
    with subprocess.Popen(argv, cwd=bench.scratch, stdin=subprocess.DEVNULL, stdout=theirs, stderr=subprocess.PIPE) as child:
        os.close(theirs)
        with open(ours, "rb", buffering=0) as output, suppress(OSError):  # a terminal ends with an error
            while output.read(1 << 16):
                pass
        said = child.communicate()[1].decode()
    assert child.returncode == 0, f"dds {command}: {said}"
    return Cost(*map(float, said.split()[-2:]))


COMMANDS: Final = {  # each payment changes the forecast of every post, which the next summary records
    "stat POST-0": ONE_RATIO_MAX,
    "get CONTENTID -o POST.copy": ONE_RATIO_MAX,
    "list POST-0": ONE_RATIO_MAX,
    "list --limit 10": ONE_RATIO_MAX,
    "put POST.new --yes": ONE_RATIO_MAX,
    "renew POST-0 --term 30d --yes": ONE_RATIO_MAX,
    "list": ALL_RATIO_MAX,
    "rm POST-1 --yes": ONE_RATIO_MAX,
    "endow POST-2 0.01 --yes": ONE_RATIO_MAX,
    "doctor": ALL_RATIO_MAX,
    "status": ALL_RATIO_MAX,
    "list --no-health |": ALL_RATIO_MAX,
}


def measure(bench: Bench, start: int, end: int) -> Iterator[Cost]:
    fill(bench, uvloop.run(store(bench, start, end)))
    random_file(bench.scratch / f"post-{end}.new", POST_BYTES)
    for command in ("renew --auto 10 --yes", "list", "catalog sync")[bool(start) :]:
        cost_of(bench, command)
    content = cid_text(cid_of((bench.scratch / f"post-{end}-0").read_bytes(), RAW))
    for command in COMMANDS:
        yield cost_of(bench, command.replace("POST", f"post-{end}").replace("CONTENTID", content))


def run(posts: int = POSTS) -> Iterator[Row]:
    with running_devnet("embedded", epoch_ms=EPOCH_MS, production=True, nodes=NODES) as bench:
        before = list(measure(bench, 0, POSTS_FEW))
        for (command, target), few, many in zip(COMMANDS.items(), before, measure(bench, POSTS_FEW, posts), strict=True):
            yield Row(f"dds {command}: CPU", many.cpu_s, "s", few.cpu_s, many.cpu_s / few.cpu_s, target)
            yield Row(f"dds {command}: peak memory", many.peak_mb, "MB", few.peak_mb, target=PEAK_MB_MAX)


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:2])))
