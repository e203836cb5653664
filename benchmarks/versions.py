"""A site that is published repeatedly, against its last version put once: rent, segments, cold read, cost per version.

    python -m benchmarks.versions [--publish] [--stride N] [VERSIONS...]

Each version adds a post and a photo and rewrites the index pages; the previous version is removed. On a devnet of 20 nodes with
a ledger. Rent is what the ledger charges for every segment that was ever used and is not being released. A cold read is a `get`
of the whole site by a new home, in a new session. With --publish the versions are made by `publish` with keep=1; rent and
segments then include the anchor of the address, and the cold read resolves the address first.

The cost of a version is the client's, including the ledger: the mean of the last 100 (at most a third) against as many early
ones. With --stride the versions between these add N posts at once, which reaches a large site with less CPU.
"""

from __future__ import annotations

import argparse
import random
import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median
from typing import Final

import uvloop

from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.payment.books import find_all
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.sites.sites import publish
from dds.ledger.records import SEGMENTS, Course
from dds.ledger.rent import sponsored_bytes
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home

COUNTS: Final = (150, 1500)
SEGMENTS_MAX: Final = {150: 12}
PHOTO_BYTES: Final = 60 * KIB
POST_WORDS: Final = 800
POSTS_PER_PAGE: Final = 20
POSTS_PER_FOLDER: Final = 30
WINDOW: Final = 100  # versions, at most; about a round of repacks, in which small segments grow to 8 MiB
READS: Final = 11
EPOCH_MS: Final = 3_600_000
WORDS: Final = [random.Random(number).randbytes(3).hex() for number in range(2000)]


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of one operation, as the client counts it."""

    requests: float
    moved_bytes: float
    seconds: float
    cpu_s: float


def add_version(site: Path, number: int) -> None:
    chance, folder = random.Random(number), site / "posts" / f"{number // POSTS_PER_FOLDER:03}" / f"{number:05}"
    folder.mkdir(parents=True)
    (folder / "index.html").write_text(" ".join(chance.choices(WORDS, k=POST_WORDS)))
    (folder / "photo.jpg").write_bytes(chance.randbytes(PHOTO_BYTES))
    recent = [" ".join(random.Random(each).choices(WORDS, k=100)) for each in range(number, -1, -1)[:POSTS_PER_PAGE]]
    for name in ("index.html", "feed.xml"):
        (site / name).write_text(name + "\n".join(recent))
    (site / "sitemap.xml").write_text("\n".join(f"<url>/posts/{each:05}/</url>" for each in range(number + 1)))


def run(counts: Sequence[int] = COUNTS[:1], *, by_name: bool = False, stride: int = 1) -> Iterator[Row]:
    for count in counts:
        with running_devnet("embedded", epoch_ms=EPOCH_MS) as bench:
            yield from uvloop.run(_measure(bench, count, by_name, stride))


async def _measure(bench: Bench, count: int, by_name: bool, stride: int) -> list[Row]:
    site, costs, used = bench.scratch / "site", list[tuple[Cost, bool]](), set[SegmentID]()
    async with open_client(bench.home) as client:
        with Catalog(bench.home.catalog_file) as catalog:
            before, name, most = list[CID](), "", 0
            for number in range(count):
                add_version(site, number)
                if WINDOW + WINDOW // 5 <= number < count - WINDOW - 1 and number % stride:
                    continue
                began, known = _spent(client), len(used)
                if by_name:
                    published = await publish(client, site, "blog", keep=1)
                    assert not published.notes, published.notes
                    content, name = CID(published.site.versions[0].content), published.site.address
                else:
                    content = (await client.put(site)).content
                used |= catalog.segment_ids()
                if before and (done := (await client.remove(before)).compaction) is not None:
                    assert not done.problems, done.problems
                before = [] if by_name else [content]
                most = max(most, len(catalog.terms.needs()[content]))
                used |= catalog.segment_ids() | catalog.compaction.forgotten()
                costs.append((_since(client, began), len(used) > known + 1))
        paid, segments = await _paid(client, bench, used)
        (site / "once").touch()  # another ContentID, so that readers find only this put's manifest
        once = (await client.put(site, PutOptions(dedup="off"))).content
        with Catalog(bench.home.catalog_file) as catalog:
            paid_once, _ = await _paid(client, bench, set(catalog.terms.needs()[once]))
    reads = [(await _cold_read(bench, content, name), await _cold_read(bench, once)) for _ in range(READS)]
    rows = [
        Row(f"{count} versions: paid fragments", paid / MIB, "MiB", paid_once / MIB, paid / paid_once, 1.5),
        Row(f"{count} versions: segments", segments, "", target=SEGMENTS_MAX.get(count)),
        Row(f"{count} versions: segments, the most after any version", most, "", target=SEGMENTS_MAX.get(count)),
    ]
    for what, measure, unit, target in (
        ("time", lambda read: read[0], "s", 2),
        ("time without connecting", lambda read: read[1].seconds, "s", None),
        ("requests", lambda read: read[1].requests, "", None),
        ("bytes", lambda read: read[1].moved_bytes / MIB, "MiB", None),
    ):
        value, baseline = (median(measure(pair[side]) for pair in reads) for side in (0, 1))
        rows.append(Row(f"{count} versions: cold read, {what}", value, unit, baseline, value / baseline, target))
    return [*rows, *_version_rows(count, costs)]


def _version_rows(count: int, costs: Sequence[tuple[Cost, bool]]) -> Iterator[Row]:
    """`costs` has each version's cost, and whether it repacked."""
    window = min(WINDOW, len(costs) // 3)
    for label, with_repacks in (("no repack", False), ("all", True)):
        parts = [
            [cost for cost, is_repacked in part if with_repacks or not is_repacked]
            for part in (costs[window // 5 :][:window], costs[-window:])
        ]
        for what, name, unit, scale in (
            ("requests", "requests", "", 1),
            ("moved_bytes", "bytes", "KiB", KIB),
            ("cpu_s", "CPU", "s", 1),
        ):
            early, late = (mean(getattr(each, what) for each in part) / scale for part in parts)
            yield Row(f"{count} versions: a late one / early, {label}, {name}", late, unit, early, late / early)


async def _paid(client: ClientSession, bench: Bench, segments: set[SegmentID]) -> tuple[int, int]:
    """The fragment bytes that are still paid for, and the number of their segments."""
    entries = await find_all(client.network.ledger(bench.home.client_config().ledger_access), SEGMENTS, list(segments))
    sizes = [
        sponsored_bytes(entry.stripes, sponsor.stripes)
        for entry in filter(None, entries)
        for sponsor in entry.sponsors
        if sponsor.course != Course.LEAVING
    ]
    return sum(sizes), len(sizes)


async def _cold_read(bench: Bench, content: CID, name: str = "") -> tuple[float, Cost]:
    """The seconds including the session's start, and the cost of the `get` alone."""
    root = bench.scratch / "reader"
    root.mkdir(mode=0o700)
    shutil.copy(bench.home.config_file, root)
    opened = time.perf_counter()
    async with open_client(Home.open(root)) as client:
        began = _spent(client)
        assert not name or await client.heads.resolve(name)
        await client.get(content, root / "copy")
        cost, seconds = _since(client, began), time.perf_counter() - opened
    site, copy = bench.scratch / "site", root / "copy"
    files = [path for path in site.rglob("*") if path.is_file() and path.name != "once"]
    assert all(path.read_bytes() == (copy / path.relative_to(site)).read_bytes() for path in files), "the copy differs"
    shutil.rmtree(root)
    return seconds, cost


def _spent(client: ClientSession) -> Cost:
    total = client.network.client.total()
    return Cost(total.requests, total.sent_bytes + total.received_bytes, time.perf_counter(), time.process_time())


def _since(client: ClientSession, began: Cost) -> Cost:
    now = _spent(client)
    return Cost(
        now.requests - began.requests, now.moved_bytes - began.moved_bytes, now.seconds - began.seconds, now.cpu_s - began.cpu_s
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m benchmarks.versions")
    parser.add_argument("versions", nargs="*", type=int, default=COUNTS)
    parser.add_argument("--publish", action="store_true")
    parser.add_argument("--stride", type=int, default=1)
    arguments = parser.parse_args()
    print_head()
    print_rows(run(arguments.versions, by_name=arguments.publish, stride=arguments.stride))
