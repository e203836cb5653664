"""What a node does unasked: it finds damage, and it leaves a small store alone between rounds."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import fields, replace
from pathlib import Path

from dds.node.keep.upkeep import Pace, StoreKeeper, pace_for
from dds.primitives.units import KIB
from dds.runtime.metrics import Registry
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.fragment_store import FragmentStore, Stats, StoreConfig
from dds.storage.fragments.image import build_image
from tests.support.patience import HANG_S

UPLOAD, OWNER = b"u" * 16, b"o" * 32
EAGER = Pace(sweep_every_s=0.01, step_pause_s=0.0, compact_every_s=0.01, scrub_first_s=0.0, scrub_round_s=3600.0)


@asynccontextmanager
async def _keeping(
    store: FragmentStore, job: str, sweeps: Callable[[], None] = lambda: None, pace: Pace = EAGER
) -> AsyncIterator[Registry]:
    async def on_sweep() -> None:
        sweeps()

    metrics = Registry()
    keeper = StoreKeeper(store, pace, metrics, on_sweep=on_sweep)
    task = asyncio.ensure_future(keeper.jobs()[job]())
    try:
        yield metrics
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await keeper.stop()


async def _until(page: Callable[[], str], line: str) -> None:
    async with asyncio.timeout(HANG_S):
        while line not in page():
            await asyncio.sleep(0.005)


async def test_abandoned_uploads_are_swept_away(tmp_path: Path) -> None:
    clock = [1_000_000]
    with FragmentStore(tmp_path / "store", StoreConfig(1 << 26, staged_ttl_ms=1000), clock=lambda: clock[0]) as store:
        store.stage(UPLOAD, OWNER, b"abandoned")
        clock[0] += 2000
        async with _keeping(store, "sweep") as metrics:
            await _until(metrics.render, 'dds_swept_total{what="expired"} 1')
        assert store.staged(UPLOAD, OWNER) == []


async def test_the_scrub_finds_and_counts_what_has_rotted(tmp_path: Path) -> None:
    with FragmentStore(tmp_path / "store", StoreConfig(1 << 26)) as store:
        store.stage(UPLOAD, OWNER, bytes(range(256)) * 1024)
        (file,) = [path for path in (tmp_path / "store" / "frags").rglob("*") if path.is_file()]
        raw = bytearray(file.read_bytes())
        raw[-100 * KIB] ^= 1
        file.write_bytes(raw)
        async with _keeping(store, "scrub") as metrics:
            await _until(metrics.render, 'dds_scrub_problems_total{kind="fragment"} 1')


class CountingOps(FileOps):
    """Counts reads that are made to come from the disk itself, as only audits and scrubs do."""

    fresh_reads = 0

    def forget_cached(self, fd: int, length: int, at: int) -> None:
        self.fresh_reads += 1
        super().forget_cached(fd, length, at)


async def test_a_small_store_is_read_once_a_round_and_not_without_end(tmp_path: Path) -> None:
    ops = CountingOps()
    with FragmentStore(tmp_path / "store", StoreConfig(1 << 26), ops=ops) as store:
        store.stage(UPLOAD, OWNER, b"x" * 1000)
        async with _keeping(store, "scrub") as metrics:
            await _until(metrics.render, "\ndds_scrub_position_ratio ")
            once = ops.fresh_reads
            assert once > 0
            await asyncio.sleep(0.2)
        assert ops.fresh_reads == once


def test_a_short_trash_window_is_swept_in_time() -> None:
    assert pace_for(10).sweep_every_s == 2.5
    assert pace_for(0).sweep_every_s == 1.0
    assert pace_for(7 * 86_400).sweep_every_s == 60.0


def test_the_scrub_of_a_large_store_is_fast_enough_to_finish_in_its_period() -> None:
    empty, pace = Stats(*[0] * len(fields(Stats))), Pace()
    assert pace.scrub_rate(replace(empty, committed_bytes=10**9, committed_count=1000)) == pace.scrub_bytes_per_s
    large = replace(empty, committed_bytes=16 * 10**12, committed_count=15_000_000, hold_count=15_000_000)
    assert 21 * 86_400 < large.used_bytes / pace.scrub_rate(large) <= 30 * 86_400


async def test_the_scrub_goes_on_after_a_step_that_is_too_small_to_show_in_its_position(tmp_path: Path) -> None:
    """As in every store of more than 256 GiB: the position is the first two bytes of a root."""
    by_position: dict[bytes, bytes] = {}
    for data in (b"%d" % number for number in range(1 << 17)):
        if (twin := by_position.setdefault(build_image(data).root[:2], data)) != data:
            break
    large = (bytes([number]) * 256 * KIB for number in range(256))
    behind = next(each for each in large if build_image(each).root > build_image(data).root)
    with FragmentStore(tmp_path / "store", StoreConfig(1 << 26)) as store:
        for each in (data, twin, behind):
            store.stage(UPLOAD, OWNER, each)
        (file,) = [path for path in (tmp_path / "store" / "frags").rglob("*") if path.is_file()]
        file.write_bytes(file.read_bytes()[:-1] + b"?")
        async with _keeping(store, "scrub", pace=replace(EAGER, scrub_step_bytes=1)) as metrics:
            await _until(metrics.render, 'dds_scrub_problems_total{kind="fragment"} 1')
